//! T1: etcd's reply that opens a session arrives after the session's TTL.

use fencepost_core::error::Applied;
use fencepost_servers::{Condition, Network};

use super::*;

async fn client_with_slow_replies(cluster: &EtcdCluster, delay: Duration) -> (Network, Arc<dyn Store>) {
    let network = Network::before(cluster.address(0)).await.unwrap();
    let store = open(&format!("etcd://{}?timeout=1m", network.address)).await.unwrap();
    network.set(Condition::SlowReplies(delay));
    (network, store)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_a_claim_ends_if_each_session_comes_too_late() {
    let cluster = EtcdCluster::start(1);
    let ttl = ms(1000);
    // By then etcd has revoked the lease, since it looks for expired ones twice a second.
    let (_network, store) = client_with_slow_replies(&cluster, ttl * 2).await;
    let error = within(SOON * 3, "the claim ends", store.claim(&claim("x", ttl), Patience::Once)).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::LateGrant, Applied::No), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_one_late_session_fails_no_claim() {
    let cluster = EtcdCluster::start(1);
    let (network, store) = client_with_slow_replies(&cluster, SOON * 4).await;
    let recovers = async {
        let expired = || cluster.metric(0, "etcd_debugging_server_lease_expired_total");
        eventually(SOON * 3, "the first session expires", async || expired() >= Some(1.0)).await;
        network.end_delays();
    };
    tokio::join!(take(&store, "x", ms(3000)), recovers);
}
