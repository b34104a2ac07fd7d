//! Sessions: many locks share one, all lose it at once, and the client opens a new one.

use std::assert_matches;

use fencepost_core::{
    claim::{LossReason, Release, Renewal},
    clock::{BootClock, Clock, sleep},
    error::ErrorKind,
};
use fencepost_servers::{Condition, EtcdCluster, Network};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn one_session_serves_all_locks_of_a_client_and_ttl() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    for number in 0..50 {
        take(&store, &format!("{number}"), TTL).await;
    }
    assert_eq!(sessions(&cluster).len(), 1);
    take(&store, "other", TTL * 2).await;
    assert_eq!(sessions(&cluster).len(), 2, "another TTL is another session");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_a_dropped_claim_leaves_its_session_to_the_next_one() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    for micros in (0..4000).step_by(100) {
        let claim = claim("x", TTL);
        let _ = tokio::time::timeout(Duration::from_micros(micros), store.claim(&claim, Patience::Once)).await;
    }
    take(&store, "y", TTL).await;
    assert_eq!(sessions(&cluster).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_free_lock_costs_two_commits_and_nothing_else() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let cycle = async || {
        let mine = take(&store, "x", TTL * 100).await;
        assert_eq!(release(&store, &mine).await, Release::Released);
    };
    cycle().await; // opens the session
    let commits = || cluster.metric(0, "etcd_server_proposals_committed_total").unwrap();
    let before = commits();
    for _ in 0..50 {
        cycle().await;
    }
    assert_eq!(commits() - before, 100.0);
}

/// etcd scans every key that ever existed below a prefix, until it compacts them. A new key for each grant would make a
/// busy lock slower and slower.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_lock_that_is_taken_again_and_again_uses_one_key() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mut used = std::collections::HashSet::new();
    for _ in 0..20 {
        let mine = take(&store, "x", TTL).await;
        used.extend(keys(&cluster, "fencepost/locks/x/"));
        assert_eq!(release(&store, &mine).await, Release::Released);
    }
    assert_eq!(used.len(), 1, "{used:?}");

    // Two claims at once have two keys, and only its owner can release each.
    let holder = take(&store, "x", TTL).await;
    let waiter = claim("x", TTL);
    let turn = queue(&store, &waiter).await;
    assert_eq!(release(&store, &holder).await, Release::Released);
    within(SOON, "the turn", turn).await.unwrap().unwrap();

    let again = claim("x", TTL);
    let turn = queue(&store, &again).await;
    assert_eq!(release(&store, &holder).await, Release::HeldByOther, "its key is another claim's now");
    assert_eq!(keys(&cluster, "fencepost/locks/x/").len(), 2);
    _ = release(&store, &waiter).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
}

/// A script that keeps its lock alive by itself, with one process for each renewal.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn another_client_renews_by_the_owner_token() {
    let cluster = EtcdCluster::start(1);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    let held = take(&a, "x", ms(2000)).await;
    let waiter = claim("x", TTL);
    let turn = queue(&b, &waiter).await;
    drop(a); // like a process that ends, so nobody else keeps its session alive

    let until = BootClock.now().after(ms(5000));
    while BootClock.now() < until {
        let c = client(&cluster).await;
        let renewal = renewed(&c, &held).await.unwrap();
        assert!(matches!(renewal, Renewal::Renewed { .. }), "{renewal:?}");
        assert_matches!(renewed(&c, &waiter).await.unwrap(), Renewal::Lost(_), "it only waits");
        sleep(&BootClock, ms(200)).await;
    }
    assert!(!turn.is_finished());
    within(SOON * 2, "nobody renews it any more", turn).await.unwrap().unwrap();
    assert_matches!(renewed(&client(&cluster).await, &held).await.unwrap(), Renewal::Lost(LossReason::TakenOver));
}

