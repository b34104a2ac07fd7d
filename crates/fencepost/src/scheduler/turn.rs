//! One attempt at a tick, from its claim to its end.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    claim::Claimant,
    clock::wall_unix_ms,
    error::{Error, ErrorKind},
    fence::Fence,
    purpose::Purpose,
};

use super::settings::Settings;
use crate::{
    cell::{Cell, MAX_OUTAGE},
    grant_id::GrantId,
    jobs::{
        Jobs, Outcome, Recording, Timing,
        tick_log::{AttemptNumber, TickLog},
    },
    lease::{Hold, Lease, LeaseWatcher},
};

/// One attempt at one tick of a scheduled job, which tells your work the tick and the attempt number.
///
/// The `run` methods of [`Scheduled`](super::Scheduled) end the turn for you. If you got it from a
/// [`Timer`](super::Timer) or a [`ScheduledCall`](super::ScheduledCall), call [`finish`](Self::finish) yourself,
/// because a dropped turn counts as a vanished run that another attempt may repeat.
#[derive(Debug)]
#[must_use = "without `finish`, another attempt may repeat the work"]
pub struct TickTurn {
    settings: Settings,
    tick_unix_ms: u64,
    attempt: AttemptNumber,
    lease: LeaseWatcher,
    fence: Option<Fence>,
    by: Claimant,
    /// Tells the timer how the attempt has ended.
    has_failed: Arc<AtomicBool>,
}

impl TickTurn {
    /// How long a stopped run and the start of its next attempt may take. A later tick would take that attempt's place.
    #[doc(hidden)]
    pub const HAND_OVER: Duration = Duration::from_secs(30);

    /// Returns the scheduled time of this run, in milliseconds since 1970.
    ///
    /// It is the same for every attempt, so use it rather than the current time to name what the work produces.
    pub fn tick_unix_ms(&self) -> u64 {
        self.tick_unix_ms
    }

    /// Returns which attempt at the tick this is, counted from 1.
    ///
    /// On attempt 1, you can be sure that no work on this tick has begun. The number never exceeds the job's
    /// [`attempts`](super::Scheduled::attempts), so the highest one can occur again after a stopped run.
    pub fn attempt(&self) -> u32 {
        self.attempt.shown(self.settings.attempts)
    }

    /// For `fencepost cron`: whether the tick gets another run if this one fails.
    #[doc(hidden)]
    pub fn has_attempts_left(&self) -> bool {
        self.attempt.counted < self.settings.attempts
    }

    /// Returns for how much longer another attempt would repeat this run if a shutdown stopped it. Once that is zero,
    /// let the run finish, or its work is lost.
    ///
    /// It is always zero for a job with one attempt, and otherwise ends 30 s before the next tick. It sends no
    /// request, so it doesn't know whether the job has been paused.
    pub fn repeatable_for(&self) -> Duration {
        let Settings { client, schedule, attempts, .. } = &self.settings;
        // A run that somebody has asked for can lie beyond the limit of attempts.
        let is_repeated = *attempts > 1 && self.attempt.counted <= *attempts;
        let Some(next) = schedule.next_tick(self.tick_unix_ms).filter(|_| is_repeated) else { return Duration::ZERO };
        Duration::from_millis(next.saturating_sub(wall_unix_ms(&*client.clock))).saturating_sub(Self::HAND_OVER)
    }

    /// Records the start of this run in the job's [history](crate::jobs). The write happens in the background.
    pub fn record_run(&self) -> Recording {
        self.record_run_of(None)
    }

    /// For `fencepost cron`: also records the path of the job's crontab.
    #[doc(hidden)]
    pub fn record_run_of(&self, crontab: Option<&str>) -> Recording {
        self.lease.state.note_scheduled_run();
        Recording::start(self.settings.name.clone(), self.lease.clone(), self.fence, self.timing(crontab))
    }

