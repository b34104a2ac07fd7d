//! A tick runs again on request. The clock starts at 01:00 on a day in 1970.

use std::time::Duration;

use fencepost::{
    Correctness, Error, LockName, Locks,
    clock::{ManualClock, wall_unix_ms},
    jobs::{Outcome, Problem, Run},
};

use super::{
    HOUR, SECOND, hourly, open,
    timer::{Host, Work},
};
use crate::{
    faults::{pass, settle},
    held,
};

const HOUR_MS: u64 = 3_600_000;
const WAIT: Duration = Duration::from_secs(15);

/// Does what `fencepost rerun-job` does, while the time passes.
async fn rerun(locks: &Locks<Correctness>, clock: &ManualClock, tick: Option<u64>) -> Result<Option<Run>, Error> {
    let jobs = locks.jobs();
    let asking = tokio::spawn(async move { jobs.rerun(&LockName::new("report").unwrap(), tick, WAIT, drop).await });
    settle().await;
    pass(clock, WAIT + SECOND).await;
    asking.await.unwrap()
}

async fn problems(locks: &Locks<Correctness>, clock: &ManualClock) -> Vec<&'static str> {
    let job = locks.jobs().get("report").await.unwrap();
    job.health(wall_unix_ms(clock)).problems.into_iter().map(Problem::as_str).collect()
}

/// The tick of 02:00 fails, and its host ends.
async fn with_failed_tick(space: &str) -> (Locks<Correctness>, ManualClock) {
    let (locks, clock) = open(space).await;
    clock.advance(SECOND);
    let broken = Host::start(&hourly(&locks), Work::Fails).await;
    clock.advance(HOUR);
    assert_eq!(broken.runs().await, [(60, 1)]);
    assert_eq!(problems(&locks, &clock).await, ["failed"]);
    (locks, clock)
}

#[tokio::test]
async fn one_of_the_running_hosts_runs_the_failed_tick_once_and_ends_the_alarm() {
    let (locks, clock) = with_failed_tick("rerun").await;
    clock.advance(HOUR / 2);
    let hosts =
        [Host::start(&hourly(&locks), Work::Succeeds).await, Host::start(&hourly(&locks), Work::Succeeds).await];

    let run = rerun(&locks, &clock, None).await.unwrap().unwrap();
    assert_eq!((run.outcome, run.tick_unix_ms), (Outcome::Succeeded, Some(2 * HOUR_MS)));
    assert!(problems(&locks, &clock).await.is_empty());
    for tick in [None, Some(2 * HOUR_MS), Some(HOUR_MS + 1000), Some(3 * HOUR_MS)] {
        let refusal = rerun(&locks, &clock, tick).await.unwrap_err();
        assert!(refusal.to_string().contains("nothing was started"), "{refusal}");
    }
    assert_eq!([hosts[0].runs().await, hosts[1].runs().await].concat(), [(60, 1)]);
}

#[tokio::test]
async fn a_rerun_that_fails_is_not_repeated() {
    let (locks, clock) = with_failed_tick("rerun-fails").await;
    let host = Host::start(&hourly(&locks), Work::Fails).await;
    assert_eq!(rerun(&locks, &clock, None).await.unwrap().unwrap().outcome, Outcome::Failed);
    pass(&clock, WAIT * 2).await;
    assert_eq!(host.runs().await, [(60, 1)]);
    assert_eq!(problems(&locks, &clock).await, ["failed"]);
}

#[tokio::test]
async fn the_rerun_of_a_failed_tick_does_not_hide_a_later_one_that_was_missed() {
    let (locks, clock) = with_failed_tick("rerun-missed").await;
    clock.advance(HOUR + HOUR / 2);
    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    rerun(&locks, &clock, None).await.unwrap().unwrap();
    assert_eq!(problems(&locks, &clock).await, ["overdue"]);
    rerun(&locks, &clock, None).await.unwrap().unwrap();
    assert_eq!(host.runs().await, [(60, 1), (120, 1)]);
    assert!(problems(&locks, &clock).await.is_empty());
}

#[tokio::test]
async fn the_rerun_of_an_earlier_tick_does_not_end_the_alarm_of_a_later_one() {
    let (locks, clock) = with_failed_tick("rerun-earlier").await;
    let broken = Host::start(&hourly(&locks), Work::Fails).await;
    clock.advance(HOUR);
    assert_eq!(broken.runs().await, [(120, 1)]);
    drop(broken);

    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    rerun(&locks, &clock, Some(2 * HOUR_MS)).await.unwrap().unwrap();
    assert_eq!(host.runs().await, [(60, 1)]);
    assert_eq!(problems(&locks, &clock).await, ["failed"]);
}

#[tokio::test]
async fn a_paused_job_runs_its_failed_tick_again_and_no_other() {
    let (locks, clock) = with_failed_tick("rerun-paused").await;
    locks.jobs().pause("report", HOUR * 5, None).await.unwrap();
    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    clock.advance(HOUR * 2);
    settle().await;
    rerun(&locks, &clock, None).await.unwrap().unwrap();
    assert_eq!(host.runs().await, [(60, 1)]);
}

#[tokio::test]
async fn a_request_waits_for_the_lock_and_starts_nothing_after_its_end() {
    let (locks, clock) = with_failed_tick("rerun-busy").await;
    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    let mut other = held(locks.lock("report").attempt().await.unwrap());
    assert_eq!(rerun(&locks, &clock, None).await.unwrap(), None);
    _ = other.release().await.unwrap();
    pass(&clock, WAIT).await;
    assert!(host.runs().await.is_empty());
}

#[tokio::test]
async fn a_missed_first_tick_can_be_made_up_for() {
    let (locks, clock) = open("rerun-first").await;
    clock.advance(SECOND);
    drop(Host::start(&hourly(&locks), Work::Succeeds).await);
    clock.advance(HOUR + HOUR / 2);
    let host = Host::start(&hourly(&locks), Work::Succeeds).await;
    pass(&clock, WAIT * 2).await;
    rerun(&locks, &clock, None).await.unwrap().unwrap();
    assert_eq!(host.runs().await, [(60, 1)]);
}

#[tokio::test]
async fn the_history_names_the_errors_type_and_has_its_text_only_on_request() {
    let (locks, clock) = with_failed_tick("error-text").await;
    let _host = Host::start(&hourly(&locks).keep_error(), Work::Fails).await;
    rerun(&locks, &clock, None).await.unwrap();
    let runs = locks.jobs().get("report").await.unwrap().runs;
    let kept = Vec::from_iter(runs.iter().map(|run| (run.reason.as_deref(), run.stderr.as_deref())));
    let reason = Some("the work failed with &str");
    assert_eq!(kept, [(reason, Some("no paper")), (reason, None)]);
}
