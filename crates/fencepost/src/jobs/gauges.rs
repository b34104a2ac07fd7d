//! The gauges that the shipped alerts read. The service, `fencepost cron` and the programs of all languages report them
//! from the jobs' records, so they agree whichever host has made a run.

use fencepost_core::error::Error;
use futures_util::future::try_join;

use super::{Health, Job, Jobs, Outcome};

/// For the service: a gauge's name, its description, and its value for a job.
#[doc(hidden)]
pub type Gauge = (&'static str, &'static str, fn(&Job, &Health<'_>) -> Option<f64>);

/// For the service: the gauges that each job has, with the label `name`.
#[doc(hidden)]
pub const GAUGES: [Gauge; 12] = [
    ("fencepost_job_last_start_timestamp_seconds", "When the last run started", |job, _| {
        Some(seconds(job.runs.first()?.started_unix_ms))
    }),
    ("fencepost_job_last_success_timestamp_seconds", "When the last success ended, or 0", |job, _| {
        Some(job.last_success.as_ref().and_then(|run| run.ended_unix_ms).map_or(0.0, seconds))
    }),
    ("fencepost_job_last_duration_seconds", "How long the last run with a recorded end took", |job, _| {
        job.runs.iter().find_map(|run| run.ended_unix_ms?.checked_sub(run.started_unix_ms)).map(seconds)
    }),
    ("fencepost_job_next_due_timestamp_seconds", "When the next run is due", |_, health| {
        health.next_due_unix_ms.map(seconds)
    }),
    ("fencepost_job_failed", "Whether the last run that is over did not succeed", |_, health| has(health, "failed")),
    ("fencepost_job_overdue", "Whether a run is due and has not started in time", |_, health| has(health, "overdue")),
    ("fencepost_job_running_too_long", "Whether a run takes too long", |_, health| has(health, "too_long")),
    ("fencepost_job_future_tick", "Whether a wrong clock has used up a later tick", |_, health| {
        has(health, "future_tick")
    }),
    ("fencepost_job_conflict", "Whether a host refuses the job, or two crontabs share it", |_, health| {
        has(health, "conflict")
    }),
    ("fencepost_job_paused", "Whether the job is paused", |_, health| Some(health.pause.is_some().into())),
    ("fencepost_job_running", "How many runs are under way", |job, _| {
        Some(job.runs.iter().filter(|run| run.outcome == Outcome::Running).count() as f64)
    }),
    ("fencepost_job_period_seconds", "The period in which the job runs once", |job, _| job.period_ms.map(seconds)),
];

/// For the service: what one reading of the store has found for the gauges.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Reading {
    /// The jobs that have a record.
    pub jobs: Vec<Job>,
    /// The names of the retired jobs, which tell them from those whose records are lost.
    pub forgotten: Vec<String>,
}

impl Jobs {
    /// For the service: reads the jobs with these names, or else all jobs.
    #[doc(hidden)]
    pub async fn read_for_gauges(&self, names: Option<&[String]>) -> Result<Reading, Error> {
        let jobs = async {
            let Some(names) = names else { return self.list().await };
            let mut jobs = self.get_all(names).await?;
            jobs.retain(|job| !job.is_unknown());
            Ok(jobs)
        };
        let (jobs, mut forgotten) = try_join(jobs, self.forgotten()).await?;
        forgotten.retain(|name| jobs.iter().all(|job| job.name != *name));
        Ok(Reading { jobs, forgotten })
    }
}

fn has(health: &Health<'_>, problem: &str) -> Option<f64> {
    Some(health.problems.iter().any(|its| its.as_str() == problem).into())
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}
