//! The runs of a function under `on_schedule` or `schedule`.
//!
//! [`Schedule::begin`] claims an attempt for one call of a decorated function, and [`Timer::next`] sleeps until it can
//! claim one. Both give Python the lease and a [`TickRun`], through which it reports the start and the end of its work.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencepost::{
    Attempt, Efficiency, Error, LeaseWatcher, Locks, Wait,
    any::AnyLease,
    blocking,
    claim::Contention,
    clock::{BootClock, Clock, Moment, wall_unix_ms},
    jobs::{Outcome, RETURNED_AFTER_STOP, Recording, STOPPED, WorkError},
    scheduler::{self, DueRun, Scheduled, SkipReason, TickBegun, TickTurn},
};
use pyo3::{IntoPyObjectExt, prelude::*};

use crate::{
    call::Call,
    client::{Client, Options},
    errors,
    forks::Own,
    lease::Lease,
    locked,
    spans::Span,
    store::Store,
    values::taken,
};

/// When a job is due, and how often it is tried.
#[derive(Clone)]
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Schedule {
    schedule: scheduler::Schedule,
    attempts: u32,
    retry_pause: Duration,
    allowed_delay: Option<Duration>,
}

/// Times the runs of a job in this process.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Timer(Arc<TimedJob>);

struct TimedJob {
    schedule: Schedule,
    store: Arc<Store>,
    name: String,
    options: Options,
    created: Moment,
    /// `None` until the store is open, since a user's test has a clock of its own.
    timer: tokio::sync::Mutex<Option<scheduler::Timer>>,
}

/// An attempt at a tick. If Python drops it before [`start`](Self::start), the client gives it back.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct TickRun {
    #[pyo3(get)]
    tick_unix_ms: u64,
    #[pyo3(get)]
    attempt: u32,
    run: Own<Mutex<Option<Run>>>,
}

struct Run {
    turn: TickTurn,
    lease: LeaseWatcher,
    stage: Stage,
    error: Option<WorkError>,
}

enum Stage {
    /// The guard keeps the lock until the attempt is given back. Otherwise the next holder would count it as vanished.
    Claimed(Arc<tokio::sync::Mutex<AnyLease>>),
    Started(Recording),
}

enum Begun {
    Ours(Box<Lease>, Box<TickRun>),
    Skipped { has_succeeded: bool, why: String },
    Busy(Box<Contention>),
}

#[pymethods]
impl Schedule {
    #[new]
    fn new(
        py: Python<'_>,
        expression: &str,
        zone: Option<&str>,
        attempts: u32,
        retry_pause: Span,
        allowed_delay: Option<Span>,
    ) -> PyResult<Self> {
        let schedule = zone
            .map_or_else(|| scheduler::Schedule::local(expression), |zone| scheduler::Schedule::new(expression, zone));
        Ok(Self {
            schedule: schedule.map_err(|error| errors::raised(py, &error))?,
            attempts,
            retry_pause: retry_pause.0,
            allowed_delay: allowed_delay.map(|delay| delay.0),
        })
    }

    fn warnings(&self) -> Vec<String> {
        self.schedule.warnings(wall_unix_ms(&BootClock))
    }

    fn timer(&self, client: &Client, name: String, options: Options) -> Timer {
        let (schedule, store) = (self.clone(), client.0.clone());
        Timer(Arc::new(TimedJob {
            schedule,
            store,
            name,
            options,
            created: BootClock.now(),
            timer: Default::default(),
        }))
    }

    /// Returns a `Lease` and a `TickRun`. If the tick needs no run, returns whether it has succeeded, and the reason.
    fn begin(&self, client: &Client, name: String, mut options: Options) -> Call {
        let this = self.clone();
        let store = client.0.clone();
        let lock = name.clone();
        let begin = async move {
            let locks = store.locks_within(&mut options.wait).await?;
            this.claim(&locks, &store, &lock, options).await
        };
        Call::translated(begin, move |py, begun| match begun {
            Begun::Ours(lease, run) => (*lease, *run).into_py_any(py),
            Begun::Skipped { has_succeeded, why } => (has_succeeded, why).into_py_any(py),
            Begun::Busy(busy) => Err(errors::busy(py, &name, &busy)),
        })
    }
}

