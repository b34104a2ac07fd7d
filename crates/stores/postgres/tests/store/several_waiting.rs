//! Claims for several locks that wait.

use fencepost_core::{
    claim::{Claim, Mode, Release},
    error::ErrorKind,
};
use fencepost_servers::PgBouncer;

use super::*;

fn several(locks: &[&str], ttl: Duration) -> Arc<Claim> {
    claim_all(locks, ttl, Mode::Exclusive)
}

/// The locks that a claim holds, and in brackets those in whose queues it is.
fn state_of(server: &PostgresServer, claim: &Claim) -> String {
    let query = format!(
        "SELECT coalesce(string_agg(shown, '' ORDER BY name), '') FROM ( \
         SELECT name, name AS shown, owner FROM fencepost.locks WHERE expires_at > now() \
         UNION ALL SELECT name, '(' || name || ')', owner FROM fencepost.claims) AS each WHERE owner = '\\x{}'",
        claim.owner()
    );
    server.value("postgres", &query)
}

async fn until_state(server: &PostgresServer, claim: &Claim, state: &str) {
    eventually(SOON * 2, state, async || state_of(server, claim) == state).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn f1_a_claim_goes_from_queue_to_queue_and_ends_with_one_new_fence() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let other = client(&server).await;

    for url in [server.url("postgres"), format!("{}?mode=session", server.url("postgres")), pooler.url("postgres")] {
        let store = open(&url).await.unwrap();
        let b = take(&other, "b", TTL).await;
        let d = take(&other, "d", TTL).await;
        let all = several(&["e", "d", "c", "b", "a"], TTL);
        let turn = queue(&store, &all).await;
        assert_eq!(state_of(&server, &all), "a(b)", "{url}");

        let mut last = None;
        for _ in 0..5 {
            last = passed(&other, &claim("e", TTL)).await;
        }
        _ = release(&other, &b).await;
        until_state(&server, &all, "abc(d)").await;
        _ = release(&other, &d).await;
        let fence = within(SOON, "the turn", turn).await.unwrap().unwrap().fence;
        assert!(fence > last, "{fence:?} after {last:?}");

        let fences = server.value("postgres", "SELECT string_agg(DISTINCT fence::text, ' ') FROM fencepost.locks");
        assert_eq!(fences, fence.unwrap().get().to_string());
        assert_eq!(release(&store, &all).await, Release::Released);
        assert_eq!(state_of(&server, &all), "");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w3_the_earlier_locks_last_through_a_wait_of_more_than_their_ttl() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    take(&store, "b", TTL).await;
    let all = several(&["a", "b"], ms(1500));
    let _turn = queue(&store, &all).await;
    let next = queue(&client(&server).await, &claim("a", TTL)).await;
    tokio::time::sleep(ms(3500)).await;
    assert!(!next.is_finished());
    assert_eq!(state_of(&server, &all), "a(b)");
}

/// The new holder of "a" goes on to "b". It would wait for ever if the claim kept "b" in the queue of "a".
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_claim_that_has_lost_an_earlier_lock_gives_up_the_later_ones() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let other = client(&server).await;
    take(&other, "c", TTL).await;
    let all = several(&["a", "b", "c"], TTL);
    queued(&store, &all).await;
    other.force(&name("a"), None).await.unwrap();
    take(&other, "a", TTL).await;
    queued(&store, &all).await;
    assert_eq!(state_of(&server, &all), "(a)");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c1_a_claim_that_is_refused_or_released_while_it_waits_leaves_nothing() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let b = take(&store, "b", TTL).await;
    granted(&store, &claim_as("s", TTL, Mode::Permits { count: 1, of: 3 })).await;
    let all = several(&["a", "b", "s"], TTL);
    queued(&store, &all).await;
    _ = release(&store, &all).await;
    assert_eq!(state_of(&server, &all), "");

    let turn = queue(&store, &all).await;
    _ = release(&store, &b).await;
    let error = within(SOON, "the refusal", turn).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.lock()), (ErrorKind::Mismatch, Some(&name("s"))), "{error}");
    assert_eq!(state_of(&server, &all), "");
}
