//! The guarantees hold when connections end, server processes are stopped, or the server is out of resources.

use std::process::Command;

use fencepost_core::{
    claim::{Mode, Patience, Release},
    error::{Applied, ErrorKind, Retry},
};
use fencepost_servers::{Condition, Network, PostgresServer};
use futures_util::future::join_all;

use super::{SOON, TTL, claim, client, eventually, granted, migrated, ms, open, queued, renewed, take, within};

/// The server's process of our only client.
const PROCESS: &str = "SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";

/// The server's process for our statements is stopped. After two timeouts, the client gives the connection up and opens
/// a new one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_stopped_backend_costs_two_time_limits() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?timeout=300ms", server.url("postgres"))).await.unwrap();
    let pid = server.value("postgres", PROCESS);
    let signal = |name: &str| assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    signal("-STOP");
    let wanted = claim("x", TTL);
    for _ in 0..2 {
        let error = within(SOON, "every call ends", store.claim(&wanted, Patience::Once)).await.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
    }
    let fence = granted(&store, &wanted).await.fence;
    signal("-CONT");
    // The stopped process now runs two copies of the same claim. They find the lock held by their own owner token.
    tokio::time::sleep(ms(100)).await;
    assert_eq!(granted(&store, &wanted).await.fence, fence);
}

/// The client gives up a session that is read-only. If it sent a copy of the release there, the next try would report a
/// loss.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn o3_a_release_that_a_read_only_server_has_refused_is_not_applied_later() {
    let server = migrated(&[]).await;
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("postgres://postgres@{}/postgres?timeout=30s", network.address)).await.unwrap();
    let holder = take(&store, "x", TTL * 10).await;
    let session = server.value("postgres", PROCESS);
    let set_read_only = |value: &str| {
        server.sql("postgres", &format!("ALTER SYSTEM SET default_transaction_read_only = {value}"));
        server.sql("postgres", "SELECT pg_reload_conf()");
        server.wait_for(&format!("SELECT current_setting('default_transaction_read_only') = '{value}'"));
    };
    set_read_only("on");
    network.set(Condition::SlowRequests(ms(1000)));
    assert_eq!(store.release(&holder.holding).await.unwrap_err().applied(), Applied::No);
    set_read_only("off");
    network.set(Condition::Fair);
    server.wait_for(&format!("SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = {session}"));
    assert_eq!(store.release(&holder.holding).await.unwrap(), Release::Released);
}

/// Other sessions have filled the server's table of advisory locks, so a claim cannot check whether a waiter is in
/// reach. The claim changes nothing, and its error names the setting to raise.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_a_full_lock_table_is_unavailable_and_changes_nothing() {
    let server = migrated(&["max_locks_per_transaction=10", "max_connections=12", "max_prepared_transactions=0"]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;

    let listens = "SELECT count(*) FROM fencepost.claims WHERE client IS NOT NULL";
    eventually(SOON, "the waiter listens", async || server.value("postgres", listens) == "1").await;
    // Gives the waiter a number that no session has locked. The check whether it is alive then needs a new entry in the
    // table.
    server.sql(
        "postgres",
        "CREATE TABLE kept AS SELECT client FROM fencepost.claims; UPDATE fencepost.claims SET client = 1",
    );

    let administrator = server.administrator();
    let fill = std::thread::spawn(move || {
        let all = "DO $$ BEGIN FOR i IN 1 .. 1000000 LOOP BEGIN PERFORM pg_advisory_lock(i); \
                   EXCEPTION WHEN OTHERS THEN EXIT; END; END LOOP; PERFORM pg_sleep(1.5); END $$";
        administrator.sql("postgres", all);
    });

    let late = claim("x", TTL);
    let mut refused = None;
    eventually(SOON, "the table is full", async || {
        refused = a.claim(&late, Patience::Queue).await.err();
        if refused.is_none() {
            let _ = a.release(&late.holding).await; // its place, for another try
        }
        refused.is_some()
    })
    .await;

    let error = refused.unwrap();
    assert_eq!((error.kind(), error.applied(), error.retry()), (ErrorKind::Unavailable, Applied::No, Retry::Later));
    assert!(error.advice().unwrap().contains("max_locks_per_transaction"), "{error}");
    fill.join().unwrap();

    // The server's process releases the advisory locks when it exits, which is after its last reply.
    let room = "DO $$ BEGIN PERFORM pg_advisory_xact_lock(i) FROM generate_series(-100, -1) AS i; END $$";
    eventually(SOON, "there is room again", async || server.try_sql("postgres", room).is_ok()).await;
    _ = a.release(&late.holding).await.unwrap(); // an earlier try may have got its place, and could not release it
    assert_eq!(server.value("postgres", "SELECT string_agg(fence || ' ' || waiters, ',') FROM fencepost.locks"), "1 1");
    server.sql("postgres", "UPDATE fencepost.claims SET missing = NULL, client = (SELECT client FROM kept)");
    _ = a.release(&holder.holding).await.unwrap();
    within(SOON, "it goes on", b.turn(&waiter)).await.unwrap();
}

