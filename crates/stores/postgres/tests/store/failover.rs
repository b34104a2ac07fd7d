//! A primary that dies, a standby that is promoted, a dump that is restored: what becomes of fences, holders and
//! waiters.

use std::assert_matches;

use fencepost_core::{
    claim::{Claimed, LossReason, Mode, Patience, Release, Renewal},
    error::{Applied, ErrorKind, Retry},
    store::Store,
};
use fencepost_servers::{PgBouncer, PostgresServer};

use super::{
    SOON, TTL, answered, claim, claim_as, client, eventually, granted, granted_again, migrated, ms, open, queue,
    renewed, renewed_again, within,
};

/// A URL that names both servers.
pub(super) fn both(primary: &PostgresServer, standby: &PostgresServer) -> String {
    format!("postgres://postgres@{},{}/postgres", primary.address(), standby.address())
}

/// Cuts the standby off: later commits do not reach it.
fn cut_off(standby: &PostgresServer) {
    standby.sql("postgres", "ALTER SYSTEM SET primary_conninfo = ''");
    standby.sql("postgres", "SELECT pg_reload_conf()");
    standby.wait_for("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
}

/// From now on, commits wait for the standby `s1`.
fn make_synchronous(primary: &PostgresServer) {
    primary.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = 's1'");
    primary.sql("postgres", "SELECT pg_reload_conf()");
    primary.wait_for("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'");
}

fn catch_up(primary: &PostgresServer, standby: &PostgresServer) {
    let position = primary.value("postgres", "SELECT pg_current_wal_lsn()");
    standby.wait_for(&format!("SELECT pg_last_wal_replay_lsn() >= '{position}'"));
}

fn fence(grant: &fencepost_core::claim::Grant) -> u64 {
    grant.fence.unwrap().get()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_failover_that_lost_grants() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    let store = open(&both(&primary, &standby)).await.unwrap();
    let take = async |lock: &str| {
        let holder = claim(lock, TTL);
        let number = fence(&granted(&store, &holder).await);
        _ = store.release(&holder.holding).await.unwrap();
        number
    };

    take("x").await;
    catch_up(&primary, &standby);
    cut_off(&standby);
    for _ in 0..4 {
        take("x").await;
    }

    let lost = claim("x", TTL);
    let last = fence(&granted(&store, &lost).await);
    assert_eq!(last, 6);
    primary.kill();
    standby.promote();

    // The grant is lost with the primary. Its holder learns that from the first renewal at the new primary.
    let answer = answered(SOON, "the new primary answers", async || renewed(&store, &lost).await).await;
    assert_eq!(answer, Renewal::Lost(LossReason::Deleted));
    let next = take("x").await;
    assert!(next > last, "fence {next} after {last}");
    assert!(take("never seen before").await > last, "new names begin above as well");
    assert_eq!(take("x").await, next + 1);
}

/// The standby has neither the holder nor the waiter. The holder's renewal reports the loss. The waiter queues again
/// and gets the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_waiter_outlives_an_asynchronous_failover_that_lost_its_place() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    let url = both(&primary, &standby);
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    cut_off(&standby);

    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    let before = granted(&a, &holder).await;
    let turn = queue(&b, &waiter).await;
    primary.wait_for("SELECT count(*) = 1 FROM fencepost.claims WHERE client IS NOT NULL");
    primary.kill();
    standby.promote();

    // The wait can report the outage. Then the test repeats the claim, as the facade does while its caller waits.
    let grant = match within(SOON * 3, "the wait goes on or reports the outage", turn).await.unwrap() {
        Ok(grant) => grant,
        Err(error) => {
            assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
            let mut grant = None;
            eventually(SOON, "it is served by the new primary", async || {
                if let Ok(Claimed::Granted(granted)) = b.claim(&waiter, Patience::Queue).await {
                    grant = Some(granted);
                }
                grant.is_some()
            })
            .await;
            grant.unwrap()
        }
    };
    assert!(fence(&grant) > fence(&before));

    eventually(SOON, "the holder learns of the loss", async || {
        matches!(renewed(&a, &holder).await, Ok(Renewal::Lost(LossReason::TakenOver)))
    })
    .await;
}

/// A synchronous standby has every grant: nothing is lost, holders go on and waiters keep their places.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn holders_and_waiters_outlive_a_synchronous_failover() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    make_synchronous(&primary);

    let url = both(&primary, &standby);
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let c = open(&url).await.unwrap();
    let holder = claim("x", TTL);
    let first = claim("x", TTL);
    let second = claim("x", TTL);
    let before = granted(&a, &holder).await;
    let first_turn = queue(&b, &first).await;
    let second_turn = queue(&c, &second).await;
    standby.wait_for("SELECT count(*) = 2 FROM fencepost.claims"); // a place reaches the disk a moment later
    primary.kill();
    standby.promote();
    renewed_again(&a, &holder, SOON).await;

    // Waits until both waiters listen at the new primary. A release would pass over one that does not.
    standby.wait_for(
        "SELECT count(*) = 2 FROM fencepost.claims JOIN pg_locks ON objid::bigint = client AND classid = 'fencepost.locks'::regclass",
    );
    _ = a.release(&holder.holding).await.unwrap();
    let grant = within(SOON, "the first waiter's turn", first_turn).await.unwrap().unwrap();
    assert!(fence(&grant) > fence(&before));
    assert!(!second_turn.is_finished());
    _ = b.release(&first.holding).await.unwrap();
    within(SOON, "the second waiter's turn", second_turn).await.unwrap().unwrap();
}

