//! Runs a tick again by hand: chooses the tick, and asks the job's own hosts to run it.
//!
//! # Design
//!
//! **The hosts that have the job run it again.** The work of a library's job is a function, which no command can start.
//! So `fencepost rerun-job` leaves a request in the tick log, and the timers look for one while the job has a tick
//! without a success. Rejected: a call in each language, for which every program would need a second entry point.

use std::time::Duration;

use fencepost_core::{
    clock::{self, instant, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    name::LockName,
};

use super::{Job, Jobs, MAX_RUNS, Outcome, Run, TickLog, recording::millis, tick_log::Rerun};
use crate::grant_id::GrantId;

/// How often the caller reads the store while it waits.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A host gives up recording a run well within this time.
const RECORDED_WITHIN: Duration = Duration::from_secs(20);

impl Jobs {
    /// For `fencepost rerun-job`: asks the job's hosts to run a tick again, and waits for the end of that run. Returns
    /// `None` if no host has begun it `within` that time. `on_request` gets the tick once the request is stored.
    #[doc(hidden)]
    pub async fn rerun(
        &self,
        name: &LockName,
        tick_unix_ms: Option<u64>,
        within: Duration,
        on_request: impl FnOnce(u64),
    ) -> Result<Option<Run>, Error> {
        let job = self.get(name.as_str()).await?;
        let now = wall_unix_ms(&*self.client.clock);
        let rerun = Rerun { until_unix_ms: now.saturating_add(millis(within)), ..job.rerun_of(tick_unix_ms, now)? };
        if job.last_run_of(rerun.tick_unix_ms).is_some_and(|run| run.outcome == Outcome::Running) {
            return Err(refusal(format!("the tick {} of {name:?} is running now", instant(rerun.tick_unix_ms)))
                .advise("wait for its end, or stop it with `fencepost break --no-retry`"));
        }

        let previous = self.store_request(name, rerun).await?;
        on_request(rerun.tick_unix_ms);
        match self.await_start(name, rerun, previous).await? {
            Some(grant) => self.await_end(name, grant).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the grant of the tick's last attempt so far.
    async fn store_request(&self, name: &LockName, rerun: Rerun) -> Result<Option<GrantId>, Error> {
        let cell = TickLog::cell::<TickLog>(&self.client, name)?;
        let mut found = cell.fetch_to_change().await?;
        loop {
            let mut tick_log = found.value.clone().unwrap_or_default();
            let previous = tick_log.admit_rerun(&rerun).map_err(|done| refusal(done.to_string()))?;
            let previous = previous.map(|entry| entry.grant);
            let waiting = tick_log.requested_tick(wall_unix_ms(cell.clock()));
            if let Some(other) = waiting.filter(|other| *other != rerun.tick_unix_ms) {
                return Err(refusal(format!("a request for the tick {} is still waiting for a host", instant(other)))
                    .advise("try again when that one has ended"));
            }

            tick_log.request(rerun);
            match cell.write(&found, &tick_log).await? {
                Ok(_) => return Ok(previous),
                Err(newer) => found = newer,
            }
        }
    }

    /// Returns the grant of the new attempt, or else withdraws the request when it has expired.
    async fn await_start(
        &self,
        name: &LockName,
        rerun: Rerun,
        previous: Option<GrantId>,
    ) -> Result<Option<GrantId>, Error> {
        let cell = TickLog::cell(&self.client, name)?;
        loop {
            let now = wall_unix_ms(cell.clock());
            let is_over = now >= rerun.until_unix_ms;
            let mut begun = None;
            // A host whose clock is behind would still accept the request, so its expiry alone proves nothing.
            let mut check_or_withdraw = |tick_log: &mut TickLog| {
                let last = tick_log.find(rerun.tick_unix_ms).map(|entry| entry.grant);
                begun = last.filter(|grant| Some(*grant) != previous);
                is_over && begun.is_none() && tick_log.end_request(rerun.tick_unix_ms)
            };
            TickLog::edit(&cell, &mut check_or_withdraw).await?;
            if is_over || begun.is_some() {
                return Ok(begun);
            }
            clock::sleep(cell.clock(), LOOK_EVERY).await;
        }
    }

    async fn await_end(&self, name: &LockName, grant: GrantId) -> Result<Run, Error> {
        let clock = &*self.client.clock;
        let began = clock.now();
        loop {
            match self.get(name.as_str()).await?.runs.into_iter().find(|run| run.grant == grant) {
                Some(run) if run.outcome != Outcome::Running => return Ok(run),
                None if clock.now().since(began) > RECORDED_WITHIN => {
                    let message = format!("a host has begun the tick, but the history of {name:?} lacks its run");
                    let error = Error::new(ErrorKind::Unavailable, Operation::Update, message);
                    return Err(error.advise("read the logs of the job's hosts before you try again"));
                }
                _ => clock::sleep(clock, LOOK_EVERY).await,
            }
        }
    }
}

impl Job {
    /// For the CLI and the service: the last tick that has failed since the last success, or else one that was missed.
    #[doc(hidden)]
    pub fn tick_to_rerun(&self, now_unix_ms: u64) -> Option<u64> {
        let since_success = self.runs.iter().take_while(|run| run.outcome != Outcome::Succeeded);
        let mut failures =
            self.alarming_failure(now_unix_ms).into_iter().chain(since_success.filter(|run| run.has_failed()));
        let failed = failures.find_map(|run| run.tick_unix_ms);
        failed.or_else(|| self.tick_without_run(now_unix_ms)).or_else(|| self.missed_tick(now_unix_ms))
    }

    /// Checks that the tick may run again. The default is [`tick_to_rerun`](Self::tick_to_rerun).
    pub(crate) fn rerun_of(&self, tick_unix_ms: Option<u64>, now_unix_ms: u64) -> Result<Rerun, Error> {
        let name = &self.name;
        if self.schedule.is_none() && !self.is_unknown() {
            return Err(
                refusal(format!("{name:?} has no schedule")).advise("run it again with `fencepost run --rerun`")
            );
        }
        if self.schedule.is_none() {
            return Err(refusal(format!("this store and namespace have no scheduled job named {name:?}"))
                .advise("use those of the job's hosts, and check the name with `fencepost jobs`"));
        }
        let usual = self.tick_to_rerun(now_unix_ms);
        let Some(tick) = tick_unix_ms.or(usual) else {
            return Err(refusal(format!("{name:?} has not failed or missed a tick since its last success"))
                .advise("name an earlier tick with --tick, or force a run with `fencepost run --record`"));
        };

        let last = self.last_run_of(tick);
        if last.is_some_and(|run| run.outcome == Outcome::Succeeded) {
            return Err(refusal(format!("the tick {} of {name:?} has already succeeded", instant(tick))));
        }
        let is_on_schedule = self.parsed_schedule().is_some_and(|schedule| schedule.latest_tick(tick) == Some(tick));
        if tick > now_unix_ms || !(is_on_schedule || last.is_some() || Some(tick) == usual) {
            return Err(refusal(format!("{} is not a past tick of {name:?}", instant(tick)))
                .advise("`fencepost jobs --json` shows the job's schedule and the tick of each run"));
        }
        let is_forgotten = self.runs.len() >= MAX_RUNS && self.runs.iter().all(|run| run.started_unix_ms > tick);
        if last.is_none() && is_forgotten {
            tracing::warn!("the history of {name:?} no longer shows whether the tick {} has succeeded", instant(tick));
        }
        let failed = last.filter(|run| run.outcome == Outcome::Failed).map(|run| run.grant);
        Ok(Rerun { tick_unix_ms: tick, failed, until_unix_ms: u64::MAX })
    }

    fn last_run_of(&self, tick_unix_ms: u64) -> Option<&Run> {
        self.runs.iter().chain(&self.last_success).find(|run| run.tick_unix_ms == Some(tick_unix_ms))
    }
}

impl Run {
    fn has_failed(&self) -> bool {
        !matches!(self.outcome, Outcome::Running | Outcome::Succeeded)
    }
}

fn refusal(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Parse, format!("{cause}, so nothing was started")).not_applied()
}
