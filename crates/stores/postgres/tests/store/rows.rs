//! Rows and transactions: how much each operation writes, what it waits for, and which clock decides.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimed, Mode, Patience, Renewal},
    error::{Applied, ErrorKind},
    limits::Ttl,
};
use fencepost_servers::PostgresServer;
use futures_util::future::join_all;

use super::{
    SOON, TTL, claim, claim_all, claim_as, client, eventually, granted, migrated, ms, name, open, queue, queued,
    release, renewed, take, within,
};

/// Bytes of the write-ahead log so far.
pub(super) fn wal(server: &PostgresServer) -> u64 {
    server.value("postgres", "SELECT pg_current_wal_insert_lsn() - '0/0'").parse().unwrap()
}

/// Locks a row for this many seconds, as a forgotten transaction would.
pub(super) fn lock_row(server: &PostgresServer, lock: &str, seconds: f64) -> std::thread::JoinHandle<()> {
    let hold = format!(
        "BEGIN; SELECT FROM fencepost.locks WHERE name = '{lock}' FOR UPDATE; SELECT pg_sleep({seconds}); COMMIT"
    );
    let administrator = server.administrator();
    std::thread::spawn(move || drop(administrator.sql("postgres", &hold)))
}

pub(super) async fn row_is_locked(server: &PostgresServer) {
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(SOON, "the row is locked", async || server.value("postgres", sleeping) == "1").await;
}

/// Measures the growth of the write-ahead log. With `--nocapture`, it prints the figures of the store's page.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn each_operation_writes_little() {
    let server = migrated(&["autovacuum=off", "bgwriter_lru_maxpages=0"]).await;
    for (mode, renewal_at_most) in [("lease", 350), ("session", 0)] {
        let store = open(&format!("{}?mode={mode}", server.url("postgres"))).await.unwrap();
        let kept = claim(&format!("kept {mode}"), TTL);
        granted(&store, &kept).await;
        let cycle = async |locks: &[&str]| {
            let taken = claim_all(locks, TTL, Mode::Exclusive);
            granted(&store, &taken).await;
            _ = store.release(&taken.holding).await.unwrap();
        };
        cycle(&["a", "b", "c"]).await;
        server.sql("postgres", "CHECKPOINT");

        let one = written(&server, async || cycle(&["a"]).await).await;
        let three = written(&server, async || cycle(&["a", "b", "c"]).await).await;
        let renewal = written(&server, async || assert!(renewed(&store, &kept).await.is_ok())).await;
        println!("{mode}: take and release {one} bytes, of three in one step {three}, renewal {renewal}");
        // The server itself writes a record of running transactions now and then.
        assert!(one < 700 && three < 1900 && renewal <= renewal_at_most + 5, "{one}, {three} and {renewal} bytes");
    }
}

/// The bytes that an operation writes to the log, as the mean of fifty runs.
async fn written(server: &PostgresServer, mut operation: impl AsyncFnMut()) -> u64 {
    let before = wal(server);
    for _ in 0..50 {
        operation().await;
    }
    (wal(server) - before) / 50
}

/// A lease that runs out while a claim waits for the row has run out for that claim. `now()` is the time before the
/// wait.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t2_expiry_is_judged_after_the_wait_for_the_row() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let warm_up = claim("y", TTL);
    granted(&a, &warm_up).await;
    queued(&b, &claim("y", TTL)).await; // it listens from now on
    granted(&a, &claim("x", ms(600))).await;
    let holding = lock_row(&server, "x", 1.2);
    row_is_locked(&server).await;
    let late = claim("x", TTL);
    let answer = b.claim(&late, Patience::Queue).await.unwrap();
    assert!(matches!(answer, Claimed::Granted(_)), "{answer:?}");
    holding.join().unwrap();
}

/// Other clients get grants while a claim waits for the row. A fence that is drawn before the wait, like `nextval()` in
/// the `VALUES` of an upsert, would be too low.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_a_fence_is_drawn_after_the_wait_for_the_row() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let earlier = claim("x", TTL);
    granted(&store, &earlier).await;
    _ = store.release(&earlier.holding).await.unwrap();
    let others = "BEGIN; UPDATE fencepost.locks SET fence = fence + 100 WHERE name = 'x'; SELECT pg_sleep(0.8); COMMIT";
    let administrator = server.administrator();
    let granting = std::thread::spawn(move || drop(administrator.sql("postgres", others)));
    row_is_locked(&server).await;
    let fence = granted(&store, &claim("x", TTL)).await.fence.unwrap().get();
    assert_eq!(fence, 102);
    granting.join().unwrap();
}

