//! Hand-overs whose message could get lost.

use super::*;

/// The release reads a waiter that has no channel yet. Before it commits, the waiter's client announces its channel,
/// and sees that the lock is still held. Until then, a missing permission keeps that client from listening.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_waiter_that_is_announced_during_the_release_gets_the_message() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "CREATE FUNCTION public.pause() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END $$; \
         CREATE TRIGGER pause BEFORE DELETE ON fencepost.claims EXECUTE FUNCTION public.pause()",
    );
    let holding = open(&format!("{}?timeout=30s", server.url("postgres"))).await.unwrap();
    let waiting = open(&format!("{}?timeout=30s", role_that_cannot_listen(&server))).await.unwrap();
    let missed = MissedWakeUps::default();
    missed.watch(&waiting);
    let holder = take(&holding, "x", TTL).await;
    let turn = queue(&waiting, &claim("x", TTL)).await;

    let pause = connected(&server.url("postgres")).await;
    pause.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    let releasing = tokio::spawn(async move { release(&holding, &holder).await });
    server.wait_for("SELECT count(*) = 1 FROM pg_locks WHERE NOT granted");
    server.sql("postgres", "GRANT EXECUTE ON FUNCTION pg_try_advisory_lock(integer, integer) TO app");
    server.wait_for(
        "SELECT client IS NOT NULL OR (SELECT count(*) = 2 FROM pg_locks WHERE NOT granted) FROM fencepost.claims",
    );
    tokio::time::sleep(ms(200)).await; // for the check that follows the announcement
    drop(pause);
    _ = releasing.await.unwrap();
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    assert_eq!(missed.count().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_lock_that_only_the_fallback_check_finds_free_is_counted() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let missed = MissedWakeUps::default();
    missed.watch(&store);
    take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    server.wait_for(
        "SELECT count(*) = 1 FROM pg_stat_activity JOIN pg_locks USING (pid) JOIN fencepost.claims ON objid = client \
         WHERE state = 'idle' AND query LIKE '%fencepost.look(%' AND state_change < now() - interval '0.3s'",
    );
    server.sql("postgres", "UPDATE fencepost.locks SET owner = NULL, ttl = NULL, expires_at = NULL");
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    assert!(missed.count().await > 0);
}
