//! Runs work that is a future: for one call, or for each tick.

use std::{
    any::{Any, type_name},
    convert::Infallible,
    fmt::Display,
    future::pending,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::pin,
    thread,
    time::Duration,
};

use fencepost_core::{
    claim::{Attempt, Contention, Holding, LossReason},
    clock::{self, wall_unix_ms},
    error::{Error, ErrorKind},
    limits::Wait,
    purpose::Purpose,
};
use futures_util::FutureExt;
use tokio::task::coop::unconstrained;

use super::{
    call::TickBegun,
    scheduled::Scheduled,
    timer::{DueRun, Timer},
    turn::TickTurn,
};
use crate::{
    jobs::{Outcome, RETURNED_AFTER_STOP, Recording, STOPPED, WorkError, tick_log::Skipped},
    lease::Lease,
    request::{LeaseOptions, acquire_lease},
};

const PANICKED: &str = "the work panicked";
/// How long a shutdown waits for a run before it says why.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// What happened in a call to [`Scheduled::run`].
///
/// That call returns `Ok` even if the work failed, so match on this value or call [`into_result`](Self::into_result).
#[derive(Debug)]
#[must_use = "the work may have failed or not run: match on this, or call `into_result`"]
pub enum TickOutcome<T, E> {
    /// This call ran the work, and it succeeded.
    Succeeded(T),
    /// This call ran the work, and it failed.
    Failed(E),
    /// The tick did not need a run, usually because another host has done it.
    Skipped(Skipped),
    /// Another client still held the job's lock when the wait timeout expired.
    Busy(Box<Contention>),
}

impl<T, E: From<Error>> TickOutcome<T, E> {
    /// Returns the result of the work, or `None` if the tick did not need a run.
    ///
    /// # Errors
    /// Returns the work's own error, or [`ErrorKind::Busy`](crate::ErrorKind::Busy) if another client still held the
    /// lock when the wait timeout expired.
    pub fn into_result(self) -> Result<Option<T>, E> {
        match self {
            TickOutcome::Succeeded(value) => Ok(Some(value)),
            TickOutcome::Failed(error) => Err(error),
            TickOutcome::Skipped(_) => Ok(None),
            TickOutcome::Busy(contention) => Err(contention.into_error().into()),
        }
    }
}

impl<P: Purpose> Scheduled<P> {
    /// Runs `work` for the current tick unless another host has done it, and [records](crate::jobs) the run.
    ///
    /// Use this when an outside timer, such as cron or systemd, starts your program on every host. The call belongs to
    /// the latest tick by this host's clock. If it comes up to 10 s before a tick, it waits and belongs to that tick
    /// instead.
    ///
    /// The work runs under the lock with the job's name, and at most once per call. The call waits for that lock only
    /// while the tick may still need a run, and no longer than the [`wait`](Scheduled::wait) timeout.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn write_report(_tick_unix_ms: u64) -> std::io::Result<()> { Ok(()) }
    /// use fencepost::{Locks, scheduler::Schedule};
    ///
    /// let locks = Locks::open("memory:shop").await?.for_efficiency();
    /// let job = locks.on_schedule("report", Schedule::new("0 3 * * *", "Europe/Berlin")?)?;
    /// let outcome = job.run(async |_lease, turn| write_report(turn.tick_unix_ms()).await).await?;
    /// if outcome.into_result()?.is_none() {
    ///     println!("this tick needs no run");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the lease was lost before the work ended, or if
    /// another run has taken over. Other errors are the same as for [`call`](Scheduled::call) and
    /// [`begin`](super::ScheduledCall::begin).
    ///
    /// # Panics
    /// If `work` panics, the run is recorded as failed, and the panic continues after the lock is released.
    ///
    /// # Cancel safety
    /// If you drop the future, a run that has begun counts as a failed attempt.
    pub async fn run<T, E>(
        &self,
        work: impl AsyncFnOnce(&Lease<P>, &TickTurn) -> Result<T, E>,
    ) -> Result<TickOutcome<T, E>, Error> {
        self.log_warnings();
        let call = self.call().await?;
        let begun = call.begin(|wait| self.acquire(wait)).await?;
        call.warn_if_unexpected(&begun);

        match begun {
            TickBegun::Ours { mut lease, turn, .. } => {
                let recording = turn.record_run();
                let ended =
                    Ended::of(lease.run(AssertUnwindSafe(async { work(&lease, &turn).await }).catch_unwind()).await);
                let recorded = turn.finish_with_record(ended.outcome(), None, ended.explain(recording, None)).await;
                let _ = lease.release().await; // if it fails, the drop repeats it
                recorded.and(ended.into_outcome())
            }
            TickBegun::Skipped(skipped) => Ok(TickOutcome::Skipped(skipped)),
            TickBegun::Busy { contention, .. } => Ok(TickOutcome::Busy(contention)),
        }
    }

