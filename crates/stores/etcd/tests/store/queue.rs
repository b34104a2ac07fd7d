//! The order of waiters, foreign keys, and what a waiter finds when it wakes.

use std::assert_matches;

use fencepost_core::{
    claim::{Claimed, Mode, Patience},
    error::ErrorKind,
};
use fencepost_servers::{Condition, EtcdCluster, Network};
use futures_util::future::join_all;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn foreign_keys_neither_block_nor_count() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    for stray in ["readme", "", "0123", "a/b"] {
        cluster.etcdctl(&["put", &format!("fencepost/locks/x/{stray}"), "somebody's"]);
    }

    let first = take(&store, "x", TTL).await;
    let once = claim("x", TTL);
    let waiter = claim("x", TTL);
    assert_matches!(store.claim(&once, Patience::Once).await.unwrap(), Claimed::Busy(_));

    let turn = queue(&store, &waiter).await;
    cluster.etcdctl(&["put", "fencepost/locks/x/later", "somebody's"]);
    let listed = store.inspect(None).await.unwrap();
    assert_eq!((listed.len(), listed[0].holders.len(), listed[0].waiters.len()), (1, 1, 1));
    _ = release(&store, &first).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    _ = release(&store, &waiter).await;
    let queued = claim("x", TTL);
    assert_matches!(store.claim(&queued, Patience::Queue).await.unwrap(), Claimed::Granted(_));
    assert_eq!(keys(&cluster, "fencepost/locks/x/").len(), 6, "the strays stay");
}

/// A client with many claims at one lock lists the queue by other code.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn foreign_keys_do_not_block_a_long_queue() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    cluster.etcdctl(&["put", "fencepost/locks/x/readme", "somebody's"]);
    let holder = take(&store, "x", TTL).await;
    let mut waiters = Vec::new();
    for _ in 0..40 {
        let waiter = claim("x", TTL);
        waiters.push((queue(&store, &waiter).await, waiter));
    }

    _ = release(&store, &holder).await;
    for (turn, waiter) in waiters {
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        _ = release(&store, &waiter).await;
    }
}

/// A waiter that checked only the key before its own would believe that it holds the lock. Jepsen found this in etcd's
/// own locks: <https://jepsen.io/analyses/etcd-3.4.3>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn w1_a_waiter_whose_own_claim_is_gone_does_not_believe_in_its_turn() {
    let cluster = EtcdCluster::start(1);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    let c = client(&cluster).await;
    let holder = take(&a, "x", TTL).await;
    let first = claim("x", TTL);
    let mut turn_b = queue(&b, &first).await;
    let second = claim("x", TTL);
    let turn_c = queue(&c, &second).await;
    await_watches(&cluster, 3).await;
    let own = keys(&cluster, "fencepost/locks/x/").remove(1);
    cluster.etcdctl(&["del", &own]);
    _ = release(&a, &holder).await;
    within(SOON, "the next one's turn", turn_c).await.unwrap().unwrap();
    assert!(tokio::time::timeout(ms(500), &mut turn_b).await.is_err(), "it has a new place, behind the holder");
    _ = release(&c, &second).await;
    within(SOON, "its turn comes after that", turn_b).await.unwrap().unwrap();
}

/// A waiter that checked only the claim before it would take the lock from its holder when that claim leaves.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn w1_a_waiter_that_leaves_before_its_turn_hands_nothing_over() {
    let cluster = EtcdCluster::start(1);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    for last in [&a, &b] {
        let holder = take(&a, "x", TTL).await;
        let leaves = claim("x", TTL);
        let waits = claim("x", TTL);
        let first = queue(&b, &leaves).await;
        let mut turn = queue(last, &waits).await;
        first.abort();
        _ = release(&b, &leaves).await;
        assert!(tokio::time::timeout(ms(500), &mut turn).await.is_err(), "the lock is held");
        _ = release(&a, &holder).await;
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        _ = release(last, &waits).await;
    }
}

