//! Members that die, freeze and are cut off, no majority, and requests that come late.

use fencepost_core::{
    claim::{Claimed, Mode, Patience, Release, Renewal},
    clock::{BootClock, Clock, sleep},
    error::{Applied, ErrorKind},
    store::Store,
};
use fencepost_servers::EtcdCluster;
use futures_util::future::join_all;

use super::{gate::Gate, *};

/// Longer than an election and two tries of a call.
const FAILOVER: Duration = Duration::from_secs(15);

/// The holder and the waiter survive the failover, and then the lock passes on with a higher fence.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_leader_that_freezes_is_left() {
    let cluster = EtcdCluster::start(3);
    let a = client(&cluster).await;
    let b = client(&cluster).await;
    let mut losses = losses(&a);
    let held = claim("x", TTL);
    let fence = granted(&a, &held).await.fence;
    let waiter = claim("x", TTL);
    let turn = queue(&b, &waiter).await;
    cluster.pause(cluster.wait_for_leader());
    renewed_again(&a, &held, FAILOVER).await;

    let other = claim("y", TTL);
    granted_again(&a, &other, FAILOVER).await;
    assert!(losses.try_recv().is_err(), "a change of the leader is no loss");
    assert!(!turn.is_finished(), "the lock is still held");
    _ = answered(FAILOVER, "it is released", async || a.release(&held.holding).await).await;

    let grant = match within(FAILOVER, "the turn comes", turn).await.unwrap() {
        Ok(grant) => grant,
        // Repeats the claim, as the client would.
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            within(FAILOVER, "the turn comes", async {
                loop {
                    match b.claim(&waiter, Patience::Queue).await {
                        Ok(Claimed::Granted(grant)) => return grant,
                        Ok(_) => {
                            if let Ok(grant) = b.turn(&waiter).await {
                                return grant;
                            }
                        }
                        Err(_) => sleep(&BootClock, ms(50)).await,
                    }
                }
            })
            .await
        }
    };
    assert!(grant.fence > fence);
}

/// The client's member loses the others. It must refuse requests, and the client must recover when a leader is back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_member_that_is_cut_off_from_the_others_is_left() {
    let cluster = EtcdCluster::start(3);
    let leader = cluster.wait_for_leader();
    let follower = (leader + 1) % 3;
    let third = (leader + 2) % 3;

    // The URL names the follower first.
    let store = open(&format!("etcd://{},{}", cluster.address(follower), cluster.address(leader))).await.unwrap();
    let held = take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    cluster.pause(leader);
    cluster.pause(third);
    eventually(FAILOVER, "the follower has no leader", async || {
        cluster.metric(follower, "etcd_server_has_leader") == Some(0.0)
    })
    .await;

    let error = within(FAILOVER, "an answer", store.claim(&claim("y", TTL), Patience::Once)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    cluster.resume(leader);
    cluster.resume(third);
    renewed_again(&store, &held, FAILOVER).await;
    turn.abort();
}

/// The other members cannot reach a follower, but its clients can. A client that knows only this follower stops
/// trusting its lease in time. A client that knows all members keeps its lock. All clients work again once the follower
/// is back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_a_follower_that_is_cut_off_extends_no_lease() {
    let cluster = EtcdCluster::start_apart(3).await;
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let cut_off = open(&format!("etcd://{}", cluster.address(follower))).await.unwrap();
    let anywhere = open(&cluster.url()).await.unwrap();
    let mut losses = losses(&anywhere);
    let alone = take(&cut_off, "x", ms(3000)).await;
    let kept = take(&anywhere, "y", TTL).await;
    let Renewal::Renewed { counted_from, ttl } = renewed(&cut_off, &alone).await.unwrap() else { panic!("renewed") };
    let mut believed = counted_from.moment().after(ttl);
    let waiter = claim("x", TTL);
    let mut turn = queue(&client_of_others(&cluster, follower).await, &waiter).await;
    cluster.cut_off(follower);

    let passed_on = loop {
        tokio::select! {
            biased;
            grant = &mut turn => {
                grant.unwrap().unwrap();
                break BootClock.now();
            }
            renewal = renewed(&cut_off, &alone) => {
                if let Ok(Renewal::Renewed { counted_from, ttl }) = renewal {
                    believed = counted_from.moment().after(ttl);
                }
                sleep(&BootClock, ms(50)).await;
            }
        }
    };
    assert!(believed <= passed_on, "believed {:?} too long", believed.since(passed_on));

    let error = within(FAILOVER, "an answer", cut_off.claim(&claim("z", TTL), Patience::Once)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    renewed_again(&anywhere, &kept, FAILOVER).await;
    cluster.reunite(follower);
    let again = claim("z", TTL);
    granted_again(&cut_off, &again, FAILOVER).await;
    assert!(losses.try_recv().is_err(), "nothing that was held elsewhere was lost");
}

