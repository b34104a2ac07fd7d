//! Each way in which the work of a scheduled job can end. The clock starts at 01:00 on a day in 1970.

use std::{fmt, future::pending, time::Duration};

use fencepost::{
    Correctness, ErrorKind, LockName, Locks, clock::sleep, jobs::RETURNED_AFTER_STOP, scheduler::SkipReason,
};
use fencepost_servers::ClientLog;
use tokio::sync::oneshot;

use super::{HOUR, SECOND, ended, hourly, open, start};
use crate::faults::{pass, settle};

/// The newest first.
async fn outcomes(locks: &Locks<Correctness>) -> Vec<&'static str> {
    locks.jobs().get("report").await.unwrap().runs.iter().map(|run| run.outcome.as_str()).collect()
}

/// Prints its cause as the errors of `anyhow` do.
struct Chained;

impl fmt::Display for Chained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if f.alternate() { "cannot upload: connection refused" } else { "cannot upload" })
    }
}

#[tokio::test]
async fn a_job_goes_on_after_a_panic_and_logs_the_causes_of_an_error() {
    let log = ClientLog::begin();
    let (locks, clock) = open("ending-panic").await;
    let job = hourly(&locks).attempts(3).retry_pause(Duration::ZERO);
    tokio::spawn(async move {
        let running = job.run_forever(async |_, turn| match turn.attempt() {
            1 => panic!("no paper"),
            2 => Err(Chained),
            _ => Ok(()),
        });
        running.await
    });

    settle().await;
    for _ in 0..2 {
        clock.advance(HOUR);
        pass(&clock, 4 * SECOND).await;
    }

    assert_eq!(outcomes(&locks).await, ["succeeded", "failed", "failed"].repeat(2));
    assert_eq!(locks.jobs().get("report").await.unwrap().runs[2].reason.as_deref(), Some("the work panicked"));
    let log = log.text();
    assert!(log.contains("panicked: no paper") && log.contains("connection refused"), "{log}");
}

#[tokio::test]
async fn a_single_run_records_its_panic_as_a_failure_and_passes_it_on() {
    let (locks, _clock) = open("ending-single").await;
    assert!(start(&hourly(&locks), |_| panic!("no paper")).await.unwrap_err().is_panic());
    assert_eq!(outcomes(&locks).await, ["failed"]);
    assert_eq!(ended(start(&hourly(&locks), Ok)).await, Err(SkipReason::Failed));
}

#[tokio::test]
async fn a_run_keeps_its_lock_and_may_finish_within_the_stop_timeout() {
    for (takes, result, outcome, next) in [
        (3, Ok(()), "succeeded", Err(SkipReason::Succeeded)),
        (4, Err("stop"), "failed", Ok(Ok(2))),
        (60, Ok(()), "failed", Ok(Ok(2))),
    ] {
        let (locks, clock) = open(&format!("ending-stop-{takes}")).await;
        let job = hourly(&locks).attempts(2).stop_timeout(5 * SECOND);
        let (stop, stopped) = oneshot::channel();
        let host = job.run_until(stopped, async |_, _| {
            sleep(&clock, takes * SECOND).await;
            result
        });
        let deployment = async {
            settle().await;
            clock.advance(HOUR);
            settle().await;
            stop.send("TERM").unwrap();
            pass(&clock, 2 * SECOND).await;
            assert_eq!(outcomes(&locks).await, ["running"]);
            pass(&clock, 4 * SECOND).await;
            assert_eq!(outcomes(&locks).await, [outcome]);
        };

        assert_eq!(tokio::join!(host, deployment).0.unwrap(), Ok("TERM"));
        assert_eq!(ended(start(&job, Ok)).await, next);
    }
}