/// If a release deleted the row, the name would lose its fence, or each release would have to raise the minimum fence.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f4_a_release_leaves_the_row_with_its_fence() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.unwrap(); // handed on
    within(SOON, "the turn", b.turn(&waiter)).await.unwrap();
    _ = b.release(&waiter.holding).await.unwrap(); // nobody waits
    let kept = "SELECT string_agg(name || fence, ' ') || ', floor ' || (SELECT floor FROM fencepost.state) FROM fencepost.locks";
    assert_eq!(server.value("postgres", kept), "x2, floor 0");
}

/// The tables have no constraints that would refuse these edits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_a_damaged_row_is_an_error_whose_advice_works() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    for damage in ["expires_at = NULL", "ttl = NULL", "ttl = 0", "owner = 'short'", "permits = 0"] {
        let fence = granted(&store, &claim("x", TTL)).await.fence;
        server.sql("postgres", &format!("UPDATE fencepost.locks SET {damage}"));
        for claim in [claim("x", TTL), claim_all(&["x", "y"], TTL, Mode::Exclusive)] {
            let error = store.claim(&claim, Patience::Queue).await.expect_err(damage);
            assert_eq!((error.kind(), error.applied()), (ErrorKind::Corrupt, Applied::No), "{damage}: {error}");
            assert!(error.to_string().contains("delete the lock's row"), "{damage}: {error}");
        }
        server.sql("postgres", "DELETE FROM fencepost.locks");
        let next = claim("x", TTL);
        assert!(granted(&store, &next).await.fence > fence);
        _ = release(&store, &next).await;
    }
}

/// A forgotten transaction in somebody's console must not cost other leases.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_a_row_that_somebody_else_has_locked_stops_no_other_renewal() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let claims = [claim("a", TTL), claim("b", TTL), claim("c", TTL)];
    for claim in &claims {
        granted(&store, claim).await;
    }
    let other = super::connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'b' FOR UPDATE").await.unwrap();
    let answers = within(SOON, "renewals wait for nobody", store.renew(&claims)).await;
    assert!(matches!(answers[0], Ok(Renewal::Renewed { .. })) && matches!(answers[2], Ok(Renewal::Renewed { .. })));
    let locked = answers[1].as_ref().unwrap_err();
    assert_eq!((locked.kind(), locked.applied()), (ErrorKind::Unavailable, Applied::No), "{locked}");
    other.batch_execute("COMMIT").await.unwrap();
    assert_matches!(renewed(&store, &claims[1]).await, Ok(Renewal::Renewed { .. }));
}

/// A claim that cannot lock the row in time reports that, and the connection stays usable.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_row_that_stays_locked_is_unavailable_and_not_busy() {
    let server = migrated(&[]).await;
    let store = client(&server).await; // it waits for a row for 2.25 s, and for an answer for 3 s
    let holder = claim("x", TTL);
    granted(&store, &holder).await;
    _ = store.release(&holder.holding).await.unwrap();
    let holding = lock_row(&server, "x", 5.0);
    row_is_locked(&server).await;
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    granted(&store, &claim("y", TTL)).await;
    holding.join().unwrap();
}

/// The server works on each claim of the locked row for 0.75 s. So the client gives the connection up after a second,
/// and the server reaches the last claim two seconds later.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c1_a_claim_that_the_server_reaches_after_its_release_leaves_nothing() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?timeout=1s", server.url("postgres"))).await.unwrap();
    _ = release(&store, &*take(&store, "x", TTL).await).await;
    let holding = lock_row(&server, "x", 4.0);
    row_is_locked(&server).await;
    let claims = ["x", "x", "x", "x", "y"].map(|lock| claim_as(lock, TTL, Mode::Shared));
    let answers = join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once))).await;
    assert_eq!(answers[4].as_ref().unwrap_err().applied(), Applied::Unknown);
    _ = release(&store, &claims[4]).await;
    store.claim(&claims[4], Patience::Once).await.expect_err("the late release would end this grant");
    holding.join().unwrap();
    let free = "SELECT count(*) FROM fencepost.locks WHERE name = 'y' AND readers = 0";
    eventually(SOON, "the lock was granted and released", async || server.value("postgres", free) == "1").await;
    eventually(SOON, "the owner token serves again", async || store.claim(&claims[4], Patience::Once).await.is_ok())
        .await;
}

