//! A client ends its wait for a detached lease, and learns whether it got the lock.
//!
//! # Design
//!
//! **A cancelled request still gets its answer**: the grant, or the problem `cancelled`. So the client can release a
//! grant that was on its way. Rejected: closing the connection, which loses that grant and leaves the lock held for its
//! TTL.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::{
    app::App,
    input::Body,
    problem::{NOT_FOUND, Problem},
};

/// The header in which a client names its request.
const HEADER: &str = "Fencepost-Request";
/// An id is enough to cancel a request, so nobody may be able to guess it.
const ID_BYTES: std::ops::RangeInclusive<usize> = 16..=64;

/// The request to cancel.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cancel {
    /// The value of its header `Fencepost-Request`.
    request: String,
}

/// Cancel a wait
///
/// Send `take`, `campaign` or `begin` with a random id of 16 to 64 characters in the header `Fencepost-Request`. To
/// cancel it, send this to the same service, and read the answer to the first request: the problem `cancelled`, or a
/// lease that you release. The status is 404 if that request has its answer already, or has not arrived yet.
#[utoipa::path(post, path = "/v1/cancel", tag = "leases", request_body = Cancel,
    responses(
        (status = 204, description = "The request ends now"),
        Problem,
    ))]
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    Body(Cancel { request }): Body<Cancel>,
) -> Result<StatusCode, Problem> {
    app.cancellable.cancel(&request).then_some(StatusCode::NO_CONTENT).ok_or_else(|| {
        Problem::new(NOT_FOUND, "no request with this id is open at this service; read its answer, or try again")
    })
}

/// Drops the work on a request when its client cancels it. That leaves no lock and no waiter behind (C1).
pub(crate) async fn unless_cancelled(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let Some(id) = request.headers().get(HEADER) else { return next.run(request).await };
    let Some(id) = id.to_str().ok().filter(|id| ID_BYTES.contains(&id.len())).map(str::to_owned) else {
        return Problem::field(HEADER, "write 16 to 64 random ASCII characters").into_response();
    };
    let cancelled = app.cancellable.until_cancelled(id);
    tokio::select! {
        biased;
        response = next.run(request) => response,
        () = cancelled => Problem::cancelled().into_response(),
    }
}
