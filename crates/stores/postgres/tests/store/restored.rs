//! A database that is restored from a backup while clients hold locks: what becomes of fences.

use std::{os::unix::fs::PermissionsExt, process::Command, sync::Arc};

use fencepost_core::{
    cells::{Change, Changed, Expected, Version},
    claim::{Claimed, LossReason, Patience, Renewal},
    error::ErrorKind,
    fence::Fence,
    store::Store,
};
use fencepost_servers::PostgresServer;
use futures_util::future::join_all;

use super::{
    SOON, TTL, answers_again, claim, client, eventually, granted, losses, migrated, name, open, passed, renewed, within,
};

/// Takes the lock, releases it, and returns its fence.
async fn fence(store: &Arc<impl Store + ?Sized>, lock: &str) -> u64 {
    passed(store, &claim(lock, TTL)).await.unwrap().get()
}

async fn by_clock(server: &PostgresServer) -> Arc<dyn Store> {
    open(&format!("{}?fence=clock", server.url("postgres"))).await.unwrap()
}

/// The server keeps its identifier, start time and timeline. The test restores twice, since the dump has no trace of
/// the first restore.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_dump_restored_in_its_place() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    assert_eq!(fence(&store, "x").await, 1);

    let dump = server.dump("postgres");
    let mut last = 0;
    for _ in 0..2 {
        let before = fence(&store, "x").await;
        assert!(before > last);
        let holder = claim("held", TTL);
        let held = granted(&store, &holder).await.fence.unwrap().get();
        // One transaction: a client that finds no tables meanwhile refuses requests until its next attempt to connect.
        server.sql("postgres", &format!("DROP SCHEMA fencepost CASCADE; {dump}"));
        last = fence(&store, "x").await;
        assert!(last > before, "fence {last} after {before}");
        assert!(fence(&store, "held").await > held, "also of a lock that the dump does not have");
        assert_eq!(renewed(&store, &holder).await.unwrap(), Renewal::Lost(LossReason::Deleted));
    }

    // The same holds for a restore into another database of this server.
    server.sql("postgres", "CREATE DATABASE beside");
    server.sql("beside", &dump);
    let beside = open(&server.url("beside")).await.unwrap();
    assert!(fence(&beside, "x").await > last);
}

/// The advisory lock of a session has the number of the old table, so other clients take the session for dead.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l1_a_session_ends_with_a_dump_restored_in_its_place() {
    let server = migrated(&[]).await;
    let url = format!("{}?mode=session", server.url("postgres"));
    let store = open(&url).await.unwrap();
    let mut losses = losses(&store);
    granted(&store, &claim("before", TTL)).await;
    tokio::time::sleep(super::ms(4500)).await; // from its second use on, the regular check is a prepared statement
    let dump = server.dump("postgres");
    server.sql("postgres", "DROP SCHEMA fencepost CASCADE");
    server.sql("postgres", &dump);
    let (_, reason) = within(SOON, "the holder is notified", losses.recv()).await.unwrap();
    assert_eq!(reason, LossReason::SessionExpired);
    granted(&store, &claim("after", TTL)).await;
    let second = open(&url).await.unwrap().claim(&claim("after", TTL), Patience::Once).await;
    assert!(matches!(second, Ok(Claimed::Busy(_))), "{second:?}");
}

/// `pg_restore` loads the data first, and makes the keys later.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn no_new_name_is_granted_before_a_restore_has_made_the_primary_keys() {
    let server = migrated(&[]).await;
    server.sql("postgres", "ALTER TABLE fencepost.locks DROP CONSTRAINT locks_pkey; ALTER TABLE fencepost.cells DROP CONSTRAINT cells_pkey");
    let store = client(&server).await;
    // One alone, and the others in a batch.
    let claims = ["a", "b", "c", "d"].map(|lock| claim(lock, TTL));
    let answers = join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once))).await;
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    let changed = store.cells().unwrap().change(&change).await;
    for error in answers.into_iter().map(Result::unwrap_err).chain([changed.unwrap_err()]) {
        assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("primary key"), "{error}");
    }
    let findings = store.diagnose().await.unwrap();
    assert!(findings.iter().any(|finding| finding.to_string().contains("has no primary key")), "{findings:?}");
    server.sql("postgres", "ALTER TABLE fencepost.locks ADD PRIMARY KEY (namespace, name)");
    granted(&store, &claims[0]).await;
}

