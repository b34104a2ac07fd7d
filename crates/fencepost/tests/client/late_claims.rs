//! What the client does about a claim whose request may still be on its way.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Correctness, LockName, Locks,
    claim::{Claim, Holding, Patience},
    clock::ManualClock,
};
use fencepost_core::mutex::Mutex;

use crate::{
    faults::{Call, Fate, Faulty, pass},
    held,
};

const TTL: Duration = Duration::from_secs(3600);
const SECOND: Duration = Duration::from_secs(1);

/// A client whose first claims get no answer.
struct Scene {
    clock: ManualClock,
    locks: Locks<Correctness>,
    unanswered: Arc<Mutex<Vec<Claim>>>,
    releases: Arc<AtomicUsize>,
}

impl Scene {
    async fn new(space: &str, without_answer: usize) -> Self {
        let clock = ManualClock::new();
        let unanswered = Arc::new(Mutex::new(Vec::new()));
        let releases = Arc::new(AtomicUsize::new(0));
        let claims = unanswered.clone();
        let count = releases.clone();
        let faulty = Faulty::new(space, Arc::new(clock.clone()), move |call| match call {
            Call::Claim(claim) if claims.lock().len() < without_answer => {
                claims.lock().push(claim.clone());
                Fate::Unanswered
            }
            call => {
                count.fetch_add(matches!(call, Call::Release).into(), Relaxed);
                Fate::Answered
            }
        });
        let locks = faulty.await.locks(Arc::new(clock.clone())).without_takeover();
        Self { clock, locks, unanswered, releases }
    }

    async fn acquire(&self) -> fencepost::Lease<Correctness> {
        let (attempt, ()) = tokio::join!(self.locks.lock("a").ttl(TTL).attempt(), pass(&self.clock, SECOND));
        held(attempt.unwrap())
    }

    async fn is_held_after(&self, span: Duration) -> bool {
        pass(&self.clock, span).await;
        !self.locks.store().inspect(None).await.unwrap().is_empty()
    }

    async fn releases_within(&self, span: Duration) -> usize {
        self.releases.store(0, Relaxed);
        pass(&self.clock, span).await;
        self.releases.load(Relaxed)
    }
}

#[tokio::test]
async fn c1_a_late_claim_is_released_after_its_detached_lease_and_not_before() {
    let scene = Scene::new("late-detached", 1).await;
    scene.acquire().await.detach().await.unwrap();
    let late = scene.unanswered.lock()[0].clone();
    let store = scene.locks.store();
    _ = store.release(&Holding::exclusive(LockName::new("b").unwrap(), *late.owner())).await.unwrap();
    assert!(scene.is_held_after(5 * SECOND).await);

    _ = store.release(&late.holding).await.unwrap();
    assert!(!scene.is_held_after(40 * SECOND).await);
    store.claim(&late, Patience::Once).await.unwrap();
    assert!(scene.is_held_after(Duration::ZERO).await);
    assert!(!scene.is_held_after(2 * SECOND).await);
}

#[tokio::test]
async fn a_claim_whose_requests_were_all_answered_gets_one_release() {
    let scene = Scene::new("late-none", 0).await;
    drop(scene.acquire().await);
    assert_eq!(scene.releases_within(5 * SECOND).await, 1);
}

#[tokio::test]
async fn c1_the_repeated_releases_are_few_reach_every_claim_and_end() {
    let scene = Scene::new("late-many", 100).await;
    for number in 0..100 {
        scene.locks.lock(number.to_string()).ttl(TTL).wait(Duration::ZERO).attempt().await.unwrap_err();
    }
    assert!(!scene.is_held_after(3 * SECOND).await);
    let late = scene.unanswered.lock().clone();
    for claim in &late {
        scene.locks.store().claim(claim, Patience::Once).await.unwrap();
    }
    assert!(scene.releases_within(10 * SECOND).await <= 160);
    assert!(!scene.is_held_after(50 * SECOND).await);
    assert_eq!(scene.releases_within(10 * SECOND).await, 0);
}

#[tokio::test]
async fn c1_a_late_claim_with_a_long_ttl_does_not_wait_behind_many_with_a_short_one() {
    let scene = Scene::new("late-long", 321).await;
    for (number, ttl) in [2 * SECOND; 320].into_iter().chain([TTL]).enumerate() {
        scene.locks.lock(number.to_string()).ttl(ttl).wait(Duration::ZERO).attempt().await.unwrap_err();
    }
    assert!(!scene.is_held_after(3 * SECOND).await);
    let late = scene.unanswered.lock()[320].clone();
    for _ in 0..10 {
        scene.locks.store().claim(&late, Patience::Once).await.unwrap();
        assert!(!scene.is_held_after(3 * SECOND).await);
    }
}
