//! Runs of a scheduled job that one process begins and another one ends, as services do.

use fencepost_core::{
    claim::Claimant,
    clock::{self, wall_unix_ms},
    error::Error,
    fence::Fence,
    name::LockName,
    owner::Owner,
};

use super::{Job, Jobs, Outcome, Run, TickLog, Timing, WorkError, recording::SAVE_WITHIN};
use crate::{cell::Edit, grant_id::GrantId, lease::LeaseWatcher};

impl Jobs {
    /// Ends a run whose turn was [detached](crate::scheduler::TickTurn::detach), possibly by another process.
    ///
    /// `owner` is the owner token of the run's lease, which you should release afterwards. It is safe to repeat the
    /// call.
    ///
    /// # Errors
    /// The same as for [`TickTurn::finish`](crate::scheduler::TickTurn::finish).
    ///
    /// # Cancel safety
    /// If you drop the future, the run may count as vanished.
    pub async fn finish(
        &self,
        name: &str,
        owner: &Owner,
        outcome: Outcome,
        exit_code: Option<u8>,
    ) -> Result<(), Error> {
        self.finish_with_error(&LockName::new(name)?, owner, outcome, exit_code, None).await
    }

    /// For the service: like [`finish`](Self::finish), and records the error of the work.
    #[doc(hidden)]
    pub async fn finish_with_error(
        &self,
        name: &LockName,
        owner: &Owner,
        outcome: Outcome,
        exit_code: Option<u8>,
        error: Option<WorkError>,
    ) -> Result<(), Error> {
        let grant = GrantId::of_owner(owner);
        let tick_log = TickLog::cell(&self.client, name)?.while_closing();
        TickLog::finish(&tick_log, name, grant, outcome == Outcome::Succeeded).await?;
        self.try_to_save(name, self.save_end(name, grant, outcome, exit_code, error)).await;
        Ok(())
    }

    /// For the service: like [`TickTurn::finish_stopped`](crate::scheduler::TickTurn::finish_stopped) for a detached
    /// turn.
    #[doc(hidden)]
    pub async fn finish_stopped(
        &self,
        name: &LockName,
        owner: &Owner,
        exit_code: Option<u8>,
        reason: &str,
    ) -> Result<(), Error> {
        let grant = GrantId::of_owner(owner);
        let tick_log = TickLog::cell::<TickLog>(&self.client, name)?.while_closing();
        if tick_log.read().await?.is_some_and(|tick_log| tick_log.may_repeat(grant)) {
            TickLog::stop(&tick_log, grant).await?;
        } else {
            TickLog::finish(&tick_log, name, grant, false).await?;
        }
        let error = Some(WorkError::because(reason, None));
        self.try_to_save(name, self.save_end(name, grant, Outcome::Failed, exit_code, error)).await;
        Ok(())
    }

    /// Gives back a [detached](crate::scheduler::TickTurn::detach) turn whose work never started, and removes its run
    /// from the history.
    ///
    /// `owner` is the owner token of the run's lease, which you should release afterwards. It is safe to repeat the
    /// call, and a run that has already ended stays as it is.
    ///
    /// # Errors
    /// The same as for [`TickTurn::give_back`](crate::scheduler::TickTurn::give_back).
    ///
    /// # Cancel safety
    /// If you drop the future, the run may count as vanished.
    pub async fn give_back(&self, name: &str, owner: &Owner) -> Result<(), Error> {
        let name = LockName::new(name)?;
        let grant = GrantId::of_owner(owner);
        let tick_log = TickLog::cell(&self.client, &name)?.while_closing();
        // A request with a wrong name must not create a tick log.
        if tick_log.read().await?.is_none() {
            return Ok(());
        }
        TickLog::give_back(&tick_log, grant).await?;
        let remove = |job: Option<Job>| {
            let Some(mut job) = job else { return Edit::Leave };
            job.runs.retain(|run| run.grant != grant || run.ended_unix_ms.is_some());
            Edit::Write(job)
        };
        let remove_run =
            async { self.record(&name)?.while_closing().update(remove).await?.settled("the record of the job") };
        self.try_to_save(&name, remove_run).await;
        Ok(())
    }

    pub(crate) async fn start_detached(
        &self,
        name: &LockName,
        lease: &LeaseWatcher,
        fence: Option<Fence>,
        timing: &Timing,
        by: &Claimant,
    ) {
        let run = Run { by: by.clone(), ..Run::start(&self.client, lease, fence, timing) };
        self.try_to_save(name, self.save(name, timing, &run)).await;
    }

    async fn save_end(
        &self,
        name: &LockName,
        grant: GrantId,
        outcome: Outcome,
        exit_code: Option<u8>,
        error: Option<WorkError>,
    ) -> Result<(), Error> {
        let runs = self.read(name).await?.runs;
        let Some(run) = runs.into_iter().find(|run| run.grant == grant && run.ended_unix_ms.is_none()) else {
            return Ok(());
        };
        let ended_unix_ms = Some(wall_unix_ms(&*self.client.clock).max(run.started_unix_ms));
        let (reason, stderr) = error.map_or((None, None), |error| (Some(error.reason), error.text));
        self.save(name, &Timing::Unknown, &Run { outcome, exit_code, ended_unix_ms, reason, stderr, ..run }).await
    }

    /// A failure to write the history is a warning, and never reaches the work.
    pub(super) async fn try_to_save(&self, name: &LockName, save: impl Future<Output = Result<(), Error>>) {
        match clock::within(&*self.client.clock, SAVE_WITHIN, save).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::warn!("cannot record this run of {name:?}: {error}"),
            None => tracing::warn!("cannot record this run of {name:?}: no answer within {SAVE_WITHIN:?}"),
        }
    }
}
