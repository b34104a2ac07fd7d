//! Errors as problem documents ([RFC 9457](https://www.rfc-editor.org/rfc/rfc9457)).

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::Path,
    response::{IntoResponse, Response},
};
use fencepost::{
    Error, ErrorKind,
    claim::{Contention, LossReason},
};
use fencepost_core::{error::Operation, secret::masked};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use utoipa::{
    IntoResponses, ToSchema,
    openapi::{self, ContentBuilder, Ref, RefOr},
};

use crate::view::Party;

/// Longer than the path of any field that exists.
const MAX_FIELD_BYTES: usize = 100;
/// Leaves room for a lock's name and the advice about it.
const MAX_DETAIL_BYTES: usize = 1000;

/// Why a request was not carried out.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// Its kind, as a path of this service: `/problems/busy`, `/problems/lost` and others. A program decides by this.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    kind: Box<str>,
    /// The kind in a few words.
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// What happened, how things stand now, and what to do.
    #[schema(value_type = String)]
    detail: Box<str>,
    /// The field or parameter that is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// With `busy`, after a request for several locks: the one that is busy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    lock: Option<Box<str>>,
    /// With `busy`: a holder of the lock, if the store knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<Box<Party>>,
    /// With `busy`: how many clients waited before this one, if the store knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    ahead: Option<u64>,
    /// With `lost`, if it is known: why, such as `expired`, `taken_over` or `deleted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    reason: Option<LossReason>,
}

/// A kind of problem: the last part of its type, its title and its status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kind(&'static str, &'static str, StatusCode);

macro_rules! kinds {
    ($($name:ident = $kind:literal, $title:literal, $status:ident;)*) => {
        $(pub(crate) const $name: Kind = Kind($kind, $title, StatusCode::$status);)*
        /// All kinds.
        pub(crate) const KINDS: &[Kind] = &[$($name),*];
    };
}

kinds! {
    INVALID = "invalid", "The request is not valid", BAD_REQUEST;
    UNAUTHORIZED = "unauthorized", "The request has no valid token", UNAUTHORIZED;
    FORBIDDEN = "forbidden", "The request is not allowed", FORBIDDEN;
    NOT_FOUND = "not-found", "There is no such page", NOT_FOUND;
    METHOD = "method", "The page has no such method", METHOD_NOT_ALLOWED;
    SLOW = "slow", "The body did not arrive in time", REQUEST_TIMEOUT;
    BUSY = "busy", "Another client holds the lock", CONFLICT;
    MISMATCH = "mismatch", "The name is in use for another kind of lock", CONFLICT;
    REPEATED = "repeated", "Another result is stored already", CONFLICT;
    CANCELLED = "cancelled", "The client has cancelled the request", CONFLICT;
    LOST = "lost", "The lease is lost", GONE;
    NOT_KEPT = "not-kept", "The work is done, but its result was not kept", GONE;
    TOO_LARGE = "too-large", "The body is too long", PAYLOAD_TOO_LARGE;
    NOT_JSON = "not-json", "The body is not JSON", UNSUPPORTED_MEDIA_TYPE;
    OTHER_PAYLOAD = "other-payload", "The key belongs to another payload", UNPROCESSABLE_ENTITY;
    UNSUPPORTED = "unsupported", "The store does not have this feature", NOT_IMPLEMENTED;
    STORE = "store", "The store refuses this service", BAD_GATEWAY;
    UNAVAILABLE = "unavailable", "The store does not answer", SERVICE_UNAVAILABLE;
    STOPPING = "stopping", "The service is stopping", SERVICE_UNAVAILABLE;
    NO_LEADER = "no-leader", "Nobody leads, or another one", SERVICE_UNAVAILABLE;
    FULL = "full", "The service has no room for more", SERVICE_UNAVAILABLE;
}

/// Only the probe of `fencepost cron` has this one, so it is not among the service's [`KINDS`].
pub(crate) const REFUSED_JOB: Kind = Kind("refused-job", "The host refuses a job", StatusCode::SERVICE_UNAVAILABLE);

/// All kinds of problems: the `type` of the document, its title and its HTTP status.
pub fn problems() -> impl Iterator<Item = (String, &'static str, u16)> {
    KINDS.iter().map(|Kind(kind, title, status)| (format!("/problems/{kind}"), *title, status.as_u16()))
}

/// Explain a kind of problem
#[utoipa::path(get, path = "/problems/{kind}", tag = "operate",
    params(("kind" = String, Path, description = "The last part of the type")),
    responses(
        (status = 200, description = "What it means", content_type = "text/plain", body = String),
        Problem,
    ))]
pub(crate) async fn explain(Path(kind): Path<String>) -> Result<String, Problem> {
    let found = KINDS.iter().find(|Kind(name, ..)| *name == kind);
    let Kind(_, title, status) = found.ok_or_else(|| Problem::new(NOT_FOUND, "there is no such kind of problem"))?;
    Ok(format!("{title} ({status}). The field `detail` of each problem says more.\n"))
}

