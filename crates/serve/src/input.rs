//! Parses the names, parameters and bodies of requests. An error names the wrong field.

use std::time::Duration;

use axum::{
    body::Bytes,
    extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Request},
};
use fencepost::{
    LockName, Ttl,
    cell::MAX_CELL_BYTES,
    claim::Mode,
    clock::{self, BootClock},
    lock::Owner,
    semaphore::MAX_PERMITS,
    url::parse_span,
};
use http::{StatusCode, header, request::Parts};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use utoipa::{
    IntoParams, PartialSchema, ToSchema,
    openapi::{
        RefOr,
        schema::{ObjectBuilder, Schema, Type},
    },
};

use crate::{
    auth::Access,
    names::InQuery,
    problem::{self, Problem},
};

/// The longest body, in bytes: the longest result of `once`, and room for the other fields.
pub(crate) const MAX_BODY: usize = MAX_CELL_BYTES + 4096;
/// The same for a batch, which has room for a thousand of the longest names, even if JSON escapes them.
pub(crate) const MAX_BATCH_BODY: usize = 2 * 1024 * 1024;
/// The clients for Node and Java add this to the URL when they ask for a lease. A service that is too old for them
/// refuses it like any other parameter, before it grants anything, so the check needs no request of its own.
const PROTOCOL: &str = "protocol=2";
/// A body must arrive within this time.
const BODY_WITHIN: Duration = Duration::from_secs(10);

/// The name in the path, or in the query.
#[derive(Clone, Debug)]
pub(crate) struct Name(pub(crate) LockName);

/// The name in the path, for the description of the service.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "only its description is used")]
pub(crate) struct Named {
    /// The name: 1 to 512 bytes, without control characters or an invisible end. A key of `once` has at most 507 bytes.
    /// Proxies can change slashes and dots in a path. To prevent that, write `-` here and add `?name=NAME`.
    #[param(min_length = 1, max_length = 512, pattern = "^[^\\u0000-\\u001f\\u007f-\\u009f]+$")]
    name: String,
}

/// A fence or a term, as a string of digits or as a number.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only its description is used")]
pub(crate) enum FenceInput {
    Digits(String),
    Number(u64),
}

/// The parameters in the query.
#[derive(Debug)]
pub(crate) struct Params<T>(pub(crate) T);

/// The JSON in the body. An empty body is an object without fields.
#[derive(Debug)]
pub(crate) struct Body<T>(pub(crate) T);

/// Like [`Body`], for a request that can name a thousand locks.
#[derive(Debug)]
pub(crate) struct Batch<T>(pub(crate) T);

/// A time span such as `1m30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(Duration);

/// How a lock is taken.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, ToSchema)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Taking {
    /// How long the lease lasts without a renewal: 10 ms to 365 days. The default is 30s.
    pub(crate) ttl: Option<Span>,
    /// How long to wait for the lock.
    pub(crate) wait: Option<Span>,
    /// The longest time that the lock may be held, with all renewals: at least 10 ms.
    pub(crate) max_hold: Option<Span>,
    /// Share the lock with other readers.
    pub(crate) shared: Option<bool>,
    /// Take this many permits of a semaphore. Needs `of`.
    #[schema(minimum = 1, maximum = 1000)]
    #[param(minimum = 1, maximum = 1000)]
    pub(crate) permits: Option<u32>,
    /// How many permits the semaphore has.
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 4294967295u64)]
    #[param(value_type = Option<u64>, minimum = 1, maximum = 4294967295u64)]
    pub(crate) of: Option<u32>,
    /// Who holds or waits, for people who look at the locks. The default is the client's address.
    pub(crate) client: Option<String>,
}

impl Taking {
    /// Fails if the fields contradict each other.
    pub(crate) fn mode(&self) -> Result<Mode, Problem> {
        match (self.shared.unwrap_or_default(), self.permits, self.of) {
            (false, None, None) => Ok(Mode::Exclusive),
            (true, None, None) => Ok(Mode::Shared),
            (true, ..) => Err(Problem::field("shared", "permits of a semaphore are never shared")),
            (false, Some(_), Some(0)) => Err(Problem::field("of", "a semaphore has at least one permit")),
            (false, Some(count), Some(of)) => match of.min(MAX_PERMITS) {
                most if (1..=most).contains(&count) => Ok(Mode::Permits { count, of }),
                most => Err(Problem::field("permits", format!("take 1 to {most} permits of this semaphore"))),
            },
            (false, Some(_), None) => Err(Problem::field("of", "say how many permits the semaphore has")),
            (false, None, Some(_)) => Err(Problem::field("permits", "say how many permits to take")),
        }
    }
}

