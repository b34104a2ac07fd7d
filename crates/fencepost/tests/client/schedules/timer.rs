//! Jobs that time themselves. The clock starts at 01:00 on a day in 1970.

use std::{
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{Correctness, Error, ErrorKind, clock::ManualClock, jobs::Outcome, scheduler::Scheduled};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
};

use super::{HOUR, SECOND, begin, ended, hourly, job, open, start};
use crate::faults::{Call, Fate, Faulty, pass, settle};

/// A process that runs the job. Dropping it is a crash.
pub(super) struct Host {
    /// The minute of each tick since 01:00, and the attempt.
    runs: Arc<Mutex<Vec<(u64, u32)>>>,
    task: JoinHandle<Error>,
}

#[derive(Clone, Copy)]
pub(super) enum Work {
    Succeeds,
    Fails,
    Hangs,
}

impl Host {
    pub(super) async fn start(job: &Scheduled<Correctness>, work: Work) -> Self {
        let runs = Arc::<Mutex<Vec<_>>>::default();
        let (job, noted) = (job.clone(), runs.clone());
        let task = tokio::spawn(async move {
            let run = job.run_forever(async move |_, turn| {
                noted.lock().unwrap().push((turn.tick_unix_ms() / 60_000 - 60, turn.attempt()));
                match work {
                    Work::Succeeds => Ok(()),
                    Work::Fails => Err("no paper"),
                    Work::Hangs => pending().await,
                }
            });
            run.await.unwrap_err()
        });
        settle().await;
        Self { runs, task }
    }

    pub(super) async fn runs(&self) -> Vec<(u64, u32)> {
        settle().await;
        self.runs.lock().unwrap().clone()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tokio::test]
async fn hosts_run_each_tick_after_their_start_once_and_no_earlier_one() {
    let (locks, clock) = open("timer-once").await;
    clock.advance(SECOND);
    let hosts =
        [Host::start(&hourly(&locks), Work::Succeeds).await, Host::start(&hourly(&locks), Work::Succeeds).await];
    for _ in 0..3 {
        clock.advance(HOUR);
        settle().await;
    }
    let mut runs = [hosts[0].runs().await, hosts[1].runs().await].concat();
    runs.sort_unstable();
    assert_eq!(runs, [(60, 1), (120, 1), (180, 1)]);
}

#[tokio::test]
async fn a_starting_host_joins_a_tick_that_has_begun_and_has_attempts_left() {
    let (locks, clock) = open("timer-joins").await;
    let job = hourly(&locks).attempts(3).retry_pause(Duration::ZERO);
    let mut host = Host::start(&job, Work::Hangs).await;
    clock.advance(HOUR);
    for attempt in 1..=3 {
        assert_eq!(host.runs().await, [(60, attempt)]);
        host = Host::start(&job, Work::Hangs).await;
    }
    pass(&clock, 5 * SECOND).await;
    assert_eq!(host.runs().await, []);
}

#[tokio::test]
async fn a_starting_host_joins_a_tick_that_an_older_host_begins_a_moment_later() {
    let (locks, clock) = open("timer-later").await;
    let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
    let host = Host::start(&job, Work::Succeeds).await;
    pass(&clock, 3 * SECOND).await;
    drop(begin(&locks, &job).await);
    pass(&clock, 3 * SECOND).await;
    assert_eq!(host.runs().await, [(0, 2)]);
}

#[tokio::test]
async fn a_single_host_makes_all_attempts_and_goes_on_until_its_client_closes() {
    let (locks, clock) = open("timer-alone").await;
    let mut host = Host::start(&hourly(&locks).attempts(2).retry_pause(SECOND).wait(Duration::ZERO), Work::Fails).await;
    for _ in 0..2 {
        clock.advance(HOUR);
        pass(&clock, 3 * SECOND).await;
    }
    assert_eq!(host.runs().await, [(60, 1), (60, 2), (120, 1), (120, 2)]);
    locks.close().await;
    assert_eq!((&mut host.task).await.unwrap().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn after_an_outage_a_host_runs_the_latest_tick() {
    static IS_DOWN: AtomicBool = AtomicBool::new(true);
    let clock = ManualClock::new();
    let store = Faulty::new("timer-outage", Arc::new(clock.clone()), |call| match call {
        Call::Read | Call::Change(_) | Call::Changed if IS_DOWN.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(Arc::new(clock.clone()));
    let host = Host::start(&job(&locks, "* * * * *", "UTC"), Work::Succeeds).await;
    pass(&clock, 145 * SECOND).await;
    IS_DOWN.store(false, Relaxed);
    pass(&clock, 15 * SECOND).await;
    assert_eq!(host.runs().await, [(2, 1)]);
}

#[tokio::test]
async fn a_host_that_restarts_across_a_tick_runs_it_within_the_allowed_delay() {
    for (late, allowed, expected) in [(0, None, 1), (300, None, 1), (301, None, 0), (3000, Some(HOUR), 1)] {
        for has_run in [true, false] {
            let (locks, clock) = open(&format!("timer-restart-{late}-{has_run}")).await;
            let job = allowed.into_iter().fold(hourly(&locks), Scheduled::allowed_delay);
            match has_run {
                true => assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(1))),
                false => assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, []),
            }
            clock.advance(HOUR + late * SECOND);
            let hosts = [Host::start(&job, Work::Succeeds).await, Host::start(&job, Work::Succeeds).await];
            let runs = [hosts[0].runs().await, hosts[1].runs().await].concat();
            assert_eq!(runs, vec![(60, 1); expected], "{late} s late; has run: {has_run}");
        }
    }
}

#[tokio::test]
async fn a_rescheduled_job_waits_for_its_first_tick_and_a_restart_does_not_lose_that() {
    let (locks, clock) = open("timer-rescheduled").await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    let job = job(&locks, "30 * * * *", "UTC").allowed_delay(HOUR);
    for (away, expected) in [(HOUR / 2 + SECOND, vec![]), (SECOND, vec![]), (HOUR, vec![(90, 1)])] {
        clock.advance(away);
        assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, expected);
    }
}

#[tokio::test]
async fn a_restart_does_not_lose_the_first_tick_of_a_schedule_whose_latest_tick_needed_no_run() {
    let (locks, clock) = open("timer-superseded").await;
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
    let job = job(&locks, "30 * * * *", "UTC");
    for (away, expected) in [(SECOND, vec![]), (HOUR / 2, vec![(30, 1)])] {
        clock.advance(away);
        assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, expected);
    }
}

