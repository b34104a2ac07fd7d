//! Completes the history of a scheduled job from its tick log.
//!
//! # Design
//!
//! **The tick log decides whether a tick has succeeded.** A run writes its end there first, and then into the history.
//! Its host can die between the two. So readers complete the history from the tick log, and the next run stores the
//! result.

use fencepost_core::{
    clock::wall_unix_ms,
    error::{Error, ErrorKind},
    name::LockName,
};

use super::{Job, Jobs, Outcome, Run, TickLog};
use crate::cell::Edit;

impl Jobs {
    /// Adds what only the tick log has: the successes of vanished runs, the pause, the attempts that are left
    /// and the highest tick.
    pub(super) async fn add_from_tick_log(&self, name: &LockName, job: &mut Job) -> Result<(), Error> {
        let has_vanished = |run: &Run| run.outcome == Outcome::Vanished && run.tick_unix_ms.is_some();
        if job.schedule.is_none() && !job.runs.iter().any(has_vanished) {
            return Ok(());
        }
        let tick_log = match self.tick_log(name).await {
            // One damaged tick log must not hide all jobs. Its job cannot run, and becomes overdue.
            Err(error) if error.kind() == ErrorKind::Corrupt => return Ok(()),
            found => found?,
        };
        job.take_successes(&tick_log, has_vanished);
        job.pause = tick_log.pause();
        job.attempts_left = tick_log.attempts_left(wall_unix_ms(&*self.client.clock));
        job.highest_tick_unix_ms = tick_log.highest_tick();
        job.previous_schedule = tick_log.previous_schedule();
        Ok(())
    }

    /// Stores the successes of the runs before `current`, before the tick log drops their ticks.
    pub(super) async fn store_successes(&self, name: &LockName, mut job: Job, current: &Run) -> Result<(), Error> {
        let is_open = |run: &Run| {
            matches!(run.outcome, Outcome::Running | Outcome::Vanished)
                && run.tick_unix_ms.is_some()
                && run.tick_unix_ms < current.tick_unix_ms
        };
        if !job.runs.iter().any(is_open) {
            return Ok(());
        }
        let tick_log = self.tick_log(name).await?;
        if !job.take_successes(&tick_log, is_open) {
            return Ok(());
        }
        let complete = |job: Option<Job>| {
            let Some(mut job) = job else { return Edit::Leave };
            if job.take_successes(&tick_log, is_open) { Edit::Write(job) } else { Edit::Leave }
        };
        self.record(name)?.update(complete).await?.settled("the record of the job")
    }

    pub(super) async fn tick_log(&self, name: &LockName) -> Result<TickLog, Error> {
        Ok(TickLog::cell(&self.client, name)?.read().await?.unwrap_or_default())
    }
}

impl Job {
    /// Returns whether a run has changed.
    fn take_successes(&mut self, tick_log: &TickLog, is_open: impl Fn(&Run) -> bool) -> bool {
        let succeeded = |run: &Run| {
            let ended_unix_ms = Some(tick_log.success_of(run.grant)?.max(run.started_unix_ms));
            Some(Run { outcome: Outcome::Succeeded, ended_unix_ms, reason: None, ..run.clone() })
        };
        let completed: Vec<_> = self.runs.iter().filter(|run| is_open(run)).filter_map(succeeded).collect();
        // The latest possible time orders the runs by tick, whatever this reader's clock says.
        completed.iter().for_each(|run| self.add(run, u64::MAX));
        !completed.is_empty()
    }
}