/// The TTL that etcd granted counts, not the requested one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_ttl_below_the_servers_minimum_shows_the_granted_ttl() {
    let cluster = EtcdCluster::start_with(1, &["--heartbeat-interval", "100", "--election-timeout", "1000"]);
    let store = client(&cluster).await;
    let mine = claim("x", ms(300));
    let granted = granted(&store, &mine).await;
    assert_eq!(granted.ttl, Some(ms(2000)), "half as much again as the election timeout, in whole seconds");
    let shown = store.inspect(Some(&name("x"))).await.unwrap()[0].holders[0].expires_in.unwrap();
    assert!(shown > ms(300) && shown <= ms(2000), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd; load"]
async fn l1_a_session_revoked_by_an_administrator_is_lost_to_a_thousand_holders() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mut losses = losses(&store);
    let mut held = std::collections::HashSet::new();
    for number in 0..1000 {
        // Nothing renews these leases, so they must outlast the loop on a slow machine.
        held.insert(take(&store, &format!("{number}"), TTL * 10).await.holding.owner);
    }

    for session in sessions(&cluster) {
        cluster.etcdctl(&["lease", "revoke", &session]);
    }

    within(SOON * 2, "all are notified", async {
        while !held.is_empty() {
            let (owner, reason) = losses.recv().await.unwrap();
            assert!(matches!(reason, LossReason::Deleted | LossReason::SessionExpired), "{reason:?}");
            held.remove(&owner);
        }
    })
    .await;

    // The same client works again.
    let again = within(SOON, "a new session", take(&store, "7", TTL * 10)).await;
    assert_matches!(renewed(&store, &again).await.unwrap(), Renewal::Renewed { .. });
}

/// A key that cannot be deleted would stay as long as the session. So the client ends the session, and notifies all its
/// holders.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_release_that_is_never_confirmed_ends_the_session_and_notifies_all_its_holders() {
    let cluster = EtcdCluster::start(1);
    enable_logins(&cluster, "readwrite");
    let store = open(&format!("etcd://app:pass@{}", cluster.address(0))).await.unwrap();
    let mut losses = losses(&store);
    let ttl = ms(3000);
    let stuck = take(&store, "x", ttl).await;
    let other = take(&store, "y", ttl).await;
    let root = ["--user", "root:secret"];
    let as_root = |step: &str| cluster.etcdctl(&root.into_iter().chain(step.split(' ')).collect::<Vec<_>>());
    as_root("role grant-permission locks --prefix=true read fencepost/");

    // Since 3.5.28, etcd keeps no lease alive for a user who cannot write its keys. It then deletes them by itself.
    sleep(&BootClock, ttl / 30).await; // a renewal would reuse a more recent keep-alive
    let refuses_keep_alives = renewed(&store, &other).await.is_err();

    // Renews the other lock all the time, as a client would.
    let renewing = tokio::spawn({
        let store = store.clone();
        let other = other.clone();
        async move {
            loop {
                let _ = renewed(&store, &other).await;
                sleep(&BootClock, ttl / 4).await;
            }
        }
    });
    let error = store.release(&stuck.holding).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");

    let (owner, reason) = within(ttl * 2 + SOON * 2, "the other is notified", losses.recv()).await.unwrap();
    assert_eq!(owner, other.holding.owner);
    assert!(reason == LossReason::SessionExpired || refuses_keep_alives && reason == LossReason::Deleted, "{reason:?}");
    renewing.abort();
    eventually(ttl + SOON, "the cluster frees both", async || {
        as_root("get --prefix fencepost/ --keys-only").is_empty()
    })
    .await;
}

/// A write to the key without its lease would leave the lock held for ever.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn l4_a_holder_is_notified_of_a_write_to_its_key() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mut losses = losses(&store);
    let mine = take(&store, "x", TTL).await;
    let key = keys(&cluster, "fencepost/locks/x/").remove(0);
    cluster.etcdctl(&["put", &key, "somebody else's"]);
    let lost = within(SOON, "it is notified", losses.recv()).await.unwrap();
    assert_eq!(lost, (mine.holding.owner, LossReason::TakenOver));
    assert_matches!(renewed(&store, &mine).await.unwrap(), Renewal::Lost(LossReason::TakenOver));
    assert_eq!(release(&store, &mine).await, Release::Released);
    assert_eq!(keys(&cluster, "fencepost/locks/"), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn keep_alives_and_watches_of_cells_leave_no_stream_open() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let held = take(&store, "x", ms(6000)).await;
    let cell = name("cell");
    for _ in 0..5 {
        tokio::time::timeout(ms(200), store.cells().unwrap().changed(&cell, None)).await.unwrap_err();
        renewed(&store, &held).await.unwrap();
    }

    let streams = |method: &str, service: &str, codes: &[&str]| {
        let labels =
            format!("grpc_method=\"{method}\",grpc_service=\"etcdserverpb.{service}\",grpc_type=\"bidi_stream\"}}");
        let count = |metric: &str| cluster.metric(0, &format!("grpc_server_{metric}{labels}")).unwrap();
        let ended = codes.iter().map(|code| count(&format!("handled_total{{grpc_code=\"{code}\",")));
        (count("started_total{"), ended.sum::<f64>())
    };

    // Other codes fire alerts on failed requests. A watch ends only when the client breaks it off.
    for (method, service, codes) in
        [("LeaseKeepAlive", "Lease", &["OK"][..]), ("Watch", "Watch", &["Canceled", "Unavailable"])]
    {
        // One stream has the watches of all holders.
        let have_ended =
            async || matches!(streams(method, service, codes), (begun, ended) if begun >= 4.0 && begun - ended <= 1.0);
        eventually(SOON, method, have_ended).await;
    }
}

