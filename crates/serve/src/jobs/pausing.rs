//! Pauses and resumes a scheduled job, as `fencepost pause-job` and `resume-job` do.

use std::sync::Arc;

use axum::{Json, extract::State};
use fencepost::{breaks::Note, clock};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Pause;
use crate::{
    app::App,
    auth::Access,
    connection::Peer,
    input::{Body, Name, Named, Span},
    problem::Problem,
};

/// For how long a job is paused, and why.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pausing {
    /// How long to pause the job: 10 ms to 365 days. It resumes by itself afterwards.
    #[schema(value_type = Span, required)]
    duration: Option<Span>,
    /// Why you pause the job: one line of up to 500 bytes.
    reason: Option<String>,
}

/// The body of `resume`, which has no fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Resuming {}

/// The outcome of `resume`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Resumed {
    /// Whether the job was paused.
    resumed: bool,
}

/// Pause a scheduled job on all hosts
///
/// The hosts skip its ticks, and it raises no alarm. A run that is in progress finishes, but is not retried. The request
/// replaces any earlier pause, and fails unless the store knows the job's schedule.
#[utoipa::path(post, path = "/v1/jobs/{name}/pause", tag = "watch", request_body = Pausing, params(Named),
    responses((status = 200, description = "The job is paused", body = Pause), Problem))]
pub(crate) async fn pause_job(
    State(app): State<Arc<App>>,
    Name(name): Name,
    peer: Peer,
    access: Access,
    Body(Pausing { duration, reason }): Body<Pausing>,
) -> Result<Json<Pause>, Problem> {
    // Serde's error for a missing `Span` would not name the field.
    let duration =
        duration.ok_or_else(|| Problem::field("duration", r#"say how long to pause the job, such as "4h""#))?;
    Note::new(reason.as_deref()).map_err(|error| Problem::field("reason", error.to_string()))?;
    let by = peer.described(&access);
    let pause = app.locks.jobs().pause_as(Some(&by), name.as_str(), duration.into(), reason.as_deref()).await?;
    let until = clock::instant(pause.until_unix_ms);
    tracing::warn!(target: "fencepost", job = &*name.masked(), by, until, reason, "a client paused a job");
    Ok(Json(Pause::of(&pause)))
}

/// End the pause of a job
///
/// The job continues with its next tick.
#[utoipa::path(post, path = "/v1/jobs/{name}/resume", tag = "watch", params(Named),
    responses((status = 200, description = "The job is not paused any more", body = Resumed), Problem))]
pub(crate) async fn resume_job(
    State(app): State<Arc<App>>,
    Name(name): Name,
    peer: Peer,
    access: Access,
    Body(Resuming {}): Body<Resuming>,
) -> Result<Json<Resumed>, Problem> {
    let by = peer.described(&access);
    let resumed = app.locks.jobs().resume_as(&by, name.as_str()).await?;
    if resumed {
        tracing::warn!(target: "fencepost", job = &*name.masked(), by, "a client resumed a job");
    }
    Ok(Json(Resumed { resumed }))
}
