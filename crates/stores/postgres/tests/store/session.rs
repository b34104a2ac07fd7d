//! `mode=session`: held for as long as the client's connection lives.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    claim::{Claimed, LossReason, Mode, Patience, Renewal},
    error::{Applied, ErrorKind},
    store::{LossReporter, Store},
};
use fencepost_servers::PostgresServer;

use super::{
    SOON, TTL, claim, claim_as, client, connected, eventually, granted, granted_again, losses, migrated, ms, name,
    open, queue, queued, release, renewed, take, within,
};

async fn session(server: &PostgresServer) -> Arc<dyn Store> {
    open(&format!("{}?mode=session", server.url("postgres"))).await.unwrap()
}

/// Ends the connection on which grants depend, as an administrator or a crash of the server's process would.
fn end_sessions(server: &PostgresServer) {
    let holding =
        "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE classid = 'fencepost.locks'::regclass AND objsubid = 2";
    assert!(!server.sql("postgres", holding).is_empty());
}

/// A reply of the server alone does not prove that the client still holds the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l4_a_heartbeat_proves_ownership() {
    let server = migrated(&[]).await;
    let store = session(&server).await;
    let mine = claim("x", TTL);
    granted(&store, &mine).await;
    assert_matches!(renewed(&store, &mine).await, Ok(Renewal::Renewed { .. }));
    server.sql("postgres", "UPDATE fencepost.locks SET owner = NULL, ttl = NULL, expires_at = NULL");
    assert_eq!(renewed(&store, &mine).await.unwrap(), Renewal::Lost(LossReason::Deleted));
    let again = claim("x", TTL);
    granted(&store, &again).await;
    server.sql("postgres", "UPDATE fencepost.locks SET session = session + 1");
    assert_eq!(renewed(&store, &again).await.unwrap(), Renewal::Lost(LossReason::SessionExpired));
}

/// As `fencepost renew` does with a URL that lacks `mode=session`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t1_a_client_with_leases_does_not_end_the_grant_of_a_session() {
    let server = migrated(&[]).await;
    let holder = session(&server).await;
    let other = client(&server).await;

    for (lock, mode) in [("x", Mode::Exclusive), ("r", Mode::Shared), ("s", Mode::Permits { count: 1, of: 1 })] {
        let held = claim_as(lock, ms(50), mode);
        granted(&holder, &held).await;
        assert_matches!(renewed(&other, &held).await, Ok(Renewal::Renewed { .. }));
        tokio::time::sleep(ms(100)).await;
        let rival = claim_as(lock, TTL, if mode == Mode::Shared { Mode::Exclusive } else { mode });
        assert!(matches!(other.claim(&rival, Patience::Once).await, Ok(Claimed::Busy(_))), "{mode:?}");
    }

    let writer = claim("w", ms(50));
    granted(&holder, &writer).await;
    assert_matches!(other.downgrade(&writer).await, Ok(Renewal::Renewed { .. }));
    tokio::time::sleep(ms(100)).await;
    assert!(
        matches!(renewed(&holder, &writer).await, Ok(Renewal::Renewed { .. })),
        "the grant still depends on its session"
    );
    holder.close().await;
    super::granted_again(&other, &claim("w", TTL), SOON).await;
}

/// A waiter holds no snapshot that vacuum or a concurrent index build would wait for.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn nothing_is_held_back_while_a_session_holds() {
    let server = migrated(&[]).await;
    let a = session(&server).await;
    let b = session(&server).await;
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&a, &holder).await;
    let turn = queue(&b, &waiter).await;
    server.sql("postgres", "CREATE TABLE data (id integer); INSERT INTO data VALUES (1)");

    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'fencepost %' \
                   AND (state = 'idle in transaction' OR wait_event_type = 'Lock')";
    for _ in 0..5 {
        assert_eq!(server.value("postgres", waiting), "0");
        tokio::time::sleep(ms(50)).await;
    }

    let administrator = server.administrator();
    let built =
        tokio::task::spawn_blocking(move || administrator.sql("postgres", "CREATE INDEX CONCURRENTLY i ON data (id)"));
    within(SOON, "the index is built while a waiter waits", built).await.unwrap();
    _ = a.release(&holder.holding).await.unwrap();
    within(SOON, "the turn", turn).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_dead_sessions_lock_is_free_at_once_and_its_holder_is_notified() {
    let server = migrated(&[]).await;
    let a = session(&server).await;
    let b = session(&server).await;
    let mut reports = losses(&a);
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    let before = granted(&a, &holder).await;
    queued(&b, &waiter).await;
    // Ends only the holder's session. The waiter's place depends on its own.
    let cut = "SELECT pg_terminate_backend(l.pid) FROM pg_locks AS l JOIN fencepost.locks AS k \
               ON l.classid = 'fencepost.locks'::regclass AND l.objid::bigint = k.session";
    assert_eq!(server.sql("postgres", cut).len(), 1);
    let (owner, reason) = within(SOON, "the holder is notified", reports.recv()).await.unwrap();
    assert_eq!((owner, reason), (*holder.owner(), LossReason::SessionExpired));
    let grant = within(SOON, "the waiter has it", b.turn(&waiter)).await.unwrap();
    assert!(grant.fence > before.fence);
}