    /// Runs `work` at every tick from now on, on one of the hosts that make this call, and [records](crate::jobs) the
    /// runs.
    ///
    /// Failed runs, panics, lost leases and outages do not end the loop, but are logged as warnings. Errors are printed
    /// with `{:#}`, so return an `anyhow` or `eyre` error to get all their causes in the log. With several
    /// [`attempts`](Scheduled::attempts), this host may also retry its own run.
    ///
    /// When it starts, it joins the latest tick if that tick has begun, has not succeeded, and has attempts left. After
    /// a restart within the [allowed delay](Scheduled::allowed_delay), it also catches up on a tick that no host has
    /// begun.
    ///
    /// # Examples
    ///
    /// In a spawned task, the closure must own its state, so write `async move`. Otherwise the compiler reports that
    /// "`Send` is not general enough".
    ///
    /// ```no_run
    /// # struct Database;
    /// # impl Database { async fn clean(&self) -> std::io::Result<()> { Ok(()) } }
    /// use fencepost::{Correctness, Error, Locks, scheduler::Schedule};
    /// use std::sync::Arc;
    ///
    /// fn start_cleaning(locks: &Locks<Correctness>, database: Arc<Database>) -> Result<(), Error> {
    ///     let job = locks.on_schedule("clean", Schedule::new("0 3 * * *", "Europe/Berlin")?)?.attempts(3);
    ///     tokio::spawn(async move {
    ///         let Err(error) = job.run_forever(async move |_lease, _turn| database.clean().await).await;
    ///         eprintln!("the job has ended: {error}");
    ///     });
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// Only returns for an error that waiting cannot fix, such as a missing permission or a closed client, as
    /// [`Timer::next`] describes. The job then no longer runs on this host, which is also logged as an error unless you
    /// closed the client.
    ///
    /// # Cancel safety
    /// If you drop the future, a run that has begun counts as a failed attempt. Use [`run_until`](Self::run_until) to
    /// shut down without that.
    pub async fn run_forever<T, E: Display>(
        &self,
        work: impl AsyncFnMut(&Lease<P>, &TickTurn) -> Result<T, E>,
    ) -> Result<Infallible, Error> {
        self.run_until(pending(), work).await
    }

    /// Like [`run_forever`](Self::run_forever), but returns the output of `stop` once that future completes.
    ///
    /// A run that is in progress may finish first, unless [another attempt would repeat it](TickTurn::repeatable_for).
    /// Such a run is dropped immediately and doesn't use up an attempt, so a deployment cannot exhaust them. Set a
    /// [`stop_timeout`](Self::stop_timeout) to give every run the same time instead.
    ///
    /// Work that returns `Ok` after the stop counts as failed, because it may have watched the same signal and ended
    /// early. To count it as a success, set [`succeed_after_stop`](Self::succeed_after_stop) or a `stop_timeout`.
    ///
    /// # Errors
    /// The same as for [`Timer::next`].
    ///
    /// # Cancel safety
    /// If you drop the future, a run that has begun counts as a failed attempt.
    pub async fn run_until<S, T, E: Display>(
        &self,
        stop: impl Future<Output = S>,
        mut work: impl AsyncFnMut(&Lease<P>, &TickTurn) -> Result<T, E>,
    ) -> Result<S, Error> {
        self.log_warnings();
        let name = &self.settings.name;
        let clock = &*self.settings.client.clock;
        let mut stop = pin!(stop);
        let mut timer = Timer::starting_at(wall_unix_ms(clock));

        loop {
            let DueRun { mut lease, turn, .. } = tokio::select! {
                biased;
                stopped = &mut stop => return Ok(stopped),
                due = timer.next(self, |wait| self.acquire(wait)) => due.inspect_err(|error| self.log_end(error))?,
            };

            let recording = turn.record_run();
            let (stopped, result) = {
                let mut running = pin!(lease.run(AssertUnwindSafe(async { work(&lease, &turn).await }).catch_unwind()));
                tokio::select! {
                    biased;
                    stopped = &mut stop => (Some(stopped), self.wind_down(&turn, running).await),
                    // The work may have seen the same signal first, and returned early.
                    result = &mut running => (unconstrained(&mut stop).now_or_never(), Some(result)),
                }
            };

            let ended = result.map(Ended::of);
            let failure = ended.as_ref().and_then(Ended::failure);
            if let Some(failure) = &failure {
                tracing::warn!("a run of {name:?} has failed: {failure}");
            }
            let recording = match &ended {
                Some(ended) => ended.explain(recording, failure.as_deref().filter(|_| self.keeps_error)),
                None => recording,
            };
            match ended.map(|ended| ended.outcome()) {
                Some(outcome) if stopped.is_none() || self.counts_after_stop(&turn, outcome) => {
                    if let Err(error) = turn.finish_with_record(outcome, None, recording).await {
                        tracing::warn!("{error}");
                    }
                }
                Some(outcome) => {
                    let reason = if outcome == Outcome::Succeeded { RETURNED_AFTER_STOP } else { STOPPED };
                    turn.finish_stopped(None, recording.because(Some(reason))).await;
                }
                None => {
                    tracing::warn!(
                        "the shutdown cancelled a run of {name:?}; set a longer `stop_timeout` to let it finish"
                    );
                    turn.finish_stopped(None, recording.because(Some(STOPPED))).await;
                }
            }

            let _ = lease.release().await; // if it fails, the drop repeats it
            if let Some(stopped) = stopped {
                return Ok(stopped);
            }
        }
    }

