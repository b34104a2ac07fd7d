//! Hand-overs to a client that has just had the lock, and has joined its queue again.

use fencepost_servers::{Condition, Network};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_silent_waiter_delays_the_next_one_by_seconds_and_not_by_its_ttl() {
    let server = migrated(&[]).await;
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("postgres://postgres@{}/postgres?timeout=30s", network.address)).await.unwrap();
    let first = take(&store, "x", TTL).await;
    let holder = claim("x", TTL);
    let turn = queue(&store, &holder).await;
    server.wait_for("SELECT bool_and(client IS NOT NULL) FROM fencepost.claims");
    _ = release(&store, &first).await;
    let fence = within(SOON * 4, "the first hand-over", turn).await.unwrap().unwrap().fence;
    queued(&store, &claim("x", TTL * 10)).await;
    network.set(Condition::Silence);

    let other = client(&server).await;
    let next = queue(&other, &claim("x", TTL)).await;
    _ = release(&other, &holder).await;
    let grant = within(SOON * 4, "the next waiter has the lock", next).await.unwrap().unwrap();
    assert!(grant.fence > fence);
}
