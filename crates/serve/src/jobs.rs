//! The recorded runs of jobs.

pub(crate) mod metrics;
pub(crate) mod pausing;
pub(crate) mod ticks;
mod timer;

use std::sync::Arc;

use axum::{Json, extract::State};
use fencepost::{Error, clock::wall_unix_ms, jobs};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    app::App,
    auth::Access,
    input::{Name, Named},
    problem::Problem,
    view::{Person, if_masked},
};

/// A job with its last runs.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Job {
    /// The name of the job, and of its lock.
    name: String,
    /// `name` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_name: Option<String>,
    /// The period in which it runs once, if it has one.
    period_ms: Option<u64>,
    /// Its cron expression, if it has one.
    schedule: Option<String>,
    /// The time zone of the schedule.
    time_zone: Option<String>,
    /// How late a run may start, if the job has its own limit.
    allowed_delay_ms: Option<u64>,
    /// When its next run is due, in milliseconds since 1970. That can be in the past.
    next_due_unix_ms: Option<u64>,
    /// Any of `failed`, `overdue`, `too_long`, `future_tick` and `conflict`. If you ask for a name that no host has
    /// loaded or run, it is `unknown`.
    problems: Vec<&'static str>,
    /// With the problem `failed`: the run that has failed, which need not be the newest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed_run: Option<Run>,
    /// How many more runs its last tick may have, if that is known. They need a host that waits for the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempts_left: Option<u32>,
    /// The path of the crontab from which `fencepost cron` ran its last tick, on that run's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    crontab: Option<String>,
    /// How the CLI has started it, if it is a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<Origin>,
    /// The namespace of this service, in which a command has to run the job again.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// The tick that `fencepost rerun-job` would run: the one that has failed or was missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    tick_to_rerun_unix_ms: Option<u64>,
    /// With the problem `conflict`: how its hosts disagree, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<String>,
    /// Its pause, while that lasts.
    pause: Option<Pause>,
    /// Who has ended its last pause early.
    #[serde(skip_serializing_if = "Option::is_none")]
    resumed: Option<Resumption>,
    /// The job that was paused, if `fencepost cron` has taken this one for an edit of it and copied the pause.
    pause_inherited_from: Option<String>,
    /// The same with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_pause_inherited_from: Option<String>,
    /// Whether a running `fencepost cron` has it in its crontab, as a line without `--name`.
    unnamed_in_crontab: bool,
    /// The job that has taken its place, because its crontab line was edited.
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced_by: Option<String>,
    /// The same with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_replaced_by: Option<String>,
    /// Its last 20 runs and all older ones that are running, the newest first.
    runs: Vec<Run>,
    /// The last run that succeeded, however long ago.
    last_success: Option<Run>,
}

/// The `fencepost` process that has started a job. Any client of the store can write these fields.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Origin {
    /// `cron` or `run`.
    subcommand: String,
    /// Its working directory.
    directory: Option<String>,
    /// Its flags that affect how the job runs.
    flags: Vec<String>,
}

/// Who has paused a job, why, and until when.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Pause {
    #[serde(flatten)]
    who: Person,
    /// Why the job is paused.
    reason: Option<String>,
    /// `reason` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_reason: Option<String>,
    /// When the pause ends, in milliseconds since 1970.
    until_unix_ms: u64,
}

/// Who has resumed a job, and when.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Resumption {
    /// A process, or a client of a service.
    by: String,
    /// `by` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_by: Option<String>,
    /// When, in milliseconds since 1970.
    at_unix_ms: u64,
}

/// One run of a job.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Run {
    #[serde(flatten)]
    who: Person,
    /// `running`, `succeeded`, `failed`, `lease_lost` or `vanished`.
    outcome: &'static str,
    /// When it started, in milliseconds since 1970.
    started_unix_ms: u64,
    /// When it ended.
    ended_unix_ms: Option<u64>,
    /// Why it was stopped, or another note.
    reason: Option<String>,
    /// `reason` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_reason: Option<String>,
    /// The last lines of its stderr, or the text of its error, if it has failed and kept that.
    stderr: Option<String>,
    /// Whether it would have kept its stderr, but wrote nothing there.
    stderr_empty: bool,
    /// Whether somebody has asked for this run of its tick by hand.
    rerun: bool,
    /// `stderr` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_stderr: Option<String>,
    /// The tick of the schedule that it belongs to, in milliseconds since 1970.
    tick_unix_ms: Option<u64>,
    /// Which run of that tick it is, from 1.
    attempt: Option<u32>,
    /// The exit code, for a command.
    exit_code: Option<u8>,
    /// The fence of its lease, if the store issues fences.
    fence: Option<u64>,
    /// The same as a decimal string.
    fence_str: Option<String>,
}

