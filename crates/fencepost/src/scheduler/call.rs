//! One call of a scheduled job: it waits for the lock while its tick may need a run, and claims an attempt under the
//! lock.
//!
//! # Design
//!
//! **The lock shows that a run has vanished.** A call that holds the lock and finds an attempt without an end takes
//! over. The tick log counts attempts by compare-and-set, and accepts an end only from the last one. So a tick has at
//! most one success in the store, also if two clients believe that they hold the lock.
//!
//! **The next run pauses under the lock.** The other hosts keep their places in the queue, and take over if it dies.
//! Rejected: releasing the lock for the pause, after which the wait timeouts of all hosts may be over.

use std::{
    future::pending,
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    claim::{Attempt, Contention, LossReason},
    clock::{self, BootClock, Clock, Moment, wall_unix_ms},
    error::{Error, ErrorKind, Retry},
    limits::Wait,
    purpose::Purpose,
};

use super::{
    settings::Settings,
    turn::{PendingTurn, TickTurn},
};
use crate::{
    cell::Versioned,
    grant_id::GrantId,
    jobs::tick_log::{AttemptNumber, Entry, Rerun, Skipped, TickLog},
    lease::{Hold, Lease},
};

/// How long another holder of the lock may need to claim the tick. After that, it is doing something else.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// One host's handling of one tick, for work that is not a future. Created by
/// [`Scheduled::call`](super::Scheduled::call).
///
/// Call [`begin`](Self::begin), do the work if it is yours, and [`finish`](TickTurn::finish) the turn before you
/// release the lock. For async work, [`Scheduled::run`](super::Scheduled::run) does all of that for you.
#[derive(Debug)]
#[must_use = "nothing happens before `begin`"]
pub struct ScheduledCall {
    settings: Settings,
    tick_unix_ms: u64,
    /// The call waits until the tick after this time at most.
    waits_from_unix_ms: u64,
    /// Set if this process itself runs the tick again by hand.
    rerun: Option<Rerun>,
    called_unix_ms: u64,
    warning: OnceLock<String>,
    /// Measures [`CLAIM_TIMEOUT`].
    claim_clock: Arc<dyn Clock>,
}

/// The outcome of [`ScheduledCall::begin`], which tells you whether it is up to you to run the job.
#[derive(Debug)]
#[must_use = "the caller may have to do the work: match on this"]
pub enum TickBegun<P, H> {
    /// It is up to you to do the work, and then to [`finish`](TickTurn::finish) the turn.
    Ours {
        /// The lease on the job's lock.
        lease: Lease<P, H>,
        /// The attempt that you are making.
        turn: Box<TickTurn>,
        /// When the lease was acquired, on the client's clock. Any retry pause came after that.
        acquired_at: Moment,
    },
    /// The tick does not need a run, usually because another host has done it.
    Skipped(Skipped),
    /// Another client still held the job's lock when the wait timeout expired.
    Busy {
        /// Who holds the lock.
        contention: Box<Contention>,
        /// Whether another call has begun the tick. If not, the holder is doing something else, and may hang.
        tick_has_begun: bool,
    },
}

/// The retry pause after one attempt. It outlasts a lease, so that a call that acquires again does not pause again.
#[derive(Clone, Copy)]
struct RetryPause {
    after: GrantId,
    until: Moment,
}

impl ScheduledCall {
    pub(super) fn new(settings: Settings, tick_unix_ms: u64) -> Self {
        let called_unix_ms = wall_unix_ms(&*settings.client.clock);
        Self {
            claim_clock: settings.client.clock.clone(),
            settings,
            tick_unix_ms,
            waits_from_unix_ms: tick_unix_ms,
            rerun: None,
            called_unix_ms,
            warning: OnceLock::new(),
        }
    }

    /// A call for a tick that somebody wants to have run again, and that need not be the latest. Without `rerun`, the
    /// permission must be in the tick log.
    pub(super) fn again(settings: Settings, tick_unix_ms: u64, rerun: Option<Rerun>) -> Self {
        let call = Self::new(settings, tick_unix_ms);
        Self { waits_from_unix_ms: call.called_unix_ms, rerun, ..call }
    }

    /// Returns the tick that this call belongs to, in milliseconds since 1970.
    pub fn tick_unix_ms(&self) -> u64 {
        self.tick_unix_ms
    }

    /// Returns the warning that this call logged if it found that another host has a different schedule, time zone or
    /// clock.
    pub fn warning(&self) -> Option<&str> {
        self.warning.get().map(String::as_str)
    }

    /// Logs a warning if the call does no work for a reason that its caller may not expect: it is far from its tick, or
    /// its wait timeout keeps it from taking over.
    #[doc(hidden)] // for the Python package
    pub fn warn_if_unexpected<P, H>(&self, begun: &TickBegun<P, H>) {
        let Settings { name, schedule, allowed_delay, attempts, wait, .. } = &self.settings;
        match begun {
            TickBegun::Skipped(_) => {
                if let Some(lateness) = schedule.lateness(self.called_unix_ms, *allowed_delay) {
                    tracing::warn!("{name:?} is skipped: {lateness}");
                }
            }
            TickBegun::Busy { tick_has_begun: true, .. } if *attempts > 1 && wait.is_some() => tracing::warn!(
                "the wait timed out while another host was running {name:?}, so this call cannot take over if that run \
                 fails; remove the timeout, or make it longer than a run"
            ),
            _ => {}
        }
    }

