//! Work that a timer starts on many hosts: one of them does it for each tick of a schedule.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use fencepost_core::{
    clock::{self, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    limits::Wait,
    name::LockName,
    purpose::Purpose,
};

use super::{
    call::ScheduledCall,
    settings::{Settings, wrong_clock},
};
use crate::{
    calendar::Schedule,
    client::Client,
    jobs::{
        Jobs,
        tick_log::{AttemptNumber, MAX_ATTEMPTS, TickLog},
    },
    lease::{Hold, Lease},
    request::{LeaseOptions, lease_options},
};

/// How long a job waits before it retries a tick, unless you call [`Scheduled::retry_pause`].
pub const DEFAULT_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A job that runs on a cron [`Schedule`], on only one of the hosts that start it.
///
/// Use it for work such as a nightly report in a service with several replicas, none of which has to be special. Each
/// scheduled time is a *tick*. The store remembers which ticks have run, so unlike with a plain lock, a host whose
/// clock is a little late does not run the job a second time. Created by
/// [`Locks::on_schedule`](crate::Locks::on_schedule).
///
/// There are three ways to start the job:
///
/// - [`run_forever`](Scheduled::run_forever) has its own timer, and runs the job at every tick.
/// - [`run_until`](Scheduled::run_until) does the same until a shutdown signal. The [module's
///   example](crate::scheduler) uses it.
/// - [`run`](Scheduled::run) handles a single tick, for when something else starts your program on each host.
///
/// # Examples
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # async fn write_report(_tick_unix_ms: u64) -> std::io::Result<()> { Ok(()) }
/// use fencepost::{Locks, scheduler::Schedule};
///
/// let locks = Locks::open("postgres://10.0.0.6/shop").await?.for_efficiency();
/// let nightly = Schedule::new("0 3 * * *", "Europe/Berlin")?;
/// let job = locks.on_schedule("report", nightly)?.attempts(3);
///
/// // Every attempt gets the same tick, so a retry can overwrite the same report.
/// let running = job.run_forever(async move |_lease, turn| {
///     write_report(turn.tick_unix_ms()).await
/// });
/// let Err(error) = running.await;
/// eprintln!("the job has stopped: {error}");
/// # Ok(())
/// # }
/// ```
///
/// # Failed runs
///
/// By default each tick gets one attempt, so if that run fails or its host dies, the job does not run again until the
/// next tick. If your work is safe to repeat, allow more with [`attempts`](Scheduled::attempts). Runs are
/// [recorded](crate::jobs), so that `fencepost jobs` and your alerts can report a job that has failed or is overdue.
/// Once you have fixed the cause, `fencepost rerun-job NAME` makes one of the hosts run the failed tick again.
#[derive(Clone, Debug)]
pub struct Scheduled<P> {
    pub(super) settings: Settings,
    /// The wait timeout in it is not used: that is in `settings`.
    pub(super) options: LeaseOptions,
    pub(super) stop_timeout: Option<Duration>,
    pub(super) succeeds_after_stop: bool,
    pub(super) keeps_error: bool,
    purpose: PhantomData<fn() -> P>,
}

impl<P: Purpose> Scheduled<P> {
    pub(crate) fn new(client: Arc<Client>, name: &str, schedule: Schedule) -> Result<Self, Error> {
        let name = LockName::new(name)?;
        name.refuse_password()?;
        let tick_log = TickLog::cell(&client, &name)?;
        let settings = Settings {
            client,
            name,
            tick_log,
            schedule,
            attempts: 1,
            retry_pause: DEFAULT_RETRY_PAUSE,
            allowed_delay: None,
            wait: None,
        };
        let options = LeaseOptions::default();
        Ok(Self {
            settings,
            options,
            stop_timeout: None,
            succeeds_after_stop: false,
            keeps_error: false,
            purpose: PhantomData,
        })
    }

