//! T1: etcd's reply that opens a session arrives after the session's TTL.

use fencepost_core::error::Applied;
use fencepost_servers::{Condition, Network};

use super::*;

/// The replies take twice the TTL. By then etcd has revoked the lease, since it looks for expired ones twice a second.
async fn client_with_late_replies(cluster: &EtcdCluster, ttl: Duration) -> (Network, Arc<EtcdStore>) {
    let network = Network::before(cluster.address(0)).await.unwrap();
    let store = open(&format!("etcd://{}?timeout=10s", network.address)).await.unwrap();
    network.set(Condition::SlowReplies(ttl * 2));
    (network, store)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_a_claim_ends_if_each_session_comes_too_late() {
    let cluster = EtcdCluster::start(1);
    let ttl = ms(1000);
    let (_network, store) = client_with_late_replies(&cluster, ttl).await;
    let error = within(SOON * 3, "the claim ends", store.claim(&claim("x", ttl), Patience::Once)).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::LateGrant, Applied::No), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_one_late_session_fails_no_claim() {
    let cluster = EtcdCluster::start(1);
    let ttl = ms(3000);
    let (network, store) = client_with_late_replies(&cluster, ttl).await;
    let recovers = async {
        let expired = || cluster.metric(0, "etcd_debugging_server_lease_expired_total");
        eventually(SOON * 2, "the first session expires", async || expired() >= Some(1.0)).await;
        network.set(Condition::Fair);
    };
    tokio::join!(take(&store, "x", ttl), recovers);
}