    /// Stores how the attempt ended, so that other hosts know whether to repeat it. Call it before you release the
    /// lock.
    ///
    /// If the store is unreachable, the client keeps trying for as long as the lease lasts, but at least 10 s and at
    /// most a minute.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if another run has taken over. Other errors are the same as for [`Cell::update`],
    /// and after those the attempt may count as vanished.
    ///
    /// # Cancel safety
    /// If you drop the future, the attempt may count as vanished.
    pub async fn finish(self, outcome: Outcome) -> Result<(), Error> {
        let Settings { client, name, .. } = &self.settings;
        self.has_failed.store(outcome != Outcome::Succeeded, Relaxed);
        let tick_log = self.patient_tick_log();
        let finish = TickLog::finish(&tick_log, name, self.lease.grant_id(), outcome == Outcome::Succeeded);
        // Also if the client closes meanwhile: a waiter that found no end would do the work again.
        match client.cleaner.before_release(name, finish).await {
            // Later ticks can push a run that overlaps them out of the tick log.
            Err(error)
                if matches!(error.kind(), ErrorKind::Lost(_))
                    && !self.lease.is_exclusive()
                    && self.settings.attempts == 1 =>
            {
                Ok(())
            }
            finished => finished,
        }
    }

    /// Like [`finish`](Self::finish), but also ends the run's record in the job's history.
    ///
    /// If the store does not confirm a success, this logs a warning and the run counts as vanished, so another attempt
    /// may repeat the work.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if the run succeeded after another one had taken over.
    ///
    /// # Cancel safety
    /// If you drop the future, the attempt may count as vanished.
    pub async fn finish_with_record(
        self,
        outcome: Outcome,
        exit_code: Option<u8>,
        mut recording: Recording,
    ) -> Result<(), Error> {
        if outcome == Outcome::Succeeded {
            recording.await_start(&*self.settings.client.clock).await;
        }

        match self.finish(outcome).await {
            Err(error) if outcome != Outcome::Succeeded => tracing::debug!(%error, "the failed run counts as vanished"),
            Err(error) if matches!(error.kind(), ErrorKind::Lost(_)) => {
                recording.finish(Outcome::LeaseLost, exit_code).await;
                return Err(error);
            }
            Err(error) => {
                tracing::warn!("{error}; the work is done, but another attempt may repeat it");
                let reason = "the work was done, but the store did not confirm the success";
                recording.because(Some(reason)).finish(Outcome::Vanished, exit_code).await;
                return Ok(());
            }
            Ok(()) => {}
        }
        recording.finish(outcome, exit_code).await;
        Ok(())
    }

    /// Ends a run that was interrupted because its host is shutting down, and records it as failed.
    ///
    /// Call it before you release the lock. If the job has several attempts, this run does not use one up, and another
    /// host repeats it without a pause. That applies to the first 100 stops of a tick.
    ///
    /// # Cancel safety
    /// If you drop the future, the attempt may count as vanished.
    pub async fn finish_stopped(self, exit_code: Option<u8>, recording: Recording) {
        let ended = if self.settings.attempts > 1 {
            let Settings { client, name, .. } = &self.settings;
            let tick_log = self.patient_tick_log();
            client.cleaner.before_release(name, TickLog::stop(&tick_log, self.lease.grant_id())).await
        } else {
            self.finish(Outcome::Failed).await
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "the stopped run counts as vanished");
        }
        recording.stopped().finish(Outcome::Failed, exit_code).await;
    }

    /// Gives back an attempt whose work has not started, so that it does not count. Call it before you release the
    /// lock.
    ///
    /// The next caller makes the same attempt without a pause, although hosts that have already skipped the tick do not
    /// come back to it.
    ///
    /// # Errors
    /// The same as for [`Cell::update`]. The attempt may then count as vanished.
    ///
    /// # Cancel safety
    /// If you drop the future, the attempt may count as vanished.
    pub async fn give_back(self) -> Result<(), Error> {
        give_back(&self.settings, &self.patient_tick_log(), self.lease.grant_id()).await
    }

    /// Records the start of a run that another process will finish, for use with [`Lease::detach`].
    ///
    /// Any process that has the lease's owner token can then end the run with [`Jobs::finish`] or [`Jobs::give_back`].
    ///
    /// # Cancel safety
    /// If you drop the future, the history may lack this run.
    pub async fn detach(self) {
        let jobs = Jobs { client: self.settings.client.clone() };
        jobs.start_detached(&self.settings.name, &self.lease, self.fence, &self.timing(None), &self.by).await;
    }

    pub(super) fn reporting_to(self, has_failed: Arc<AtomicBool>) -> Self {
        Self { has_failed, ..self }
    }

    fn patient_tick_log(&self) -> Cell<TickLog> {
        let tick_log = &self.settings.tick_log;
        let lasts = self.lease.remaining().unwrap_or(MAX_OUTAGE).min(MAX_OUTAGE);
        tick_log.while_closing().patient_for(tick_log.raw.outage_limit.max(lasts))
    }

    fn timing(&self, crontab: Option<&str>) -> Timing {
        let Self { settings, tick_unix_ms, attempt, .. } = self;
        Timing::Tick {
            schedule: settings.schedule.clone(),
            allowed_delay: settings.allowed_delay,
            tick_unix_ms: *tick_unix_ms,
            attempt: *attempt,
            shown_attempt: self.attempt(),
            crontab: crontab.map(str::to_owned),
        }
    }
}

