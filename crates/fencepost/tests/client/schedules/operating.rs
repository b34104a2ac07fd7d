//! What an operator sees and does. The clock starts at 01:00 on a day in 1970.

use std::time::Duration;

use fencepost::{
    Correctness, LockName, Locks,
    claim::Mode,
    clock::wall_unix_ms,
    jobs::{MAX_RUNS, Outcome, Problem},
    scheduler::{SkipReason, TickBegun},
};
use fencepost_core::cells::{Change, Expected};
use serde_json::{Value, json};

use super::{
    HOUR, SECOND, begin, ended, hourly, job, open, start, store_successes,
    timer::{Host, Work},
};
use crate::{faults::settle, held};

pub(super) async fn problems(locks: &Locks<Correctness>) -> Vec<&'static str> {
    let job = locks.jobs().list().await.unwrap().remove(0);
    job.health(wall_unix_ms(&**locks.clock())).problems.into_iter().map(Problem::as_str).collect()
}

pub(super) const NONE: [&str; 0] = [];

#[tokio::test]
async fn a_loaded_job_is_listed_and_a_later_start_does_not_hide_its_missed_first_tick() {
    let (locks, clock) = open("loaded").await;
    drop(Host::start(&hourly(&locks), Work::Succeeds).await);
    clock.advance(HOUR + 300 * SECOND);
    assert_eq!(problems(&locks).await, NONE);
    clock.advance(SECOND);
    let _late = Host::start(&hourly(&locks), Work::Succeeds).await;
    assert_eq!(problems(&locks).await, ["overdue"]);
}

#[tokio::test]
async fn a_tick_in_the_future_is_a_problem() {
    let (locks, clock) = open("future").await;
    store_successes(&locks, [2].into_iter()).await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    clock.advance(HOUR - 61 * SECOND);
    assert_eq!(problems(&locks).await, ["future_tick"]);
    clock.advance(SECOND);
    assert_eq!(problems(&locks).await, NONE);
}

#[tokio::test]
async fn a_pause_lets_a_run_end_raises_no_alarm_and_is_followed_by_the_next_tick() {
    for (span, needs_resume) in [(2 * HOUR + SECOND, false), (100 * HOUR, true)] {
        let (locks, clock) = open(&format!("pause-{needs_resume}")).await;
        let job = hourly(&locks).allowed_delay(HOUR / 2);
        let host = Host::start(&job, Work::Succeeds).await;
        let (lease, turn) = begin(&locks, &job).await;
        let recording = turn.record_run();
        locks.jobs().pause("report", span, None).await.unwrap();
        turn.finish_with_record(Outcome::Succeeded, None, recording).await.unwrap();
        drop(lease);

        for step in [HOUR, HOUR, 2 * SECOND] {
            clock.advance(step);
            assert_eq!((host.runs().await, problems(&locks).await), (vec![], vec![]));
        }
        assert_eq!(locks.jobs().resume("report").await.unwrap(), needs_resume);
        assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, []);
        assert_eq!(problems(&locks).await, NONE);
        clock.advance(HOUR);
        assert_eq!(host.runs().await, [(180, 1)]);
    }
}

#[tokio::test]
async fn a_copied_pause_in_an_older_record_gets_its_origin_until_an_operator_sets_another() {
    let (locks, _clock) = open("pause-inherited").await;
    let jobs = locks.jobs();
    drop(Host::start(&hourly(&locks), Work::Succeeds).await);
    let copied = jobs.pause("report", HOUR + SECOND / 2, None).await.unwrap();
    let stored = json!({
        "name": "old", "schedule": "0 * * * *", "time_zone": "UTC", "runs": [],
        "replaced": {"by": "report", "at_unix_ms": 3_600_000, "paused_until_unix_ms": copied.until_unix_ms},
    });
    let change = Change::write(LockName::new("job/old").unwrap(), Expected::Absent, stored.to_string().as_bytes());
    locks.store().cells().unwrap().change(&change.unwrap()).await.unwrap();

    for expected in [Some("old"), None] {
        let inherited = jobs.inherited_pause(&jobs.get("old").await.unwrap()).await.unwrap();
        assert_eq!(inherited.is_some(), expected.is_some());
        let job = jobs.get("report").await.unwrap();
        assert_eq!(job.health(3_600_000).pause.unwrap().inherited_from.as_deref(), expected);
        jobs.pause("report", 2 * HOUR, None).await.unwrap();
    }
}

