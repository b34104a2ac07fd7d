//! When releases and hand-overs wait for the disk, and what a crash keeps of them.

use std::process::Command;

use fencepost_core::{
    claim::{Claim, Claimed, Mode, Patience, Release},
    error::Applied,
    store::Store,
};
use fencepost_servers::PgBouncer;
use tokio::task::JoinSet;

use super::*;

/// A claim for each of the three statements that release.
fn holders() -> [Arc<Claim>; 3] {
    [claim("x", TTL), claim_as("r", TTL, Mode::Shared), claim_all(&["a", "b"], TTL, Mode::Exclusive)]
}

/// Queues a waiter that gets messages, and does not confirm an offer by itself.
async fn listening_waiter(server: &PostgresServer, lock: &str) -> (Arc<dyn Store>, Arc<Claim>) {
    let store = client(server).await;
    let waiter = claim(lock, TTL);
    queued(&store, &waiter).await;
    until_waiters_listen(server);
    (store, waiter)
}

/// From now on, only a commit that waits for the disk writes the WAL.
fn stop_wal_writer(server: &PostgresServer) {
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'WalWriterMain'");
    let pid = server.value("postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
    assert!(Command::new("kill").args(["-STOP", &pid]).status().unwrap().success());
}

fn rows_of(server: &PostgresServer, claim: &Claim) -> String {
    let owners = "SELECT owner FROM fencepost.locks UNION ALL SELECT owner FROM fencepost.claims";
    server.value("postgres", &format!("SELECT count(*) FROM ({owners}) AS o WHERE owner = '\\x{}'", claim.owner()))
}

/// Commits wait for a standby that does not exist, as they would for a very slow disk. The local flush is quick.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_hand_over_that_waits_for_the_disk_delays_no_notify_of_others() {
    for holder in holders() {
        let server = migrated(&["wal_writer_delay=1ms"]).await;
        let store = open(&format!("{}?timeout=1s", server.url("postgres"))).await.unwrap();
        granted(&store, &holder).await;
        let _waiter = listening_waiter(&server, holder.name().as_str()).await;
        server.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = 'absent'");
        server.sql("postgres", "SELECT pg_reload_conf()");
        let probe = connected(&server.url("postgres")).await;
        eventually(SOON * 4, "commits wait", async || {
            let commit = probe.batch_execute("SELECT pg_logical_emit_message(true, 'probe', '')");
            tokio::time::timeout(ms(500), commit).await.is_err()
        })
        .await;

        let error = store.release(&holder.holding).await.expect_err("the standby does not have the release");
        assert_eq!(error.applied(), Applied::Unknown, "{error}");
        server
            .wait_for("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'fencepost'");
        let application = connected(&server.url("postgres")).await;
        let notify = application.batch_execute("SET synchronous_commit = local; NOTIFY orders");
        within(SOON, "the application's NOTIFY", notify).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn o3_a_crash_undoes_no_release_that_has_notified_a_waiter() {
    let server = migrated(&["wal_writer_delay=10s"]).await;
    for is_pooled in [false, true] {
        for holder in holders() {
            let pooler = is_pooled.then(|| PgBouncer::before(server.address(), 1, &[]));
            let store = open(&pooler.as_ref().map_or(server.url("postgres"), |it| it.url("postgres"))).await.unwrap();
            granted(&store, &holder).await;
            let waiter = listening_waiter(&server, holder.name().as_str()).await;
            stop_wal_writer(&server);
            assert_eq!(release(&store, &holder).await, Release::Released);
            server.kill();
            drop(waiter);
            server.launch();
            assert_eq!(rows_of(&server, &holder), "0", "{:?}, pooled: {is_pooled}", holder.name());
            server.sql("postgres", "DELETE FROM fencepost.locks");
        }
    }
}

/// The claim has taken "a" in a commit that did not wait for the disk.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t1_a_crash_keeps_the_whole_lease_of_several_locks_after_a_wait() {
    let server = migrated(&["wal_writer_delay=10s"]).await;
    let store = client(&server).await;
    take(&store, "b", ms(500)).await;
    stop_wal_writer(&server);
    let all = claim_all(&["a", "b", "c"], TTL * 10, Mode::Exclusive);
    let fence = within(SOON * 4, "the grant", acquire(&store, &all)).await;
    server.kill();
    server.launch();
    let kept = format!("SELECT count(*) FROM fencepost.locks WHERE fence = {fence} AND expires_at > now() + '5 min'");
    assert_eq!(server.value("postgres", &kept), "3");
}

/// Otherwise the release would wait in vain for a flush, and only then flush by itself.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_successor_that_goes_on_to_another_queue_flushes() {
    let server = migrated(&["wal_writer_delay=10s"]).await;
    let store = client(&server).await;
    take(&store, "b", TTL).await;
    let holder = take(&store, "a", TTL).await;
    let both = claim_all(&["a", "b"], TTL, Mode::Exclusive);
    queued(&store, &both).await;
    _ = release(&store, &holder).await;
    stop_wal_writer(&server);
    queued(&store, &both).await;
    server.kill();
    server.launch();
    assert_eq!(rows_of(&server, &both), "2", "the claim holds one lock, and waits for the other");
}

