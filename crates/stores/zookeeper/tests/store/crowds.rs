//! Many leases or waiters of one client.

use fencepost_core::{claim::Mode, clock::ManualClock, error::ErrorKind};
use fencepost_servers::Condition;
use futures_util::future::join_all;

use super::*;
use crate::tap::{CHILDREN, Tap};

/// The paths of these locks have 2.3 MB. The server reads no transaction of more than 2 MiB. Source:
/// <https://issues.apache.org/jira/browse/ZOOKEEPER-4306>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper; load"]
async fn the_server_restarts_after_a_client_has_ended_with_many_locks() {
    let server = ZooKeeperServer::start();
    let url = format!("{}?connect_timeout=20s&timeout=20s", server.url());
    // On this clock the client sends no heartbeats, so the server ends its sessions.
    let store = open_on(&url, Arc::new(ManualClock::new())).await.unwrap();
    let claims: Vec<_> = (0..1500).map(|number| claim(&format!("{number:%>500}"), SOON * 4)).collect();
    let grants = join_all(claims.iter().map(|claim| granted(&store, claim))).await;
    _ = release(&store, &claims[0]).await;
    assert_eq!(granted(&store, &claims[1499]).await.fence, grants[1499].fence, "a repeated claim keeps its session");
    eventually(SOON * 8, "the sessions end", async || server.figure("zk_ephemerals_count") == Some(0.0)).await;
    server.kill();
    server.launch();
    take(&open(&url).await.unwrap(), claims[1499].name().as_str(), LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper; load"]
async fn w2_waiters_do_not_list_their_queue_after_a_new_connection() {
    let server = ZooKeeperServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("zookeeper://{}?connect_timeout=20s", network.address)).await.unwrap();
    take(&store, "x", LONG).await;
    for _ in 0..100 {
        queue(&store, &claim("x", LONG)).await;
    }
    let all_watch = async || server.figure("zk_watch_count") == Some(100.0);
    eventually(SOON, "all wait", all_watch).await;
    let before = network.arrived();
    network.break_connections();
    let one_watch = ("/tests/x/-x-0000000000".len() + 40 + 17) as u64;
    eventually(SOON * 2, "all wait again", async || network.arrived() - before >= 100 * one_watch && all_watch().await)
        .await;
    let sent = network.arrived() - before;
    assert!(sent < 115 * one_watch, "{sent} bytes");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn c2_the_time_limits_of_a_crowd_at_a_silent_server_do_not_add_up() {
    let place = Place::new();
    let (network, url) = place.network().await;
    let store = open(&format!("{url}?connect_timeout=20s&timeout=1s")).await.unwrap();
    take(&store, "x", LONG).await;
    network.set(Condition::Silence);
    let crowd = join_all((0..500).map(async |_| store.claim(&claim("x", LONG), Patience::Once).await));
    assert!(within(SOON * 2, "every claim ends", crowd).await.iter().all(Result::is_err));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper; load"]
async fn a_long_queue_is_listed_for_few_of_its_waiters() {
    let place = Place::new();
    let tap = Tap::before(place.server.address()).await;
    let store = open(&format!("zookeeper://{}{}?connect_timeout=20s&timeout=20s", tap.address, place.chroot)).await;
    let store = store.unwrap();
    let listings = || tap.requests().iter().filter(|request| request.is(CHILDREN, "/x")).count();
    let mut holder = take(&store, "x", LONG).await;
    let mut waiting = Vec::new();
    for ahead in 0..300 {
        let claim = claim("x", LONG);
        let Claimed::Queued(busy) = store.claim(&claim, Patience::Queue).await.unwrap() else { panic!("it is held") };
        assert_eq!((busy.ahead, busy.holder.unwrap().owner), (Some(ahead), Some(*holder.owner())));
        let store = store.clone();
        let waiter = claim.clone();
        waiting.push((claim, tokio::spawn(async move { store.turn(&waiter).await })));
    }

    let joined = listings();
    assert!(joined < 40, "{joined} listings");
    for (claim, turn) in waiting {
        _ = release(&store, &holder).await;
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        holder = claim;
    }
    let served = listings() - joined;
    assert!(served < 5, "{served} listings");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper"]
async fn a_long_queue_for_permits_takes_no_exclusive_claim() {
    let place = Place::new();
    let store = place.store().await;
    let permit = || claim_as("x", LONG, Mode::Permits { count: 1, of: 1 });
    granted(&store, &permit()).await;
    for _ in 0..40 {
        queue(&store, &permit()).await;
    }
    let refused = store.claim(&claim("x", LONG), Patience::Queue).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Mismatch, "{refused}");
}
