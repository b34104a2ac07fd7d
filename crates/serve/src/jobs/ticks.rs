//! Scheduled jobs for clients that have their own timer. A client asks `next` how long to sleep, and then calls
//! `begin`, which grants a detached lease if the tick needs a run. `finish` records the outcome and releases the lease.

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State};
use fencepost::{
    Efficiency, Error, ErrorKind, Lease, LockName,
    claim::Holding,
    clock::{self, wall_unix_ms},
    jobs::{MAX_ERROR_CHARS, Outcome, RETURNED_AFTER_STOP, STOPPED, WorkError, is_refusal},
    lock::{AnyMode, Owner},
    scheduler::{DEFAULT_RETRY_PAUSE, LatestTick, MAX_ATTEMPTS, Schedule, Scheduled, TickBegun, TickTurn},
};
use fencepost_core::presence::Presence;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{RefOr, Schema},
};

use super::timer::{Step, Timer};
use crate::{
    app::App,
    caller::Caller,
    hold::Request,
    input::{self, Body, Name, Named, Span, Taking},
    leases::Granted,
    problem::Problem,
};

/// How long `next` waits for the store to end the alarm about a refusal.
const END_REFUSAL_WITHIN: Duration = Duration::from_secs(2);

/// A call by a timer.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BeginTick {
    /// The timer's cron expression, or several with `;` between them.
    #[schema(example = "0 3 * * *", max_length = 512)]
    schedule: String,
    /// The time zone of the schedule. The default is UTC.
    #[schema(example = "Europe/Berlin")]
    time_zone: Option<String>,
    /// In place of `time_zone`: the zone of your host, if nobody has chosen one for the job. You get no tick if the job
    /// has a zone in which the schedule has other ticks.
    #[schema(example = "Europe/Berlin")]
    local_time_zone: Option<String>,
    /// Set it when your timer starts. The request then fails, instead of warning, if Spring or Quartz would read the
    /// schedule differently, or if the job does not accept your `local_time_zone`.
    strict: Option<bool>,
    /// How many runs a tick may have, if runs fail or vanish. The default is 1.
    #[schema(minimum = 1, maximum = 100)]
    attempts: Option<u32>,
    /// The time between two runs of a tick. It counts for `max_hold`. The default is 10s.
    retry_pause: Option<Span>,
    /// How late a run may start before the job counts as overdue. The default is 5m, or half the time between two
    /// ticks.
    allowed_delay: Option<Span>,
    /// How long the lease lasts without a renewal: 10 ms to 365 days. The default is 30s.
    ttl: Option<Span>,
    /// How long to wait for the lock while the tick may need a run. The default is until the next tick.
    wait: Option<Span>,
    /// The longest time that the lock may be held, with all renewals: at least 10 ms.
    max_hold: Option<Span>,
    /// Who runs the job, for people who look at the locks. The default is the client's address.
    client: Option<String>,
    /// For `next`: what your timer remembers. The answer then has a `step`.
    timer: Option<Timer>,
    /// For `begin`: the tick that the `step` named. With it, a late call is never taken for an early one.
    tick_unix_ms: Option<u64>,
}

