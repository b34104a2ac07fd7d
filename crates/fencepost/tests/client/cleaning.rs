//! What the client does about locks and places that it could not release.

use std::{
    convert::identity,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{Correctness, ErrorKind, Lease, Locks, clock::ManualClock, error::Applied};

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    held, open_on,
};

/// Much shorter than a place in a queue can last.
const TTL: Duration = Duration::from_secs(1);

/// What the store does with releases, and what it was asked for.
#[derive(Debug, Default)]
struct Store {
    refuses_releases: AtomicBool,
    refused: AtomicUsize,
    closed: AtomicBool,
}

impl Store {
    fn fate(&self, call: &Call<'_>) -> Fate {
        self.closed.fetch_or(matches!(call, Call::Close), Relaxed);
        if !matches!(call, Call::Release) || !self.refuses_releases.load(Relaxed) {
            return Fate::Answered;
        }
        self.refused.fetch_add(1, Relaxed);
        Fate::Refused(ErrorKind::Unavailable)
    }
}

struct Scene {
    clock: ManualClock,
    store: Arc<Store>,
    locks: Locks<Correctness>,
    /// Another client, and the lock that it holds.
    other: (Locks<Correctness>, Lease<Correctness>),
}

impl Scene {
    /// A place in the queue for a lock that another client holds, given up while the store refuses releases.
    async fn with_an_abandoned_place(space: &str) -> Self {
        let clock = ManualClock::new();
        let other = open_on(space, &clock).await;
        let holder = held(other.lock("a").ttl(Duration::from_secs(3600)).attempt().await.unwrap());
        let store = Arc::new(Store { refuses_releases: true.into(), ..Store::default() });
        let theirs = store.clone();
        let faulty = Faulty::new(space, Arc::new(clock.clone()), move |call| theirs.fate(&call));
        let locks = faulty.await.locks(Arc::new(clock.clone()));
        let waiting = tokio::spawn(locks.lock("a").ttl(TTL).attempt());
        let scene = Self { clock, store, locks, other: (other, holder) };
        while scene.waiters().await == 0 {
            tokio::task::yield_now().await;
        }
        waiting.abort();
        scene
    }

    async fn waiters(&self) -> usize {
        self.other.0.store().inspect(None).await.unwrap().iter().map(|state| state.waiters.len()).sum()
    }

    async fn pass(&self, span: Duration) {
        pass(&self.clock, span).await;
    }
}

#[tokio::test]
async fn c1_a_place_in_the_queue_is_released_although_the_store_was_unreachable_for_longer_than_the_ttl() {
    let scene = Scene::with_an_abandoned_place("c1-patience").await;
    scene.pass(20 * TTL).await;
    assert!(scene.store.refused.load(Relaxed) > 5, "it goes on trying");
    assert_eq!(scene.waiters().await, 1);
    scene.store.refuses_releases.store(false, Relaxed);
    scene.pass(Duration::from_secs(5)).await;
    assert_eq!(scene.waiters().await, 0);
}

#[tokio::test]
async fn c1_a_clean_up_that_cannot_succeed_ends() {
    let scene = Scene::with_an_abandoned_place("c1-end").await;
    scene.pass(Duration::from_secs(40)).await;
    let tried = scene.store.refused.load(Relaxed);
    scene.pass(Duration::from_secs(20)).await;
    assert_eq!(scene.store.refused.load(Relaxed), tried);
    scene.locks.close().await;
}

#[tokio::test]
async fn l3_a_lease_that_was_lost_is_released_once() {
    let scene = Scene::with_an_abandoned_place("lost-and-dropped").await;
    scene.store.refuses_releases.store(false, Relaxed);
    scene.pass(Duration::from_secs(5)).await; // nothing else is left to release
    let lease = held(scene.locks.lock("b").attempt().await.unwrap());
    scene.locks.close().await;
    scene.store.refuses_releases.store(true, Relaxed);
    let refused = scene.store.refused.load(Relaxed);
    drop(lease);
    settle().await;
    assert_eq!(scene.store.refused.load(Relaxed), refused);
}