/// A new connection does not bring the grants of the former one back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_session_that_ended_stays_ended() {
    let server = migrated(&[]).await;
    let store = session(&server).await;
    let lost = claim("x", TTL);
    granted(&store, &lost).await;
    end_sessions(&server);
    // The next claim waits for the new session.
    let other = claim("y", TTL);
    granted_again(&store, &other, SOON).await;
    assert_eq!(renewed(&store, &lost).await.unwrap(), Renewal::Lost(LossReason::SessionExpired));
    let next = client(&server).await;
    granted(&next, &claim("x", TTL)).await;
}

/// An advisory lock with a number shows that a session is alive. If a number were issued twice, the grants of a dead
/// session would count again for as long as the later one lives.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn no_two_sessions_and_no_client_have_one_number() {
    let server = migrated(&[]).await;
    crate::migrate(&format!("{}?schema=other", server.url("postgres"))).await.unwrap();
    let mut kept = Vec::new();
    let mut others = Vec::new();
    let mut numbers = Vec::new();

    for round in 0..6 {
        let store = session(&server).await;
        granted(&store, &claim(&format!("{round}"), TTL)).await;
        numbers.push(server.value("postgres", &format!("SELECT session FROM fencepost.locks WHERE name = '{round}'")));
        if round % 2 == 0 {
            store.close().await;
        } else {
            kept.push(store);
        }
        // A session in another schema has its own numbers, and revives no grant of ours.
        others.push(open(&format!("{}?mode=session&schema=other", server.url("postgres"))).await.unwrap());
    }

    let first = 1 << 30;
    assert_eq!(numbers, (1..=6).map(|number| (first + number).to_string()).collect::<Vec<_>>(), "none of them twice");
    let is_granted = async |round: usize| {
        let answer = kept[0].claim(&claim(&format!("{round}"), TTL), Patience::Once).await;
        matches!(answer, Ok(Claimed::Granted(_)))
    };
    for round in [1, 3, 5] {
        assert!(!is_granted(round).await, "its session lives");
    }

    for round in [0, 2, 4] {
        eventually(SOON, "what the dead ones held is free", async || is_granted(round).await).await;
    }

    // Clients that only listen have numbers of another range.
    let client = client(&server).await;
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&client, &holder).await;
    queued(&client, &waiter).await;
    let below =
        "SELECT count(*) FROM pg_locks WHERE classid = 'fencepost.locks'::regclass AND objid BETWEEN 1 AND 1073741823";
    eventually(SOON, "it listens", async || server.value("postgres", below) == "1").await;
}

/// Another program holds the advisory lock with the next number. The client skips that number, so no grant depends on
/// it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_number_that_another_program_has_locked_is_passed_over() {
    let server = migrated(&[]).await;
    let first = session(&server).await;
    let dead = claim("x", TTL);
    granted(&first, &dead).await;
    let foreign = super::connected(&server.url("postgres")).await;
    foreign
        .batch_execute(&format!("SELECT pg_advisory_lock('fencepost.locks'::regclass::integer, {})", (1 << 30) + 2))
        .await
        .unwrap();

    let second = session(&server).await;
    let mine = claim("y", TTL);
    granted(&second, &mine).await;
    let number = "SELECT session FROM fencepost.locks WHERE name = 'y'";
    assert_eq!(server.value("postgres", number), ((1 << 30) + 3).to_string());
    assert_matches!(renewed(&second, &mine).await, Ok(Renewal::Renewed { .. }));

    drop(foreign);
    assert_matches!(renewed(&second, &mine).await, Ok(Renewal::Renewed { .. }));
    assert_matches!(second.claim(&claim("x", TTL), Patience::Once).await, Ok(Claimed::Busy(_)));
    first.close().await;
    granted_again(&second, &claim("x", TTL), SOON).await;
}