#[tokio::test]
async fn a_forgotten_job_keeps_no_hidden_pause() {
    let (locks, clock) = open("pause-forgotten").await;
    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    locks.jobs().pause("report", 100 * HOUR, None).await.unwrap();
    locks.jobs().forget("report").await.unwrap();
    clock.advance(HOUR);
    assert_eq!(host.runs().await, [(60, 1)]);
}

#[tokio::test]
async fn a_miss_before_a_pause_counts_again_after_it_and_a_tick_within_it_does_not() {
    for (away, expected) in [(HOUR / 2, vec![]), (HOUR * 3 / 2, vec!["overdue"])] {
        let (locks, clock) = open(&format!("pause-miss-{}", expected.len())).await;
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
        clock.advance(away);
        for span in [2 * HOUR, HOUR, HOUR] {
            locks.jobs().pause("report", span, None).await.unwrap();
            assert_eq!(problems(&locks).await, NONE);
            clock.advance(HOUR);
        }
        assert_eq!(problems(&locks).await, expected);
        clock.advance(HOUR / 2);
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
        assert_eq!(problems(&locks).await, NONE);
    }
}

/// Hosts of the last release recognise a pause by its attempt, 0.
#[tokio::test]
async fn a_pause_is_stored_as_one_entry_after_the_ticks() {
    let (locks, clock) = open("pause-stored").await;
    for hour in 1..=10 {
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
        locks.jobs().pause("report", HOUR, None).await.unwrap();
        let cell = locks.store().cells().unwrap().read(&LockName::new("ticks/report").unwrap()).await.unwrap();
        let stored: Value = serde_json::from_slice(&cell.unwrap().value).unwrap();
        let (pause, ticks) = stored["ticks"].as_array().unwrap().split_last().unwrap();
        assert_eq!(ticks.len(), hour.min(8));
        assert_eq!(pause["attempt"], 0);
        assert_eq!(pause["tick_unix_ms"], wall_unix_ms(&clock) + 3_599_999);
        clock.advance(HOUR);
    }
}

#[tokio::test]
async fn a_stopping_host_does_not_give_back_what_an_operator_has_used_up() {
    let (locks, _clock) = open("no-retry").await;
    let job = hourly(&locks).attempts(100).retry_pause(Duration::ZERO);
    let (lease, turn) = begin(&locks, &job).await;
    assert!(locks.jobs().use_up_attempts(lease.name()).await.unwrap());
    turn.give_back().await.unwrap();
    drop(lease);
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Failed));
}

#[tokio::test]
async fn a_manual_success_settles_a_failed_tick_and_no_later_one() {
    let (locks, clock) = open("settle").await;
    let job = hourly(&locks);
    assert_eq!(ended(start(&job, Err)).await, Ok(Err(1)));
    let lease = held(locks.lock("report").attempt().await.unwrap());
    for is_needed in [true, false] {
        assert_eq!(job.settle(&lease, 3_600_000).await.unwrap(), is_needed);
    }
    drop(lease);
    assert_eq!(ended(start(&job.clone().attempts(3), Ok)).await, Err(SkipReason::Succeeded));
    clock.advance(HOUR);
    assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(1)));
}