impl Problem {
    pub(crate) fn new(Kind(kind, title, status): Kind, detail: impl Into<String>) -> Self {
        let kind = format!("/problems/{kind}").into();
        let detail = masked(&detail.into()).into();
        Self {
            kind,
            title,
            status: status.as_u16(),
            detail,
            field: None,
            lock: None,
            holder: None,
            ahead: None,
            reason: None,
        }
    }

    /// A field or parameter that is wrong. Both texts can repeat the request, so they are shortened.
    pub(crate) fn field(field: impl Into<String>, detail: impl Into<String>) -> Self {
        let field = shortened(&field.into(), MAX_FIELD_BYTES);
        let detail = shortened(&detail.into(), MAX_DETAIL_BYTES);
        let detail = if field.is_empty() { detail } else { format!("{field}: {detail}") };
        Self { field: Some(field).filter(|field| !field.is_empty()), ..Self::new(INVALID, detail) }
    }

    pub(crate) fn busy(name: &str, busy: &Contention) -> Self {
        let by = match &busy.holder {
            Some(holder) => holder.claimant.to_string(),
            None => "another client, or kept for a waiter".into(),
        };
        Self {
            holder: busy.holder.as_ref().map(|holder| Box::new(Party::holding(holder))),
            ahead: busy.ahead,
            ..Self::new(BUSY, format!("{name} is held by {by}; try again later, or wait longer"))
        }
    }

    /// Names the one among several locks that the problem is about.
    pub(crate) fn at_lock(self, name: &str) -> Self {
        Self { lock: Some(name.into()), ..self }
    }

    pub(crate) fn lost(name: &str, why: impl std::fmt::Display) -> Self {
        Self::new(LOST, format!("the lease of {name} is lost: {why}; stop the work that the lock protects"))
    }

    /// Adds the reason of a loss, which the client needs for its metrics.
    pub(crate) fn because(self, reason: LossReason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.kind.strip_prefix("/problems/") == Some(LOST.0)
    }

    pub(crate) fn cancelled() -> Self {
        Self::new(CANCELLED, "the wait is cancelled, and you hold no lock")
    }

    pub(crate) fn stopping() -> Self {
        Self::new(STOPPING, "the service is stopping and grants no locks; try again in a moment")
    }

    /// The kind of problem for an error of the library.
    pub(crate) fn kind_of(error: &Error) -> Kind {
        match error.kind() {
            ErrorKind::InvalidInput => INVALID,
            ErrorKind::Unavailable | ErrorKind::LateGrant => UNAVAILABLE,
            ErrorKind::Mismatch => MISMATCH,
            ErrorKind::Unsupported => UNSUPPORTED,
            ErrorKind::Lost(_) => LOST,
            ErrorKind::Closed => STOPPING,
            _ => STORE,
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let has_password = error.lock().is_some_and(|name| name.refuse_password().is_err());
        let is_about_name = has_password && error.kind() == ErrorKind::InvalidInput;
        let reason = if let ErrorKind::Lost(reason) = error.kind() { Some(reason) } else { None };
        Self {
            field: is_about_name.then(|| "name".to_owned()),
            reason,
            ..Self::new(Self::kind_of(&error), detail_of(&error))
        }
    }
}

/// Leaves out the middle of a long text, since a message ends with what is expected. It masks the text first, because
/// the rest of a URL would no longer show where its password is.
fn shortened(text: &str, max_bytes: usize) -> String {
    let text = masked(text);
    if text.len() <= max_bytes {
        return text.into_owned();
    }
    let start = &text[..text.floor_char_boundary(max_bytes / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - max_bytes / 2)..];
    format!("{start}…{end}")
}

/// An outage concerns the whole store, so its message leaves out the internal name of the cell that was being read.
fn detail_of(error: &Error) -> String {
    let message = error.to_string();
    let is_outage_at_cell = error.kind() == ErrorKind::Unavailable && error.operation() == Operation::Update;
    let cell = error.lock().filter(|_| is_outage_at_cell);
    cell.and_then(|cell| message.strip_prefix(&format!("cell {cell:?}: "))).unwrap_or(&message).to_owned()
}

impl IntoResponses for Problem {
    fn responses() -> BTreeMap<String, RefOr<openapi::Response>> {
        let of = |description| {
            let document = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
            openapi::ResponseBuilder::new()
                .description(description)
                .content("application/problem+json", document)
                .build()
        };
        let all =
            [("4XX", of("The request was refused")), ("5XX", of("The service or its store cannot carry it out now"))];
        all.map(|(status, response)| (status.to_owned(), response.into())).into()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let mut response = (status, Json(self)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        match status {
            StatusCode::SERVICE_UNAVAILABLE => drop(headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"))),
            StatusCode::UNAUTHORIZED => {
                drop(headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")))
            }
            _ => {}
        }
        response
    }
}