    /// Measures the short wait after a busy lock in real time. The Python package needs that, since the clock of its
    /// users' tests stands still.
    #[doc(hidden)]
    pub fn with_real_claim_timeout(self) -> Self {
        Self { claim_clock: BootClock::shared(), ..self }
    }

    /// Waits for the job's lock for as long as the tick may need a run, and then claims the next attempt.
    ///
    /// You supply `acquire`, which must take the lock with the job's name within the wait timeout that it is given. If
    /// the lock stays busy, this call waits up to 3 s more to see whether the holder begins the tick.
    ///
    /// If the previous attempt failed or vanished, the call first holds the lock for the retry pause. Should it lose
    /// the lease or its connection to the store before it returns, it queues for the lock again.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if `max_hold` ends the lease, or if the lease is lost again after the wait
    /// timeout. Fails with [`ErrorKind::Mismatch`] if the schedule is [local](crate::scheduler::Schedule::local), and
    /// has other ticks in the job's time zone. Other errors are the same as for `acquire` and
    /// [`Cell::update`](crate::cell::Cell::update).
    ///
    /// # Cancel safety
    /// This call is cancel safe. If you drop the future, or after an error, the client [gives
    /// back](TickTurn::give_back) an attempt that it may have claimed, and then releases the lock. Both happen in the
    /// background.
    pub async fn begin<P: Purpose, H: Hold, F>(
        &self,
        mut acquire: impl FnMut(Wait) -> F,
    ) -> Result<TickBegun<P, H>, Error>
    where
        F: Future<Output = Result<Attempt<Lease<P, H>>, Error>>,
    {
        let clock = &*self.settings.client.clock;
        let began = clock.now();
        let limit = self.settings.wait.unwrap_or_else(|| self.until_next_tick().into());
        let mut pause = None;
        let mut is_last_try = false;
        let is_zone_checked = self.settings.check_zone().await?;

        loop {
            let lease = match self.while_due(acquire(limit.left_after(clock.now().since(began)))).await? {
                Ok(Attempt::Acquired(lease)) => lease,
                Ok(Attempt::Busy(contention)) => return Ok(self.after_busy(contention).await),
                Err(skipped) => return Ok(TickBegun::Skipped(skipped)),
            };

            let acquired_at = clock.now();
            let pending = PendingTurn::new(&self.settings, lease);
            if !is_zone_checked {
                self.settings.check_zone().await?;
            }
            match pending.lease().run(self.claim(&pending, &mut pause)).await.and_then(|claimed| claimed) {
                Ok(Ok(attempt)) => {
                    let (lease, turn) = pending.confirm(self.tick_unix_ms, attempt);
                    return Ok(TickBegun::Ours { lease, turn: Box::new(turn), acquired_at });
                }
                Ok(Err(skipped)) => {
                    let _ = pending.abandon().await; // the tick needs no run, so its attempts do not matter
                    return Ok(TickBegun::Skipped(skipped));
                }
                Err(error) if is_worth_another_try(&error) && !is_last_try => pending.abandon().await?,
                Err(error) => return Err(error),
            }
            // Even after the wait timeout, a call that has lost its lease or its connection gets one more try.
            is_last_try = limit.left_after(clock.now().since(began)) == Wait::Once;
        }
    }

    fn until_next_tick(&self) -> Duration {
        let next = self.settings.schedule.next_tick(self.waits_from_unix_ms).unwrap_or_default();
        Duration::from_millis(next.saturating_sub(self.now()))
    }

    /// Awaits `acquire`, and drops it as soon as the tick needs no more runs.
    async fn while_due<T>(&self, acquire: impl Future<Output = Result<T, Error>>) -> Result<Result<T, Skipped>, Error> {
        // The acquire decides how long to wait for a store that is unreachable.
        let first = match self.settings.tick_log.patient_for(Duration::ZERO).fetch().await {
            Ok(found) => Some(found),
            Err(error) if error.is_worth_waiting_out() => None,
            Err(error) => return Err(error),
        };
        if let Some(Err(skipped)) = first.as_ref().map(|found| self.admit(found)) {
            return Ok(Err(skipped));
        }
        tokio::select! {
            biased;
            acquired = acquire => acquired.map(Ok),
            skipped = self.watch_tick_log(first, |found| self.admit(found).err()) => Ok(Err(skipped)),
        }
    }

    /// Waits briefly to see whether the holder begins the tick. It may have got the lock only a moment ago.
    async fn after_busy<P, H>(&self, contention: Contention) -> TickBegun<P, H> {
        let begun = self.watch_tick_log(None, |found| match self.admit(found) {
            Ok(previous) => previous.filter(|previous| previous.used_attempts() > 0).map(|_| Ok(())),
            Err(skipped) => Some(Err(skipped)),
        });
        match clock::within(&*self.claim_clock, CLAIM_TIMEOUT, begun).await {
            Some(Err(skipped)) => TickBegun::Skipped(skipped),
            begun => TickBegun::Busy { contention: Box::new(contention), tick_has_begun: begun.is_some() },
        }
    }