/// Whether to run the job. If it is due, the answer also has the fields of a lease.
#[derive(Debug, Default, Serialize, ToSchema)]
struct Verdict {
    /// Whether you run the job now.
    due: bool,
    /// The tick of this call, in milliseconds since 1970.
    tick_unix_ms: u64,
    /// The tick after it.
    next_tick_unix_ms: Option<u64>,
    /// If it is due: which run of the tick this is, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    /// If it is due: for how many milliseconds another attempt would repeat the run if a shutdown stopped it.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeatable_for_ms: Option<u64>,
    /// If it is due: how many characters of `error_text` are worth sending to `finish`. A service that omits this field
    /// refuses `error_type` and `error_text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_error_chars: Option<usize>,
    /// If it is not due: `succeeded`, `running`, `failed`, `superseded`, `paused` or `other_time_zone`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// The reason, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    /// A warning about the schedule, or that another host's schedule, time zone or clock differs. Log it.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Either answer of `begin`. Generators of clients need one type for all successes of an operation.
#[derive(Debug, Serialize)]
pub(crate) struct BeginReply {
    #[serde(flatten)]
    verdict: Verdict,
    #[serde(flatten)]
    lease: Option<Granted>,
}

impl ToSchema for BeginReply {}

impl PartialSchema for BeginReply {
    fn schema() -> RefOr<Schema> {
        let mut both = Verdict::schema();
        if let (RefOr::T(Schema::Object(both)), RefOr::T(Schema::Object(lease))) = (&mut both, Granted::schema()) {
            both.properties.extend(lease.properties);
        }
        both
    }
}

/// The end of a run.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FinishTick {
    /// The owner token that `begin` returned.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    owner: Owner,
    /// How the run ended. With `not_started`, the attempt does not count. `stopped` and `returned_after_stop` are
    /// failures by the client's own shutdown, which count only if the job has one attempt.
    #[schema(inline)]
    outcome: Ended,
    /// An exit code, for the history.
    #[schema(maximum = 255)]
    exit_code: Option<u8>,
    /// With `failed`: the type of the work's exception, for the history.
    error_type: Option<String>,
    /// With `error_type`: the exception's text. Every client of the store can read it.
    error_text: Option<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Ended {
    Succeeded,
    Failed,
    NotStarted,
    Stopped,
    ReturnedAfterStop,
}

/// The next tick of a schedule.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NextTick {
    /// If you have sent `timer`: what to do. Of the other fields, you then need only `missed` and `warning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<Step>,
    /// Its time, in milliseconds since 1970.
    tick_unix_ms: u64,
    /// The time until then, by the service's clock.
    remaining_ms: u64,
    /// Whether the latest tick has begun, has no success and has attempts left. If so, call `begin` now.
    joinable: bool,
    /// If it is true, and you have started after the latest tick and not asked for it: call `begin` now.
    #[serde(skip_serializing_if = "Option::is_none")]
    catch_up: Option<bool>,
    /// If you have started after the latest tick: a warning that no host has begun it in time. Log it.
    #[serde(skip_serializing_if = "Option::is_none")]
    missed: Option<String>,
    /// If the latest tick may still become joinable, or the job has not run on this schedule yet: ask again after this
    /// time, which is below `remaining_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    recheck_ms: Option<u64>,
    /// The latest tick, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    latest_tick_unix_ms: Option<u64>,
    /// The time since then, by the service's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    elapsed_ms: Option<u64>,
    /// A warning about the schedule. Log it.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Ask when to call `begin`
///
/// For clients without a timer that reads schedules. It checks the fields as `begin` does, and adds a new job to the
/// list of jobs. An existing job gets another schedule only while you keep asking as the answers say, so one request
/// is a harmless preview. It also answers while the store is unreachable.
#[utoipa::path(post, path = "/v1/jobs/{name}/next", tag = "once", request_body = BeginTick,
    params(Named),
    responses(
        (status = 200, description = "The next tick", body = NextTick),
        Problem,
    ))]
pub(crate) async fn next_tick(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(begin): Body<BeginTick>,
) -> Result<Json<NextTick>, Problem> {
    let schedule = begin.schedule()?;
    let job = begin.job(&app, &name, schedule.clone())?;
    input::ttl(begin.ttl)?;
    let timer = begin.timer.map(|timer| timer.at(wall_unix_ms(&**app.locks.clock())));
    let (outlook, refusal) = match job.outlook().await {
        Ok(outlook) => (Some(outlook), None),
        Err(error) => (None, Some(begin.tolerate(error)?)),
    };
    if begin.is_strict() && begin.time_zone.is_some() {
        // If this fails, the alarm ends by itself.
        clock::within(&**app.locks.clock(), END_REFUSAL_WITHIN, app.locks.jobs().end_refusal(&name)).await;
    }

    let now = wall_unix_ms(&**app.locks.clock());
    let tick = schedule.next_tick(now).ok_or_else(|| Problem::field("schedule", "it has no further tick"))?;
    let (step, missed) = match timer {
        Some(timer) => job.step_of(&timer, outlook.as_ref()).map(|(step, missed)| (Some(step.into()), missed))?,
        None => (None, outlook.as_ref().and_then(|outlook| outlook.missed.clone())),
    };
    let (state, catch_up) = outlook.map_or((LatestTick::Over, false), |outlook| (outlook.latest, outlook.catch_up));
    let remaining_ms = tick.saturating_sub(now);
    let recheck_ms = if let LatestTick::Undecided(pause) = state { Some(pause.as_millis() as u64) } else { None };
    let latest = schedule.latest_tick(now);

    Ok(Json(NextTick {
        step,
        tick_unix_ms: tick,
        remaining_ms,
        joinable: state == LatestTick::Joinable,
        catch_up: catch_up.then_some(true),
        missed,
        recheck_ms: recheck_ms.filter(|recheck_ms| *recheck_ms < remaining_ms),
        latest_tick_unix_ms: latest,
        elapsed_ms: latest.map(|latest| now.saturating_sub(latest)),
        warning: in_one_text(refusal.into_iter().chain(schedule.warnings(now))),
    }))
}

