//! What an operator does to a scheduled job on all hosts: pause it, resume it, or prevent further attempts.

use std::time::Duration;

use fencepost_core::{
    clock::wall_unix_ms,
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
    name::LockName,
};

use super::{Jobs, Pause, TickLog};
use crate::breaks::Note;

impl Jobs {
    /// Pauses a scheduled job on all hosts for `span`, measured by this host's clock, for example during maintenance.
    ///
    /// The ticks in that time are skipped, and the call replaces any earlier pause. A run that is in progress ends
    /// normally, but is not retried if it fails.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the store knows no schedule for this job, if `span` is not between
    /// 10 ms and 365 days, or if [`Note::new`] rejects the reason. Other errors are the same as for
    /// [`forget`](Jobs::forget).
    ///
    /// # Cancel safety
    /// If you drop the future, the job may or may not have been paused.
    pub async fn pause(&self, name: &str, span: Duration, reason: Option<&str>) -> Result<Pause, Error> {
        self.pause_as(None, name, span, reason).await
    }

    /// For the service: like [`pause`](Jobs::pause), and records the client that has asked for it.
    #[doc(hidden)]
    pub async fn pause_as(
        &self,
        client: Option<&str>,
        name: &str,
        span: Duration,
        reason: Option<&str>,
    ) -> Result<Pause, Error> {
        let name = LockName::new(name)?;
        let out_of_range = |_| {
            let message = "a pause must last between 10 ms and 365 days, so nothing was paused";
            Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied()
        };
        let span = Ttl::new(span).map_err(out_of_range)?.get();
        let reason = Note::new(reason)?.reason;
        let job = self.get(name.as_str()).await?;
        let now = wall_unix_ms(&*self.client.clock);
        let missed_unix_ms = job.missed_tick(now);
        let Some((schedule, time_zone)) = job.schedule.zip(job.time_zone) else {
            let (cause, advice) = if job.runs.is_empty() {
                (format!("the store has no scheduled job named {name:?}"), "check the name with `fencepost jobs`")
            } else {
                let advice = "a pause holds up neither manual runs nor periods, so stop whatever starts this job";
                (format!("the job {name:?} has runs but no schedule in this store"), advice)
            };
            let message = format!("{cause}, so nothing was paused");
            let error = Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied();
            return Err(error.advise(format!("{advice}, or if the job is new, wait until a host has loaded it")));
        };

        let until_unix_ms = now + span.as_millis() as u64;
        let by = Pause::author(&self.client.claimant, client);
        let pause = Pause { by, reason, until_unix_ms, inherited_from: None, missed_unix_ms, resumed_by: None };
        let mut set = |tick_log: &mut TickLog| {
            tick_log.set_pause(&pause, &schedule, &time_zone);
            true
        };
        TickLog::edit(&TickLog::cell(&self.client, &name)?, &mut set).await?;
        Ok(pause)
    }

    /// Ends a [pause](Jobs::pause) early, and returns whether there was one. The job continues with its next tick.
    ///
    /// # Errors
    /// The same as for [`forget`](Jobs::forget).
    ///
    /// # Cancel safety
    /// If you drop the future, the pause may or may not have ended.
    pub async fn resume(&self, name: &str) -> Result<bool, Error> {
        self.resume_as(&Pause::author(&self.client.claimant, None).to_string(), name).await
    }

    /// For the service: like [`resume`](Jobs::resume), and records `by` in place of this process.
    #[doc(hidden)]
    pub async fn resume_as(&self, by: &str, name: &str) -> Result<bool, Error> {
        let cell = TickLog::cell(&self.client, &LockName::new(name)?)?;
        TickLog::edit(&cell, &mut |tick_log| tick_log.resume(wall_unix_ms(cell.clock()), by)).await
    }

    /// For `fencepost break`: how many more runs the last tick that has begun may have. `None` for an older
    /// entry, which lacks the limit.
    #[doc(hidden)]
    pub async fn attempts_left(&self, name: &LockName) -> Result<Option<u32>, Error> {
        Ok(self.tick_log(name).await?.attempts_left(wall_unix_ms(&*self.client.clock)))
    }

    /// For `fencepost break`: allows no further run of that tick. Returns whether it could have had one.
    #[doc(hidden)]
    pub async fn use_up_attempts(&self, name: &LockName) -> Result<bool, Error> {
        let cell = TickLog::cell(&self.client, name)?;
        TickLog::edit(&cell, &mut |tick_log| tick_log.use_up_attempts(wall_unix_ms(cell.clock()))).await
    }
}
