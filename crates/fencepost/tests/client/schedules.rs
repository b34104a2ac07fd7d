//! Work that is done once for each tick of a schedule. The clock starts at 01:00 on a day in 1970.

mod alarms;
mod clocks;
mod conflicts;
mod endings;
mod gauges;
mod operating;
mod records;
mod reruns;
mod rescheduling;
mod stops;
mod timer;

use std::{
    assert_matches,
    future::{pending, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Acquired, Correctness, ErrorKind, Lease, LockName, Locks, Wait,
    clock::{ManualClock, wall_unix_ms},
    jobs::Outcome,
    lock::Exclusive,
    scheduler::{Schedule, Scheduled, SkipReason, TickBegun, TickOutcome, TickTurn},
};
use fencepost_core::cells::{Change, Expected};
use tokio::task::JoinHandle;

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    held, open_on,
};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

type Ran = Result<Result<u32, u32>, SkipReason>;

async fn open(space: &str) -> (Locks<Correctness>, ManualClock) {
    let clock = ManualClock::new();
    (open_on(&format!("schedules-{space}"), &clock).await, clock)
}

fn job(locks: &Locks<Correctness>, expression: &str, zone: &str) -> Scheduled<Correctness> {
    locks.on_schedule("report", Schedule::new(expression, zone).unwrap()).unwrap()
}

fn hourly(locks: &Locks<Correctness>) -> Scheduled<Correctness> {
    job(locks, "0 * * * *", "UTC")
}

/// Starts a call whose work returns its attempt through `end`.
fn start(job: &Scheduled<Correctness>, end: fn(u32) -> Result<u32, u32>) -> JoinHandle<Ran> {
    let job = job.clone();
    tokio::spawn(async move {
        match job.run(async |_, turn| end(turn.attempt())).await.unwrap() {
            TickOutcome::Succeeded(attempt) => Ok(Ok(attempt)),
            TickOutcome::Failed(attempt) => Ok(Err(attempt)),
            TickOutcome::Skipped(skipped) => Err(skipped.reason),
            TickOutcome::Busy(busy) => panic!("{busy:?}"),
        }
    })
}

/// Claims an attempt, and leaves its end to the test.
async fn begin(locks: &Locks<Correctness>, job: &Scheduled<Correctness>) -> (Lease<Correctness>, TickTurn) {
    let call = job.call().await.unwrap();
    match call.begin(|wait| locks.lock("report").wait(wait).attempt()).await.unwrap() {
        TickBegun::Ours { lease, turn, .. } => (lease, *turn),
        other => panic!("{other:?}"),
    }
}

/// Like `begin`, under a lease that the test holds already.
async fn begin_under(lease: Lease<Correctness>, job: &Scheduled<Correctness>) -> TickBegun<Correctness, Exclusive> {
    let mut lease = Some(lease);
    job.call().await.unwrap().begin(|_| ready(Ok(Acquired(lease.take().unwrap())))).await.unwrap()
}

async fn ended(call: JoinHandle<Ran>) -> Ran {
    settle().await;
    assert!(call.is_finished(), "the call waits");
    call.await.unwrap()
}

#[tokio::test]
async fn a_tick_runs_once_and_a_manual_call_leaves_the_next_one() {
    let (locks, clock) = open("once").await;
    let job = hourly(&locks);
    clock.advance(HOUR - 11 * SECOND);
    assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(1)));
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Succeeded));
    clock.advance(11 * SECOND);
    assert_eq!(ended(start(&job, Err)).await, Ok(Err(1)));
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Failed));

    let record = locks.jobs().get("report").await.unwrap();
    assert_eq!(record.parsed_schedule().unwrap().to_string(), "0 * * * * (UTC)");
    let runs: Vec<_> = record.runs.iter().map(|run| (run.tick_unix_ms, run.attempt, run.outcome)).collect();
    assert_eq!(runs, [(Some(7_200_000), Some(1), Outcome::Failed), (Some(3_600_000), Some(1), Outcome::Succeeded)]);
}