fn in_one_text(warnings: impl IntoIterator<Item = String>) -> Option<String> {
    warnings.into_iter().reduce(|all, next| format!("{all}. {next}"))
}

/// Begin the run of a schedule's latest tick
///
/// 201: run the job, renew the lease at `/v1/locks/{name}/renew`, and call `finish`. 200: the tick needs no run. A call
/// up to 10 s before a tick waits for that tick.
#[utoipa::path(post, path = "/v1/jobs/{name}/begin", tag = "once", request_body = BeginTick,
    params(Named),
    responses(
        (status = 200, description = "Not due", body = BeginReply),
        (status = 201, description = "Yours to run", body = BeginReply),
        Problem,
    ))]
pub(crate) async fn begin_tick(
    Caller { app, name, access, peer }: Caller,
    Body(begin): Body<BeginTick>,
) -> Result<(StatusCode, Json<BeginReply>), Problem> {
    app.has_room()?;
    let schedule = begin.schedule()?;
    let job = begin.job(&app, &name, schedule.clone())?;
    let taking = Taking { ttl: begin.ttl, max_hold: begin.max_hold, client: begin.client.clone(), ..Taking::default() };
    let mut request = Request::new(name, &taking, &peer, access)?;
    let ttl = request.detach(&app);
    let call = app.stopping.unless_begun(job.call_for(begin.tick_unix_ms)).await?;
    let beginning = async {
        match call.begin(|wait| request.of(&app, wait).standing_by().attempt()).await {
            Ok(begun) => Ok(Ok(begun)),
            Err(error) => begin.tolerate(error).map(Err),
        }
    };
    let begun = app.stopping.unless_begun(beginning).await?;
    let verdict = Verdict {
        tick_unix_ms: call.tick_unix_ms(),
        next_tick_unix_ms: schedule.next_tick(call.tick_unix_ms()),
        warning: in_one_text(
            call.warning().map(str::to_owned).into_iter().chain(schedule.warnings(call.tick_unix_ms())),
        ),
        ..Verdict::default()
    };

    match begun {
        Ok(TickBegun::Ours { lease, turn, .. }) => {
            let repeatable_for_ms = Some(turn.repeatable_for().as_millis() as u64);
            let verdict = Verdict {
                due: true,
                attempt: Some(turn.attempt()),
                repeatable_for_ms,
                max_error_chars: Some(MAX_ERROR_CHARS),
                ..verdict
            };
            let lease = Some(hand_over(app, lease, *turn, ttl).await?);
            Ok((StatusCode::CREATED, Json(BeginReply { verdict, lease })))
        }
        Ok(TickBegun::Skipped(skipped)) => {
            let verdict =
                Verdict { reason: Some(skipped.reason.as_str()), detail: Some(skipped.to_string()), ..verdict };
            Ok((StatusCode::OK, Json(BeginReply { verdict, lease: None })))
        }
        Ok(TickBegun::Busy { contention, .. }) => Err(Problem::busy(request.name.as_str(), &contention)),
        Err(refusal) => {
            let detail = Some(refusal);
            let verdict = Verdict { reason: Some("other_time_zone"), warning: detail.clone(), detail, ..verdict };
            Ok((StatusCode::OK, Json(BeginReply { verdict, lease: None })))
        }
    }
}

/// Leaves the run to the client. If that fails, or the client cancels the request first, the attempt does not count.
async fn hand_over(
    app: Arc<App>,
    lease: Lease<Efficiency, AnyMode>,
    turn: TickTurn,
    ttl: Duration,
) -> Result<Granted, Problem> {
    let name = lease.name().clone();
    let owner = *lease.owner();
    // In a task, so that a cancellation cannot release the lock before the attempt is given back.
    let handing_over = tokio::spawn(async move {
        turn.detach().await;
        let granted = app.hand_over(lease, ttl).await;
        // Dropping this guard gives the attempt back. If the request is gone, it is dropped with the task's result.
        let undelivered = Presence::until(move || drop(tokio::spawn(give_back(app, name, owner))));
        (granted, undelivered)
    });

    let (granted, undelivered) = handing_over.await.map_err(|_| Problem::stopping())?;
    let granted = granted?;
    undelivered.stay();
    Ok(granted)
}

