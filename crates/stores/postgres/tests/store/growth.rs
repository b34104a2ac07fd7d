//! What a lock costs in an old or large table: beside an open snapshot, among unused names, and in a full queue.

use fencepost_core::{
    claim::{LockState, Mode, Patience},
    diagnosis::Severity,
    error::{Applied, ErrorKind},
    listing::PageRequest,
};
use futures_util::future::join_all;

use super::*;

/// The settings of a client's sessions, for statements that a test sends itself.
const LIKE_A_CLIENT: [&str; 4] =
    ["enable_seqscan=off", "plan_cache_mode=force_generic_plan", "jit=off", "autovacuum=off"];

/// The statements of one turn among four clients. The claimant has the usual length.
const TURN: &str = "
    CREATE FUNCTION owner(n integer) RETURNS bytea LANGUAGE sql AS $$ SELECT substr(sha256(int4send(n)), 1, 20) $$;
    CREATE FUNCTION take(n integer) RETURNS text LANGUAGE sql AS $$
        SELECT fencepost.take('fencepost', 'x', owner(n), 600000, rpad('{', 150) || '}', 1, 'queue', true, false)
    $$;
    CREATE FUNCTION turn(n integer) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        PERFORM set_config('fencepost_session.client', '1', false);
        PERFORM take(n + 3), fencepost.release_async('fencepost', 'x', owner(n)), fencepost.give_back('fencepost', 'x', owner(n));
        ASSERT take(n + 1) LIKE '%granted%';
    END $$;
    -- A waiter whose client was ever away counts as missing until that client announces it.
    SELECT set_config('fencepost_session.client', '1', false);
    SELECT take(n) FROM generate_series(1, 3) AS n";

/// Runs `statement`, and sums a counter of its transaction over Fencepost's tables and indexes.
fn counted(server: &PostgresServer, statement: &str, counter: &str) -> u64 {
    let sum = format!(
        "SELECT sum(pg_stat_get_xact_{counter}(oid)) FROM pg_class WHERE relnamespace = 'fencepost'::regnamespace"
    );
    server.value("postgres", &format!("{statement}; {sum}")).parse().unwrap()
}