#[tokio::test]
async fn forgetting_a_job_during_or_after_its_run_repeats_no_tick() {
    let (locks, _clock) = open("forget").await;
    let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
    let (lease, turn) = begin(&locks, &job).await;
    let waiter = start(&job, Ok);
    settle().await;
    locks.jobs().forget("report").await.unwrap();
    turn.finish(Outcome::Succeeded).await.unwrap();
    drop(lease);
    assert_eq!(ended(waiter).await, Err(SkipReason::Succeeded));
    locks.jobs().forget("report").await.unwrap();
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Succeeded));
}

#[tokio::test]
async fn forgetting_a_job_frees_the_ticks_that_a_wrong_clock_has_used_up() {
    let (locks, clock) = open("forget-ahead").await;
    store_successes(&locks, [2, 1].into_iter()).await;
    locks.jobs().forget("report").await.unwrap();
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Succeeded));
    clock.advance(HOUR);
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
}

#[tokio::test]
async fn a_call_that_loses_its_lease_in_the_retry_pause_queues_again() {
    let (locks, clock) = open("paused").await;
    let job = hourly(&locks).attempts(2).retry_pause(20 * SECOND).ttl(5 * SECOND);
    drop(begin(&locks, &job).await);
    let call = start(&job, Ok);
    settle().await;
    clock.advance(10 * SECOND); // in one step, as a paused process sees it
    pass(&clock, 9 * SECOND).await;
    assert!(!call.is_finished(), "{:?}", call.await);
    pass(&clock, SECOND).await;
    assert_eq!(ended(call).await, Ok(Ok(2)));
}

#[tokio::test]
async fn an_attempt_that_is_given_back_does_not_count_and_needs_no_pause() {
    let (locks, _clock) = open("given-back").await;
    let (lease, turn) = begin(&locks, &hourly(&locks)).await;
    turn.give_back().await.unwrap();
    drop(lease);
    assert_eq!(ended(start(&hourly(&locks), Err)).await, Ok(Err(1)));
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Failed));
}

#[tokio::test]
async fn c1_a_call_that_is_dropped_during_its_claim_uses_up_no_attempt() {
    let clock = ManualClock::new();
    let is_first = AtomicBool::new(true);
    let lose_first_reply = move |call: Call<'_>| match call {
        // A change without a value only checks the permission to write.
        Call::Change(change) if change.value.is_some() && is_first.swap(false, Relaxed) => Fate::Unanswered,
        _ => Fate::Answered,
    };
    let store = Faulty::new("schedules-dropped", Arc::new(clock.clone()), lose_first_reply).await;
    let job = hourly(&store.locks(Arc::new(clock)));
    let dropped = start(&job, Ok);
    settle().await;
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Running));
    dropped.abort();
    settle().await;
    assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(1)));
}

#[tokio::test]
async fn an_early_timer_waits_for_its_tick() {
    let (locks, clock) = open("early").await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    clock.advance(HOUR - 2 * SECOND);
    let early = start(&hourly(&locks), Ok);
    settle().await;
    assert!(!early.is_finished());
    clock.advance(2 * SECOND);
    assert_eq!(ended(early).await, Ok(Ok(1)));
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Succeeded));
}

#[tokio::test]
async fn waiters_take_over_after_the_pause_until_no_attempt_is_left() {
    let (locks, clock) = open("attempts").await;
    let job = hourly(&locks).attempts(3).retry_pause(5 * SECOND);
    let vanishing = job.clone();
    let first = tokio::spawn(async move { vanishing.run(async |_, _| pending::<Result<(), ()>>().await).await });
    settle().await;
    let [second, third, fourth] = [(); 3].map(|()| start(&job, Err));
    pass(&clock, 6 * SECOND).await;
    first.abort();
    settle().await;
    for (call, attempt) in [(second, 2), (third, 3)] {
        pass(&clock, 4 * SECOND).await;
        assert!(!call.is_finished(), "attempt {attempt} has not paused");
        pass(&clock, SECOND).await;
        assert_eq!(ended(call).await, Ok(Err(attempt)));
    }
    assert_matches!(ended(fourth).await, Err(SkipReason::Failed | SkipReason::Running));
}