    /// Gives a run its time after the stop signal. Returns its result, or `None` if it has to be dropped.
    async fn wind_down<T>(&self, turn: &TickTurn, running: impl Future<Output = T>) -> Option<T> {
        match self.time_to_finish(turn) {
            Some(Duration::ZERO) => None,
            Some(limit) => clock::within(&*self.settings.client.clock, limit, running).await,
            None => {
                let mut running = pin!(running);
                if let Some(result) = clock::within(&*self.settings.client.clock, WARN_AFTER, &mut running).await {
                    return Some(result);
                }
                tracing::warn!(
                    "the shutdown is waiting for a run of {:?}, which nobody would repeat; set `stop_timeout` or \
                     `max_hold` to limit a run",
                    self.settings.name
                );
                Some(running.await)
            }
        }
    }

    /// Whether a run that ends after the stop signal is recorded with this outcome, rather than as stopped.
    fn counts_after_stop(&self, turn: &TickTurn, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Succeeded => self.succeeds_after_stop || self.stop_timeout.is_some_and(|limit| !limit.is_zero()),
            Outcome::Failed => false,
            _ => self.time_to_finish(turn) != Some(Duration::ZERO),
        }
    }

    /// How long a run may continue after the stop signal. `None` means until it ends.
    fn time_to_finish(&self, turn: &TickTurn) -> Option<Duration> {
        let would_be_repeated = !turn.repeatable_for().is_zero();
        self.stop_timeout.or(would_be_repeated.then_some(Duration::ZERO))
    }

    async fn acquire(&self, wait: Wait) -> Result<Attempt<Lease<P>>, Error> {
        let holding = |owner| Holding::exclusive(self.settings.name.clone(), owner).standing_by(true);
        acquire_lease(self.settings.client.clone(), LeaseOptions { wait, ..self.options.clone() }, holding).await
    }

    /// A job usually runs in a task whose result nobody reads.
    fn log_end(&self, error: &Error) {
        if !matches!(error.kind(), ErrorKind::Closed | ErrorKind::Lost(LossReason::Closed)) {
            tracing::error!("this host no longer runs the job {:?}: {error}", self.settings.name);
        }
    }

    fn log_warnings(&self) {
        for warning in self.settings.schedule.warnings(wall_unix_ms(&*self.settings.client.clock)) {
            tracing::warn!("{warning}");
        }
    }
}

/// How the work of a run has ended.
enum Ended<T, E> {
    Returned(Result<T, E>),
    Panicked(Box<dyn Any + Send>),
    LeaseLost(Error),
}

impl<T, E> Ended<T, E> {
    fn of(result: Result<thread::Result<Result<T, E>>, Error>) -> Self {
        result.map_or_else(Self::LeaseLost, |caught| caught.map_or_else(Self::Panicked, Self::Returned))
    }

    fn outcome(&self) -> Outcome {
        match self {
            Self::Returned(Ok(_)) => Outcome::Succeeded,
            Self::Returned(Err(_)) | Self::Panicked(_) => Outcome::Failed,
            Self::LeaseLost(_) => Outcome::LeaseLost,
        }
    }

    /// Adds the cause of a failure to the record. A lost lease brings its own.
    fn explain(&self, recording: Recording, text: Option<&str>) -> Recording {
        match self {
            Self::Returned(Err(_)) => recording.with_error(WorkError::new(type_name::<E>(), text)),
            Self::Panicked(_) => recording.with_error(WorkError::because(PANICKED, text)),
            Self::Returned(Ok(_)) | Self::LeaseLost(_) => recording,
        }
    }

    /// Why the run has failed, for the log.
    fn failure(&self) -> Option<String>
    where
        E: Display,
    {
        match self {
            Self::Returned(result) => result.as_ref().err().map(|error| format!("{error:#}")),
            Self::Panicked(panic) => {
                let message =
                    panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
                Some(message.map_or_else(|| PANICKED.into(), |message| format!("{PANICKED}: {message}")))
            }
            Self::LeaseLost(error) => Some(error.to_string()),
        }
    }

    /// Passes a panic on.
    fn into_outcome(self) -> Result<TickOutcome<T, E>, Error> {
        match self {
            Self::Returned(result) => Ok(result.map_or_else(TickOutcome::Failed, TickOutcome::Succeeded)),
            Self::Panicked(panic) => resume_unwind(panic),
            Self::LeaseLost(error) => Err(error),
        }
    }
}
