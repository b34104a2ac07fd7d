//! C2: etcd may have applied a request that got no reply, so the error never says "not applied".

use std::assert_matches;

use fencepost_core::{
    claim::{Claimed, Mode, Patience},
    error::Applied,
    store::Store,
};
use fencepost_servers::{Condition, EtcdCluster, Network};

use super::*;

/// A client whose connection can be broken, and a second client that observes the locks.
struct Broken {
    cluster: EtcdCluster,
    network: Network,
    ours: Arc<dyn Store>,
    observer: Arc<dyn Store>,
}

impl Broken {
    async fn start() -> Self {
        let cluster = EtcdCluster::start(1);
        let network = Network::before(cluster.address(0)).await.unwrap();
        let ours = open(&format!("etcd://{}?timeout=10s", network.address)).await.unwrap();
        let warm_up = take(&ours, "warm-up", TTL).await;
        _ = release(&ours, &warm_up).await;
        let observer = client(&cluster).await;
        Self { cluster, network, ours, observer }
    }

    /// Lets etcd apply the request, and breaks the connection before the reply.
    async fn unanswered<T>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, Error>>,
        done: impl AsyncFnMut() -> bool,
    ) {
        self.network.set(Condition::LostReplies);
        let breaks = async {
            eventually(SOON, what, done).await;
            self.network.set(Condition::Cut);
        };
        let (outcome, ()) = within(SOON * 4, what, async { tokio::join!(work, breaks) }).await;
        let Err(error) = outcome else { panic!("{what}: there was no answer") };
        assert_eq!(error.applied(), Applied::Unknown, "{what}: {error}");
        self.network.set(Condition::Fair);
    }

    /// The numbers of holders and of waiters.
    async fn on(&self, lock: &str) -> (usize, usize) {
        let listed = self.observer.inspect(Some(&name(lock))).await.unwrap();
        listed.first().map_or((0, 0), |state| (state.holders.len(), state.waiters.len()))
    }

    async fn mode(&self, lock: &str) -> Option<Mode> {
        Some(self.observer.inspect(Some(&name(lock))).await.unwrap().first()?.holders.first()?.mode)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_claim_whose_connection_breaks_is_of_unknown_outcome() {
    let broken = Broken::start().await;
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count: 1, of: 2 }] {
        for patience in [Patience::Once, Patience::Queue] {
            let claim = claim_as("x", TTL, mode);
            let done = async || broken.on("x").await == (1, 0);
            broken.unanswered(&format!("{mode:?}, {patience:?}"), broken.ours.claim(&claim, patience), done).await;
            // Repeats the claim, as the client would. The repeat returns the grant of the first try.
            let again = answered(SOON * 2, "an answer", async || broken.ours.claim(&claim, patience).await);
            assert_matches!(again.await, Claimed::Granted(_));
            assert_eq!(release(&broken.ours, &claim).await, Release::Released);
            assert_eq!(broken.on("x").await, (0, 0));
        }
    }

    // Only a client that knows that the lock is busy takes a place with its first request.
    let holder = take(&broken.ours, "x", TTL).await;
    let waiter = claim("x", TTL);
    let done = async || broken.on("x").await == (1, 1);
    broken.unanswered("a place in the queue", broken.ours.claim(&waiter, Patience::Queue), done).await;
    _ = answered(SOON * 2, "it is released", async || broken.ours.release(&waiter.holding).await).await;
    assert_eq!(broken.on("x").await, (1, 0));
    _ = release(&broken.observer, &holder).await;
}

/// The retry finds that nothing listens, so the retry was not applied. That says nothing about the first try.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_claim_whose_member_cannot_be_reached_again_is_of_unknown_outcome() {
    let Broken { cluster: _cluster, network, ours, observer } = Broken::start().await;
    let claim = claim("x", TTL);
    network.set(Condition::LostReplies);
    let ends = async {
        eventually(SOON, "it is carried out", async || !observer.inspect(Some(&name("x"))).await.unwrap().is_empty())
            .await;
        drop(network);
    };
    let (outcome, ()) =
        within(SOON * 4, "an answer", async { tokio::join!(ours.claim(&claim, Patience::Once), ends) }).await;
    assert_eq!(outcome.unwrap_err().applied(), Applied::Unknown);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_release_whose_connection_breaks_is_of_unknown_outcome() {
    let broken = Broken::start().await;
    let held = take(&broken.ours, "x", TTL).await;
    let done = async || broken.on("x").await == (0, 0);
    broken.unanswered("a release", broken.ours.release(&held.holding), done).await;
    let again = answered(SOON * 2, "an answer", async || broken.ours.release(&held.holding).await);
    assert_matches!(again.await, Release::AlreadyExpired | Release::Released);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c2_a_downgrade_whose_connection_breaks_is_of_unknown_outcome() {
    let broken = Broken::start().await;
    let writer = take(&broken.ours, "x", TTL).await;
    let done = async || broken.mode("x").await == Some(Mode::Shared);
    broken.unanswered("a downgrade", broken.ours.downgrade(&writer), done).await;
}

/// The write of a waiter's slot hangs, the waiter takes another slot, and then the write arrives.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn f3_a_late_write_of_a_slot_does_not_move_its_holder() {
    let cluster = EtcdCluster::start(1);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let other = client(&cluster).await;
    let store = open(&format!("etcd://{}?timeout=600ms", network.address)).await.unwrap();
    let [a, b, c, waiter, next] = [(); 5].map(|()| claim_as("s", TTL, Mode::Permits { count: 1, of: 3 }));
    for holder in [&a, &b, &c] {
        granted(&other, holder).await;
    }

    let turn = queue(&store, &waiter).await;
    sleep(&BootClock, ms(300)).await;
    // The waiter hears of the release after 300 ms, has read the free slot after 600 ms, and then writes.
    network.set(Condition::SlowReplies(ms(300)));
    _ = release(&other, &c).await;
    sleep(&BootClock, ms(450)).await;

    let late = ms(3000);
    network.set(Condition::SlowRequests(late));
    sleep(&BootClock, ms(300)).await;
    turn.abort();
    network.set(Condition::Fair);
    _ = release(&other, &b).await;
    let ours = within(SOON * 3, "a slot", store.turn(&waiter)).await.unwrap().slots;
    sleep(&BootClock, late).await;
    assert_ne!(granted(&other, &next).await.slots, ours);
}