/// Owns the lease while a call claims an attempt. If it is dropped, the client gives the attempt back in the
/// background, and only then releases the lock. In the other order, the next holder would count the attempt as
/// vanished.
pub(super) struct PendingTurn<'a, P: Purpose, H: Hold> {
    settings: &'a Settings,
    /// `None` after `confirm`, and in `drop`.
    lease: Option<Lease<P, H>>,
    may_be_in_tick_log: AtomicBool,
}

impl<'a, P: Purpose, H: Hold> PendingTurn<'a, P, H> {
    pub(super) fn new(settings: &'a Settings, lease: Lease<P, H>) -> Self {
        Self { settings, lease: Some(lease), may_be_in_tick_log: AtomicBool::new(false) }
    }

    pub(super) fn lease(&self) -> &Lease<P, H> {
        self.lease.as_ref().expect("only methods that consume the pending turn take its lease")
    }

    /// The holder of the lease, without Fencepost's own labels.
    pub(super) fn claimant(&self) -> Claimant {
        let mut by = self.lease().state().claim.claimant.without_process();
        by.labels.retain(|(key, _)| !key.starts_with("fencepost."));
        by
    }

    /// Notes that the call is about to write its attempt into the tick log. Returns the grant for that entry.
    pub(super) fn announce_write(&self) -> GrantId {
        self.may_be_in_tick_log.store(true, Relaxed);
        GrantId::of_owner(self.lease().owner())
    }

    /// From now on the attempt counts.
    pub(super) fn confirm(mut self, tick_unix_ms: u64, attempt: AttemptNumber) -> (Lease<P, H>, TickTurn) {
        let by = self.claimant();
        let lease = self.lease.take().expect("a pending turn has its lease");
        let settings = self.settings.clone();
        let turn = TickTurn {
            settings,
            tick_unix_ms,
            attempt,
            lease: lease.watcher(),
            fence: lease.issued_fence(),
            by,
            has_failed: Arc::default(),
        };
        (lease, turn)
    }

    /// Like a drop, but waits for the store.
    pub(super) async fn abandon(mut self) -> Result<(), Error> {
        if *self.may_be_in_tick_log.get_mut() {
            give_back(self.settings, &self.settings.tick_log, GrantId::of_owner(self.lease().owner())).await?;
            *self.may_be_in_tick_log.get_mut() = false;
        }
        if let Some(lease) = self.lease.as_mut().filter(|lease| lease.check().is_ok()) {
            let _ = lease.release().await; // if it fails, the drop repeats it
        }
        Ok(())
    }
}

impl<P: Purpose, H: Hold> Drop for PendingTurn<'_, P, H> {
    fn drop(&mut self) {
        let Some(lease) = self.lease.take().filter(|_| self.may_be_in_tick_log.load(Relaxed)) else { return };
        let settings = self.settings.clone();
        self.settings.client.cleaner.run(async move {
            if let Err(error) =
                give_back(&settings, &settings.tick_log.while_closing(), GrantId::of_owner(lease.owner())).await
            {
                tracing::warn!("{error}; an attempt that never started may count as vanished");
            }
            drop(lease);
        });
    }
}

/// A client that closes meanwhile releases the lock only afterwards.
async fn give_back(settings: &Settings, tick_log: &Cell<TickLog>, grant: GrantId) -> Result<(), Error> {
    settings.client.cleaner.before_release(&settings.name, TickLog::give_back(tick_log, grant)).await
}