async fn client_of_others(cluster: &EtcdCluster, but: usize) -> Arc<dyn Store> {
    let others: Vec<_> =
        (0..cluster.size()).filter(|member| *member != but).map(|member| cluster.address(member).to_string()).collect();
    open(&format!("etcd://{}", others.join(","))).await.unwrap()
}

/// Every call ends with an error, not with "busy". Held locks are still held when the members are back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn without_a_majority_every_call_ends_and_nothing_is_lost() {
    let cluster = EtcdCluster::start(3);
    let store = client(&cluster).await;
    let mut losses = losses(&store);
    let held = take(&store, "x", TTL).await;
    cluster.kill(0);
    cluster.kill(1);
    let limit = Duration::from_secs(12);

    for _ in 0..2 {
        let error = within(limit, "a claim ends", store.claim(&claim("y", TTL), Patience::Once)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let error = within(limit, "a renewal ends", renewed(&store, &held)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let error = within(limit, "a listing ends", store.inspect(None)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let error = within(limit, "breaking ends", store.force(&name("x"), None)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }

    cluster.launch(0);
    cluster.launch(1);
    renewed_again(&store, &held, TTL).await;
    assert!(losses.try_recv().is_err(), "nothing was lost");
    assert_eq!(release(&store, &held).await, Release::Released);
}

/// A frozen member applies a claim when it wakes, long after the client has released it. On a shared session, nothing
/// would ever remove that claim.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_claim_that_is_carried_out_late_has_no_effect() {
    let cluster = EtcdCluster::start(3);
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let others: Vec<_> = (0..3).filter(|member| *member != follower).map(|member| cluster.address(member)).collect();

    for round in 0..4 {
        // The client knows only the follower, which freezes and never answers the claims.
        let url = format!("etcd://{}?timeout=300ms&connect_timeout=300ms", cluster.address(follower));
        let store = open(&url).await.unwrap();
        take(&store, &format!("warm-up-{round}"), TTL).await;
        cluster.pause(follower);
        let late: Vec<_> = (0..20).map(|number| claim(&format!("late-{round}-{number}"), TTL)).collect();
        let claims = late.iter().map(|claim| store.claim(claim, Patience::Queue));
        for outcome in join_all(claims).await {
            assert_eq!(outcome.unwrap_err().applied(), Applied::Unknown);
        }

        let releases = late.iter().map(|claim| store.release(&claim.holding));
        join_all(releases).await;
        cluster.resume(follower);
        for claim in &late {
            _ = answered(FAILOVER, "it is released", async || store.release(&claim.holding).await).await;
        }

        // The follower has processed all requests in its sockets by now.
        sleep(&BootClock, ms(500)).await;
        let looking = open(&format!("etcd://{}", others[0])).await.unwrap();
        let left: Vec<_> = looking.inspect(None).await.unwrap().into_iter().map(|lock| lock.name.to_string()).collect();
        assert!(left.iter().all(|name| name.starts_with("warm-up")), "came back: {left:?}");
    }
}

/// A client whose requests the test can hold back. Its timeout is long, because the gate decides which requests fail.
async fn client_behind_gate(cluster: &EtcdCluster) -> (Gate, Arc<dyn Store>) {
    let gate = Gate::before(cluster.address(0)).await;
    let store = open(&format!("etcd://{}?timeout=30s&connect_timeout=30s", gate.address)).await.unwrap();
    (gate, store)
}

/// The first try of a claim arrives after the second try was answered and left no key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_an_answer_to_the_second_try_does_not_make_the_first_one_forgotten() {
    let cluster = EtcdCluster::start(1);
    let other = client(&cluster).await;
    let (mut gate, store) = client_behind_gate(&cluster).await;
    take(&store, "warm-up", TTL).await;
    let exclusive = Mode::Exclusive;
    let permit = Mode::Permits { count: 1, of: 1 };
    let claims = [claim_all(&["a", "b"], TTL, exclusive), claim_as("c", TTL, exclusive), claim_as("d", TTL, permit)];
    gate.close();

    for claim in &claims {
        assert_eq!(store.claim(claim, Patience::Once).await.unwrap_err().applied(), Applied::Unknown);
    }
    gate.open();
    let held = join_all(["b", "c", "d"].map(|lock| take(&other, lock, TTL))).await;

    // A permit of a lock that is held is refused.
    for (claim, busy) in claims.iter().zip([true, true, false]) {
        within(FAILOVER, "an answer", async {
            loop {
                match store.claim(claim, Patience::Once).await {
                    Ok(claimed) => break assert!(busy && matches!(claimed, Claimed::Busy(_)), "{claimed:?}"),
                    Err(error) if error.kind() == ErrorKind::Mismatch => break assert!(!busy, "{error}"),
                    Err(_) => sleep(&BootClock, ms(20)).await,
                }
            }
        })
        .await;
    }

    for claim in &held {
        _ = release(&other, claim).await;
    }
    within(FAILOVER, "etcd processes the late requests", gate.deliver()).await;
    let left = other.inspect(None).await.unwrap();
    assert_eq!(left.len(), 1, "the first tries have come back: {left:?}");
}

/// The network delays a claim until after its release.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_a_claim_that_the_network_holds_up_has_no_effect() {
    let cluster = EtcdCluster::start(1);
    let (mut gate, store) = client_behind_gate(&cluster).await;
    take(&store, "warm-up", TTL).await;
    gate.close();
    let once = claim("x", TTL);
    let queued = claim("y", TTL);
    for (claim, patience) in [(&once, Patience::Once), (&queued, Patience::Queue)] {
        assert_eq!(store.claim(claim, patience).await.unwrap_err().applied(), Applied::Unknown);
    }
    gate.open();
    for claim in [&once, &queued] {
        _ = answered(FAILOVER, "it is released", async || store.release(&claim.holding).await).await;
    }
    within(FAILOVER, "etcd processes the late requests", gate.deliver()).await;
    let left = client(&cluster).await.inspect(None).await.unwrap();
    assert_eq!(left.len(), 1, "the late claims have come back: {left:?}");
}