/// Claims wait for a locked row until the client gives the connection up. The server takes no new connection, so only
/// the copy on the old one releases the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_release_whose_copy_is_on_its_way_may_be_applied() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE ROLE app LOGIN SUPERUSER");
    let store = open(&format!("postgres://app@{}/postgres?timeout=1s", server.address())).await.unwrap();
    _ = release(&store, &*take(&store, "x", TTL).await).await;
    let held = take(&store, "z", TTL).await;
    server.sql("postgres", "ALTER ROLE app NOLOGIN");
    let holding = lock_row(&server, "x", 4.0);
    row_is_locked(&server).await;
    let claims = ["x"; 5].map(|lock| claim_as(lock, TTL, Mode::Shared));
    join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once))).await;
    assert_eq!(store.release(&held.holding).await.unwrap_err().applied(), Applied::Unknown);
    holding.join().unwrap();
    let free = "SELECT count(*) FROM fencepost.locks WHERE name = 'z' AND owner IS NULL";
    eventually(SOON, "the copy has released it", async || server.value("postgres", free) == "1").await;
}

/// To the server, a clock that went back an hour looks like a later expiry. The lease lasts one TTL from the next check
/// of it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t2_a_clock_that_went_back_costs_one_ttl() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    granted(&a, &claim("x", ms(700))).await;
    server.sql("postgres", "UPDATE fencepost.locks SET expires_at = expires_at + interval '1 hour'");
    let waiter = claim("x", TTL);
    queued(&b, &waiter).await;
    within(SOON, "a dead holder's lock passes on", b.turn(&waiter)).await.unwrap();
}

/// The lock is released before the first waiter's client listens, while the second one's does.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w3_a_waiter_that_does_not_listen_yet_keeps_its_turn() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let c = client(&server).await;
    granted(&a, &claim("warm-up", TTL)).await;
    queued(&c, &claim("warm-up", TTL)).await;
    super::until_waiters_listen(&server);

    let holder = claim("x", TTL);
    let first = claim("x", TTL);
    let second = claim("x", TTL);
    granted(&a, &holder).await;

    let release = async {
        queued(&b, &first).await;
        queued(&c, &second).await;
        _ = a.release(&holder.holding).await.unwrap();
    };
    release.await;

    let second_turn = tokio::spawn({
        let c = c.clone();
        let second = second.clone();
        async move { c.turn(&second).await }
    });
    within(SOON, "first come, first served", b.turn(&first)).await.unwrap();
    assert!(!second_turn.is_finished(), "the second came first");
    _ = b.release(&first.holding).await.unwrap();
    within(SOON, "then the second", second_turn).await.unwrap().unwrap();
}

/// An expiry is an instant, whatever the time zone of a session. Reports:
/// <https://github.com/lukas-krecan/ShedLock/issues/91>, <https://github.com/lukas-krecan/ShedLock/issues/231>,
/// <https://github.com/lukas-krecan/ShedLock/issues/3577>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t2_sessions_in_different_time_zones_agree() {
    let server = migrated(&[]).await;
    let mut stores = Vec::new();
    for (role, zone) in [("east", "Pacific/Kiritimati"), ("west", "Pacific/Pago_Pago")] {
        server
            .sql("postgres", &format!("CREATE ROLE {role} LOGIN SUPERUSER; ALTER ROLE {role} SET timezone = '{zone}'"));
        stores.push(open(&format!("postgres://{role}@{}/postgres", server.address())).await.unwrap());
    }

    for (holds, wants) in [(0, 1), (1, 0)] {
        let lock = format!("{holds}");
        let ttl = ms(1500);
        let dead = claim(&lock, ttl);
        let waiter = claim(&lock, TTL);
        let before = super::now();
        granted(&stores[holds], &dead).await;

        let Ok(Claimed::Queued(busy)) = stores[wants].claim(&waiter, Patience::Queue).await else {
            panic!("it is held")
        };
        let left = busy.holder.unwrap().expires_in.unwrap();
        assert!(left <= ttl, "{left:?}");
        within(SOON, "the turn", stores[wants].turn(&waiter)).await.unwrap();
        assert!(super::now().since(before) > ttl * 9 / 10, "not before its end");
        assert!(stores[holds].inspect(Some(&name(&lock))).await.unwrap()[0].holders[0].expires_in > Some(TTL - SOON));
    }
}

