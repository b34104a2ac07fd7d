//! Hosts whose clocks disagree by more than the tick log has entries. Each clock starts at 01:00 on a day in 1970.

use fencepost::{Correctness, Locks, clock::ManualClock, scheduler::SkipReason};

use super::{HOUR, Ran, ended, hourly, open, start, store_successes};
use crate::open_on;

/// Calls the hourly job on a host whose clock is this many hours after the start.
async fn call_at(space: &str, hours: u32) -> Ran {
    let clock = ManualClock::new();
    clock.advance(HOUR * hours);
    let locks: Locks<Correctness> = open_on(&format!("schedules-{space}"), &clock).await;
    ended(start(&hourly(&locks), Ok)).await
}

#[tokio::test]
async fn a_clock_that_was_ahead_for_many_ticks_uses_up_only_those() {
    let (_locks, _clock) = open("was-ahead").await;
    // The job has a history with many gaps, and then a wrong clock runs it twenty times.
    for hour in (0..200).step_by(10).chain(230..250) {
        assert_eq!(call_at("was-ahead", hour).await, Ok(Ok(1)), "hour {hour}");
    }
    for hour in 191..230 {
        assert_eq!(call_at("was-ahead", hour).await, Ok(Ok(1)), "hour {hour}");
        assert_eq!(call_at("was-ahead", hour).await, Err(SkipReason::Succeeded), "hour {hour}");
    }
    for hour in (0..190).step_by(10).chain(190..250) {
        assert!(call_at("was-ahead", hour).await.is_err(), "hour {hour} has run twice");
    }
    assert_eq!(call_at("was-ahead", 250).await, Ok(Ok(1)));
}

#[tokio::test]
async fn a_clock_that_stays_ahead_stops_no_other_host() {
    let (locks, _clock) = open("stays-ahead").await;
    store_successes(&locks, (3..=10).rev()).await;
    for hour in 10..40 {
        assert_eq!(call_at("stays-ahead", hour + 1000).await, Ok(Ok(1)), "hour {hour}");
        assert_eq!(call_at("stays-ahead", hour).await, Ok(Ok(1)), "hour {hour}");
    }
    // The older log may have dropped this tick.
    assert_eq!(call_at("stays-ahead", 0).await, Err(SkipReason::Superseded));
}

#[tokio::test]
async fn a_clock_that_is_ahead_ends_no_pause_and_forgetting_frees_all_its_ticks() {
    let (locks, _clock) = open("pause-ahead").await;
    assert_eq!(call_at("pause-ahead", 0).await, Ok(Ok(1)));
    locks.jobs().pause("report", 5 * HOUR, None).await.unwrap();
    for hour in 20..40 {
        assert_eq!(call_at("pause-ahead", hour).await, Ok(Ok(1)), "hour {hour}");
    }
    assert_eq!(call_at("pause-ahead", 1).await, Err(SkipReason::Paused));

    locks.jobs().forget("report").await.unwrap();
    assert!(call_at("pause-ahead", 0).await.is_err());
    assert_eq!(call_at("pause-ahead", 20).await, Ok(Ok(1)));
}