/// Drawing a session's number writes to `state`. If a forgotten transaction has locked that row, opening fails in
/// bounded time and names the cause.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_session_that_gets_no_number_says_so_in_time() {
    let server = migrated(&[]).await;
    let administrator = server.administrator();
    let forgotten = std::thread::spawn(move || {
        administrator.sql("postgres", "BEGIN; SELECT FROM fencepost.state FOR UPDATE; SELECT pg_sleep(8); COMMIT")
    });
    super::rows::row_is_locked(&server).await;
    let url = format!("{}?mode=session&timeout=1s&connect_timeout=4s", server.url("postgres"));
    let error = within(SOON * 2, "a bounded time", open(&url)).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("another transaction"), "{error}");
    forgotten.join().unwrap();
    granted(&open(&url).await.unwrap(), &claim("x", TTL)).await;
}

/// A migration locks the table, so the regular check fails. The client keeps the session, whose end would lose all its
/// grants.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l4_a_failed_check_ends_no_session() {
    let server = migrated(&[]).await;
    let (losses, mut reports) = LossReporter::channel();
    let a = open(&format!("{}?mode=session&timeout=2s", server.url("postgres"))).await.unwrap();
    let b = session(&server).await;
    a.report_losses(losses);
    let mine = claim("x", TTL);
    let others = claim("y", TTL);
    let wanted = claim("y", TTL);
    granted(&a, &mine).await;
    granted(&b, &others).await; // held by a session, so that the waiter's client polls often
    queued(&a, &wanted).await;
    server.sql("postgres", "BEGIN; LOCK TABLE fencepost.claims; SELECT pg_sleep(3.5); COMMIT");
    assert!(reports.try_recv().is_err(), "nothing was lost");
    super::renewed_again(&a, &mine, SOON).await;
    _ = b.release(&others.holding).await.unwrap();
    within(SOON, "and the turn comes", a.turn(&wanted)).await.unwrap();
}

/// The server accepts every connection and fails every check. The client must not reconnect as fast as it can.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn checks_that_keep_failing_are_made_with_pauses() {
    let server = migrated(&[]).await;
    let holder = client(&server).await;
    let waiting = session(&server).await;
    granted(&holder, &claim("x", TTL)).await;
    server.sql(
        "postgres",
        "CREATE OR REPLACE FUNCTION fencepost.look(a_namespace text, a_names text[], a_owners bytea[], OUT place bigint, \
         OUT became text, OUT left_ms bigint) RETURNS SETOF record LANGUAGE plpgsql AS \
         $$ BEGIN RAISE 'broken' USING ERRCODE = '22008'; END $$",
    );
    queued(&waiting, &claim("x", TTL)).await;

    let sessions = "SELECT sessions FROM fencepost.state";
    let so_far: u64 = server.value("postgres", sessions).parse().unwrap();
    eventually(SOON, "it is tried again", async || {
        server.value("postgres", sessions).parse::<u64>().unwrap() >= so_far + 2
    })
    .await;
    tokio::time::sleep(ms(1500)).await;
    let made = server.value("postgres", sessions).parse::<u64>().unwrap() - so_far;
    assert!(made < 20, "{made} connections");
}

/// A thousand locks need one connection and one advisory lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_thousand_held_locks_share_one_connection() {
    let server = migrated(&[]).await;
    let store = session(&server).await;
    for number in 0..1000 {
        granted(&store, &claim(&format!("{number}"), TTL)).await;
    }
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";
    assert_eq!(server.value("postgres", connections), "1");
    // A step of the cleanup may be running in the background, and it takes two locks of its own with this key.
    let advisory = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND 1717923427 NOT IN (classid, objid)";
    assert_eq!(server.value("postgres", advisory), "1");
    assert_eq!(store.inspect(None).await.unwrap().len(), 1000);
}

/// Leases and sessions meet on one name and exclude each other; a session takes no lock twice.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn both_modes_exclude_each_other() {
    let server = migrated(&[]).await;
    let lease = client(&server).await;
    let session = session(&server).await;
    let a = claim("x", TTL);
    let b = claim("y", TTL);
    granted(&lease, &a).await;
    granted(&session, &b).await;
    for store in [&lease, &session] {
        for lock in ["x", "y"] {
            let answer = store.claim(&claim(lock, TTL), Patience::Once).await.unwrap();
            assert!(matches!(answer, Claimed::Busy(_)), "{lock}: {answer:?}");
        }
    }
    let shown = lease.inspect(Some(&name("y"))).await.unwrap();
    assert_eq!(shown[0].holders[0].expires_in, None);
}