/// Pruning deletes the rows of unused names, and their fences still rise.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f4_a_forgotten_names_fence_goes_on() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let mut last = 0;
    for _ in 0..3 {
        let holder = claim("x", TTL);
        let fence = granted(&store, &holder).await.fence.unwrap().get();
        assert!(fence > last, "{fence} after {last}");
        last = fence;
        assert_eq!(super::pruned(&store, ms(0)).await, 0, "it is held");
        _ = store.release(&holder.holding).await.unwrap();
        assert_eq!(super::pruned(&store, ms(0)).await, 1);
    }
    let refused = server.try_sql("postgres", "TRUNCATE fencepost.locks").unwrap_err();
    assert!(refused.contains("fences"), "{refused}");
}

/// A holder, a reader, a holder of a permit and a waiter have died, and no later claim cleans up after them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn what_the_dead_left_is_neither_shown_nor_kept() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    for (lock, mode) in
        [("x", Mode::Exclusive), ("r", Mode::Shared), ("p", Mode::Permits { count: 1, of: 1 }), ("w", Mode::Exclusive)]
    {
        granted(&store, &claim_as(lock, ms(300), mode)).await;
    }
    queued(&store, &claim("w", TTL)).await;
    store.close().await;
    // Simulates that the waiter has been out of reach for its ten seconds.
    let past = "UPDATE fencepost.claims SET client = NULL, seen_until = now() - interval '1 s' WHERE NOT holds";
    server.sql("postgres", past);
    let later = client(&server).await;
    eventually(SOON, "nobody holds or waits", async || later.inspect(None).await.unwrap().is_empty()).await;
    assert_eq!(super::pruned(&later, TTL).await, 0, "it was used just now");
    assert_eq!(super::pruned(&later, ms(0)).await, 4);
    assert_eq!(server.value("postgres", "SELECT count(*) FROM fencepost.claims"), "0");
}

/// Somebody removes the expiry manually. The lease lasts one TTL from when the server notices that, and listings work
/// meanwhile.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t2_an_endless_lease_ends_after_its_ttl() {
    let server = migrated(&[]).await;
    for mode in [Mode::Exclusive, Mode::Shared] {
        let a = client(&server).await;
        let b = client(&server).await;
        let lock = format!("{mode:?}");
        let holder = claim_as(&lock, ms(1000), mode);
        let waiter = claim(&lock, TTL);
        granted(&a, &holder).await;
        queued(&b, &waiter).await;
        server.sql(
            "postgres",
            "UPDATE fencepost.locks SET expires_at = 'infinity' WHERE owner IS NOT NULL; \
             UPDATE fencepost.claims SET expires_at = 'infinity' WHERE holds",
        );

        let shown = b.inspect(Some(&name(&lock))).await.unwrap();
        assert!(shown[0].holders[0].expires_in.is_some_and(|left| left <= ms(1000)), "{shown:?}");
        within(SOON * 2, "it ends", b.turn(&waiter)).await.unwrap();
    }

    let store = client(&server).await;
    let change = Change::write(name("cell"), Expected::Absent, *b"1").unwrap().expiring(Ttl::new(TTL).unwrap());
    store.cells().unwrap().change(&change).await.unwrap();
    server.sql("postgres", "UPDATE fencepost.cells SET expires_at = 'infinity'");
    let cell = store.cells().unwrap().read(&change.key).await.unwrap().unwrap();
    assert_eq!(cell.expires_in, None);
}

