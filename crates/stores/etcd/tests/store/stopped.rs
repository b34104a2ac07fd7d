//! Calls to a stopped server. Each ends in time, with an error.

use fencepost_core::{
    claim::Patience,
    clock::{BootClock, Clock, sleep},
    error::{Applied, ErrorKind, Retry},
};
use fencepost_servers::EtcdCluster;
use futures_util::future::join_all;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_dead_server_is_unavailable_at_once() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let held = take(&store, "warm-up", TTL).await;
    cluster.kill(0);
    let error = within(SOON, "an answer", store.release(&held.holding)).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Later, "the server may come back while the lease lasts: {error}");
    let before = BootClock.now();
    for _ in 0..5 {
        let error = within(SOON, "the refusal", store.claim(&claim("x", TTL), Patience::Once)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    assert!(BootClock.now().since(before) < SOON);
}

/// The server is frozen, and answers no call.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_frozen_server_costs_the_limit_at_each_call() {
    let cluster = EtcdCluster::start(1);
    let url = format!("{}?timeout=400ms&connect_timeout=400ms", cluster.url());
    let store = open(&url).await.unwrap();
    let held = take(&store, "x", TTL).await;
    let queued = claim("x", TTL);
    let turn = queue(&store, &queued).await;
    cluster.pause(0);

    let limit = ms(2500);
    let lost = claim("y", TTL);
    let error = within(limit, "claim", store.claim(&lost, Patience::Once)).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");

    within(limit, "claim", store.claim(&claim("z", TTL), Patience::Queue)).await.unwrap_err();
    within(limit, "renew", renewed(&store, &held)).await.unwrap_err();
    within(limit, "inspect", store.inspect(None)).await.unwrap_err();
    within(limit, "force", store.force(&name("x"), None)).await.unwrap_err();
    within(limit, "release", store.release(&held.holding)).await.unwrap_err();
    within(limit, "a new session", store.claim(&claim("z", TTL * 3), Patience::Once)).await.unwrap_err();
    within(limit, "open", open(&url)).await.unwrap_err();

    let outcome = within(SOON * 2, "a waiter is notified, too", turn).await.unwrap();
    let outcome = outcome.unwrap_err();
    assert_eq!(outcome.kind(), ErrorKind::Unavailable, "{outcome}");
    cluster.resume(0);

    // The same owner tokens release the claims whose outcome was unknown.
    for claim in [&lost, &held, &queued] {
        _ = answered(SOON * 2, "it answers again", async || store.release(&claim.holding).await).await;
    }

    eventually(SOON * 2, "nothing is left", async || {
        store.inspect(None).await.is_ok_and(|locks| locks.iter().all(|lock| lock.name == name("z")))
    })
    .await;
    within(limit, "closing ends", async {
        cluster.pause(0);
        store.close().await;
    })
    .await;
    cluster.resume(0);
}

/// On a frozen cluster, concurrent claims share one try for their session, however many they are.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn concurrent_claims_share_one_try_for_their_session() {
    let cluster = EtcdCluster::start(1);
    let url = format!("{}?timeout=500ms&connect_timeout=500ms", cluster.url());
    let without = open(&url).await.unwrap();
    let with = open(&url).await.unwrap();
    let ttl = Duration::from_secs(6); // half of it has passed after 3 s
    take(&with, "x", ttl).await;
    cluster.pause(0);
    sleep(&BootClock, ms(3500)).await;
    for (store, what) in [(&without, "a session to be opened"), (&with, "one to be kept alive")] {
        let claims: Vec<_> = (0..40).map(|number| claim(&format!("x{number}"), ttl)).collect();
        let asked = join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once)));
        for outcome in within(SOON, what, asked).await {
            assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Unavailable);
        }
    }
    cluster.resume(0);
}