/// Older tables lack the column that reveals a restored dump.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_dump_from_right_after_the_upgrade() {
    let server = migrated(&[]).await;
    server.sql("postgres", "ALTER TABLE fencepost.state DROP table_oid");
    crate::migrate(&server.url("postgres")).await.unwrap();
    let dump = server.dump("postgres");
    let before = fence(&client(&server).await, "x").await;
    server.sql("postgres", "DROP SCHEMA fencepost CASCADE");
    server.sql("postgres", &dump);
    assert!(fence(&client(&server).await, "x").await > before);
}

/// A move from another store can raise the fences far above the time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_high_fences_and_versions_of_cells_rise_over_each_restore_of_a_dump() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    store.raise_fences(Fence::new(1 << 61).unwrap()).await.unwrap();
    let dump = server.dump("postgres");
    let mut last = (0, Version(0));
    for _ in 0..3 {
        let change = Change::write(name("cell"), Expected::Absent, *b"1").unwrap();
        let Changed::Done(version) = store.cells().unwrap().change(&change).await.unwrap() else {
            panic!("no cell is there")
        };
        let fence = fence(&store, "x").await;
        assert!(fence > last.0 && version > last.1, "{fence} and {version:?} after {last:?}");
        last = (fence, version);
        server.sql("postgres", "DROP SCHEMA fencepost CASCADE");
        server.sql("postgres", &dump);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_raised_minimum_fence_counts_after_a_failover() {
    let server = migrated(&[]).await;
    server.sql("postgres", "UPDATE fencepost.state SET floor = 1::bigint << 42");
    let standby = server.standby("s1");
    standby.promote();
    let unreplicated = fence(&client(&server).await, "x").await;
    assert!(fence(&client(&standby).await, "x").await > unreplicated);
}

/// High fences rise by 2048, so a billion grants use up more than the 2^40 between two timelines.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_high_fences_of_a_busy_lock_rise_over_a_failover() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    store.raise_fences(Fence::new(1 << 61).unwrap()).await.unwrap();
    fence(&store, "x").await;
    server.sql("postgres", "UPDATE fencepost.locks SET fence = fence + 2048 * 1e9");
    let standby = server.standby("s1");
    standby.promote();
    let unreplicated = fence(&store, "x").await;
    assert!(fence(&client(&standby).await, "x").await > unreplicated);
}

/// Recovery to a point in time ends on a new timeline, and the archive has those of earlier recoveries. Twice from one
/// backup.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_recovery_from_the_archive() {
    let archive = tempfile::tempdir().unwrap();
    std::fs::set_permissions(archive.path(), std::fs::Permissions::from_mode(0o777)).unwrap(); // the server is another user
    let kept = archive.path().display();
    let server = migrated(&["archive_mode=on", &format!("archive_command=cp %p {kept}/%f")]).await;
    fence(&client(&server).await, "x").await;

    let backup = server.back_up();
    let recovery = format!(
        "restore_command = 'cp {kept}/%f %p'\nrecovery_target = 'immediate'\nrecovery_target_action = 'promote'"
    );
    std::fs::write(backup.join("postgresql.auto.conf"), recovery).unwrap();
    std::fs::write(backup.join("recovery.signal"), "").unwrap();
    let copy = backup.with_file_name("copy");
    assert!(Command::new("cp").arg("-a").args([&backup, &copy]).status().unwrap().success());

    let mut last = 0;
    for (backup, timeline) in [(backup, 2), (copy, 3)] {
        for _ in 0..5 {
            last = fence(&client(&server).await, "x").await;
        }
        server.kill();
        server.restore(&backup).unwrap();
        server.launch();
        server.wait_for("SELECT NOT pg_is_in_recovery()");
        let next = fence(&client(&server).await, "x").await;
        assert!(next > last, "fence {next} after {last}");
        let history = archive.path().join(format!("{timeline:08X}.history"));
        eventually(SOON, "the new timeline is in the archive", async || history.exists()).await;
    }
}