#[tokio::test]
async fn work_that_returns_at_the_stop_signal_is_no_success_and_uses_up_no_attempt() {
    for (result, comes_during_a_poll) in [(Ok(()), false), (Ok(()), true), (Err("stop"), false), (Err("stop"), true)] {
        let case = format!("timer-signal-{}-{comes_during_a_poll}", result.is_ok());
        let (locks, clock) = open(&case).await;
        let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
        let (signal, mut stop) = watch::channel(());
        let mut seen_by_work = stop.clone();
        let host = job.run_until(stop.changed(), async |_, _| {
            if comes_during_a_poll {
                signal.send_replace(());
            }
            seen_by_work.changed().await.unwrap();
            result
        });

        let deployment = async {
            settle().await;
            clock.advance(HOUR);
            settle().await;
            signal.send_replace(());
        };
        tokio::join!(host, deployment).0.unwrap().unwrap();
        assert_eq!(locks.jobs().get("report").await.unwrap().runs[0].outcome.as_str(), "failed", "{case}");
        assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, [(60, 2)], "{case}");
    }
}

#[tokio::test]
async fn a_deployment_uses_up_no_attempt_and_repeats_no_job_that_has_only_one() {
    for (attempts, expected) in [(1, vec![]), (2, vec![(60, 2)]), (9, vec![(60, 4)])] {
        let (locks, clock) = open(&format!("timer-deployment-{attempts}")).await;
        let job = hourly(&locks).attempts(attempts);
        let job = if attempts == 1 { job.stop_timeout(Duration::ZERO) } else { job };
        for is_first in [true, false, false] {
            let (stop, stopped) = oneshot::channel::<()>();
            let job = job.clone();
            let host =
                tokio::spawn(
                    async move { job.run_until(stopped, async |_, _| pending::<Result<(), Error>>().await).await },
                );
            settle().await;
            clock.advance(if is_first { HOUR } else { SECOND });
            settle().await;
            stop.send(()).unwrap();
            host.await.unwrap().unwrap().unwrap();
        }

        let last = locks.jobs().get("report").await.unwrap().runs.remove(0);
        assert_eq!(last.reason.as_deref(), Some("its host was stopping"));
        assert_eq!(Host::start(&job, Work::Succeeds).await.runs().await, expected);
    }
}

#[tokio::test]
async fn a_host_comes_back_for_a_last_attempt_that_is_given_back_long_after_the_tick() {
    let (locks, clock) = open("timer-last").await;
    let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
    clock.advance(HOUR / 2);
    drop(begin(&locks, &job).await);
    let (lease, turn) = begin(&locks, &job).await;
    let host = Host::start(&job, Work::Succeeds).await;
    let recording = turn.record_run();
    turn.finish_stopped(None, recording).await;
    drop(lease);
    pass(&clock, 30 * SECOND).await;
    assert_eq!(host.runs().await, [(0, 2)]);
}

#[tokio::test]
async fn a_host_that_has_failed_lets_one_that_is_a_little_later_go_first() {
    let (locks, clock) = open("timer-broken").await;
    let job = hourly(&locks).attempts(2).retry_pause(Duration::ZERO);
    let broken = Host::start(&job, Work::Fails).await;
    clock.advance(HOUR);
    for attempt in [2, 1, 1] {
        settle().await;
        pass(&clock, SECOND / 2).await;
        assert_eq!(ended(start(&job, Ok)).await, Ok(Ok(attempt)));
        pass(&clock, SECOND / 2).await;
        clock.advance(HOUR - SECOND);
    }
    assert_eq!(broken.runs().await, [(60, 1)]);
}

#[tokio::test]
async fn a_starting_host_catches_up_unless_a_manual_run_after_the_tick_succeeds() {
    for (case, begins, outcome, expected) in [
        ("success", HOUR + SECOND, Some(Outcome::Succeeded), vec![]),
        ("early", HOUR - SECOND, Some(Outcome::Succeeded), vec![(60, 1)]),
        ("failure", HOUR + SECOND, Some(Outcome::Failed), vec![(60, 1)]),
        ("crash", HOUR + SECOND, None, vec![(60, 1)]),
    ] {
        let (locks, clock) = open(&format!("timer-manual-{case}")).await;
        assert_eq!(ended(start(&hourly(&locks), Ok)).await, Ok(Ok(1)));
        clock.advance(begins);
        let lease = locks.lock("report").await.unwrap();
        let recording = lease.record_run(None);
        pass(&clock, 2 * SECOND).await;

        let during = Host::start(&hourly(&locks), Work::Succeeds).await;
        if let Some(outcome) = outcome {
            recording.finish(outcome, None).await;
        }
        drop(lease);
        pass(&clock, 3 * SECOND).await;

        assert_eq!(during.runs().await, expected, "{case}");
        assert_eq!(Host::start(&hourly(&locks), Work::Succeeds).await.runs().await, [], "{case}");
    }
}