/// The watch of a holder, or a renewal, can see the moved key before the reply comes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_client_does_not_take_its_own_detaching_for_a_loss() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mut losses = losses(&store);
    let mut held = Vec::new();
    for number in 0..50 {
        held.push(take(&store, &number.to_string(), TTL).await);
    }
    await_watches(&cluster, 50).await;
    for claim in &held {
        let renewing = async { (renewed(&store, claim).await, renewed(&store, claim).await) };
        let (detached, (first, second)) = tokio::join!(store.detach(claim), renewing);
        for answer in [detached.unwrap().unwrap(), first.unwrap(), second.unwrap()] {
            assert!(matches!(answer, Renewal::Renewed { .. }), "{answer:?}");
        }
    }
    assert!(losses.try_recv().is_err());
}

/// The stream of watches breaks, and etcd compacts the revision from which it would resume.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn l4_a_deletion_is_noticed_after_a_broken_stream_and_a_compaction() {
    let cluster = EtcdCluster::start(1);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let store = open(&format!("etcd://{}", network.address)).await.unwrap();
    let mut losses = losses(&store);
    let deleted = take(&store, "x", TTL).await;
    let kept = take(&store, "y", TTL).await;
    let overwritten = take(&store, "z", TTL).await;
    let key = cluster.etcdctl(&["get", "--prefix", "--keys-only", "fencepost/locks/z/"]);
    let waiting = queue(&store, &claim("y", TTL)).await;
    await_watches(&cluster, 4).await;
    network.set(Condition::Cut); // briefly, since the waiter gives up after some seconds
    cluster.etcdctl(&["del", "--prefix", "fencepost/locks/x/"]);
    cluster.etcdctl(&["put", key.trim(), "other"]);

    let status = cluster.etcdctl(&["put", "noise", "x", "-w", "fields"]);
    let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap().to_owned();
    cluster.etcdctl(&["compact", revision.trim()]);
    network.set(Condition::Fair);
    let lost = within(SOON * 2, "both hear of it", async { [losses.recv().await, losses.recv().await] }).await;
    assert!(lost.contains(&Some((deleted.holding.owner, LossReason::Deleted))), "{lost:?}");
    assert!(lost.contains(&Some((overwritten.holding.owner, LossReason::TakenOver))), "{lost:?}");
    assert_matches!(renewed(&store, &kept).await.unwrap(), Renewal::Renewed { .. });
    assert_eq!(release(&store, &kept).await, Release::Released);
    within(SOON * 2, "the waiter has its turn", waiting).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn closing_ends_a_session_without_claims() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let mine = take(&store, "x", TTL).await;
    _ = release(&store, &mine).await;
    assert_eq!(sessions(&cluster).len(), 1);
    store.close().await;
    assert_eq!(sessions(&cluster).len(), 0);
    assert_eq!(store.release(&mine.holding).await.unwrap_err().kind(), ErrorKind::Closed);
}

/// Members close a connection that sends pings more often than they allow.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_quiet_connection_lasts() {
    let cluster = EtcdCluster::start(1);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    take(&a, "x", TTL * 4).await;
    let turn = queue(&b, &claim("x", TTL * 4)).await;
    let to = format!(":{:04X}", cluster.address(0).port());
    let connections = || {
        let all = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let ours = all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let ours = ours.filter(|fields| fields.get(2).is_some_and(|peer| peer.ends_with(&to)) && fields[3] == "01");
        ours.map(|fields| fields[1].to_owned()).collect::<std::collections::BTreeSet<_>>()
    };
    let before = connections();
    assert!(before.len() >= 2, "{before:?}");
    sleep(&BootClock, ms(16_000)).await;
    assert_eq!(connections(), before);
    turn.abort();
}
