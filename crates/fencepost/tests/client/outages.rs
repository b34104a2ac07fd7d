//! Stores that are unreachable, or whose reply is lost.

use std::{
    assert_matches,
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Acquired, Attempt, Correctness, Error, ErrorKind, Lease, LockName, Locks, Wait,
    cell::{Edit, Update},
    claim::{Forced, Release},
    clock::{BootClock, ManualClock, sleep},
    error::Applied,
    lock::RELEASE_TIMEOUT,
};
use tokio::task::JoinHandle;

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    held,
};

/// A client whose store loses the answer of one call, or refuses calls while it is unreachable.
struct Scene {
    clock: ManualClock,
    unanswered: Arc<AtomicBool>,
    unreachable: Arc<AtomicBool>,
    locks: Locks<Correctness>,
}

impl Scene {
    async fn new(space: &str) -> Self {
        let clock = ManualClock::new();
        let unanswered = Arc::new(AtomicBool::new(false));
        let unreachable = Arc::new(AtomicBool::new(false));
        let is_unanswered = unanswered.clone();
        let is_unreachable = unreachable.clone();
        let store = Faulty::new(space, Arc::new(clock.clone()), move |call| match call {
            Call::Renew(_) | Call::Read | Call::Changed | Call::Close => Fate::Answered,
            _ if is_unanswered.swap(false, Relaxed) => Fate::Unanswered,
            _ if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
            _ => Fate::Answered,
        });
        let locks = store.await.locks(Arc::new(clock.clone()));
        Self { clock, unanswered, unreachable, locks }
    }

    fn acquire(&self, wait: Wait) -> JoinHandle<Result<Attempt<Lease<Correctness>>, Error>> {
        tokio::spawn(self.locks.lock("a").wait(wait).attempt())
    }

    async fn pass(&self, span: Duration) {
        pass(&self.clock, span).await;
    }
}

#[tokio::test]
async fn t3_a_waiter_with_a_limit_bears_an_outage_until_that_limit() {
    let scene = Scene::new("t3-outage").await;
    scene.unreachable.store(true, Relaxed);
    let waiting = scene.acquire(Wait::AtMost(Duration::from_secs(60)));
    scene.pass(Duration::from_secs(45)).await;
    assert!(!waiting.is_finished(), "{:?}", waiting.await);
    scene.unreachable.store(false, Relaxed);
    scene.pass(Duration::from_secs(5)).await;
    assert_matches!(waiting.await.unwrap().unwrap(), Acquired(_));
}