/// Or its connections would stay for as long as anybody has a clone of the locks.
#[tokio::test]
async fn a_store_that_refuses_releases_is_closed_all_the_same() {
    let scene = Scene::with_an_abandoned_place("c1-closing").await;
    let locks = scene.locks.clone();
    let closing = tokio::spawn(async move { locks.close().await });
    scene.pass(Duration::from_secs(3)).await;
    assert!(!scene.store.closed.load(Relaxed), "it has four seconds to take it back");
    scene.pass(Duration::from_secs(2)).await;
    tokio::time::timeout(Duration::from_secs(20), closing).await.expect("the closing ends").unwrap();
    assert!(scene.store.closed.load(Relaxed));
}

#[tokio::test]
async fn r2_a_dropped_lease_that_does_not_expire_is_released_after_a_long_outage() {
    let clock = ManualClock::new();
    let store = Arc::new(Store { refuses_releases: true.into(), ..Store::default() });
    let theirs = store.clone();
    let faulty = Faulty::new("r2-no-expiry", Arc::new(clock.clone()), move |call| theirs.fate(&call)).await;
    let locks = faulty.without_expiry().locks(Arc::new(clock.clone()));
    drop(held(locks.lock("a").ttl(TTL).attempt().await.unwrap()));
    pass(&clock, Duration::from_secs(40)).await;
    let tried = store.refused.load(Relaxed);
    pass(&clock, Duration::from_secs(5)).await;
    assert!(store.refused.load(Relaxed) > tried, "it goes on trying");
}

/// A client that has dropped its lease of a minute, while the store rejects releases with an error of this kind.
async fn after_a_rejected_release(
    space: &str,
    kind: ErrorKind,
    adapt: fn(Faulty) -> Faulty,
) -> (ManualClock, Arc<Store>, Locks<Correctness>) {
    let clock = ManualClock::new();
    let store = Arc::new(Store { refuses_releases: true.into(), ..Store::default() });
    let theirs = store.clone();
    let fate = move |call: Call<'_>| match theirs.fate(&call) {
        Fate::Refused(_) => Fate::Refused(kind),
        fate => fate,
    };
    let locks = adapt(Faulty::new(space, Arc::new(clock.clone()), fate).await).locks(Arc::new(clock.clone()));
    drop(held(locks.lock("a").ttl(60 * TTL).attempt().await.unwrap()));
    settle().await;
    assert_eq!(store.refused.load(Relaxed), 1);
    (clock, store, locks)
}

/// S3 rejects a request while the host's clock is wrong, and any store while its passwords change.
#[tokio::test]
async fn c1_a_dropped_lease_is_released_after_the_store_has_rejected_the_client_for_a_moment() {
    for kind in [ErrorKind::Misconfigured, ErrorKind::PermissionDenied] {
        let (clock, store, locks) = after_a_rejected_release(&format!("c1-{kind:?}"), kind, identity).await;
        pass(&clock, Duration::from_secs(20)).await;
        assert_eq!(locks.store().inspect(None).await.unwrap()[0].holders.len(), 1);
        store.refuses_releases.store(false, Relaxed);
        pass(&clock, Duration::from_secs(6)).await;
        assert!(locks.store().inspect(None).await.unwrap().iter().all(|lock| lock.holders.is_empty()), "{kind:?}");
    }
}

#[tokio::test]
async fn c4_a_client_that_stays_rejected_repeats_a_release_rarely_and_only_for_the_ttl() {
    let (clock, store, _locks) = after_a_rejected_release("c4-rejected", ErrorKind::PermissionDenied, identity).await;
    pass(&clock, 70 * TTL).await;
    let tried = store.refused.load(Relaxed);
    assert!((10..30).contains(&tried), "{tried} tries");
    pass(&clock, 20 * TTL).await;
    assert_eq!(store.refused.load(Relaxed), tried);
}

#[tokio::test]
async fn r2_a_rejected_release_of_a_lease_that_does_not_expire_is_repeated_beyond_the_ttl() {
    let (clock, store, _locks) =
        after_a_rejected_release("r2-rejected", ErrorKind::PermissionDenied, Faulty::without_expiry).await;
    pass(&clock, 70 * TTL).await;
    let tried = store.refused.load(Relaxed);
    pass(&clock, 20 * TTL).await;
    assert!(store.refused.load(Relaxed) > tried, "it goes on trying");
}