/// Some relatives of PostgreSQL grant every advisory lock, to everybody.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_with_fake_advisory_locks_is_refused() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "ALTER FUNCTION pg_catalog.pg_try_advisory_lock(integer, integer) RENAME TO real_one; \
         CREATE FUNCTION pg_catalog.pg_try_advisory_lock(integer, integer) RETURNS boolean \
         LANGUAGE sql AS 'SELECT true'",
    );
    let error =
        open(&format!("{}?mode=session", server.url("postgres"))).await.expect_err("locks there exclude nobody");
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    assert!(error.to_string().contains("advisory lock"), "{error}");
}

/// The claims time out together, and the regular check waits behind them. The connection is healthy all the time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l4_claims_that_wait_for_a_locked_row_end_no_session() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?mode=session&timeout=1s", server.url("postgres"))).await.unwrap();
    let mut lost = losses(&store);
    take(&store, "x", TTL).await;
    _ = release(&store, &*take(&store, "y", TTL).await).await;
    let administrator = server.administrator();
    let locking = std::thread::spawn(move || {
        let lock = "SELECT FROM fencepost.locks WHERE name = 'y' FOR UPDATE";
        administrator.sql("postgres", &format!("BEGIN; {lock}; SELECT pg_sleep(7); COMMIT"))
    });
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(SOON, "the row is locked", async || server.value("postgres", sleeps) == "1").await;
    let claims: Vec<_> = (0..10).map(|_| claim("y", TTL)).collect();
    futures_util::future::join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once))).await;
    locking.join().unwrap();
    assert_eq!(lost.try_recv().ok(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_claims_that_wait_for_a_locked_row_delay_no_renewal() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?timeout=1s", server.url("postgres"))).await.unwrap();
    let held = [take(&store, "x", TTL).await];
    _ = release(&store, &*take(&store, "y", TTL).await).await;
    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'y' FOR UPDATE").await.unwrap();

    let try_it = async || store.claim(&claim("y", TTL), Patience::Once).await.unwrap_err().to_string();
    eventually(SOON, "the client meets the row", async || try_it().await.contains("another transaction")).await;
    let keep_claiming = futures_util::future::join_all((0..10).map(|_| async {
        loop {
            try_it().await;
        }
    }));

    let renew = async {
        for _ in 0..10 {
            tokio::time::sleep(ms(200)).await;
            let answer = store.renew(&held).await.remove(0);
            assert!(matches!(answer, Ok(Renewal::Renewed { .. })), "{answer:?}");
        }
    };

    tokio::select! {
        _ = keep_claiming => {}
        () = renew => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_a_lease_is_renewed_if_the_server_refuses_a_second_connection() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?timeout=1s", server.url("postgres"))).await.unwrap();
    let held = take(&store, "x", TTL).await;
    _ = release(&store, &*take(&store, "y", TTL).await).await;
    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'y' FOR UPDATE").await.unwrap();
    let try_it = async || store.claim(&claim("y", TTL), Patience::Once).await.unwrap_err().to_string();
    eventually(SOON, "the client meets the row", async || try_it().await.contains("another transaction")).await;
    other.batch_execute("ALTER ROLE CURRENT_USER NOLOGIN; COMMIT").await.unwrap();
    let answer = store.renew(&[held]).await.remove(0);
    assert!(matches!(answer, Ok(Renewal::Renewed { .. })), "{answer:?}");
}

/// The client has left the session 2^30 for a newer one, and the old one's statements arrive now.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn o2_late_statements_of_an_earlier_session_end_no_grant() {
    let server = migrated(&[]).await;
    let store = session(&server).await;
    let other = client(&server).await;

    for (lock, mode, statement) in [
        ("a", Mode::Exclusive, "take('fencepost', 'a', OWNER, 1000, '{}', 1073741824, 'once', true, true)"),
        (
            "b",
            Mode::Shared,
            "claim('fencepost', 'b', OWNER, 1000, '{}', 1073741824, 'once', true, true, true, NULL, NULL)",
        ),
        ("c", Mode::Exclusive, "take_several('fencepost', ARRAY['c', 'e'], OWNER, 1000, '{}', 1073741824, true)"),
        (
            "f",
            Mode::Exclusive,
            "queue_several('fencepost', ARRAY['a', 'f'], OWNER, 1000, '{}', 1073741824, true, true)",
        ),
        ("d", Mode::Shared, "announce('fencepost', ARRAY['d'], ARRAY[OWNER], 1073741824)"),
    ] {
        let held = claim_as(lock, TTL, mode);
        granted(&store, &held).await;
        let owner = format!("decode('{}', 'hex')", held.owner());
        server.sql("postgres", &format!("SELECT fencepost.{}", statement.replace("OWNER", &owner)));
        let answer = other.claim(&claim(lock, TTL), Patience::Once).await.unwrap();
        assert!(matches!(answer, Claimed::Busy(_)), "{statement}: {answer:?}");
    }
}
