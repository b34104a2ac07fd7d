//! A client remembers the keys of detached leases, but only the server decides whether a lease still lasts.

use std::assert_matches;

use fencepost_core::claim::{Forced, Holder, Mode};
use fencepost_servers::LeaselessKeys;

use super::*;

async fn detach(store: &Arc<dyn Store>, claim: &Claim) {
    granted(store, claim).await;
    assert_matches!(store.detach(claim).await, Ok(Some(Renewal::Renewed { .. })));
}

async fn holder(store: &Arc<dyn Store>, claim: &Claim) -> Option<Holder> {
    store.holder(claim.name(), claim.owner()).await.unwrap()
}

/// Three new clients that have seen the claim hold its lock. A client forgets a key once it has missed it, so each can
/// show only one operation with a stale memory.
async fn witnesses(cluster: &EtcdCluster, claim: &Claim) -> [Arc<dyn Store>; 3] {
    let stores = [client(cluster).await, client(cluster).await, client(cluster).await];
    for store in &stores {
        assert!(holder(store, claim).await.is_some());
    }
    stores
}

/// The etcd lease outlives its key, so a keep-alive alone would succeed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn l3_a_remembered_lease_that_was_released_or_broken_elsewhere_is_lost() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let other = client(&cluster).await;
    for lock in ["released", "broken"] {
        let mine = claim(lock, TTL);
        detach(&store, &mine).await;
        let [checking, renewing, releasing] = witnesses(&cluster, &mine).await;
        match lock {
            "released" => assert_eq!(release(&other, &mine).await, Release::Released),
            _ => assert_matches!(other.force(mine.name(), None).await, Ok(Forced::Broken(_))),
        }
        assert_matches!(renewed(&store, &mine).await, Ok(Renewal::Lost(LossReason::Deleted)));

        let next = take(&other, lock, TTL).await;
        assert_eq!(holder(&checking, &mine).await, None);
        assert_matches!(renewed(&renewing, &mine).await, Ok(Renewal::Lost(LossReason::TakenOver)));
        assert_eq!(release(&releasing, &mine).await, Release::HeldByOther);
        assert!(is_renewed(&renewed(&other, &next).await));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn o2_an_owner_token_with_a_new_key_is_found_there() {
    let cluster = EtcdCluster::start(1);
    let other = client(&cluster).await;
    let mine = claim("x", TTL);
    detach(&other, &mine).await;
    let [checking, renewing, releasing] = witnesses(&cluster, &mine).await;
    assert_eq!(release(&other, &mine).await, Release::Released);
    let fence = granted(&other, &mine).await.fence;

    assert_eq!(holder(&checking, &mine).await.unwrap().fence, fence);
    assert!(is_renewed(&renewed(&renewing, &mine).await));
    assert_eq!(release(&releasing, &mine).await, Release::Released);
    assert!(keys(&cluster, "fencepost/locks/x/").is_empty());
}

/// A client uses its keys again, so only the create revision tells the waiter from the former holder.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn l3_a_remembered_holder_that_waits_with_the_same_key_is_not_renewed() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mine = take(&store, "x", TTL).await;
    let key = keys(&cluster, "fencepost/locks/x/").remove(0);
    let [checking, renewing, releasing] = witnesses(&cluster, &mine).await;
    assert_eq!(release(&store, &mine).await, Release::Released);
    let other = client(&cluster).await;
    take(&other, "x", TTL).await;
    let _turn = queue(&store, &mine).await;
    assert_eq!(keys(&cluster, "fencepost/locks/x/")[1], key);

    assert_eq!(holder(&checking, &mine).await, None);
    assert_matches!(renewed(&renewing, &mine).await, Ok(Renewal::Lost(LossReason::TakenOver)));
    // The scan for a release remembers waiters too.
    assert_eq!(release(&releasing, &claim("x", TTL)).await, Release::HeldByOther);
    assert_matches!(renewed(&releasing, &mine).await, Ok(Renewal::Lost(LossReason::TakenOver)));
}

/// The new value stands in for a restore, after which the same revision creates the same key for another owner.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn o2_a_remembered_key_with_another_owner_token_is_left_alone() {
    let cluster = EtcdCluster::start(1);
    let mine = claim("x", TTL);
    detach(&client(&cluster).await, &mine).await;
    let [checking, renewing, releasing] = witnesses(&cluster, &mine).await;
    let key = keys(&cluster, "fencepost/locks/x/").remove(0);
    let record = cluster.etcdctl(&["get", &key, "--print-value-only"]);
    let record = record.trim().replace(&mine.owner().to_string(), &Owner::random().unwrap().to_string());
    cluster.etcdctl(&["put", "--ignore-lease", &key, &record]);

    assert_eq!(holder(&checking, &mine).await, None);
    assert_matches!(renewed(&renewing, &mine).await, Ok(Renewal::Lost(LossReason::TakenOver)));
    assert_eq!(release(&releasing, &mine).await, Release::HeldByOther);
    assert_eq!(keys(&cluster, "fencepost/locks/x/"), [key]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn l3_a_remembered_lease_of_several_locks_is_lost_with_any_of_them() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mine = claim_all(&["a", "b", "c"], TTL, Mode::Exclusive);
    detach(&store, &mine).await;
    assert!(is_renewed(&renewed(&store, &mine).await));

    assert_matches!(client(&cluster).await.force(&name("b"), None).await, Ok(Forced::Broken(_)));
    assert_matches!(renewed(&store, &mine).await, Ok(Renewal::Lost(_)));
    assert_eq!(release(&store, &mine).await, Release::AlreadyExpired);
    assert!(keys(&cluster, "fencepost/locks/").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_remembered_holder_is_read_as_it_is_listed_also_on_etcd_3_7() {
    let cluster = EtcdCluster::start(1);
    let relay = LeaselessKeys::before(cluster.address(0)).unwrap();
    let store = open(&format!("etcd://{}", relay.address)).await.unwrap();
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count: 2, of: 3 }] {
        let mine = claim_as("x", TTL, mode);
        detach(&store, &mine).await;
        assert!(is_renewed(&renewed(&store, &mine).await));

        let found = holder(&store, &mine).await.unwrap();
        let listed = store.inspect(Some(mine.name())).await.unwrap().remove(0).holders.remove(0);
        assert!(found.expires_in.is_some());
        assert_eq!(Holder { expires_in: listed.expires_in, ..found }, listed);
        assert_eq!(release(&store, &mine).await, Release::Released);
    }
}