/// The TTL that a request asks for, or the default.
pub(crate) fn ttl(asked: Option<Span>) -> Result<Ttl, Problem> {
    Ttl::new(asked.map_or(Ttl::DEFAULT.get(), Duration::from)).map_err(|error| Problem::field("ttl", error.to_string()))
}

/// The longest time that a request may hold its lock, if it names one.
pub(crate) fn max_hold(asked: Option<Span>) -> Result<Option<Duration>, Problem> {
    match asked.map(Duration::from) {
        Some(most) if most < Ttl::MIN => Err(Problem::field("max_hold", format!("write at least {:?}", Ttl::MIN))),
        most => Ok(most),
    }
}

/// The owner token of a lease.
pub(crate) fn owner<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Owner, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}

impl From<Span> for Duration {
    fn from(span: Span) -> Self {
        span.0
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let message = r#"a time span must be a number with a unit, such as "150ms", "30s", "1m30s" or "2h""#;
        let span = String::deserialize(deserializer).ok().as_deref().and_then(parse_span);
        span.map(Self).ok_or_else(|| serde::de::Error::custom(message))
    }
}

impl ToSchema for Span {}

impl PartialSchema for Span {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new().schema_type(Type::String);
        text.pattern(Some("^(0|([0-9]{1,6}(ms|s|m|min|h|d))+)$")).examples(["30s"]).into()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let access = Access::from_request_parts(parts, state).await?;
        let name = match parts.extensions.remove() {
            Some(InQuery(bytes)) => String::from_utf8(bytes).ok(),
            None => Path::from_request_parts(parts, state).await.ok().map(|Path(name)| name),
        };
        let name = name.ok_or_else(|| Problem::field("name", "the name must be UTF-8"))?;
        access.check(&name)?;
        LockName::new(name).map(Self).map_err(|error| Problem::field("name", error.to_string()))
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let uri = request.uri().clone();
        if !read_body(request, MAX_BODY).await?.is_empty() {
            return Err(Problem::field(
                "",
                "this request has no body: write its parameters into the URL, as in `?ttl=30s`",
            ));
        }
        let query = uri.query().unwrap_or_default();
        let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        serde_path_to_error::deserialize(pairs).map(Self).map_err(refused)
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        parse_json(&read_json(request, MAX_BODY).await?).map(Self)
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Batch<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        parse_json(&read_json(request, MAX_BATCH_BODY).await?).map(Self)
    }
}

async fn read_json(request: Request, limit: usize) -> Result<Bytes, Problem> {
    let query = request.uri().query().filter(|query| *query != PROTOCOL).unwrap_or_default();
    if let Some((parameter, _)) = form_urlencoded::parse(query.as_bytes()).next() {
        return Err(Problem::field(
            parameter,
            "this request has no parameters in the URL: write them as JSON into the body",
        ));
    }

    let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let is_json = kind.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"));
    let body = read_body(request, limit).await?;
    if !body.is_empty() && !is_json {
        return Err(Problem::new(problem::NOT_JSON, "send JSON with the header `Content-Type: application/json`"));
    }
    Ok(body)
}

fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let text: &[u8] = if body.is_empty() { b"{}" } else { body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body) };
    // A list of values in the order of the fields would pass for an object.
    if text.trim_ascii_start().first() != Some(&b'{') {
        return Err(Problem::field("", "the body must be a JSON object"));
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = serde_path_to_error::deserialize(&mut json).map_err(refused)?;
    json.end().map_err(|error| Problem::field("", error.to_string()))?;
    Ok(value)
}

async fn read_body(mut request: Request, limit: usize) -> Result<Bytes, Problem> {
    DefaultBodyLimit::max(limit).apply(&mut request);
    // A timer of Tokio's would wake the runtime, and so cost every request two more system calls.
    match clock::within(&BootClock, BODY_WITHIN, Bytes::from_request(request, &())).await {
        Some(Ok(body)) => Ok(body),
        Some(Err(refused)) if refused.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let detail = format!("the body is longer than the limit of {} KiB", limit / 1024);
            Err(Problem::new(problem::TOO_LARGE, detail))
        }
        Some(Err(_)) | None => Err(Problem::new(problem::SLOW, "the body did not arrive whole within 10 s")),
    }
}

fn refused<E: std::fmt::Display>(error: serde_path_to_error::Error<E>) -> Problem {
    let path = error.path().to_string();
    let message = error.inner().to_string();
    // A missing or duplicate field has no path. Only serde's message names it: "missing field `owner`".
    let named = ["missing field `", "duplicate field `"]
        .iter()
        .find_map(|start| message.strip_prefix(start)?.split('`').next());
    Problem::field(named.unwrap_or(if path == "." || path == "?" { "" } else { &path }), &*message)
}