/// A role's settings are meant for its other work, and our statements succeed under all of them. Report:
/// <https://github.com/peterldowns/pgmigrate/pull/26>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_roles_time_limits_end_no_statement_of_ours() {
    let server = migrated(&[]).await;
    server.sql("postgres", "CREATE ROLE app LOGIN SUPERUSER");
    let url = format!("postgres://app@{}/postgres", server.address());

    for setting in [
        "statement_timeout = '1ms'",
        "lock_timeout = '1ms'",
        "idle_in_transaction_session_timeout = '1ms'",
        "idle_session_timeout = '200ms'",
        "default_transaction_isolation = 'serializable'",
        "synchronous_commit = off",
        "timezone = 'Pacific/Kiritimati'",
        "search_path = nowhere",
        "client_encoding = 'LATIN1'",
    ] {
        server.sql("postgres", &format!("ALTER ROLE app SET {setting}"));
    }

    for mode in ["lease", "session"] {
        let url = format!("{url}?mode={mode}");
        let a = open(&url).await.unwrap();
        let b = open(&url).await.unwrap();
        let holder = claim("이름", TTL);
        let waiter = claim("이름", TTL);
        granted(&a, &holder).await;
        queued(&b, &waiter).await;
        tokio::time::sleep(ms(500)).await;
        assert_matches!(renewed(&a, &holder).await, Ok(Renewal::Renewed { .. }));

        let shown = a.inspect(Some(&name("이름"))).await.unwrap();
        assert!(shown[0].holders[0].expires_in.is_none_or(|left| left > TTL - SOON));
        _ = a.release(&holder.holding).await.unwrap();
        within(SOON, "the turn comes", b.turn(&waiter)).await.unwrap();
        _ = b.release(&waiter.holding).await.unwrap();
    }

    let kept = "SELECT count(*) FROM pg_db_role_setting, unnest(setconfig) AS s WHERE s LIKE 'statement_timeout=1ms'";
    assert_eq!(server.value("postgres", kept), "1", "the user's settings are as they were");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hand_over_does_not_read_the_whole_queue() {
    // The settings of a client's sessions.
    let server = migrated(&["enable_seqscan=off", "plan_cache_mode=force_generic_plan", "jit=off"]).await;
    let store = client(&server).await;
    granted(&store, &claim("x", TTL)).await;
    for _ in 0..200 {
        queued(&store, &claim("x", TTL)).await;
    }
    let release = "SELECT fencepost.release(namespace, name, owner) FROM fencepost.locks; \
                   SELECT idx_tup_fetch + seq_tup_read FROM pg_stat_xact_user_tables WHERE relname = 'claims'";
    let read: u32 = server.value("postgres", release).parse().unwrap();
    assert!((1..50).contains(&read), "it has read {read} rows");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_look_at_one_lock_reads_no_other_names() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    granted(&store, &claim_as("x", TTL, Mode::Shared)).await;
    server.sql(
        "postgres",
        "INSERT INTO fencepost.locks SELECT 'fencepost', n, 1 FROM generate_series(1, 20000) AS n; ANALYZE",
    );
    let read = "SELECT pg_stat_get_xact_tuples_returned('fencepost.locks'::regclass) \
                + pg_stat_get_xact_tuples_returned('fencepost.locks_pkey'::regclass) FROM fencepost.inspect('fencepost', 'x')";
    assert_eq!(server.value("postgres", read), "2");
}

/// A renewal does not wait for the lock's row, and a commit keeps the row locked until the disk has it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_waiters_that_come_and_go_do_not_hold_up_a_renewal() {
    let server = migrated(&["fsync=on", "commit_delay=50000", "commit_siblings=0"]).await;
    let store = client(&server).await;
    let holder = take(&store, "x", TTL).await;
    let others = join_all((0..8).map(|_| client(&server))).await;
    let come_and_go = others.iter().map(async |other| {
        loop {
            let waiter = claim("x", TTL);
            queued(other, &waiter).await;
            tokio::time::sleep(ms(100)).await;
            _ = release(other, &waiter).await;
        }
    });

    let tries = async {
        let mut successes = 0;
        for _ in 0..16 {
            tokio::time::sleep(ms(130)).await;
            successes += u32::from(matches!(renewed(&store, &holder).await, Ok(Renewal::Renewed { .. })));
        }
        successes
    };

    tokio::select! {
        successes = tries => assert!(successes >= 8, "{successes} of 16"),
        _ = join_all(come_and_go) => {}
    }
}

/// The readers' commits together take longer than the second that one waiter has to confirm.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w3_readers_that_get_the_lock_together_keep_their_place_before_the_next_writer() {
    let server = migrated(&["fsync=on", "commit_delay=8000", "commit_siblings=0"]).await;
    let store = client(&server).await;
    let writer = take(&store, "x", TTL).await;
    let mut readers = Vec::new();
    for _ in 0..200 {
        readers.push(queue(&store, &claim_as("x", TTL, Mode::Shared)).await);
    }
    let _next_writer = queue(&store, &claim("x", TTL)).await;
    _ = release(&store, &writer).await;
    for turn in within(SOON * 4, "all readers are in", join_all(readers)).await {
        turn.unwrap().unwrap();
    }
}