/// The client removes claims that their callers have left alone for three seconds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_a_claim_is_not_unattended_while_its_answer_is_on_its_way() {
    let cluster = EtcdCluster::start(1);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let store = open(&format!("etcd://{}?timeout=15s", network.address)).await.unwrap();
    let ttl = Duration::from_secs(90);
    take(&store, "warm-up", ttl).await;
    network.set(Condition::SlowRequests(ms(4500)));
    take(&store, "x", ttl).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t1_a_grant_that_the_client_removes_meanwhile_is_not_renewed() {
    let cluster = EtcdCluster::start(1);
    let network = Network::before(cluster.address(0)).await.unwrap();
    let store = open(&format!("etcd://{}?timeout=10s", network.address)).await.unwrap();
    let ttl = ms(9000);
    let held = take(&store, "x", ttl).await;
    sleep(&BootClock, ttl - ms(300)).await;
    network.set(Condition::SlowReplies(ms(2500)));
    let answer = renewed(&store, &held).await;
    assert!(client(&cluster).await.inspect(None).await.unwrap().is_empty());
    assert!(matches!(answer, Ok(Renewal::Lost(_))), "{answer:?}");
}

/// Each caller that gives up before its reply raises the barrier, which rejects the other claims of its session.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn c1_callers_that_give_up_do_not_starve_other_locks() {
    let broken = Broken::start().await;
    take(&broken.observer, "busy", TTL).await;
    let impatient = async |wait| {
        loop {
            let (store, claim) = (broken.ours.clone(), claim("busy", TTL));
            let _ = tokio::time::timeout(wait, store.claim(&claim, Patience::Queue)).await;
            tokio::spawn(async move { store.release(&claim.holding).await });
        }
    };
    let free_locks = async {
        for slow in [Condition::SlowReplies, Condition::SlowRequests] {
            broken.network.set(slow(ms(150)));
            for _ in 0..4 {
                tokio::time::sleep(ms(300)).await;
                let lease = within(SOON, "a free lock", take(&broken.ours, "free", TTL)).await;
                _ = release(&broken.ours, &lease).await;
            }
        }
    };

    tokio::select! {
        () = free_locks => {}
        _ = futures_util::future::join_all((70..100).step_by(4).map(ms).map(impatient)) => {}
    }
    eventually(SOON * 4, "the crowd has left", async || broken.on("busy").await == (1, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn t3_a_claim_that_the_barrier_keeps_rejecting_ends_at_the_timeout() {
    let Broken { cluster, network, observer, .. } = Broken::start().await;
    let ours = open(&format!("etcd://{}?timeout=3s", network.address)).await.unwrap();
    take(&ours, "warm-up", TTL).await;
    network.set(Condition::SlowReplies(ms(1000)));
    let abandoned = claim("abandoned", TTL);
    tokio::time::timeout(ms(100), ours.claim(&abandoned, Patience::Once)).await.unwrap_err();
    _ = release(&ours, &abandoned).await;
    let barrier = cluster.etcdctl(&["get", "--prefix", "--keys-only", "fencepost/sessions/"]);
    let raise = || cluster.etcdctl(&["put", barrier.trim(), ""]);

    raise();
    let claiming = tokio::spawn(async move { ours.claim(&claim("free", TTL), Patience::Once).await });
    eventually(SOON * 2, "the claim ends", async || !raise().is_empty() && claiming.is_finished()).await;
    let error = claiming.await.unwrap().unwrap_err();
    assert!(error.is_worth_waiting_out() && error.to_string().contains("kept rejecting"), "{error}");
    assert!(observer.inspect(Some(&name("free"))).await.unwrap().is_empty());
}