/// The client does not keep a key on a foreign lease alive, so it must not trust that key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn w1_a_claim_on_another_lease_is_not_trusted() {
    let cluster = EtcdCluster::start(1);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    let holder = take(&a, "x", TTL).await;
    let waiter = claim("x", TTL);
    let turn = queue(&b, &waiter).await;
    let granted = cluster.etcdctl(&["lease", "grant", "600"]);
    let foreign = granted.split_whitespace().nth(1).unwrap().to_owned();
    let own = keys(&cluster, "fencepost/locks/x/").remove(1);
    let value = cluster.etcdctl(&["get", &own, "--print-value-only"]);
    cluster.etcdctl(&["put", &own, value.trim(), "--lease", &foreign]);
    _ = release(&a, &holder).await;

    let refused = within(SOON, "an answer", turn).await.unwrap().expect_err("it must not be believed");
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "a repeated claim helps: {refused}");
    // Repeats the claim, as the client would. That moves the key back to our session, and keeps its place.
    assert_matches!(b.claim(&waiter, Patience::Queue).await.unwrap(), Claimed::Granted(_));
    cluster.etcdctl(&["lease", "revoke", &foreign]);
    assert_eq!(keys(&cluster, "fencepost/locks/x/"), [own]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_claim_that_a_newer_version_wrote_is_refused_and_left_alone() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let key = format!("fencepost/locks/x/{}", "0".repeat(40));
    cluster.etcdctl(&["put", &key, r#"{"v":2,"host":"h","pid":1,"user":"u"}"#]);
    for patience in [Patience::Once, Patience::Queue] {
        let error = store.claim(&claim("x", TTL), patience).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
        assert!(error.to_string().contains(&key), "it names the key: {error}");
    }
    assert_eq!(store.inspect(Some(&name("x"))).await.unwrap_err().kind(), ErrorKind::ForeignValue);
    assert_eq!(store.inspect(None).await.unwrap(), []);
    assert_eq!(keys(&cluster, "fencepost/locks/x/"), [key]);
}

/// With a watch that begins in the past, each of these hand-overs would take most of 100 ms.
#[tokio::test]
#[ignore = "needs etcd; alone"]
async fn w1_a_release_before_the_watch_begins_is_noticed_at_once() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let permit = Mode::Permits { count: 1, of: 1 };
    for (held, wanted) in [(Mode::Exclusive, Mode::Exclusive), (Mode::Exclusive, Mode::Shared), (permit, permit)] {
        let mut times = Vec::new();
        for _ in 0..21 {
            let holder = claim_as("x", TTL, held);
            let waiter = claim_as("x", TTL, wanted);
            granted(&store, &holder).await;
            queued(&store, &waiter).await;
            _ = release(&store, &holder).await;
            let began = now();
            within(SOON, "the turn", store.turn(&waiter)).await.unwrap();
            times.push(now().since(began));
            _ = release(&store, &waiter).await;
        }

        times.sort();
        // A busy machine only adds time, so the fastest quarter counts.
        assert!(times[times.len() / 4] < ms(60), "{wanted:?}: {times:?}");
    }
}

/// A thousand claims at once would time out, and their repeats would overload the server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn the_claims_of_one_client_join_a_few_at_a_time() {
    let cluster = EtcdCluster::start(1);
    for (lock, mode) in [("writers", Mode::Exclusive), ("readers", Mode::Shared)] {
        let network = Network::before(cluster.address(0)).await.unwrap();
        let store = open(&format!("etcd://{}?timeout=60s", network.address)).await.unwrap();
        take(&store, lock, TTL).await;
        network.set(Condition::LostReplies);
        let claims: Vec<_> = (0..50).map(|_| claim_as(lock, TTL, mode)).collect();
        let joining = join_all(claims.iter().map(|claim| store.claim(claim, Patience::Queue)));
        tokio::time::timeout(ms(500), joining).await.unwrap_err();
        let joined = keys(&cluster, &format!("fencepost/locks/{lock}/")).len() - 1;
        assert!((1..=16).contains(&joined), "{joined} {lock}");
    }
}

/// After 1,010 waiters, the client loses permission to read the whole queue. Later waiters must still join.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd; load"]
async fn waiters_join_a_long_queue_without_reading_it() {
    let cluster = EtcdCluster::start(1);
    enable_logins(&cluster, "readwrite");
    let store = open(&format!("etcd://app:pass@{}?timeout=20s", cluster.address(0))).await.unwrap();
    let root = |step: &str| cluster.etcdctl(&format!("--user root:secret {step}").split(' ').collect::<Vec<_>>());
    let ttl = TTL * 20; // nobody renews
    let holder = take(&store, "x", ttl).await;
    let first_key = root("get --prefix fencepost/locks/x/ --keys-only");
    let own = &first_key[.."fencepost/locks/x/".len() + 24];
    join_all((0..1010).map(async |_| queue(&store, &claim("x", ttl)).await)).await;

    for prefix in [own, "fencepost/locks/x/permits/", "fencepost/sessions/"] {
        root(&format!("role grant-permission locks --prefix=true readwrite {prefix}"));
    }
    root("role revoke-permission locks --prefix=true fencepost/");
    assert_eq!(store.inspect(Some(&name("x"))).await.unwrap_err().kind(), ErrorKind::PermissionDenied);

    for ahead in 1010..1020 {
        let claim = claim("x", ttl);
        let Claimed::Queued(busy) = store.claim(&claim, Patience::Queue).await.unwrap() else { panic!("it is held") };
        assert_eq!((busy.ahead, busy.holder.unwrap().owner), (Some(ahead), Some(*holder.owner())));
    }
}

/// The test claims again after each failure, as the library does.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd; timed"]
async fn w3_a_waiter_that_has_learnt_of_an_outage_keeps_its_place() {
    let cluster = EtcdCluster::start(1);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let cut_off = open(&format!("etcd://{}", network.address)).await.unwrap();
    let other = client(&cluster).await;
    let ttl = Duration::from_secs(120);
    let holder = take(&other, "x", ttl).await;
    let first = claim("x", ttl);
    let turn = queue(&cut_off, &first).await;
    let second = queue(&other, &claim("x", ttl)).await;

    network.set(Condition::Cut);
    let error = within(Duration::from_secs(40), "the wait ends", turn).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    // For longer than the client keeps a waiter that nobody attends to.
    for _ in 0..5 {
        cut_off.claim(&first, Patience::Queue).await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    network.set(Condition::Fair);
    let turn = queue(&cut_off, &first).await;
    _ = release(&other, &holder).await;
    within(SOON * 2, "the first waiter has its turn", turn).await.unwrap().unwrap();
    assert!(!second.is_finished());
}