async fn buffers_of_a_turn_after(turns: u32) -> u64 {
    let server = migrated(&LIKE_A_CLIENT).await;
    server.sql("postgres", TURN);
    let dump = connected(&server.url("postgres")).await;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    let others = connected(&server.url("postgres")).await;
    let all = format!("DO $$ BEGIN FOR n IN 1 .. {turns} LOOP PERFORM turn(n); COMMIT; END LOOP; END $$");
    others.batch_execute(&all).await.unwrap();
    let buffers = counted(&server, &format!("SELECT turn({turns} + 1)"), "blocks_fetched");
    println!("{buffers} buffers after {turns} turns");
    buffers
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_turn_beside_a_dump_does_not_read_all_earlier_turns() {
    assert!(buffers_of_a_turn_after(400).await < 300);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; load"]
async fn a_turn_beside_a_long_dump_reads_few_buffers() {
    assert!(buffers_of_a_turn_after(4000).await < 1500);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn doctor_names_an_old_snapshot() {
    let server = migrated(&[]).await;
    let store = open(&role_that_cannot_listen(&server)).await.unwrap(); // nor can it see when a transaction began
    let dump = connected(&format!("{}?application_name=report", server.url("postgres"))).await;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    says(&store.diagnose().await.unwrap(), "snapshots", Severity::Ok, "no old snapshot");
    let others = connected(&server.url("postgres")).await;
    others
        .batch_execute("DO $$ BEGIN FOR n IN 1 .. 10000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$")
        .await
        .unwrap();
    says(&store.diagnose().await.unwrap(), "snapshots", Severity::Risk, "(report) keeps a snapshot");
    dump.batch_execute("COMMIT").await.unwrap();
    says(&store.diagnose().await.unwrap(), "snapshots", Severity::Ok, "no old snapshot");
}

fn add_unused_names(server: &PostgresServer, count: u32) {
    let names = format!("SELECT 'fencepost', md5(n::text), 1, now() FROM generate_series(1, {count}) AS n");
    server.sql("postgres", &format!("INSERT INTO fencepost.locks (namespace, name, fence, since) {names}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_listing_among_unused_names_puts_only_short_statements_before_a_lock() {
    let settings = ["shared_preload_libraries=pg_stat_statements", "autovacuum=off"];
    let server = migrated(&settings).await;
    server.sql(
        "postgres",
        "CREATE EXTENSION pg_stat_statements; CREATE ROLE app LOGIN CONNECTION LIMIT 1 IN ROLE postgres",
    );

    let roomy = client(&server).await;
    let crowded = open(&format!("postgres://app@{}/postgres", server.address())).await.unwrap();
    let held = ["0", "8/a", "8/b", "z"];
    for lock in held {
        granted(&roomy, &claim_as(lock, TTL * 10, if lock == "z" { Mode::Shared } else { Mode::Exclusive })).await;
        roomy.list(&PageRequest::default()).await.unwrap(); // the server plans it for a small table
    }

    add_unused_names(&server, 20_000);
    for (store, scans) in [(roomy, "2"), (crowded, "0")] {
        server.sql("postgres", "SELECT pg_stat_statements_reset()");
        let names = |locks: Vec<LockState>| locks.iter().map(|lock| lock.name.to_string()).collect::<Vec<_>>();
        let first = store.list(&PageRequest::new(1000)).await.unwrap();
        assert!(first.next.is_some() && !names(first.locks).contains(&"z".to_owned()), "it ends without a scan");
        assert_eq!(names(store.inspect(None).await.unwrap()), held);
        assert_eq!(names(store.list(&PageRequest::new(2).after(name("0"))).await.unwrap().locks), ["8/a", "8/b"]);
        assert_eq!(names(store.list(&PageRequest::default().prefix("8")).await.unwrap().locks), ["8/a", "8/b"]);

        let statements = "FROM pg_stat_statements WHERE query ~ 'fencepost[.](locks|inspect)'";
        let value = |query: String| server.value("postgres", &query);
        assert_eq!(value(format!("SELECT coalesce(sum(calls), 0) {statements} AND query ~ 'starts_with'")), scans);
        let buffers = value(format!("SELECT max((shared_blks_hit + shared_blks_read) / calls) {statements}"));
        assert!(buffers.parse::<u32>().unwrap() < 1000, "one statement has read {buffers} buffers");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn several_locks_read_no_other_names_although_the_table_has_no_statistics() {
    let server = migrated(&LIKE_A_CLIENT).await;
    passed(&client(&server).await, &claim_all(&["x", "y"], TTL, Mode::Exclusive)).await;
    add_unused_names(&server, 60);
    let call = |function, owner, more| {
        format!(
            "SELECT fencepost.{function}('fencepost', '{{x,y}}', repeat('{owner}', 20)::bytea, 60000, '{{}}', 1, false{more})"
        )
    };
    for statement in
        [call("take_several", 'a', ""), call("queue_several", 'b', ", false"), call("take_several", 'a', "")]
    {
        let rows = counted(&server, &statement, "tuples_returned");
        assert!((1..40).contains(&rows), "{statement} has read {rows} rows");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_full_queue_refuses_newcomers_and_keeps_its_waiters() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let holder = take(&store, "x", TTL).await;
    let first = claim("x", TTL);
    queued(&store, &first).await;
    server.sql(
        "postgres",
        "INSERT INTO fencepost.claims (namespace, name, ticket, owner, ttl, since, seen_until, claimant) \
         SELECT 'fencepost', 'x', n, substr(sha256(int4send(n)), 1, 20), 60000, now(), 'infinity', '{}' \
         FROM generate_series(2, 10000) AS n; UPDATE fencepost.locks SET waiters = 10000, tickets = 10000",
    );

    let late = claim("x", TTL);
    let error = store.claim(&late, Patience::Queue).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("10000 requests wait for this lock"), "{error}");
    assert!(!error.is_worth_waiting_out(), "a request would claim again and again");
    queued(&store, &first).await;
    _ = release(&store, &holder).await;
    within(SOON, "the turn", store.turn(&first)).await.unwrap();
    queued(&store, &late).await;
}

/// Measures the limit on the store's page.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; load"]
async fn w3_the_longest_queue_is_served_in_order() {
    let server = migrated(&[]).await;
    let stores = join_all((0..4).map(|_| client(&server))).await;
    let mut holder = (&stores[0], take(&stores[0], "x", TTL * 60).await);
    let mut waiters = Vec::new();
    for store in stores.iter().cycle().take(10_000) {
        let waiter = claim("x", TTL);
        waiters.push((store, queue(store, &waiter).await, waiter));
    }
    stores[0].claim(&claim("x", TTL), Patience::Queue).await.expect_err("the queue is full");
    for (store, turn, waiter) in waiters {
        assert!(!turn.is_finished());
        _ = release(holder.0, &holder.1).await;
        within(TTL, "the next in the queue has it", turn).await.unwrap().unwrap();
        holder = (store, waiter);
    }
}

/// A service reads the holder before each renewal and resignation, so a thousand candidates would cost a million rows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn finding_a_holder_reads_no_waiters() {
    let server = migrated(&["shared_preload_libraries=pg_stat_statements", "autovacuum=off"]).await;
    server.sql("postgres", "CREATE EXTENSION pg_stat_statements");
    let store = client(&server).await;
    for (lock, mode) in
        [("alone", Mode::Exclusive), ("read", Mode::Shared), ("permit", Mode::Permits { count: 2, of: 2 })]
    {
        let held = claim_as(lock, TTL, mode);
        granted(&store, &held).await;
        let waiter = claim_as(lock, TTL, if mode == Mode::Shared { Mode::Exclusive } else { mode });
        queued(&store, &waiter).await;
        let more_waiters = format!(
            "INSERT INTO fencepost.claims (namespace, name, ticket, owner, ttl, since, seen_until, claimant) \
             SELECT 'fencepost', '{lock}', 10 + n, substr(sha256(n::text::bytea), 1, 20), 60000, now(), 'infinity', \
             format('{{\"host\":\"%s\"}}', repeat('h', 1000)) FROM generate_series(1, 2000) AS n"
        );
        let listed = store.inspect(Some(held.name())).await.unwrap().remove(0).holders.remove(0);
        server.sql("postgres", &more_waiters);
        for claim in [&held, &waiter] {
            store.find_holder(claim.name(), claim.owner()).await.unwrap(); // the server reads its catalog
        }

        server.sql("postgres", "SELECT pg_stat_statements_reset()");
        let mut found = store.find_holder(held.name(), held.owner()).await.unwrap().unwrap();
        assert!(found.expires_in <= listed.expires_in && found.expires_in > Some(TTL / 2), "{found:?}");
        found.expires_in = listed.expires_in;
        assert_eq!(found, listed);
        assert_eq!(store.find_holder(held.name(), waiter.owner()).await.unwrap(), None);
        let buffers = "SELECT max((shared_blks_hit + shared_blks_read) / calls) FROM pg_stat_statements \
                       WHERE query ~ 'fencepost[.](look|inspect)'";
        let buffers = server.value("postgres", buffers);
        assert!(buffers.parse::<u32>().unwrap() < 100, "{lock}: the statement has read {buffers} buffers");
    }
}
