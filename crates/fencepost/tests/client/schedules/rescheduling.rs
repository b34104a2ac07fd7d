//! The alarms after a change of schedule. The clock starts at 01:00 on a day in 1970.

use std::time::Duration;

use fencepost::{
    Correctness, LockName, Locks,
    clock::{ManualClock, wall_unix_ms},
    scheduler::LatestTick,
};
use fencepost_core::cells::{Change, Expected};
use serde_json::json;

use super::{
    HOUR, SECOND, begin, ended, job, open,
    operating::{NONE, problems},
    start,
    timer::{Host, Work},
};
use crate::faults::settle;

const MINUTE: Duration = Duration::from_secs(60);
const OFTEN: &str = "*/10 * * * *";
const NIGHTLY: &str = "0 5 * * *";

async fn host(locks: &Locks<Correctness>, schedule: &str) -> Host {
    Host::start(&job(locks, schedule, "UTC"), Work::Succeeds).await
}

/// A store in which the job has succeeded a second ago.
async fn after_a_run(space: &str, schedule: &str) -> (Locks<Correctness>, ManualClock) {
    let (locks, clock) = open(&format!("change-{space}")).await;
    clock.advance(24 * HOUR);
    assert_eq!(ended(start(&job(&locks, schedule, "UTC"), Ok)).await, Ok(Ok(1)));
    clock.advance(SECOND);
    (locks, clock)
}

async fn assert_quiet_for(minutes: u32, locks: &Locks<Correctness>, clock: &ManualClock) {
    for minute in 1..=minutes {
        clock.advance(MINUTE);
        settle().await;
        assert_eq!(problems(locks).await, NONE, "after {minute} minutes");
    }
}

async fn assert_overdue_after(minutes: u32, locks: &Locks<Correctness>, clock: &ManualClock) {
    assert_quiet_for(minutes - 1, locks, clock).await;
    clock.advance(MINUTE);
    assert_eq!(problems(locks).await, ["overdue"]);
}

#[tokio::test]
async fn the_first_tick_of_the_loaded_schedule_is_due() {
    for (old, new, minutes_before, minutes_after) in [(OFTEN, NIGHTLY, 0, 245), (NIGHTLY, OFTEN, 60, 15)] {
        let (locks, clock) = after_a_run(&format!("due-{minutes_before}"), old).await;
        clock.advance(minutes_before * MINUTE);
        drop(host(&locks, new).await);

        let record = locks.jobs().get("report").await.unwrap();
        assert_eq!((record.schedule.as_deref(), record.runs.len()), (Some(new), 1));
        assert_overdue_after(minutes_after, &locks, &clock).await;
    }
}

#[tokio::test]
async fn a_failure_and_a_missed_tick_outlast_changes_and_a_paused_tick_is_no_miss() {
    for (pause, expected) in [(SECOND, vec!["failed", "overdue"]), (HOUR, vec!["failed"])] {
        let (locks, clock) = open(&format!("change-earlier-{}", expected.len())).await;
        assert_eq!(ended(start(&job(&locks, OFTEN, "UTC"), Err)).await, Ok(Err(1)));
        locks.jobs().pause("report", pause, None).await.unwrap();
        clock.advance(HOUR + SECOND);
        for schedule in [NIGHTLY, NIGHTLY, "0 6 * * *"] {
            drop(host(&locks, schedule).await);
            assert_eq!(problems(&locks).await, expected);
        }

        let _host = host(&locks, NIGHTLY).await;
        clock.advance(3 * HOUR);
        assert_quiet_for(1, &locks, &clock).await;
    }
}

#[tokio::test]
async fn a_rollout_and_its_rollback_raise_no_alarm_although_the_leaving_host_runs_last() {
    for (old, new, minutes) in [(OFTEN, NIGHTLY, 15), (NIGHTLY, OFTEN, 145)] {
        let (locks, clock) = after_a_run(&format!("rollout-{minutes}"), old).await;
        let mut hosts = vec![host(&locks, old).await];
        for schedule in [new, old] {
            clock.advance(SECOND);
            hosts.push(host(&locks, schedule).await);
            assert_quiet_for(20, &locks, &clock).await;
            hosts.remove(0);
            assert_quiet_for(30, &locks, &clock).await;
        }

        hosts.clear();
        assert_overdue_after(minutes, &locks, &clock).await;
    }
}

#[tokio::test]
async fn a_schedule_that_was_withdrawn_without_a_restart_stops_counting() {
    let (locks, clock) = after_a_run("withdrawn", OFTEN).await;
    let old = host(&locks, OFTEN).await;
    clock.advance(SECOND);
    drop(host(&locks, NIGHTLY).await);
    assert_quiet_for(70, &locks, &clock).await;

    drop(old);
    assert_overdue_after(15, &locks, &clock).await;
}