#[tokio::test]
async fn a_waiter_leaves_as_soon_as_the_last_attempt_has_begun() {
    let (locks, _clock) = open("leaves").await;
    let lease = held(locks.lock("report").attempt().await.unwrap());
    let waiter = start(&hourly(&locks), Ok);
    settle().await;
    assert!(!waiter.is_finished());
    let _run = begin_under(lease, &hourly(&locks)).await;
    assert_eq!(ended(waiter).await, Err(SkipReason::Running));
}

#[tokio::test]
async fn a_call_that_tries_once_is_not_busy_if_the_holder_is_about_to_claim_the_tick() {
    let (locks, _clock) = open("about-to").await;
    let lease = held(locks.lock("report").attempt().await.unwrap());
    let other = start(&hourly(&locks).wait(Wait::Once), Ok);
    settle().await;
    let _run = begin_under(lease, &hourly(&locks)).await;
    assert_eq!(ended(other).await, Err(SkipReason::Running));
}

#[tokio::test]
async fn a_call_that_may_wait_for_ever_waits_beyond_the_next_tick() {
    let (locks, clock) = open("for-ever").await;
    let lease = held(locks.lock("report").attempt().await.unwrap());
    let call = start(&job(&locks, "*/5 * * * * *", "UTC").wait(Wait::Forever), Ok);
    pass(&clock, 12 * SECOND).await;
    drop(lease);
    assert_eq!(ended(call).await, Ok(Ok(1)));
}

#[tokio::test]
async fn a_call_waits_for_a_run_that_hangs_until_the_next_tick() {
    let (locks, clock) = open("hangs").await;
    let _lease = held(locks.lock("report").attempt().await.unwrap());
    let job = job(&locks, "*/5 * * * * *", "UTC");
    let (outcome, ()) = tokio::join!(job.run(async |_, _| Ok::<_, ()>(())), pass(&clock, 9 * SECOND));
    assert_matches!(outcome.unwrap(), TickOutcome::Busy(_));
}

#[tokio::test]
async fn the_success_of_a_run_counts_until_another_has_taken_over() {
    let (locks, _clock) = open("late").await;
    let job = hourly(&locks).attempts(3).retry_pause(Duration::ZERO);
    let vanish = async || begin(&locks, &job).await.1;
    let first = vanish().await;
    let second = vanish().await;
    assert_matches!(first.finish(Outcome::Succeeded).await.unwrap_err().kind(), ErrorKind::Lost(_));
    second.finish(Outcome::Succeeded).await.unwrap();
    assert_eq!(ended(start(&job, Ok)).await, Err(SkipReason::Succeeded));
}

#[tokio::test]
async fn a_late_call_does_not_run_after_a_later_tick() {
    let (locks, clock) = open("superseded").await;
    let late = hourly(&locks).call().await.unwrap();
    clock.advance(HOUR);
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    let begun = late.begin(|_| locks.lock("report").attempt()).await.unwrap();
    assert_matches!(begun, TickBegun::Skipped(skipped) if skipped.reason == SkipReason::Superseded);
}

#[tokio::test]
async fn lost_replies_use_up_no_attempt() {
    let clock = ManualClock::new();
    let lose = AtomicBool::new(false);
    let every_second_reply = move |call: Call<'_>| match call {
        Call::Change(change) if change.key.as_str() == "ticks/report" && !lose.fetch_xor(true, Relaxed) => {
            Fate::Unanswered
        }
        _ => Fate::Answered,
    };
    let locks = Faulty::new("schedules-lost", Arc::new(clock.clone()), every_second_reply).await;
    let job = hourly(&locks.locks(Arc::new(clock.clone()))).attempts(2);
    for expected in [Ok(Ok(1)), Err(SkipReason::Succeeded)] {
        let call = start(&job, Ok);
        pass(&clock, 3 * SECOND).await;
        assert_eq!(ended(call).await, expected);
    }
}