#[pymethods]
impl Timer {
    /// Waits until this process has to run the job, and returns a `Lease` and a `TickRun`.
    fn next(&self) -> Call {
        let this = self.0.clone();
        Call::new(async move {
            let TimedJob { schedule, store, name, options, created, timer } = &*this;
            let locks = &store.locks_within(&mut None).await?;
            // The timer is responsible for the ticks since its creation, however long it has taken to connect.
            let started =
                wall_unix_ms(&**locks.clock()).saturating_sub(BootClock.now().since(*created).as_millis() as u64);
            let mut timer = timer.lock().await;
            let timer = timer.get_or_insert_with(|| scheduler::Timer::starting_at(started).with_real_head_start());
            let job = schedule.job(locks, name, options)?;
            let DueRun { lease, turn, acquired_at, .. } =
                timer.next(&job, |wait| acquire(locks, name, options, wait)).await?;
            Ok(hand_over(locks, store, lease, turn, acquired_at))
        })
    }
}

async fn acquire(
    locks: &Locks<Efficiency>,
    name: &str,
    options: &Options,
    wait: Wait,
) -> Result<Attempt<fencepost::Lease<Efficiency>>, Error> {
    locks.lock(name).with(options.clone().into()).wait(wait).standing_by().attempt().await
}

/// Wraps a claimed attempt for Python.
fn hand_over(
    locks: &Locks<Efficiency>,
    store: &Arc<Store>,
    lease: fencepost::Lease<Efficiency>,
    turn: TickTurn,
    acquired_at: Moment,
) -> (Lease, TickRun) {
    let watcher = lease.watcher();
    let pause = locks.clock().now().since(acquired_at);
    let (lease, guard) = Lease::new(lease.into(), locks.capabilities().fence, store.clone());
    (lease.after_pause(pause), TickRun::new(Run { turn, lease: watcher, stage: Stage::Claimed(guard), error: None }))
}

impl Schedule {
    fn job(&self, locks: &Locks<Efficiency>, name: &str, options: &Options) -> Result<Scheduled<Efficiency>, Error> {
        let job = locks.on_schedule(name, self.schedule.clone())?.attempts(self.attempts).retry_pause(self.retry_pause);
        let job = self.allowed_delay.into_iter().fold(job, Scheduled::allowed_delay);
        let job = options.max_hold.iter().fold(job, |job, most| job.max_hold(most.0));
        Ok(options.wait.iter().fold(job, |job, wait| job.wait(wait.0)))
    }

    async fn claim(
        self,
        locks: &Locks<Efficiency>,
        store: &Arc<Store>,
        name: &str,
        options: Options,
    ) -> Result<Begun, Error> {
        let call = self.job(locks, name, &options)?.call().await?.with_real_claim_timeout();
        let begun = call.begin(|wait| acquire(locks, name, &options, wait)).await?;
        call.warn_if_unexpected(&begun);

        Ok(match begun {
            TickBegun::Ours { lease, turn, acquired_at } => {
                let (lease, run) = hand_over(locks, store, lease, *turn, acquired_at);
                Begun::Ours(Box::new(lease), Box::new(run))
            }
            TickBegun::Skipped(skipped) => {
                Begun::Skipped { has_succeeded: skipped.reason == SkipReason::Succeeded, why: skipped.to_string() }
            }
            TickBegun::Busy { tick_has_begun: true, .. } => {
                Begun::Skipped { has_succeeded: false, why: "another call has begun the tick".into() }
            }
            TickBegun::Busy { contention, .. } => Begun::Busy(contention),
        })
    }
}