/// The network delays a release until the same client holds the lock again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_a_removal_that_is_carried_out_late_takes_no_later_claim() {
    let cluster = EtcdCluster::start(1);
    let (mut gate, store) = client_behind_gate(&cluster).await;
    let first = take(&store, "x", TTL).await;
    gate.close();
    assert_eq!(store.release(&first.holding).await.unwrap_err().applied(), Applied::Unknown);
    gate.open();
    _ = answered(FAILOVER, "it is released", async || store.release(&first.holding).await).await;
    let second = claim("x", TTL);
    within(FAILOVER, "it is free", async {
        while !matches!(store.claim(&second, Patience::Once).await, Ok(Claimed::Granted(_))) {}
    })
    .await;
    within(FAILOVER, "etcd processes the late requests", gate.deliver()).await;
    assert!(
        matches!(renewed(&store, &second).await.unwrap(), Renewal::Renewed { .. }),
        "the late removal took it away"
    );
}

/// As the manual says, fences repeat after a restore until the revision has passed the highest old fence.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn f1_a_restored_snapshot_rewinds_fences_until_the_counter_has_passed_them() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let fence = async |store: &Arc<dyn Store>| {
        let mine = claim("x", TTL);
        let fence = granted(store, &mine).await.fence.unwrap().get();
        _ = release(store, &mine).await;
        fence
    };

    fence(&store).await;
    let snapshot = cluster.snapshot();
    for _ in 0..10 {
        fence(&store).await;
    }

    let newest = fence(&store).await;
    cluster.restore(&snapshot);
    let store = client(&cluster).await;
    let rewound = fence(&store).await;
    assert!(rewound <= newest, "{rewound} after {newest}: the documentation can be relaxed");
    for _ in rewound..newest {
        cluster.etcdctl(&["put", "bump", "x"]);
    }
    assert!(fence(&store).await > newest);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_client_does_not_keep_alive_what_a_snapshot_brings_back() {
    let cluster = EtcdCluster::start(1);
    let store = client(&cluster).await;
    let ttl = ms(3000);
    let released = claim("x", ttl);
    granted(&store, &released).await;
    let snapshot = cluster.snapshot();
    _ = release(&store, &released).await;
    cluster.kill(0);
    tokio::time::sleep(ttl).await;
    cluster.restore(&snapshot);
    let other = client(&cluster).await;
    eventually(ttl + SOON, "the lock of the snapshot ends", async || other.inspect(None).await.unwrap().is_empty())
        .await;
}