/// Ends a run that no client knows of, so nobody would repeat this after an error.
async fn give_back(app: Arc<App>, name: LockName, owner: Owner) {
    if end_run(app.clone(), name.clone(), owner, Ended::NotStarted, None, None).await.is_err() {
        app.release_in_background(&Holding::exclusive(name, owner));
    }
}

/// Record the end of a run, and release its lock
///
/// You can repeat the request. A run that never finishes has vanished, and counts as an attempt.
#[utoipa::path(post, path = "/v1/jobs/{name}/finish", tag = "once", request_body = FinishTick,
    params(Named),
    responses(
        (status = 204, description = "Recorded"),
        Problem,
    ))]
pub(crate) async fn finish_tick(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(FinishTick { owner, outcome, exit_code, error_type, error_text }): Body<FinishTick>,
) -> Result<StatusCode, Problem> {
    let error = error_type.map(|error_type| WorkError::new(&error_type, error_text.as_deref()));
    app.record(end_run(app.clone(), name, owner, outcome, exit_code, error)).await??;
    Ok(StatusCode::NO_CONTENT)
}

async fn end_run(
    app: Arc<App>,
    name: LockName,
    owner: Owner,
    ended: Ended,
    exit_code: Option<u8>,
    error: Option<WorkError>,
) -> Result<(), Error> {
    let jobs = app.locks.jobs();
    let recorded = match ended {
        Ended::Succeeded => jobs.finish(name.as_str(), &owner, Outcome::Succeeded, exit_code).await,
        Ended::Failed => jobs.finish_with_error(&name, &owner, Outcome::Failed, exit_code, error).await,
        Ended::Stopped => jobs.finish_stopped(&name, &owner, exit_code, STOPPED).await,
        Ended::ReturnedAfterStop => jobs.finish_stopped(&name, &owner, exit_code, RETURNED_AFTER_STOP).await,
        Ended::NotStarted => jobs.give_back(name.as_str(), &owner).await,
    };

    // After any other error, the client repeats the request, and must keep its lock until then.
    if recorded.as_ref().err().is_none_or(|error| matches!(error.kind(), ErrorKind::Lost(_))) {
        // The outcome stands even if the release fails or finds the lease gone. `release` adds a loss to the metrics.
        let holding = Holding::exclusive(name, owner);
        if app.release_holding(&holding).await.is_err_and(|problem| !problem.is_lost()) {
            app.release_in_background(&holding);
        }
    }
    recorded
}

impl BeginTick {
    fn schedule(&self) -> Result<Schedule, Problem> {
        let wrong = |field| move |error: Error| Problem::field(field, error.to_string());
        let in_utc = Schedule::lenient(&self.schedule, "UTC").map_err(wrong("schedule"))?;
        let schedule = match (&self.time_zone, &self.local_time_zone) {
            (Some(zone), _) => Schedule::lenient(&self.schedule, zone).map_err(wrong("time_zone"))?,
            (None, Some(zone)) => Schedule::in_implied_zone(&self.schedule, zone).map_err(wrong("local_time_zone"))?,
            (None, None) => in_utc,
        };
        if self.is_strict() { schedule.unambiguous().map_err(wrong("schedule")) } else { Ok(schedule) }
    }

    fn is_strict(&self) -> bool {
        self.strict == Some(true)
    }

    /// Turns the refusal of a timer that is already running into a warning, since an error would end its program.
    fn tolerate(&self, error: Error) -> Result<String, Error> {
        if is_refusal(&error) && !self.is_strict() { Ok(error.to_string()) } else { Err(error) }
    }

    fn job(&self, app: &App, name: &LockName, schedule: Schedule) -> Result<Scheduled<Efficiency>, Problem> {
        let attempts = self.attempts.unwrap_or(1);
        if !(1..=MAX_ATTEMPTS).contains(&attempts) {
            return Err(Problem::field("attempts", format!("write 1 to {MAX_ATTEMPTS}")));
        }
        let pause = self.retry_pause.map_or(DEFAULT_RETRY_PAUSE, Duration::from);
        let job = app.locks.on_schedule(name.as_str(), schedule)?.attempts(attempts).retry_pause(pause);
        let job = self.allowed_delay.map(Duration::from).into_iter().fold(job, Scheduled::allowed_delay);
        let job = self.wait.into_iter().fold(job, |job, wait| job.wait(Duration::from(wait)));
        Ok(input::max_hold(self.max_hold)?.into_iter().fold(job, Scheduled::max_hold))
    }
}
