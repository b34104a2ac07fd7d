//! The history of a scheduled job agrees with its ticks. The clock starts at 01:00 on a day in 1970.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Correctness, ErrorKind, Locks,
    clock::{ManualClock, wall_unix_ms},
    jobs::Outcome::{self, LeaseLost, Succeeded, Vanished},
    scheduler::Scheduled,
};

use super::{HOUR, begin, ended, hourly, open, start};
use crate::faults::{Call, Fate, Faulty, pass, settle};

fn twice(locks: &Locks<Correctness>) -> Scheduled<Correctness> {
    hourly(locks).attempts(2).retry_pause(Duration::ZERO)
}

/// The hour of the tick, the attempt and the outcome of each run.
async fn history(locks: &Locks<Correctness>) -> Vec<(u64, u32, Outcome)> {
    let runs = locks.jobs().get("report").await.unwrap().runs;
    runs.iter().map(|run| (run.tick_unix_ms.unwrap() / 3_600_000, run.attempt.unwrap(), run.outcome)).collect()
}

#[tokio::test]
async fn a_success_that_the_ticks_do_not_have_is_not_recorded() {
    static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);
    let clock = ManualClock::new();
    let store = Faulty::new("records-cut-off", Arc::new(clock.clone()), |call| match call {
        Call::Change(change) if change.key.as_str() == "ticks/report" && IS_CUT_OFF.load(Relaxed) => {
            Fate::Refused(ErrorKind::Unavailable)
        }
        _ => Fate::Answered,
    });

    let locks = store.await.locks(Arc::new(clock.clone()));
    let (lease, turn) = begin(&locks, &twice(&locks)).await;
    let recording = turn.record_run();
    IS_CUT_OFF.store(true, Relaxed);
    let finish = turn.finish_with_record(Succeeded, Some(0), recording);
    tokio::join!(finish, pass(&clock, Duration::from_secs(70))).0.unwrap();
    IS_CUT_OFF.store(false, Relaxed);
    drop(lease);
    assert_eq!(ended(start(&twice(&locks), Ok)).await, Ok(Ok(2)));
    assert_eq!(history(&locks).await, [(1, 2, Succeeded), (1, 1, Vanished)]);
}

#[tokio::test]
async fn a_success_stays_recorded_if_its_host_dies_between_the_two_writes() {
    let (locks, clock) = open("records-dies").await;
    let (lease, turn) = begin(&locks, &twice(&locks)).await;
    let _never_finished = turn.record_run();
    settle().await;
    turn.finish(Succeeded).await.unwrap();
    drop(lease);
    settle().await;
    assert_eq!(history(&locks).await, [(1, 1, Succeeded)]);
    // The store keeps fewer ticks than runs.
    for _ in 0..10 {
        clock.advance(HOUR);
        assert_eq!(ended(start(&hourly(&locks), Err)).await, Ok(Err(1)));
    }
    assert_eq!(history(&locks).await[10], (1, 1, Succeeded));
    assert_eq!(locks.jobs().get("report").await.unwrap().last_success.unwrap().tick_unix_ms, Some(3_600_000));
}

#[tokio::test]
async fn a_late_record_stands_behind_later_attempts_and_ticks() {
    let (locks, clock) = open("records-late").await;
    let (_, paused) = begin(&locks, &twice(&locks)).await;
    assert_eq!(ended(start(&twice(&locks), Ok)).await, Ok(Ok(2)));
    clock.advance(HOUR);
    assert_eq!(ended(start(&twice(&locks), Ok)).await, Ok(Ok(1)));
    paused.record_run().finish(LeaseLost, None).await;
    assert_eq!(history(&locks).await, [(2, 1, Succeeded), (1, 2, Succeeded), (1, 1, LeaseLost)]);
    assert_eq!(locks.jobs().get("report").await.unwrap().health(wall_unix_ms(&clock)).problems, []);
}