/// List all jobs with their last runs
#[utoipa::path(get, path = "/v1/jobs", tag = "watch",
    responses((status = 200, description = "All jobs, sorted by name", body = Vec<Job>), Problem))]
pub(crate) async fn list_jobs(State(app): State<Arc<App>>, access: Access) -> Result<Json<Vec<Job>>, Problem> {
    Ok(Json(visible(&app, &access).await?.into_iter().map(|job| Job::of(job, &app)).collect()))
}

/// Show the last runs of a job
#[utoipa::path(get, path = "/v1/jobs/{name}", tag = "watch", params(Named),
    responses((status = 200, description = "The job, with the problem `unknown` if there is none", body = Job), Problem))]
pub(crate) async fn show_job(State(app): State<Arc<App>>, Name(name): Name) -> Result<Json<Job>, Problem> {
    let record = app.locks.jobs().get(name.as_str()).await?;
    // A monitor with a typo in the name would otherwise stay green for ever. A failed trial is no sign of a job either.
    let is_unknown = record.schedule.is_none() && !record.has_run() && record.last_success.is_none();
    let mut job = Job::of(record, &app);
    job.problems.extend(is_unknown.then_some("unknown"));
    Ok(Json(job))
}

async fn visible(app: &App, access: &Access) -> Result<Vec<jobs::Job>, Error> {
    Ok(app.locks.jobs().list().await?.into_iter().filter(|job| access.sees(&job.name)).collect())
}

impl Job {
    fn of(job: jobs::Job, app: &App) -> Self {
        let now = wall_unix_ms(&**app.locks.clock());
        let health = job.health(now);
        Self {
            conflict: job.conflict(now).filter(|_| health.pause.is_none()),
            next_due_unix_ms: health.next_due_unix_ms,
            problems: health.problems.iter().map(|problem| problem.as_str()).collect(),
            failed_run: health.problems.iter().find_map(|problem| match *problem {
                jobs::Problem::Failed(run) => Some(run.clone().into()),
                _ => None,
            }),
            attempts_left: job.attempts_left,
            pause: health.pause.map(Pause::of),
            resumed: job.resumed().map(|(by, at_unix_ms)| Resumption {
                by: by.to_owned(),
                masked_by: if_masked(by),
                at_unix_ms,
            }),
            pause_inherited_from: health.pause.and_then(|pause| pause.inherited_from.clone()),
            masked_pause_inherited_from: health.pause.and_then(|pause| if_masked(pause.inherited_from.as_ref()?)),
            unnamed_in_crontab: job.is_in_a_crontab(now),
            replaced_by: job.successor().map(str::to_owned),
            masked_replaced_by: job.successor().and_then(if_masked),
            tick_to_rerun_unix_ms: job.tick_to_rerun(now),
            namespace: app.config.namespace.clone(),
            origin: job.origin.map(|jobs::Origin { subcommand, directory, flags }| Origin {
                subcommand,
                directory,
                flags,
            }),
            masked_name: if_masked(&job.name),
            name: job.name,
            crontab: job.crontab,
            period_ms: job.period_ms,
            schedule: job.schedule,
            time_zone: job.time_zone,
            allowed_delay_ms: job.allowed_delay_ms,
            runs: job.runs.into_iter().map(Run::from).collect(),
            last_success: job.last_success.map(Run::from),
        }
    }
}

impl Pause {
    fn of(pause: &jobs::Pause) -> Self {
        Self {
            who: Person::of(&pause.by),
            reason: pause.reason.clone(),
            masked_reason: pause.reason.as_deref().and_then(if_masked),
            until_unix_ms: pause.until_unix_ms,
        }
    }
}

impl From<jobs::Run> for Run {
    fn from(run: jobs::Run) -> Self {
        Self {
            who: Person::of(&run.by),
            outcome: run.outcome.as_str(),
            started_unix_ms: run.started_unix_ms,
            ended_unix_ms: run.ended_unix_ms,
            masked_reason: run.reason.as_deref().and_then(if_masked),
            reason: run.reason,
            masked_stderr: run.stderr.as_deref().and_then(if_masked),
            stderr: run.stderr,
            stderr_empty: run.is_stderr_empty,
            rerun: run.is_rerun,
            tick_unix_ms: run.tick_unix_ms,
            attempt: run.attempt,
            exit_code: run.exit_code,
            fence: run.fence.map(u64::from),
            fence_str: run.fence.map(|fence| fence.to_string()),
        }
    }
}