    /// Writes the next attempt into the tick log after the retry pause. Returns its number, or why the tick needs none.
    async fn claim<P: Purpose, H: Hold>(
        &self,
        pending: &PendingTurn<'_, P, H>,
        pause: &mut Option<RetryPause>,
    ) -> Result<Result<AttemptNumber, Skipped>, Error> {
        let Settings { client, tick_log: cell, .. } = &self.settings;
        let mut found = cell.fetch_to_change().await?;
        loop {
            let previous = match self.admit(&found) {
                Ok(previous) => previous,
                Err(skipped) => return Ok(Err(skipped)),
            };

            let requested = found.value.as_ref().and_then(|tick_log| tick_log.requested_tick(self.now()));
            let is_rerun = self.rerun.is_some() || requested == Some(self.tick_unix_ms);
            if let Some(previous) = previous.filter(|previous| !previous.is_given_back() && !is_rerun) {
                let known = pause.filter(|pause| pause.after == previous.grant);
                let until = pause.insert(known.unwrap_or_else(|| self.pause_after(previous))).until;
                if client.clock.now() < until {
                    client.clock.sleep_until(until).await;
                    found = cell.fetch().await?;
                    continue;
                }
            }

            let attempt = AttemptNumber { is_rerun, ..self.settings.next_attempt(self.tick_unix_ms, previous).await };
            let mut tick_log = found.value.clone().unwrap_or_default();
            let grant = pending.announce_write();
            tick_log.begin(self.settings.entry(self.tick_unix_ms, attempt, pending.claimant(), grant));

            found = match cell.write(&found, &tick_log).await {
                Ok(Ok(_)) => return Ok(Ok(attempt)),
                Ok(Err(newer)) => newer,
                Err(error) if error.kind() != ErrorKind::Unavailable => return Err(error),
                // The write may have taken effect, and then the run can begin.
                Err(error) => match cell.fetch().await? {
                    newer if newer.seen != found.seen => newer,
                    _ => return Err(error),
                },
            };

            let entry = found.value.as_ref().and_then(|tick_log| tick_log.find(self.tick_unix_ms));
            if entry.is_some_and(|entry| entry.grant == grant) {
                return Ok(Ok(attempt));
            }
        }
    }

    /// The pause counts from the end of the attempt, or from now if the attempt has vanished.
    fn pause_after(&self, previous: &Entry) -> RetryPause {
        let passed = previous.end.map_or(0, |end| self.now().saturating_sub(end.at_unix_ms));
        let left = self.settings.retry_pause.saturating_sub(Duration::from_millis(passed));
        RetryPause { after: previous.grant, until: self.settings.client.clock.now().after(left) }
    }

    /// Calls `decide` for each version of the tick log after `last`, until it returns a value. This only shortens a
    /// wait, so it reports no errors.
    async fn watch_tick_log<T>(
        &self,
        mut last: Option<Versioned<TickLog>>,
        decide: impl Fn(&Versioned<TickLog>) -> Option<T>,
    ) -> T {
        let cell = &self.settings.tick_log;
        let mut backoff = Backoff::default();
        loop {
            let next = async {
                if let Some(last) = &last {
                    cell.changed_since(last.seen.version()).await?;
                }
                cell.fetch().await
            };

            match next.await {
                Ok(found) => {
                    if let Some(decision) = decide(&found) {
                        return decision;
                    }
                    last = Some(found);
                }
                Err(error) if error.retry() == Retry::Later => clock::sleep(cell.clock(), backoff.pause()).await,
                Err(_) => return pending().await,
            }
        }
    }

    /// Applies [`TickLog::admit`] to this call's tick, and warns once if some host has another schedule or clock.
    fn admit<'a>(&self, found: &'a Versioned<TickLog>) -> Result<Option<&'a Entry>, Skipped> {
        let Some(tick_log) = &found.value else { return Ok(None) };
        if self.warning.get().is_none()
            && let Some(warning) = tick_log.disagreement(&self.settings.name, &self.settings.schedule, self.now())
        {
            tracing::warn!("{warning}");
            self.warning.get_or_init(|| warning);
        }
        match &self.rerun {
            Some(rerun) => tick_log.admit_rerun(rerun),
            None => tick_log.admit(self.tick_unix_ms, self.now(), self.settings.attempts),
        }
    }

    fn now(&self) -> u64 {
        wall_unix_ms(&*self.settings.client.clock)
    }
}

fn is_worth_another_try(error: &Error) -> bool {
    is_accidental_loss(error) || error.kind() == ErrorKind::Unavailable && error.retry() == Retry::Later
}

/// Whether a lease was lost for another reason than the caller's own limit or end.
fn is_accidental_loss(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Lost(reason) if !matches!(reason, LossReason::HeldTooLong | LossReason::Closed))
}