async fn acquire(store: &Arc<dyn Store>, claim: &Claim) -> u64 {
    let grant = match store.claim(claim, Patience::Queue).await.unwrap() {
        Claimed::Granted(grant) => grant,
        Claimed::Queued(_) => store.turn(claim).await.unwrap(),
        Claimed::Busy(busy) => panic!("the claim must wait: {busy:?}"),
    };
    grant.fence.unwrap().get()
}

/// How often the server has flushed its WAL. A process reports its count at the latest when it ends.
fn flushes(server: &PostgresServer, version: u32) -> u32 {
    server.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'client backend'");
    let count = match version {
        ..180_000 => "SELECT wal_sync FROM pg_stat_wal",
        _ => "SELECT sum(fsyncs) FROM pg_stat_io WHERE object = 'wal'",
    };
    server.value("postgres", count).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_transfer_between_two_contended_accounts_costs_one_flush_beside_its_own() {
    const TASKS: u32 = 6;
    const EACH: u32 = 50;
    // The flushes of the server's own timers would count more, the slower the machine is.
    let server = migrated(&["fsync=on", "autovacuum=off", "wal_writer_delay=10s"]).await;
    let version = server.value("postgres", "SHOW server_version_num").parse().unwrap();
    if version < 140_000 {
        return; // these servers do not count their flushes
    }

    server
        .sql("postgres", "CREATE TABLE accounts AS SELECT 0 AS balance, 0::bigint AS fence FROM generate_series(1, 2)");
    let before = flushes(&server, version);
    // All connect first. A task that began alone would find the locks free, and share no flush.
    let mut connections = Vec::new();
    for _ in 0..TASKS {
        connections.push((client(&server).await, connected(&server.url("postgres")).await));
    }

    let mut crowd = JoinSet::new();
    for (store, database) in connections {
        crowd.spawn(async move {
            for _ in 0..EACH {
                let both = claim_all(&["a", "b"], TTL, Mode::Exclusive);
                let fence = acquire(&store, &both).await;
                let write = format!("UPDATE accounts SET balance = balance + 1, fence = {fence} WHERE fence < {fence}");
                assert_eq!(database.execute(&write, &[]).await.unwrap(), 2, "fences rise");
                assert_eq!(release(&store, &both).await, Release::Released);
            }
        });
    }

    within(TTL, "all transfers", crowd.join_all()).await;
    let each = f64::from(flushes(&server, version) - before) / f64::from(TASKS * EACH);
    println!("{each:.2} flushes for each transfer");
    assert!((1.0..=2.2).contains(&each), "{each} flushes for each transfer");
}