/// If the wait for the standby is cancelled, the server reports success with a warning, and a failover would lose the
/// grant. The role's settings may suppress warnings.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn t1_a_commit_that_its_standby_did_not_confirm_is_no_grant() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    primary.sql("postgres", "ALTER ROLE postgres SET client_min_messages = error");
    let pooler = PgBouncer::before(primary.address(), 1, &[]);
    let stores = [client(&primary).await, open(&pooler.url("postgres")).await.unwrap()];
    for store in &stores {
        let warm_up = claim("warm-up", TTL);
        granted(store, &warm_up).await;
        _ = store.release(&warm_up.holding).await.unwrap();
    }

    make_synchronous(&primary);
    standby.kill();

    let claims = ["direct", "pooled"].map(|lock| claim(lock, TTL));
    for (store, unsure) in stores.iter().zip(&claims) {
        let answer = tokio::spawn({
            let store = store.clone();
            let unsure = unsure.clone();
            async move { store.claim(&unsure, Patience::Once).await }
        });
        primary.wait_for("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        primary.sql("postgres", "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");

        let error = answer.await.unwrap().expect_err("what the standby may not have is not granted");
        assert_eq!(
            (error.kind(), error.applied(), error.retry()),
            (ErrorKind::Unavailable, Applied::Unknown, Retry::Later)
        );
    }

    // A repeated claim finds its record, and is granted once the standby has it too.
    standby.launch();
    for (store, unsure) in stores.iter().zip(&claims) {
        granted_again(store, unsure, SOON * 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn f1_fences_rise_over_a_dump_and_restore() {
    let old = migrated(&[]).await;
    let store = client(&old).await;
    granted(&store, &claim("x", ms(10))).await;
    let dump = old.dump("postgres");

    // The dump lacks these grants.
    let mut last = 0;
    for _ in 0..5 {
        let holder = claim("x", ms(50));
        eventually(SOON, "it is free", async || {
            let claimed = store.claim(&holder, Patience::Once).await.unwrap();
            if let Claimed::Granted(grant) = &claimed {
                last = fence(grant);
            }
            matches!(claimed, Claimed::Granted(_))
        })
        .await;
    }

    let new = PostgresServer::start_unrelated();
    new.sql("postgres", &dump);
    let restored = client(&new).await;
    let number = fence(&granted(&restored, &claim("x", TTL)).await);
    assert!(number > last, "fence {number} after {last}");

    let number = fence(&granted(&restored, &claim("y", TTL)).await);
    assert!(number > last, "also for new names: {number}");
    assert_eq!(crate::migrate(&new.url("postgres")).await.unwrap(), fencepost_postgres::Migrated::UpToDate);
}

/// The server comes back as a standby, or its name leads to one, until that is promoted. A client that gives up
/// meanwhile leaves the lock to its TTL.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c2_a_release_during_a_failover_is_worth_another_try() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let holder = claim("x", TTL);
    granted(&store, &holder).await;
    let standby = server.back_up();
    std::fs::write(standby.join("standby.signal"), "").unwrap();
    server.kill();
    server.restore(&standby).unwrap();
    server.launch();

    let mut reported = false;
    eventually(SOON, "it answers as a standby", async || {
        let error = store.release(&holder.holding).await.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
        reported |= error.to_string().contains("standby");
        reported
    })
    .await;
    server.promote();
    eventually(SOON, "the lock is released", async || {
        store.release(&holder.holding).await.is_ok_and(|answer| answer == Release::Released)
    })
    .await;
}

/// A URL with only the standby is refused. With both hosts, the client finds the primary.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_standby_is_refused_and_passed_over() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    let error = open(&standby.url("postgres")).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No));
    assert!(error.to_string().contains("standby") && error.advice().is_some(), "{error}");
    let listed = standby.try_sql("postgres", "SELECT FROM fencepost.inspect('fencepost', 'x')");
    assert!(
        listed.is_err_and(|message| message.contains("standby")),
        "also for a client that a pooler has moved there"
    );
    let store = open(&both(&standby, &primary)).await.unwrap();
    granted(&store, &claim("x", TTL)).await;
    // While the primary may be the one that is out of reach, a retry can help.
    primary.kill();
    let error = open(&both(&standby, &primary)).await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Unavailable, Retry::Later), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_missing_standby_does_not_make_a_client_use_up_the_connections() {
    let primary = migrated(&[]).await;
    let store = open(&format!("{}?timeout=300ms", primary.url("postgres"))).await.unwrap();
    primary.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = 'missing'");
    primary.sql("postgres", "SELECT pg_reload_conf()");
    for number in 0..36 {
        // The first may come before the new setting.
        let _ = store.claim(&claim(&number.to_string(), TTL), Patience::Once).await;
    }
    let waiting = primary.value("postgres", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    assert!((1..=9).contains(&waiting.parse().unwrap()), "{waiting}");
}

/// A read-only primary refuses no renewal of a session.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l1_a_session_ends_when_its_server_is_read_only_and_another_one_takes_writes() {
    let old = migrated(&[]).await;
    let new = old.standby("s1");
    old.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = 's1'");
    new.try_sql("postgres", "SELECT fencepost.look('fencepost', '{}', '{}')").expect_err("a standby reports no loss");
    let store = open(&format!("{}?mode=session", both(&old, &new))).await.unwrap();
    let holder = claim("x", TTL);
    let mut lost = super::losses(&store);
    granted(&store, &holder).await;
    old.sql("postgres", "ALTER SYSTEM SET default_transaction_read_only = on");
    old.sql("postgres", "SELECT pg_reload_conf()");
    assert!(tokio::time::timeout(ms(2_500), lost.recv()).await.is_err(), "nobody else can get the lock so far");
    assert_matches!(renewed(&store, &holder).await, Ok(Renewal::Renewed { .. }));

    new.promote();
    let reported = within(SOON * 2, "the holder is notified", lost.recv()).await;
    assert_eq!(reported, Some((*holder.owner(), LossReason::SessionExpired)));
    granted_again(&store, &claim("y", TTL), SOON * 2).await;
}

/// The standby knows no session, so it grants the lock as soon as it is promoted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l1_a_primary_without_its_synchronous_standby_renews_no_session() {
    let primary = migrated(&[]).await;
    let standby = primary.standby("s1");
    make_synchronous(&primary);
    let mut holders = Vec::new();
    for (lock, mode) in [("x", Mode::Exclusive), ("r", Mode::Shared), ("row", Mode::Exclusive)] {
        let store = open(&format!("{}?mode=session&timeout=1s", primary.url("postgres"))).await.unwrap();
        let holder = claim_as(lock, TTL, mode);
        granted_again(&store, &holder, SOON).await;
        renewed_again(&store, &holder, SOON).await;
        holders.push((store, holder));
    }
    let forgotten = super::connected(&primary.url("postgres")).await;
    forgotten.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'row' FOR UPDATE").await.unwrap();
    standby.kill();
    for (store, holder) in &holders {
        assert_eq!(renewed(store, holder).await.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn f1_a_reload_of_the_settings_does_not_turn_off_the_wait_for_the_disk() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 1, &[]);
    let direct = client(&server).await;
    let pooled = open(&pooler.url("postgres")).await.unwrap();
    server.sql(
        "postgres",
        "CREATE TABLE public.seen (setting text); \
         CREATE FUNCTION public.note() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN INSERT INTO public.seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$; \
         CREATE TRIGGER note AFTER INSERT OR UPDATE ON fencepost.locks EXECUTE FUNCTION public.note()",
    );
    server.sql("postgres", "ALTER SYSTEM SET synchronous_commit = off");
    server.sql("postgres", "SELECT pg_reload_conf()");
    server.wait_for("SELECT current_setting('synchronous_commit') = 'off'");
    granted(&direct, &claim("x", TTL)).await;
    granted(&pooled, &claim("y", TTL)).await;
    granted(&open(&pooler.url("postgres")).await.unwrap(), &claim("z", TTL)).await;
    assert_eq!(server.value("postgres", "SELECT string_agg(DISTINCT setting, ' ') FROM public.seen"), "on");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_former_primary_confirms_no_holder() {
    let old = migrated(&[]).await;
    let new = old.standby("s1");
    cut_off(&new);
    let store = open(&both(&old, &new)).await.unwrap();
    let lost = claim("x", TTL);
    granted(&store, &lost).await;
    let store: &dyn Store = &*store;
    old.sql("postgres", "ALTER SYSTEM SET default_transaction_read_only = on");
    old.sql("postgres", "SELECT pg_reload_conf()");
    old.wait_for("SELECT current_setting('default_transaction_read_only') = 'on'");
    assert!(store.holder(lost.name(), lost.owner()).await.unwrap().is_some(), "nobody else can get the lock so far");
    let later = open(&both(&old, &new)).await.unwrap();
    new.promote();
    for store in [store, &*later] {
        assert_eq!(store.holder(lost.name(), lost.owner()).await.unwrap(), None);
    }
}