/// Otherwise each failed acquire of a busy application would add requests for a whole TTL.
#[tokio::test]
async fn c4_a_client_that_stays_rejected_repeats_the_releases_of_a_hundred_locks_at_most() {
    let (clock, store, locks) = after_a_rejected_release("c4-many-rejected", ErrorKind::Misconfigured, identity).await;
    for number in 0..150 {
        drop(held(locks.lock(format!("b{number}")).ttl(60 * TTL).attempt().await.unwrap()));
        settle().await;
    }
    store.refuses_releases.store(false, Relaxed);
    pass(&clock, Duration::from_secs(6)).await;
    let states = locks.store().inspect(None).await.unwrap();
    assert_eq!(states.iter().filter(|lock| !lock.holders.is_empty()).count(), 51);
}

#[tokio::test]
async fn a_rejected_release_does_not_delay_the_closing() {
    let (_standing_clock, _store, locks) =
        after_a_rejected_release("rejected-closing", ErrorKind::Misconfigured, identity).await;
    tokio::time::timeout(Duration::from_secs(20), locks.close()).await.expect("the closing ends");
}

#[tokio::test]
async fn c2_a_try_without_an_answer_outweighs_an_earlier_refusal() {
    let clock = ManualClock::new();
    let refused = AtomicBool::new(false);
    let faulty = Faulty::new("c2-later-try", Arc::new(clock.clone()), move |call| match call {
        Call::Claim(_) if !refused.swap(true, Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        Call::Claim(_) => Fate::AnsweredAfter(Box::pin(std::future::pending())),
        _ => Fate::Answered,
    });
    let waiting = tokio::spawn(faulty.await.locks(Arc::new(clock.clone())).lock("a").wait(TTL).attempt());
    pass(&clock, 2 * TTL).await;
    assert_eq!(waiting.await.unwrap().unwrap_err().applied(), Applied::Unknown);
}

#[tokio::test]
async fn c1_a_release_that_was_cancelled_goes_on_after_the_lease_has_changed_its_type() {
    let scene = Scene::with_an_abandoned_place("retyped").await;
    let mut lease = held(scene.locks.lock("b").ttl(60 * TTL).attempt().await.unwrap());
    let name = lease.name().clone();
    tokio::select! {
        released = lease.release() => panic!("the store refuses it: {released:?}"),
        () = settle() => {}
    }
    scene.store.refuses_releases.store(false, Relaxed);
    drop(lease.in_any_mode());
    scene.pass(5 * TTL).await;
    assert_eq!(scene.locks.store().inspect(Some(&name)).await.unwrap(), []);
}

#[tokio::test]
async fn c1_an_unanswered_claim_that_does_not_expire_is_released_after_a_long_outage() {
    let clock = ManualClock::new();
    let store = Arc::new(Store { refuses_releases: true.into(), ..Store::default() });
    let theirs = store.clone();
    // The store's own clock stands still, so the grant stays.
    let faulty = Faulty::new("c1-no-expiry", Arc::new(ManualClock::new()), move |call| match call {
        Call::Claim(_) => Fate::Unanswered,
        call => theirs.fate(&call),
    });
    let locks = faulty.await.without_expiry().locks(Arc::new(clock.clone()));
    locks.lock("a").wait(Duration::ZERO).attempt().await.unwrap_err();
    pass(&clock, Duration::from_secs(90)).await;
    store.refuses_releases.store(false, Relaxed);
    pass(&clock, Duration::from_secs(10)).await;
    assert_eq!(locks.store().inspect(None).await.unwrap(), []);
}

#[tokio::test]
async fn a_crowd_of_failed_releases_logs_one_warning() {
    // The subscriber is global, because a scoped one misses the events that another test's thread has reached first.
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).with_max_level(tracing::Level::WARN).init();
    let warnings = || std::fs::read_to_string(log.path()).unwrap().matches("one-of-a-crowd").count();

    let clock = ManualClock::new();
    let store = Store { refuses_releases: true.into(), ..Store::default() };
    let faulty = Faulty::new("warnings", Arc::new(clock.clone()), move |call| store.fate(&call));
    let locks = faulty.await.locks(Arc::new(clock.clone()));
    for outage in 1..=2 {
        for number in 0..20 {
            drop(held(locks.lock(format!("one-of-a-crowd/{outage}/{number}")).ttl(TTL).attempt().await.unwrap()));
        }
        pass(&clock, Duration::from_secs(40)).await;
        assert_eq!(warnings(), outage);
    }
}
