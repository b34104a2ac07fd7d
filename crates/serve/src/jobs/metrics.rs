//! Jobs as gauges in Prometheus's text format. The library defines the gauges.
//!
//! # Design
//!
//! **Each scrape reads the store.** So a forgotten job leaves at once, and a token sees only its own names. Rejected:
//! gauges in the process's recorder, which keeps each series for ever, and shows it to every token.

use std::time::Duration;

use fencepost::{
    clock::{self, Clock},
    jobs::{GAUGES, Reading},
};

use crate::{app::App, auth::Access, name_labels::NameLabels};

/// Half of Prometheus's default timeout, so that it gets the other metrics while the store is unreachable.
pub(crate) const READ_WITHIN: Duration = Duration::from_secs(5);
pub(crate) const CONTENT_TYPE: (&str, &str) = ("content-type", "text/plain; version=0.0.4; charset=utf-8");

pub(crate) async fn render(app: &App, access: &Access) -> String {
    let clock = &**app.locks.clock();
    let reading = clock::within(clock, READ_WITHIN, app.locks.jobs().read_for_gauges(None)).await;
    let mut reading = reading.and_then(Result::ok);
    if let Some(Reading { jobs, forgotten }) = &mut reading {
        jobs.retain(|job| access.sees(&job.name));
        forgotten.retain(|name| access.sees(name));
    }
    to_text(reading, clock)
}

/// The gauges for a reading, or for a store that has not answered.
pub(crate) fn to_text(reading: Option<Reading>, clock: &dyn Clock) -> String {
    let header = header("fencepost_jobs_readable", "Whether the service could read the jobs");
    let readable = format!("fencepost_jobs_readable {}\n", u8::from(reading.is_some()));
    header + &readable + &of_each_job(&reading.unwrap_or_default(), clock)
}

/// The gauges that have the label `name`.
pub(crate) fn of_each_job(Reading { jobs, forgotten }: &Reading, clock: &dyn Clock) -> String {
    let labels = NameLabels::new(jobs.iter().map(|job| &job.name).chain(forgotten).map(String::as_str));
    let now = clock::wall_unix_ms(clock);
    let jobs: Vec<_> = jobs.iter().map(|job| (job, job.health(now))).collect();
    let mut text = String::new();
    for (gauge, description, value_of) in GAUGES {
        let values = jobs.iter().filter_map(|(job, health)| Some((labels.of(&job.name), value_of(job, health)?)));
        text += &family(gauge, description, values);
    }
    let forgotten = forgotten.iter().map(|name| (labels.of(name), 1.0));
    text + &family("fencepost_job_forgotten", "1 for a job that somebody has retired", forgotten)
}

fn family<'a>(gauge: &str, description: &str, values: impl Iterator<Item = (&'a str, f64)>) -> String {
    let mut text = header(gauge, description);
    for (name, value) in values {
        text += &format!("{gauge}{{name=\"{name}\"}} {value}\n");
    }
    text
}

fn header(gauge: &str, description: &str) -> String {
    format!("# HELP {gauge} {description}\n# TYPE {gauge} gauge\n")
}