/// The operation whose reply is lost.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Claim,
    Renew,
    Release,
    Force,
}

/// The reply is lost, then the connection breaks, and no new one opens. The server has applied the operation, and the
/// client cannot know that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_what_was_carried_out_before_the_connection_broke_is_not_called_not_applied() {
    let server = migrated(&[]).await;
    for operation in [Operation::Claim, Operation::Renew, Operation::Release, Operation::Force] {
        carried_out_unanswered(&server, "lease", operation).await;
    }
    // A session's renewal changes nothing.
    for operation in [Operation::Claim, Operation::Release, Operation::Force] {
        carried_out_unanswered(&server, "session", operation).await;
    }
}

/// Each operation is the second of its kind on its connection, so the client also prepares it. A lost reply to the
/// preparation must not keep the server from applying it.
async fn carried_out_unanswered(server: &PostgresServer, mode: &str, operation: Operation) {
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("postgres://postgres@{}/postgres?mode={mode}", network.address)).await.unwrap();
    let wanted = claim(&format!("{operation:?} {mode}"), TTL);
    let warm_up = claim("warm-up", TTL);
    granted(&store, &warm_up).await;
    renewed(&store, &warm_up).await.unwrap();
    store.force(warm_up.name(), None).await.unwrap();
    _ = store.release(&warm_up.holding).await.unwrap();
    if operation != Operation::Claim {
        granted(&store, &wanted).await;
    }

    let row = format!("SELECT coalesce(max(xmin::text), '') FROM fencepost.locks WHERE name = '{}'", wanted.name());
    let before = server.value("postgres", &row);
    network.set(Condition::LostReplies);

    let doing = tokio::spawn({
        let wanted = wanted.clone();
        async move {
            match operation {
                Operation::Claim => store.claim(&wanted, Patience::Once).await.map(drop),
                Operation::Renew => renewed(&store, &wanted).await.map(drop),
                Operation::Release => store.release(&wanted.holding).await.map(drop),
                Operation::Force => store.force(wanted.name(), None).await.map(drop),
            }
        }
    });

    eventually(SOON, "it is carried out", async || server.value("postgres", &row) != before).await;
    network.vanish().await;
    let error = within(SOON, "the refusal", doing).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{mode}: {error}");
}

/// Each detached lease is renewed by a call of its own. Four calls at a time would need twelve round trips.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_renewals_of_detached_leases_do_not_wait_for_each_other() {
    let server = migrated(&[]).await;
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("postgres://postgres@{}/postgres?timeout=20s", network.address)).await.unwrap();
    let mut held = Vec::new();
    for number in 0..48 {
        held.push(take(&store, &number.to_string(), TTL).await);
    }
    network.set(Condition::SlowReplies(ms(600)));
    let answers = within(SOON, "all answers", join_all(held.iter().map(|claim| renewed(&store, claim)))).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
}

/// The client wakes a waiter whose claim is gone. For one that is queued at a free lock, it only asks the server to
/// pass the lock on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_reader_that_has_missed_its_offer_is_not_taken_for_a_waiter() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let writer = super::take(&a, "x", TTL).await;
    let reader = super::claim_as("x", TTL, Mode::Shared);
    queued(&b, &reader).await;
    _ = a.release(&writer.holding).await.unwrap();
    let look = format!("fencepost.look('fencepost', ARRAY['x'], ARRAY[decode('{}', 'hex')])", reader.owner());
    server.wait_for(&format!("SELECT became = 'gone' FROM {look}"));
}
