//! A *trial* is a manual run of a crontab line that no host has loaded. Nobody expects its work yet, so its failure
//! raises no alarm.
//!
//! The job's record stores when the last trial started, and the manual runs up to that time count as trials. Those
//! after a success do not, since another timer may start the job in this way every night.

use fencepost_core::{error::Error, name::LockName};

use super::{Job, Jobs, Run};
use crate::cell::Edit;

impl Jobs {
    /// For `fencepost cron --run`: marks the last run as a trial, if the job has had nothing but trials. A job that
    /// has never succeeded leaves the list, since the corrected line can have another name.
    #[doc(hidden)]
    pub async fn note_trial(&self, name: &LockName) -> Result<(), Error> {
        let mut must_unlist = false;
        let mark = |job: Option<Job>| {
            must_unlist = false;
            let job = job.filter(|job| job.schedule.is_none() && job.runs.iter().skip(1).all(|run| job.is_trial(run)));
            let Some(mut job) = job else { return Edit::Leave };
            job.tried_unix_ms = job.runs.first().map(|run| run.started_unix_ms);
            must_unlist = job.last_success.is_none();
            Edit::Write(job)
        };
        self.record(name)?.update(mark).await?.settled("the record of the job")?;

        if must_unlist {
            self.unlist(name).await?;
        }
        Ok(())
    }
}

impl Job {
    /// For `fencepost jobs`: whether it has had a run that was no trial.
    #[doc(hidden)]
    pub fn has_run(&self) -> bool {
        !self.runs.iter().all(|run| self.is_trial(run))
    }

    pub(super) fn is_trial(&self, run: &Run) -> bool {
        let came_before = |success: &Run| success.id != run.id && success.started_unix_ms <= run.started_unix_ms;
        let is_marked = run.is_untimed && Some(run.started_unix_ms) <= self.tried_unix_ms;
        is_marked && !self.last_success.as_ref().is_some_and(came_before)
    }
}