#[tokio::test]
async fn an_old_host_that_looks_again_or_ends_its_run_does_not_undo_the_change() {
    let (locks, clock) = open("change-late").await;
    let old = host(&locks, OFTEN).await;
    let (_lease, turn) = begin(&locks, &job(&locks, OFTEN, "UTC")).await;
    let recording = turn.record_run();
    clock.advance(SECOND / 2);
    drop(host(&locks, NIGHTLY).await);
    clock.advance(SECOND);
    settle().await;

    recording.finish(fencepost::jobs::Outcome::Succeeded, None).await;
    drop(old);
    assert_overdue_after(245, &locks, &clock).await;
}

/// Calls the service's `next` for this long, as often as it asks for.
async fn keep_asking(locks: &Locks<Correctness>, clock: &ManualClock, schedule: &str, mut span: Duration) {
    while !span.is_zero() {
        let outlook = job(locks, schedule, "UTC").outlook().await.unwrap();
        let LatestTick::Undecided(pause) = outlook.latest else { panic!("{outlook:?}") };
        assert_eq!(problems(locks).await, NONE);
        clock.advance(pause.min(span));
        span = span.saturating_sub(pause);
    }
}

#[tokio::test]
async fn an_old_client_of_the_service_that_asks_last_does_not_undo_the_change() {
    let (locks, clock) = after_a_run("service", OFTEN).await;
    for (schedule, seconds) in [(NIGHTLY, 10), (OFTEN, 1), (NIGHTLY, 1800)] {
        keep_asking(&locks, &clock, schedule, seconds * SECOND).await;
    }
    assert_eq!(locks.jobs().get("report").await.unwrap().schedule.unwrap(), NIGHTLY);
}

#[tokio::test]
async fn a_client_of_the_service_that_falls_silent_before_its_first_run_leaves_the_earlier_tick_due() {
    for (old, new) in [(OFTEN, NIGHTLY), (NIGHTLY, OFTEN)] {
        let (locks, clock) = after_a_run(&format!("silent-{}", old.len()), old).await;
        keep_asking(&locks, &clock, new, 10 * SECOND).await;
        assert_overdue_after(15, &locks, &clock).await;
    }
}

#[tokio::test]
async fn the_two_schedules_of_an_older_record_still_count() {
    let (locks, clock) = open("change-stored").await;
    let loaded = |schedule| json!({"schedule": schedule, "time_zone": "UTC", "since_unix_ms": 1000, "change": {}});
    let stored = json!({
        "name": "report", "schedule": OFTEN, "time_zone": "UTC", "runs": [],
        "loaded": loaded(OFTEN), "loaded_before": loaded(NIGHTLY),
    });
    let change = Change::write(LockName::new("job/report").unwrap(), Expected::Absent, stored.to_string().as_bytes());
    locks.store().cells().unwrap().change(&change.unwrap()).await.unwrap();

    let record = locks.jobs().get("report").await.unwrap();
    assert_eq!(record.health(wall_unix_ms(&clock)).next_due_unix_ms, Some(5 * 3_600_000));
}

#[tokio::test]
async fn a_schedule_that_is_stored_without_its_change_decides_too() {
    for (loaded_minute, due_minute) in [(1, 300), (30, 10)] {
        let (locks, clock) = open(&format!("change-older-{loaded_minute}")).await;
        let stored = json!({
            "name": "report", "schedule": OFTEN, "time_zone": "UTC",
            "loaded": {"schedule": NIGHTLY, "time_zone": "UTC", "since_unix_ms": loaded_minute * 60_000},
            "runs": [{"by": {"host": "h", "pid": 7, "user": "u"}, "id": 1, "grant": 1, "outcome": "succeeded",
                "tick_unix_ms": 0, "attempt": 1, "started_unix_ms": 0, "ended_unix_ms": 1}],
        });
        let change =
            Change::write(LockName::new("job/report").unwrap(), Expected::Absent, stored.to_string().as_bytes());
        locks.store().cells().unwrap().change(&change.unwrap()).await.unwrap();

        for _ in 0..2 {
            let record = locks.jobs().get("report").await.unwrap();
            assert_eq!(record.health(wall_unix_ms(&clock)).next_due_unix_ms, Some(due_minute * 60_000));
            drop(host(&locks, NIGHTLY).await);
        }
    }
}

#[tokio::test]
async fn a_change_within_the_allowed_delay_does_not_hide_the_lost_tick_of_a_rare_job() {
    for (old, minutes, expected) in [(NIGHTLY, 242, vec!["overdue"]), (OFTEN, 12, vec![])] {
        let (locks, clock) = after_a_run(&format!("open-{minutes}"), old).await;
        clock.advance(minutes * MINUTE);
        drop(host(&locks, "0 4 * * *").await);
        clock.advance(10 * MINUTE);
        assert_eq!(problems(&locks).await, expected);
    }
}