    /// Sets how many times a tick may be attempted across all hosts, from 1 to [`MAX_ATTEMPTS`]. The default is 1.
    ///
    /// While attempts are left, a run that fails or whose host dies is repeated. The dead host may already have done
    /// some or all of the work, so allow more than one attempt only if the work is safe to repeat.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts = attempts;
        self
    }

    /// Sets how long to wait before a tick is retried. The default is [`DEFAULT_RETRY_PAUSE`], 10 s.
    ///
    /// The host that makes the next attempt holds the lock during the pause, so allow for it in
    /// [`max_hold`](Scheduled::max_hold).
    pub fn retry_pause(mut self, pause: Duration) -> Self {
        self.settings.retry_pause = pause;
        self
    }

    /// Sets how late a run may start before the job is reported as [overdue](crate::jobs::Problem::Overdue).
    ///
    /// A host that starts within this time after a tick also catches up on it, if no other host has begun it, so allow
    /// more time than a restart takes. The default is 5 minutes, or half the time to the next tick if that is shorter.
    pub fn allowed_delay(mut self, delay: Duration) -> Self {
        self.settings.allowed_delay = Some(delay);
        self
    }

    /// Sets how long [`run`](Scheduled::run) may wait for the job's lock in total. Zero tries only once.
    ///
    /// The default is to wait until the next tick, so that this host can take over if another host's run fails.
    /// `run_forever` and `run_until` ignore this setting.
    pub fn wait(mut self, limit: impl Into<Wait>) -> Self {
        self.settings.wait = Some(limit.into());
        self
    }

    /// Sets how long [`run_until`](Scheduled::run_until) lets a run continue after the stop signal before it drops the
    /// work. By default there is no limit, but a run that another attempt would repeat is dropped at once.
    ///
    /// Work that returns `Ok` within this time counts as a success. So if your work watches the same signal and ends
    /// early, it must return an error, which records the run as stopped. Call [`Locks::close`](crate::Locks::close)
    /// only after `run_until` has returned, because closing gives a run only 10 s.
    pub fn stop_timeout(mut self, limit: Duration) -> Self {
        self.stop_timeout = Some(limit);
        self
    }

    /// Counts a run as a success if its work returns `Ok` after the stop signal of [`run_until`](Scheduled::run_until).
    ///
    /// By default such a run counts as failed, because the work may have seen the same signal and returned half done.
    /// Set this if your work doesn't watch that signal, or returns an error whenever it ends early.
    pub fn succeed_after_stop(mut self) -> Self {
        self.succeeds_after_stop = true;
        self
    }

    /// Keeps the text of the work's error or panic in the job's history, which otherwise names only the error's type.
    ///
    /// Use it to see from any host why a run has failed. Every client of the store can read the text, so leave this out
    /// if your errors may contain secrets. [`run`](Scheduled::run) ignores it, because it returns the error to you.
    pub fn keep_error(mut self) -> Self {
        self.keeps_error = true;
        self
    }

    lease_options!(except_wait);

    /// Starts handling the current tick, for work that is not a future. Continue with [`ScheduledCall::begin`].
    ///
    /// If your timer has fired slightly early, this waits for the tick. For async work, use [`run`](Scheduled::run)
    /// instead.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the number of attempts is out of range or the retry pause is not
    /// shorter than `max_hold`, or with [`ErrorKind::Misconfigured`] if this host's clock is before the schedule's
    /// first tick since 1970.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn call(&self) -> Result<ScheduledCall, Error> {
        self.check()?;
        let Settings { client, schedule, .. } = &self.settings;
        let now = wall_unix_ms(&*client.clock);
        let tick = schedule.tick_of_call(now).ok_or_else(|| wrong_clock(now))?;
        if tick > now {
            clock::sleep(&*client.clock, Duration::from_millis(tick - now)).await;
        }
        Ok(ScheduledCall::new(self.settings.clone(), tick))
    }

    /// For the CLI: like [`call`](Self::call), for a past tick that has not succeeded, even if it has no attempt left.
    /// The default is the one that has failed or was missed last.
    #[doc(hidden)]
    pub async fn call_again(&self, tick_unix_ms: Option<u64>) -> Result<ScheduledCall, Error> {
        let Settings { client, name, tick_log, attempts, .. } = &self.settings;
        let job = Jobs { client: client.clone() }.get(name.as_str()).await?;
        let rerun = job.rerun_of(tick_unix_ms, wall_unix_ms(&*client.clock))?;
        // With a lower limit than the hosts have, the work would take this run for the first attempt.
        let of_hosts = tick_log.read().await?.and_then(|tick_log| tick_log.find(rerun.tick_unix_ms)?.attempts);
        let settings = Settings { attempts: of_hosts.unwrap_or(1).max(*attempts), ..self.settings.clone() };
        Ok(ScheduledCall::again(settings, rerun.tick_unix_ms, Some(rerun)))
    }

    /// For `fencepost cron --run`: a manual run under `lease` has done the work of this tick. Returns whether the tick
    /// still needed that.
    #[doc(hidden)]
    pub async fn settle<H: Hold>(&self, lease: &Lease<P, H>, tick_unix_ms: u64) -> Result<bool, Error> {
        let Settings { client, tick_log, .. } = &self.settings;
        let lease = lease.watcher();
        let entry =
            self.settings.entry(tick_unix_ms, AttemptNumber::FIRST, (*client.claimant).clone(), lease.grant_id());
        let mut settle = |tick_log: &mut TickLog| {
            // If runs can overlap, an attempt without an end may be running beside this one, and will store its own.
            let may_be_running =
                !lease.is_exclusive() && tick_log.find(tick_unix_ms).is_some_and(|known| known.end.is_none());
            !may_be_running && tick_log.settle(entry.clone(), wall_unix_ms(&*client.clock))
        };
        TickLog::edit(tick_log, &mut settle).await
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        let Settings { attempts, retry_pause, .. } = &self.settings;
        let refuse = |message| Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied());
        if !(1..=MAX_ATTEMPTS).contains(attempts) {
            return refuse(format!("a tick has 1 to {MAX_ATTEMPTS} attempts, not {attempts}"));
        }
        if let Some(most) = self.options.upkeep.max_hold.filter(|most| *attempts > 1 && retry_pause >= most) {
            return refuse(format!(
                "the retry pause {retry_pause:?} must be shorter than the maximum hold time of {most:?}"
            ));
        }
        Ok(())
    }
}