/// A request for several locks, or `once`, can have very little time left for its next claim.
#[tokio::test]
async fn c2_a_short_waiting_time_does_not_make_a_healthy_store_unavailable() {
    let millis = Duration::from_millis;
    let clock = ManualClock::new();
    let delays = clock.clone();
    let store = Faulty::new("c2-short", Arc::new(clock.clone()), move |call| match call {
        Call::Claim(claim) if claim.name().as_str() == "silent" => Fate::AnsweredAfter(Box::pin(pending())),
        Call::Claim(_) => Fate::AnsweredAfter(sleep(&delays, millis(20))),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone()));

    let answer_within = async |name, limit| {
        let waiting = tokio::spawn(locks.lock(name).wait(millis(2)).attempt());
        for _ in 0..limit / 10 {
            clock.advance(millis(10));
            settle().await;
        }
        assert!(waiting.is_finished(), "{name} has no answer after {limit} ms");
        waiting.await.unwrap()
    };

    let _lease = held(answer_within("a", 50).await.unwrap());
    assert_matches!(answer_within("a", 50).await.unwrap(), Attempt::Busy(_));
    assert_eq!(answer_within("silent", 130).await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn t3_a_waiter_without_a_limit_hears_of_an_outage() {
    let scene = Scene::new("t3-forever").await;
    scene.unreachable.store(true, Relaxed);
    let waiting = scene.acquire(Wait::Forever);
    scene.pass(Duration::from_secs(40)).await;
    let error = waiting.await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
}

#[tokio::test]
async fn c2_a_claim_that_may_have_been_carried_out_stays_unknown_when_later_ones_are_refused() {
    let scene = Scene::new("c2-claim").await;
    for wait in [Wait::Forever, Wait::AtMost(Duration::from_secs(20))] {
        scene.unanswered.store(true, Relaxed);
        scene.unreachable.store(true, Relaxed);
        let waiting = scene.acquire(wait);
        scene.pass(Duration::from_secs(40)).await;
        let error = waiting.await.unwrap().unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    }
}

#[tokio::test]
async fn c2_a_change_that_may_have_been_made_stays_unknown_when_later_tries_are_refused() {
    let scene = Scene::new("c2-cell").await;
    let cell = scene.locks.cell::<u32>("stock").unwrap();
    scene.unanswered.store(true, Relaxed);
    scene.unreachable.store(true, Relaxed);
    let writing = tokio::spawn({
        let cell = cell.clone();
        async move { cell.update(|_| Edit::Write(1)).await }
    });
    scene.pass(Duration::from_secs(20)).await;
    let error = writing.await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    assert_eq!(cell.read().await.unwrap(), Some(1));
}

#[tokio::test]
async fn c2_a_removal_whose_answer_was_lost_is_found_to_be_done() {
    let scene = Scene::new("c2-removal").await;
    let cell = scene.locks.cell::<u32>("stock").unwrap();
    cell.update(|_| Edit::Write(1)).await.unwrap().into_result().unwrap();
    scene.unanswered.store(true, Relaxed);
    let removing = tokio::spawn({
        let cell = cell.clone();
        async move { cell.update(|_| Edit::Remove).await }
    });
    scene.pass(Duration::from_secs(2)).await;
    assert_eq!(removing.await.unwrap().unwrap(), Update::Removed { conflicts: 0 });
}

/// A lock that stays held for a process that is gone blocks the others for its whole TTL.
#[tokio::test]
async fn o3_a_release_is_tried_again_while_the_store_is_unreachable() {
    let scene = Scene::new("o3-away").await;
    let mut lease = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.unreachable.store(true, Relaxed);
    let releasing = tokio::spawn(async move { lease.release().await });
    scene.pass(Duration::from_secs(3)).await;
    assert!(!releasing.is_finished(), "{:?}", releasing.await);
    scene.unreachable.store(false, Relaxed);
    scene.pass(Duration::from_secs(2)).await;
    assert_eq!(releasing.await.unwrap().unwrap(), Release::Released);
}

#[tokio::test]
async fn o3_a_release_whose_answer_was_lost_is_found_to_be_done() {
    let scene = Scene::new("o3-lost-answer").await;
    let mut lease = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.unanswered.store(true, Relaxed);
    let releasing = tokio::spawn(async move { lease.release().await });
    scene.pass(Duration::from_secs(1)).await;
    assert_eq!(releasing.await.unwrap().unwrap(), Release::Released);
}

#[tokio::test]
async fn o3_a_release_that_is_given_up_says_when_the_lock_comes_free() {
    let scene = Scene::new("o3-given-up").await;
    let mut lease = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.unanswered.store(true, Relaxed);
    scene.unreachable.store(true, Relaxed);
    let releasing = tokio::spawn(async move { lease.release().await.map_err(|error| (error, lease)) });
    scene.pass(RELEASE_TIMEOUT + Duration::from_secs(1)).await;
    let (error, _lease) = releasing.await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    let message = error.to_string();
    let left =
        message.split("expires by itself in about ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    assert!(left.is_some_and(|left| (20..=26).contains(&left)), "{error}");
}

#[tokio::test]
async fn o3_a_lost_answer_does_not_hide_the_loss_of_a_lease() {
    let scene = Scene::new("outage-lost-lease").await;
    let mut lease = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.locks.store().force(lease.name(), None).await.unwrap();
    lease.lost().await;
    let _next = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.pass(Duration::from_secs(1)).await;
    scene.unanswered.store(true, Relaxed);
    let (release, ()) = tokio::join!(lease.release(), scene.pass(Duration::from_secs(1)));
    assert_eq!(release.unwrap(), Release::HeldByOther);
}

#[tokio::test]
async fn a_client_that_closes_waits_for_a_release_that_has_begun() {
    let scene = Scene::new("outage-closing").await;
    let mut lease = held(scene.acquire(Wait::Once).await.unwrap().unwrap());
    scene.unreachable.store(true, Relaxed);
    let releasing = tokio::spawn(async move { lease.release().await });
    scene.pass(Duration::from_millis(250)).await;
    scene.unreachable.store(false, Relaxed);
    let closed = async {
        scene.locks.close().await;
        assert!(releasing.is_finished());
    };
    tokio::join!(closed, scene.pass(Duration::from_secs(2)));
}

#[tokio::test]
async fn o2_a_claim_that_the_store_has_undone_is_repeated_with_another_owner_token() {
    let clock = BootClock::shared();
    let undone = Arc::new(OnceLock::new());
    let first = undone.clone();
    let store = Faulty::new("outage-undone", clock.clone(), move |call| match call {
        Call::Claim(claim) if first.set(claim.holding.clone()).is_ok() => Fate::Undone,
        _ => Fate::Answered,
    });
    let locks = store.await.locks(clock);
    let mut lease = held(locks.lock("a").attempt().await.unwrap());
    _ = locks.store().release(undone.get().unwrap()).await.unwrap(); // it arrives late
    assert_eq!(lease.release().await.unwrap(), Release::Released);
}

#[tokio::test]
#[ignore = "timed"]
async fn l1_the_loss_of_an_unanswered_grant_is_not_that_of_the_next() {
    let clock = BootClock::shared();
    let asked = AtomicBool::new(false);
    let unreachable = Arc::new(AtomicBool::new(true));
    let is_unreachable = unreachable.clone();
    let store = Faulty::new("outage-broken", clock.clone(), move |call| match call {
        Call::Claim(_) if !asked.swap(true, Relaxed) => Fate::Unanswered,
        Call::Claim(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(clock);
    let (attempt, ()) = tokio::join!(biased; locks.lock("a").attempt(), async {
        let forced = locks.store().force(&LockName::new("a").unwrap(), None).await.unwrap();
        assert!(matches!(forced, Forced::Broken(_)), "{forced:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        unreachable.store(false, Relaxed);
    });
    held(attempt.unwrap()).check().unwrap();
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn l1_a_loss_names_the_error_of_the_last_renewal() {
    let server = fencepost_servers::RedisServer::start();
    let locks = Locks::open(&server.url()).await.unwrap().for_efficiency();
    let ttl = Duration::from_secs(3);
    let take = async |name| locks.lock(name).ttl(ttl).manual_renewal().attempt().await.unwrap().acquired().unwrap();
    let recovered = take("recovered").await;
    let manual = take("manual").await;
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    manual.renew().await.unwrap_err();
    recovered.renew().await.unwrap_err();
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    recovered.renew().await.unwrap();
    let several = locks.several(["a", "b"]).ttl(ttl).attempt().await.unwrap().acquired().unwrap();
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let work = std::future::pending::<()>;
    let losses = [several.run(work()).await, manual.run(work()).await, recovered.run(work()).await];
    let messages = losses.map(|loss| loss.unwrap_err().to_string());
    assert_eq!(messages.each_ref().map(|message| message.contains("replica")), [true, true, false], "{messages:?}");
}