#[tokio::test]
async fn a_stop_lets_a_run_finish_unless_another_attempt_would_repeat_it() {
    for (attempts, stops_after, outcome) in [(1, 1, "succeeded"), (2, 3560, "failed"), (2, 3580, "succeeded")] {
        let (locks, clock) = open(&format!("ending-finish-{stops_after}")).await;
        let job = hourly(&locks).attempts(attempts).ttl(10 * HOUR).succeed_after_stop();
        let (stop, stopped) = oneshot::channel();
        let host = job.run_until(stopped, async |_, _| {
            sleep(&clock, 2 * HOUR).await;
            Ok::<_, &str>(())
        });
        let deployment = async {
            for step in [HOUR, stops_after * SECOND] {
                settle().await;
                clock.advance(step);
            }
            stop.send("TERM").unwrap();
            settle().await;
            clock.advance(2 * HOUR);
        };

        assert_eq!(tokio::join!(host, deployment).0.unwrap(), Ok("TERM"));
        assert_eq!(outcomes(&locks).await, [outcome], "{attempts} attempts, stopped after {stops_after} s");
    }
}

#[tokio::test]
async fn a_shutdown_says_which_run_it_waits_for_and_a_return_after_the_stop_is_no_success() {
    let log = ClientLog::begin();
    let (locks, clock) = open("ending-half").await;
    let job = hourly(&locks);
    let (stop, stopped) = oneshot::channel();
    let host = job.run_until(stopped, async |_, _| {
        sleep(&clock, 15 * SECOND).await;
        Ok::<_, &str>(())
    });
    let deployment = async {
        settle().await;
        clock.advance(HOUR);
        settle().await;
        stop.send("TERM").unwrap();
        pass(&clock, 20 * SECOND).await;
    };

    assert_eq!(tokio::join!(host, deployment).0.unwrap(), Ok("TERM"));
    assert_eq!(locks.jobs().get("report").await.unwrap().runs[0].reason.as_deref(), Some(RETURNED_AFTER_STOP));
    assert_eq!(log.text().matches("the shutdown is waiting for a run").count(), 1);
}

#[tokio::test]
async fn closing_the_client_gives_a_run_time_to_finish_and_to_record_its_end() {
    let (locks, clock) = open("ending-close").await;
    let other = crate::open_on("schedules-ending-close", &clock).await;
    let job = hourly(&locks);
    let run = job.run(async |_, _| {
        sleep(&clock, 5 * SECOND).await;
        Ok::<_, fencepost::Error>(())
    });
    let deployment = async {
        settle().await;
        tokio::join!(locks.close(), pass(&clock, 20 * SECOND));
    };

    assert_eq!(tokio::join!(run, deployment).0.unwrap().into_result().unwrap(), Some(()));
    assert_eq!(outcomes(&other).await, ["succeeded"]);
}

#[tokio::test]
async fn a_run_that_loses_its_caller_lease_or_client_is_dropped_and_uses_up_its_attempt() {
    for (loses, outcome) in [("caller", "failed"), ("lease", "lease_lost"), ("client", "lease_lost")] {
        let (locks, clock) = open(&format!("ending-{loses}")).await;
        let other = crate::open_on(&format!("schedules-ending-{loses}"), &clock).await;
        let (working, mut work) = oneshot::channel::<()>();
        let job = hourly(&locks);
        let caller = tokio::spawn(async move {
            let running = job.run(async move |_, _| {
                let _working = working;
                pending::<Result<(), ()>>().await
            });
            running.await.unwrap_err().kind()
        });
        settle().await;

        match loses {
            "caller" => caller.abort(),
            "lease" => drop(other.store().force(&LockName::new("report").unwrap(), None).await.unwrap()),
            _ => drop(tokio::spawn(async move { locks.close().await })),
        }
        if loses == "client" {
            pass(&clock, 10 * SECOND).await; // the time that `close` gives a run
        }
        pass(&clock, 3 * SECOND).await; // the holder looks for a second who has broken its lock

        assert_eq!(work.try_recv(), Err(oneshot::error::TryRecvError::Closed), "{loses}");
        assert!(caller.is_finished(), "{loses}");
        assert_eq!(matches!(caller.await, Ok(ErrorKind::Lost(_))), loses != "caller");
        assert_eq!(outcomes(&other).await, [outcome], "{loses}");
        assert!(ended(start(&hourly(&other), Ok)).await.is_err(), "{loses}");
        assert_eq!(ended(start(&hourly(&other).attempts(2).retry_pause(Duration::ZERO), Ok)).await, Ok(Ok(2)));
    }
}
