//! Many leases or waiters that end at the same moment do not flood the store, and get a true answer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Correctness, ErrorKind, Locks,
    clock::{Clock, ManualClock},
};

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    held,
};

const SECOND: Duration = Duration::from_secs(1);

/// A client whose releases take a second, and the number of its calls that are `counted`.
async fn counting(
    space: &str,
    clock: &ManualClock,
    counted: fn(&Call<'_>) -> bool,
) -> (Locks<Correctness>, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let clock = Arc::new(clock.clone());
    let count = calls.clone();
    let timer = clock.clone();
    let store = Faulty::new(space, clock.clone(), move |call| {
        count.fetch_add(usize::from(counted(&call)), Relaxed);
        match call {
            Call::Release => Fate::AnsweredAfter(timer.sleep_until(timer.now().after(SECOND))),
            _ => Fate::Answered,
        }
    });
    (store.await.locks(clock), calls)
}

#[tokio::test]
async fn r1_dropped_leases_are_released_some_at_a_time() {
    let clock = ManualClock::new();
    let (locks, releases) = counting("crowd-dropped", &clock, |call| matches!(call, Call::Release)).await;
    for number in 0..600 {
        drop(held(locks.lock(number.to_string()).attempt().await.unwrap()));
    }
    settle().await;
    assert_eq!(releases.load(Relaxed), 256);
    pass(&clock, SECOND * 3).await;
    assert_eq!(releases.load(Relaxed), 600);
}

#[tokio::test]
async fn only_the_first_waiters_list_the_queue_when_their_time_ends() {
    let clock = ManualClock::new();
    let (locks, listings) = counting("crowd-timed-out", &clock, |call| matches!(call, Call::Inspect)).await;
    let _held = held(locks.lock("x").attempt().await.unwrap());
    for _ in 0..100 {
        tokio::spawn(locks.lock("x").wait(SECOND).attempt());
    }
    settle().await;
    pass(&clock, SECOND).await;
    assert_eq!(listings.load(Relaxed), 32);
}

#[tokio::test]
async fn only_the_first_waiters_list_the_queue_to_watch_for_dead_holders() {
    let clock = ManualClock::new();
    let (locks, listings) = counting("crowd-watching", &clock, |call| matches!(call, Call::Inspect)).await;
    let _held = held(locks.lock("x").attempt().await.unwrap());
    for _ in 0..100 {
        tokio::spawn(locks.lock("x").attempt());
    }
    settle().await;
    pass(&clock, SECOND * 20).await;
    assert_eq!(listings.load(Relaxed), 8);
}

/// The store never answers the second of three claims, which times out after a second.
#[tokio::test]
async fn c2_a_claim_without_an_answer_is_busy_only_if_the_store_has_since_queued_one_like_it() {
    for (space, third_lock, is_third_a_reader, is_busy) in
        [("alike", "a", false, true), ("other-lock", "b", false, false), ("other-mode", "a", true, false)]
    {
        let clock = ManualClock::new();
        let other = crate::open_on(space, &clock).await;
        let _held = (held(other.lock("a").attempt().await.unwrap()), held(other.lock("b").attempt().await.unwrap()));
        let claims = AtomicUsize::new(0);
        let fate = move |call: Call<'_>| match call {
            Call::Claim(_) if claims.fetch_add(1, Relaxed) == 1 => {
                Fate::AnsweredAfter(Box::pin(std::future::pending()))
            }
            _ => Fate::Answered,
        };
        let locks = Faulty::new(space, Arc::new(clock.clone()), fate).await.locks(Arc::new(clock.clone()));

        // This answer is too old to show that the store is still there.
        tokio::spawn(locks.lock("a").attempt());
        pass(&clock, SECOND / 2).await;
        let unanswered = tokio::spawn(locks.lock("a").wait(SECOND).attempt());
        settle().await;
        pass(&clock, SECOND / 4).await;
        if is_third_a_reader {
            tokio::spawn(locks.read_write(third_lock).read().attempt());
        } else {
            tokio::spawn(locks.lock(third_lock).attempt());
        }
        settle().await;
        pass(&clock, SECOND).await;

        match unanswered.await.unwrap() {
            Ok(attempt) => assert!(is_busy && attempt.acquired().is_none(), "{space}"),
            Err(error) => assert!(!is_busy && error.kind() == ErrorKind::Unavailable, "{space}: {error}"),
        }
    }
}
