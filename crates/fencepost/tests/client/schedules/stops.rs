//! The numbers of attempts after a host has stopped its run.

use std::time::Duration;

use fencepost::{
    Correctness, LockName, Locks,
    jobs::Outcome,
    scheduler::{Scheduled, SkipReason},
};
use fencepost_core::cells::{Change, Expected};
use serde_json::{Value, json};

use super::{HOUR, begin, ended, hourly, open, start};

/// Returns the attempt that the work saw.
async fn stop_a_run(locks: &Locks<Correctness>, job: &Scheduled<Correctness>) -> u32 {
    let (_lease, turn) = begin(locks, job).await;
    let attempt = turn.attempt();
    let recording = turn.record_run();
    turn.finish_stopped(None, recording).await;
    attempt
}

#[tokio::test]
async fn stops_use_up_attempts_after_the_first_hundred() {
    let (locks, _clock) = open("stops-bound").await;
    let job = hourly(&locks).attempts(3).retry_pause(Duration::ZERO);
    for run in 1..=103 {
        assert_eq!(stop_a_run(&locks, &job).await, run.min(3));
    }
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Failed));
}

#[tokio::test]
async fn only_work_that_has_begun_raises_the_number_and_older_hosts_read_the_attempts_that_count() {
    let (locks, _clock) = open("stops-stored").await;
    let job = hourly(&locks).attempts(5);
    for attempt in 1..=2 {
        begin(&locks, &job).await.1.give_back().await.unwrap();
        assert_eq!(job.manual_attempt(3_600_000).await, attempt);
        assert_eq!(stop_a_run(&locks, &job).await, attempt);
    }

    assert_eq!(locks.jobs().get("report").await.unwrap().runs[0].attempt, Some(2));
    for (key, list) in [("ticks/report", "ticks"), ("job/report", "runs")] {
        let cell = locks.store().cells().unwrap().read(&LockName::new(key).unwrap()).await.unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&cell.unwrap().value).unwrap()[list][0]["attempt"], 1);
    }
}

#[tokio::test]
async fn an_older_entry_that_was_given_back_may_have_begun_only_if_it_has_a_limit() {
    for (attempts, expected) in [(Some(3), 2), (None, 1)] {
        let (locks, _clock) = open(&format!("stops-older-{expected}")).await;
        let stored = json!({"ticks": [{
            "tick_unix_ms": 3_600_000, "attempt": 1, "attempts": attempts, "schedule": "0 * * * *", "time_zone": "UTC",
            "by": {"host": "h", "pid": 7, "user": "u"}, "grant": 1,
            "end": {"succeeded": false, "at_unix_ms": 3_600_000, "given_back": true},
        }]});
        let change =
            Change::write(LockName::new("ticks/report").unwrap(), Expected::Absent, stored.to_string().as_bytes());
        locks.store().cells().unwrap().change(&change.unwrap()).await.unwrap();

        assert_eq!(ended(start(&hourly(&locks).attempts(3), Ok)).await, Ok(Ok(expected)));
    }
}

#[tokio::test]
async fn a_failed_manual_run_raises_the_number_of_its_own_tick_and_uses_up_no_attempt() {
    let (locks, clock) = open("stops-manual").await;
    let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
    clock.advance(HOUR / 2);
    locks.lock("report").await.unwrap().record_run(None).finish(Outcome::Failed, None).await;

    assert_eq!(job.manual_attempt(3_600_000).await, 2);
    for _ in 0..2 {
        assert_eq!(ended(start(&job, Err)).await, Ok(Err(2)));
    }
    clock.advance(HOUR);
    assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(1)));
}