async fn warning(locks: &Locks<Correctness>, job: Scheduled<Correctness>) -> Option<String> {
    let call = job.call().await.unwrap();
    drop(call.begin(|_| locks.lock("report").attempt()).await.unwrap());
    call.warning().map(str::to_owned)
}

#[tokio::test]
async fn a_host_with_another_schedule_or_zone_gets_a_warning() {
    let (locks, _clock) = open("differ").await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    assert_eq!(warning(&locks, job(&locks, "@hourly", "Etc/UTC")).await, None);
    for (expression, zone) in [("*/30 * * * *", "UTC"), ("0 * * * *", "Asia/Tokyo")] {
        let warning = warning(&locks, job(&locks, expression, zone)).await.unwrap();
        assert!(warning.contains(&format!(r#""0 * * * *" in "UTC", but this call has "{expression}" in "{zone}""#)));
    }
}

/// Stores a tick log in its oldest format, with a success for each of these hours.
async fn store_successes(locks: &Locks<Correctness>, hours: impl Iterator<Item = u64>) {
    let rest = r#""attempt":1,"schedule":"0 * * * *","time_zone":"UTC","by":{"host":"h","pid":7,"user":"u"},"grant":5"#;
    let entry =
        |hour| format!(r#"{{"tick_unix_ms":{},{rest},"end":{{"succeeded":true,"at_unix_ms":9}}}}"#, hour * 3_600_000);
    let json = format!(r#"{{"ticks":[{}]}}"#, Vec::from_iter(hours.map(entry)).join(","));
    let change = Change::write(LockName::new("ticks/report").unwrap(), Expected::Absent, json.as_bytes()).unwrap();
    locks.store().cells().unwrap().change(&change).await.unwrap();
}

#[tokio::test]
async fn a_stored_tick_that_is_no_tick_here_shows_other_zone_rules() {
    let (locks, _clock) = open("rules").await;
    let entry = r#"{"tick_unix_ms":1800000,"attempt":1,"schedule":"0 * * * *","time_zone":"UTC","by":{"host":"h","pid":7,"user":"u"},"grant":5}"#;
    let json = format!(r#"{{"ticks":[{entry}]}}"#);
    let change = Change::write(LockName::new("ticks/report").unwrap(), Expected::Absent, json.as_bytes()).unwrap();
    locks.store().cells().unwrap().change(&change).await.unwrap();
    assert!(warning(&locks, hourly(&locks)).await.unwrap().contains("different rules for the time zone"));
}

#[tokio::test]
async fn a_clock_that_was_far_ahead_does_not_stop_the_job() {
    let (locks, clock) = open("ahead").await;
    store_successes(&locks, [9000].into_iter()).await;
    for _ in 0..20 {
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)), "at {}", wall_unix_ms(&clock));
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Succeeded));
        clock.advance(HOUR);
    }
    assert!(
        warning(&locks, hourly(&locks)).await.unwrap().contains("u@h pid 7 has begun the tick 1971-01-11T00:00:00Z")
    );
}

#[tokio::test]
async fn a_clock_that_is_far_behind_repeats_no_tick() {
    let (locks, _clock) = open("behind").await;
    store_successes(&locks, (100..108).rev()).await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Superseded));
    assert!(warning(&locks, hourly(&locks)).await.unwrap().contains("correct the wrong clock"));
}

#[tokio::test]
async fn terms_that_cannot_work_are_refused() {
    let (locks, _clock) = open("terms").await;
    let job = || hourly(&locks);
    for job in [job().attempts(0), job().attempts(101), job().attempts(2).max_hold(10 * SECOND)] {
        assert_eq!(job.call().await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}