/// As after restoring a disk snapshot, the server starts as after a crash, and nothing shows that grants are missing.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_by_the_clock_rise_over_a_restored_data_directory() {
    let server = migrated(&[]).await;
    let plain = client(&server).await;
    let clocked = by_clock(&server).await;
    fence(&plain, "x").await;
    let backup = server.back_up();
    let holder = claim("x", TTL);
    let held = granted(&clocked, &holder).await.fence.unwrap().get();
    assert!(held < 1 << 53, "a double keeps it");

    let new = fence(&plain, "after the backup").await;
    server.kill();
    server.restore(&backup).unwrap();
    server.launch();

    // The client without `fence=clock` claims first.
    let mut next = 0;
    eventually(SOON, "the server is back", async || {
        let claim = claim("x", TTL);
        if let Ok(Claimed::Granted(grant)) = plain.claim(&claim, Patience::Once).await {
            next = grant.fence.unwrap().get();
            _ = plain.release(&claim.holding).await.unwrap();
        }
        next > 0
    })
    .await;
    assert!(next > held, "fence {next} after {held}");
    assert!(fence(&plain, "after the backup").await > new);

    // The holder has tried to connect throughout the outage, so it can be in the pause between two attempts.
    answers_again(&clocked).await;
    assert_eq!(fence(&clocked, "x").await, next + 1);

    eventually(SOON, "the holder learns of it", async || {
        matches!(renewed(&clocked, &holder).await, Ok(Renewal::Lost(LossReason::Deleted)))
    })
    .await;
}

/// The backup is from before the option, or there is none and `migrate` makes the tables again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_client_raises_the_fences_of_a_database_that_does_not_follow_the_clock() {
    let server = migrated(&[]).await;
    let backup = server.back_up();
    let clocked = by_clock(&server).await;
    let mut last = fence(&clocked, "x").await;

    for restored in [true, false] {
        server.kill();
        if restored {
            server.restore(&backup).unwrap();
        } else {
            server.forget().unwrap();
        }

        server.launch();
        if !restored {
            crate::migrate(&server.url("postgres")).await.unwrap();
        }
        eventually(SOON, "the server is back", async || renewed(&clocked, &claim("y", TTL)).await.is_ok()).await;
        let next = fence(&clocked, "x").await;
        assert!(next > last, "fence {next} after {last}, restored: {restored}");
        last = next;
    }
}

/// As if the clock of the new primary were a day behind that of the old one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_by_the_clock_rise_over_a_failover_to_a_clock_that_is_behind() {
    let primary = migrated(&[]).await;
    let clocked = by_clock(&primary).await;
    primary.sql("postgres", "UPDATE fencepost.state SET epoch = epoch + 86400000000");
    let standby = primary.standby("s1");
    standby.sql("postgres", "ALTER SYSTEM SET primary_conninfo = ''");
    standby.sql("postgres", "SELECT pg_reload_conf()");
    standby.wait_for("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
    let lost = fence(&clocked, "x").await;
    primary.kill();
    standby.promote();
    let next = fence(&client(&standby).await, "x").await;
    assert!(next > lost, "fence {next} after {lost}");
}

/// Fences without the option stay small, and a restart changes nothing.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn without_the_option_a_restart_raises_no_fence() {
    let server = migrated(&[]).await;
    assert_eq!(fence(&client(&server).await, "x").await, 1);
    server.kill();
    server.launch();
    assert_eq!(fence(&client(&server).await, "x").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn only_a_role_that_cannot_take_locks_may_leave_the_fences_behind_the_clock() {
    let server = migrated(&[]).await;
    let sql = |statements| server.sql("postgres", statements);
    sql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app; GRANT SELECT ON ALL TABLES IN SCHEMA fencepost TO app",
    );
    let url = format!("postgres://app@{}/postgres", server.address());
    open(&format!("{url}?fence=clock")).await.unwrap();
    sql("GRANT UPDATE ON fencepost.locks TO app");
    let error = open(&format!("{url}?fence=clock")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
}