#[tokio::test]
async fn a_run_that_overlaps_can_succeed_after_many_later_ticks() {
    let (locks, clock) = open("overlap").await;
    let mut runs = Vec::new();
    for _ in 0..10 {
        let call = hourly(&locks).call().await.unwrap();
        let reader = |_| locks.lock_in("report", Mode::Shared).ttl(100 * HOUR).attempt();
        runs.push(call.begin(reader).await.unwrap());
        clock.advance(HOUR);
    }
    for run in runs {
        let TickBegun::Ours { turn, .. } = run else { panic!("{run:?}") };
        turn.finish(Outcome::Succeeded).await.unwrap();
    }
}

#[tokio::test]
async fn long_overlapping_runs_that_fail_or_vanish_stay_listed_for_a_day() {
    let (locks, clock) = open("overlap-failures").await;
    let begin_next = async || {
        clock.advance(SECOND);
        let call = job(&locks, "* * * * * *", "UTC").call().await.unwrap();
        let begun = call.begin(|_| locks.lock_in("report", Mode::Shared).ttl(HOUR).attempt()).await.unwrap();
        let TickBegun::Ours { lease, turn, .. } = begun else { panic!("{begun:?}") };
        let recording = turn.record_run();
        settle().await;
        (lease, recording)
    };

    let old_runs_after_a_success = async || {
        let (_lease, recording) = begin_next().await;
        recording.finish(Outcome::Succeeded, None).await;
        Vec::from_iter(locks.jobs().get("report").await.unwrap().runs.iter().skip(MAX_RUNS).map(|run| run.outcome))
    };
    let (vanishing, _unfinished) = begin_next().await;
    let (failing, recording) = begin_next().await;
    for _ in 0..MAX_RUNS {
        old_runs_after_a_success().await;
    }

    recording.finish(Outcome::Failed, None).await;
    drop((vanishing, failing));
    settle().await;
    assert_eq!(old_runs_after_a_success().await, [Outcome::Failed, Outcome::Vanished]);
    clock.advance(24 * HOUR);
    assert_eq!(old_runs_after_a_success().await, []);
}

#[tokio::test]
async fn an_interrupted_overlapping_run_is_a_problem_for_twenty_minutes_or_until_a_manual_success() {
    for (end, minutes) in [("fails", 0), ("stopped", 19), ("lost", 19), ("vanishes", 20), ("repeated", 0)] {
        for lasts in [2, 30] {
            let (locks, clock) = open(&format!("overlap-{end}-{lasts}")).await;
            let reader = || locks.lock_in("report", Mode::Shared).ttl(100 * HOUR);
            let begin_next = async || {
                clock.advance(60 * SECOND);
                let call = job(&locks, "* * * * *", "UTC").call().await.unwrap();
                let begun = call.begin(|_| reader().attempt()).await.unwrap();
                let TickBegun::Ours { lease, turn, .. } = begun else { panic!("{begun:?}") };
                (lease, turn.record_run(), turn)
            };
            let problems_after_a_success = async || {
                let (_lease, recording, turn) = begin_next().await;
                turn.finish_with_record(Outcome::Succeeded, None, recording).await.unwrap();
                problems(&locks).await
            };

            let (mut lease, recording, turn) = begin_next().await;
            for _ in 0..lasts {
                assert_eq!(problems_after_a_success().await, NONE);
            }
            match end {
                "fails" => recording.finish(Outcome::Failed, None).await,
                "lost" => recording.finish(Outcome::LeaseLost, None).await,
                "stopped" => turn.finish_stopped(None, recording).await,
                _ => {}
            }
            let _ = lease.release().await.unwrap();
            if end == "repeated" {
                assert_eq!(problems(&locks).await, ["failed"]);
                reader().await.unwrap().record_run(None).finish(Outcome::Succeeded, None).await;
            }

            for _ in 0..minutes {
                assert_eq!(problems_after_a_success().await, ["failed"], "{end} after {lasts} minutes");
            }
            assert_eq!(problems_after_a_success().await, NONE, "{end} after {lasts} minutes");
        }
    }
}