impl TickRun {
    fn new(run: Run) -> Self {
        Self {
            tick_unix_ms: run.turn.tick_unix_ms(),
            attempt: run.turn.attempt(),
            run: Own::new(Mutex::new(Some(run))),
        }
    }
}

#[pymethods]
impl TickRun {
    /// Records that the work starts now. From here on the attempt counts.
    fn start(&self) {
        let Some(run) = self.run.get() else { return };
        if let Some(run) = &mut *locked(run) {
            run.stage = Stage::Started(run.turn.record_run());
        }
    }

    /// Notes the exception of the work, for the record that `finish` writes.
    fn note_error(&self, type_name: &str, text: Option<&str>) {
        let Some(run) = self.run.get() else { return };
        if let Some(run) = &mut *locked(run) {
            run.error = Some(WorkError::new(type_name, text));
        }
    }

    /// Returns whether a shutdown has to wait for the work, because it has started and nobody would repeat it.
    fn must_finish(&self) -> bool {
        let Some(run) = self.run.get() else { return false };
        locked(run)
            .as_ref()
            .is_some_and(|run| matches!(run.stage, Stage::Started(_)) && run.turn.repeatable_for().is_zero())
    }

    /// Gives the attempt back if it has not started. Raises `Lost` after a success if another run has taken over. In
    /// the child of a fork, this does nothing.
    fn finish(&self, succeeded: bool) -> Call {
        let run = taken(&self.run).ok();
        let finish = async move {
            match run {
                Some(run) => run.finish(succeeded).await,
                None => Ok(()),
            }
        };
        Call::new(finish).finishing()
    }

    /// Records a failure, but leaves the tick done, because the work has run and only a check after it has failed.
    fn finish_refused(&self) -> Call {
        let run = taken(&self.run).ok();
        let finish = async move {
            match run {
                Some(Run { turn, lease, stage: Stage::Started(recording), .. }) if lease.check().is_ok() => {
                    let _ = turn.finish(Outcome::Succeeded).await; // the caller gets the check's own error
                    let reason =
                        "the work has run, but its writes did not commit, or Fencepost has refused how it ended";
                    recording.because(Some(reason)).finish(Outcome::Failed, None).await;
                    Ok(())
                }
                Some(run) => run.finish(false).await,
                None => Ok(()),
            }
        };
        Call::new(finish).finishing()
    }

    /// Like `finish(False)`, for work that this host's own shutdown has ended. A job with several attempts gets this
    /// one back.
    fn finish_stopped(&self, has_returned: bool) -> Call {
        let run = taken(&self.run).ok();
        let finish = async move {
            match run {
                Some(Run { turn, lease, stage: Stage::Started(recording), .. }) if lease.check().is_ok() => {
                    let reason = if has_returned { RETURNED_AFTER_STOP } else { STOPPED };
                    turn.finish_stopped(None, recording.because(Some(reason))).await;
                    Ok(())
                }
                Some(run) => run.finish(false).await,
                None => Ok(()),
            }
        };
        Call::new(finish).finishing()
    }
}

impl Drop for TickRun {
    fn drop(&mut self) {
        if let Ok(run @ Run { stage: Stage::Claimed(_), .. }) = taken(&self.run) {
            let _ = blocking::spawn(run.finish(false)); // if it fails, the attempt counts as vanished
        }
    }
}

impl Run {
    async fn finish(self, succeeded: bool) -> Result<(), Error> {
        let recording = match self.stage {
            Stage::Claimed(_guard) => return self.turn.give_back().await,
            Stage::Started(recording) => recording,
        };
        // After a loss the caller gets `Lost`, so the run must not count as a success.
        let outcome = match self.lease.check() {
            Err(_) => Outcome::LeaseLost,
            Ok(()) if succeeded => Outcome::Succeeded,
            Ok(()) => Outcome::Failed,
        };
        let recording =
            self.error.filter(|_| outcome == Outcome::Failed).into_iter().fold(recording, Recording::with_error);
        self.turn.finish_with_record(outcome, None, recording).await
    }
}
