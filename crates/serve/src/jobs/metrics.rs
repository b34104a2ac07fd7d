//! Jobs as gauges for Prometheus.
//!
//! # Design
//!
//! **Each scrape reads the store.** So a forgotten job leaves at once, and a token sees only its own names. Rejected:
//! gauges in the process's recorder, which keeps each series for ever, and shows it to every token.

use std::time::Duration;

use fencepost::{
    Error,
    clock::{self, Clock},
    jobs::{Health, Job, Jobs, Outcome},
};
use futures_util::future::try_join;

use crate::{app::App, auth::Access, name_labels::NameLabels};

/// Half of Prometheus's default timeout, so that it gets the other metrics while the store is unreachable.
pub(crate) const READ_WITHIN: Duration = Duration::from_secs(5);
pub(crate) const CONTENT_TYPE: (&str, &str) = ("content-type", "text/plain; version=0.0.4; charset=utf-8");

/// The end of a gauge's name, its description, and its value for a job.
type Gauge = (&'static str, &'static str, fn(&Job, &Health<'_>) -> Option<f64>);

const GAUGES: [Gauge; 12] = [
    ("last_start_timestamp_seconds", "When the last run started", |job, _| {
        Some(seconds(job.runs.first()?.started_unix_ms))
    }),
    ("last_success_timestamp_seconds", "When the last success ended, or 0", |job, _| {
        Some(job.last_success.as_ref().and_then(|run| run.ended_unix_ms).map_or(0.0, seconds))
    }),
    ("last_duration_seconds", "How long the last run with a recorded end took", |job, _| {
        job.runs.iter().find_map(|run| run.ended_unix_ms?.checked_sub(run.started_unix_ms)).map(seconds)
    }),
    ("next_due_timestamp_seconds", "When the next run is due", |_, health| health.next_due_unix_ms.map(seconds)),
    ("failed", "Whether the last run that is over did not succeed", |_, health| has(health, "failed")),
    ("overdue", "Whether a run is due and has not started in time", |_, health| has(health, "overdue")),
    ("running_too_long", "Whether a run takes too long", |_, health| has(health, "too_long")),
    ("future_tick", "Whether a wrong clock has used up a later tick", |_, health| has(health, "future_tick")),
    ("conflict", "Whether a host refuses the job, or two crontabs share it", |_, health| has(health, "conflict")),
    ("paused", "Whether the job is paused", |_, health| Some(health.pause.is_some().into())),
    ("running", "How many runs are under way", |job, _| {
        Some(job.runs.iter().filter(|run| run.outcome == Outcome::Running).count() as f64)
    }),
    ("period_seconds", "The period in which the job runs once", |job, _| job.period_ms.map(seconds)),
];

pub(crate) async fn render(app: &App, access: &Access) -> String {
    let clock = &**app.locks.clock();
    let found = clock::within(clock, READ_WITHIN, read(app.locks.jobs(), Some(access))).await;
    to_text(found.and_then(Result::ok), clock)
}

/// The gauges for the result of [`read`], or for a store that has not answered.
pub(crate) fn to_text(found: Option<(Vec<Job>, Vec<String>)>, clock: &dyn Clock) -> String {
    let mut text = header("fencepost_jobs_readable", "Whether the service could read the jobs");
    text += &format!("fencepost_jobs_readable {}\n", u8::from(found.is_some()));
    let (jobs, forgotten) = found.unwrap_or_default();
    let labels = NameLabels::new(jobs.iter().map(|job| &job.name).chain(&forgotten).map(String::as_str));
    let now = clock::wall_unix_ms(clock);
    let jobs: Vec<_> = jobs.iter().map(|job| (job, job.health(now))).collect();
    for (gauge, description, value_of) in GAUGES {
        let values = jobs.iter().filter_map(|(job, health)| Some((labels.of(&job.name), value_of(job, health)?)));
        text += &family(gauge, description, values);
    }
    text + &family(
        "forgotten",
        "1 for a job that somebody has retired",
        forgotten.iter().map(|name| (labels.of(name), 1.0)),
    )
}

/// The jobs, and the names of the retired ones.
pub(crate) async fn read(records: Jobs, access: Option<&Access>) -> Result<(Vec<Job>, Vec<String>), Error> {
    let is_visible = |name: &str| access.is_none_or(|access| access.sees(name));
    let (mut jobs, mut forgotten) = try_join(records.list(), records.forgotten()).await?;
    jobs.retain(|job| is_visible(&job.name));
    forgotten.retain(|name| is_visible(name) && jobs.iter().all(|job| job.name != *name));
    Ok((jobs, forgotten))
}

fn has(health: &Health<'_>, problem: &str) -> Option<f64> {
    Some(health.problems.iter().any(|its| its.as_str() == problem).into())
}

fn family<'a>(gauge: &str, description: &str, values: impl Iterator<Item = (&'a str, f64)>) -> String {
    let gauge = format!("fencepost_job_{gauge}");
    let mut text = header(&gauge, description);
    for (name, value) in values {
        text += &format!("{gauge}{{name=\"{name}\"}} {value}\n");
    }
    text
}

fn header(gauge: &str, description: &str) -> String {
    format!("# HELP {gauge} {description}\n# TYPE {gauge} gauge\n")
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}
