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
pub(crate) struct PauseRequest {
    /// How long to pause the job: 10 ms to 365 days. It resumes by itself afterwards.
    #[schema(value_type = Span, required)]
    duration: Option<Span>,
    /// Why you pause the job: one line of up to 500 bytes.
    reason: Option<String>,
}

/// The body of `resume`, which has no fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeRequest {}

/// The outcome of `resume`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ResumeResponse {
    /// Whether the job was paused.
    resumed: bool,
}

/// Pause a scheduled job on all hosts
///
/// The hosts skip its ticks, and it raises no alarm. A run that is in progress finishes, but is not retried. The request
/// replaces any earlier pause, and fails unless the store knows the job's schedule.
#[utoipa::path(post, path = "/v1/jobs/{name}/pause", tag = "watch", request_body = PauseRequest, params(Named),
    responses((status = 200, description = "The job is paused", body = Pause), Problem))]
pub(crate) async fn pause_job(
    State(app): State<Arc<App>>,
    Name(name): Name,
    peer: Peer,
    access: Access,
    Body(PauseRequest { duration, reason }): Body<PauseRequest>,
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
/// The job continues with its next tick. The request fails if the store doesn't know the job.
#[utoipa::path(post, path = "/v1/jobs/{name}/resume", tag = "watch", params(Named),
    responses((status = 200, description = "The job is not paused any more", body = ResumeResponse), Problem))]
pub(crate) async fn resume_job(
    State(app): State<Arc<App>>,
    Name(name): Name,
    peer: Peer,
    access: Access,
    Body(ResumeRequest {}): Body<ResumeRequest>,
) -> Result<Json<ResumeResponse>, Problem> {
    let by = peer.described(&access);
    let resumed = app.locks.jobs().resume_as(&by, name.as_str()).await?;
    if resumed {
        tracing::warn!(target: "fencepost", job = &*name.masked(), by, "a client resumed a job");
    } else if app.locks.jobs().get(name.as_str()).await?.is_unknown() {
        return Err(Problem::field("name", "the store has no scheduled job of this name; check it with GET /v1/jobs"));
    }
    Ok(Json(ResumeResponse { resumed }))
}
