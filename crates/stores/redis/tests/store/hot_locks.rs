//! Hand-overs to a client that has just had the lock, and has joined its queue again.

use std::sync::Arc;

use fencepost_core::{claim::Claim, clock::ManualClock, store::Store};
use fencepost_servers::{Condition, Network, RedisServer};

use super::{SOON, TTL, claim, client, queue, queued, release, take, within};

const WAITERS: &str = "fencepost:{x}:waiters";

/// A client that holds the lock `x` after a hand-over, and its claim. Its clock stands still, so the lock stays hot.
async fn hot_holder(url: &str) -> (Arc<dyn Store>, Arc<Claim>) {
    let store = super::open_on(url, Arc::new(ManualClock::new())).await.unwrap();
    let first = take(&store, "x", TTL).await;
    let holder = claim("x", TTL);
    queued(&store, &holder).await;
    _ = release(&store, &first).await;
    within(SOON, "the first hand-over", store.turn(&holder)).await.unwrap();
    (store, holder)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn w1_a_silent_waiter_delays_the_next_one_by_seconds_and_not_by_its_ttl() {
    let server = RedisServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let (store, holder) = hot_holder(&format!("redis://{}", network.address)).await;
    let silent = claim("x", TTL * 20);
    queued(&store, &silent).await;
    network.set(Condition::Silence);
    let owner = silent.owner().to_string();
    let mut entry = server.cli(&["HGET", WAITERS, &owner]);
    entry.replace_range(12..26, "99999999999999"); // it has only just joined, however slow the machine is
    server.cli(&["HSET", WAITERS, &owner, &entry]);

    let other = client(&server).await;
    let next = queue(&other, &claim("x", TTL)).await;
    _ = release(&other, &holder).await;
    within(SOON * 4, "the next waiter has the lock", next).await.unwrap().unwrap();
}
