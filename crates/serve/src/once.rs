//! Work that is done once for its key, with results that are kept.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use fencepost::{
    Efficiency, Error, ErrorKind, LockName, Wait,
    lock::Owner,
    once::{self, NotKept, Once, Refusal},
};
use http::StatusCode;
use serde::{Deserialize, Serialize, Serializer, ser};
use serde_json::value::RawValue;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{ObjectBuilder, RefOr, Schema},
};

use crate::{
    app::App,
    caller::Caller,
    input::{self, Body, Name, Named, Span},
    labels,
    leases::{Granted, Mine},
    problem::{self, Problem},
};

/// The longest key. The lock of the work has a longer name.
const MAX_KEY_BYTES: usize = 507;

/// The work to begin.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Begin {
    /// How long you have for the work unless you renew: 10 ms to 365 days. The default is 30s.
    ttl: Option<Span>,
    /// How long to wait for a client that does the work now. The default is not at all.
    wait: Option<Span>,
    /// How long the result is kept: 10 ms to 365 days. The default is 24h.
    keep_for: Option<Span>,
    /// What the key belongs to, for instance the order: any JSON but null. Later requests with another payload are
    /// refused. The order of an object's keys doesn't matter.
    #[schema(value_type = Option<Value>)]
    payload: Option<Box<RawValue>>,
    /// Forget the result that is kept, and do the work again.
    again: Option<bool>,
    /// Who does the work, for people who look at the locks. The default is the client's address.
    client: Option<String>,
}

/// The work is done.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Done {
    /// Its result.
    #[schema(value_type = Value)]
    result: Box<RawValue>,
    /// When the work ended, in milliseconds since 1970.
    at_unix_ms: u64,
}

/// Either answer of `begin`. Generators of clients need one type for all successes of an operation.
struct Begun;

impl ToSchema for Begun {}

impl PartialSchema for Begun {
    fn schema() -> RefOr<Schema> {
        let description = "With `owner`, the work is yours to do. Without it, the work is done and has this `result`.";
        let mut either = ObjectBuilder::new().description(Some(description)).build();
        for answer in [Granted::schema(), Done::schema()] {
            if let RefOr::T(Schema::Object(answer)) = answer {
                either.properties.extend(answer.properties);
            }
        }
        either.into()
    }
}

/// The result of the work.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Keep {
    /// The owner token that `begin` returned.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    owner: Owner,
    /// Any JSON. Later clients get exactly this text.
    #[schema(value_type = Value, required = false)]
    result: Option<Box<RawValue>>,
    /// The work is done, but you cannot send its result. Later clients get the problem `not-kept`.
    without_result: Option<bool>,
}

/// The result of work whose lease has ended. The service no longer knows the fields of `begin`, so repeat them.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeepLate {
    /// Any JSON. Later clients get exactly this text.
    #[schema(value_type = Value, required = false)]
    result: Option<Box<RawValue>>,
    /// The work is done, but you cannot send its result. Later clients get the problem `not-kept`.
    without_result: Option<bool>,
    /// The same as in `begin`.
    #[schema(value_type = Option<Value>)]
    payload: Option<Box<RawValue>>,
    /// The same as in `begin`.
    keep_for: Option<Span>,
    /// The same as in `begin`.
    client: Option<String>,
}

/// Stands for a result that the client could not send. It has no JSON, so `once` records only that the work is done.
struct Unsent;

impl Serialize for Unsent {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(ser::Error::custom("the client has sent no result"))
    }
}

/// Begin work that is done once for its key
///
/// 201: do the work, and send its result to `keep`. 200: the work is done, and this is its result. If you neither keep
/// a result nor renew, the next client does the work from the beginning.
#[utoipa::path(post, path = "/v1/once/{name}/begin", tag = "once", request_body = Option<Begin>,
    params(Named),
    responses(
        (status = 200, description = "Done before", body = Begun),
        (status = 201, description = "Yours to do", body = Begun),
        Problem,
    ))]
pub(crate) async fn begin(
    Caller { app, name: key, access, peer }: Caller,
    Body(begin): Body<Begin>,
) -> Result<Response, Problem> {
    let again = begin.again.unwrap_or_default();
    if again {
        app.has_room()?; // before the kept result is removed
    }

    let ttl = input::ttl(begin.ttl)?.get();
    let labels = peer.labels(begin.client.as_deref(), access)?;
    let labels = labels.into_iter().chain(labels::detached(&**app.locks.store(), ttl));
    let wait = begin.wait.map_or(Wait::Once, |span| Wait::from(Duration::from(span)));
    let once = app.once(&key, begin.payload.as_deref(), begin.keep_for)?.ttl(ttl).wait(wait);
    let once = labels.fold(once, |once, (label, value)| once.label(label, value));
    let once = if again { once.again() } else { once };
    match app.stopping.unless_begun(once.begin::<Box<RawValue>>()).await? {
        once::Begun::Repeated(kept) => {
            Ok(Json(Done { result: kept.value, at_unix_ms: kept.at_unix_ms }).into_response())
        }
        once::Begun::Refused(refusal) => Err(refused(&key, &refusal)),
        once::Begun::Ours(guard) => {
            Ok((StatusCode::CREATED, Json(app.hand_over(guard.into_lease().in_any_mode(), ttl).await?)).into_response())
        }
    }
}

/// Get the time of `begin` again
#[utoipa::path(post, path = "/v1/once/{name}/renew", operation_id = "renew_once", tag = "once", request_body = Mine,
    params(Named),
    responses(
        (status = 200, description = "Renewed", body = Granted),
        Problem,
    ))]
pub(crate) async fn renew(
    State(app): State<Arc<App>>,
    Name(key): Name,
    Body(Mine { owner }): Body<Mine>,
) -> Result<Json<Granted>, Problem> {
    app.renew(&lock(&key)?, &owner).await.map(Json)
}

/// Keep the result of the work
///
/// If the service or a proxy refuses the result, send `without_result`. Otherwise the next client may do the work
/// again.
#[utoipa::path(post, path = "/v1/once/{name}/keep", tag = "once", request_body = Keep,
    params(Named),
    responses(
        (status = 204, description = "Kept"),
        Problem,
    ))]
pub(crate) async fn keep(
    State(app): State<Arc<App>>,
    Name(key): Name,
    Body(keep): Body<Keep>,
) -> Result<StatusCode, Problem> {
    app.record(keep_result(app.clone(), key, keep)).await?
}

async fn keep_result(app: Arc<App>, key: LockName, keep: Keep) -> Result<StatusCode, Problem> {
    let Keep { owner, result, without_result } = keep;
    let is_unsent = is_unsent(result.as_deref(), without_result)?;

    // `keep` releases the lease too, so it counts a loss for the metrics as `App::release` does: only the first time.
    let is_first = app.losses.note_release(&owner);
    let once = app.locks.once(key.as_str());
    let kept = if is_unsent {
        match once.keep(&owner, &Unsent).await {
            Err(NotKept::Unfit(_)) => Ok(()),
            other => other,
        }
    } else {
        once.keep(&owner, &result).await
    };

    if let Err(NotKept::Unknown(error)) = &kept
        && is_first
    {
        match error.kind() {
            ErrorKind::Lost(reason) => app.losses.count(&lock(&key)?, &owner, reason),
            _ => app.losses.note_failed_release(&owner),
        }
    }
    if !matches!(kept, Err(NotKept::Unknown(_))) {
        app.forget(&lock(&key)?, &owner); // `keep` has released the lease, or goes on trying
    }
    match kept {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(why) => Err(app.not_kept(&key, why).await?),
    }
}

/// Keep the result of work that has outlasted its lease
///
/// Send this if the work has finished, but `keep` reports the problem `lost` or `repeated`. The result that is stored
/// first wins, and the answer is the one that every retry gets.
#[utoipa::path(post, path = "/v1/once/{name}/keep-late", tag = "once", request_body = KeepLate,
    params(Named),
    responses(
        (status = 200, description = "The stored result, which may be another client's", body = Done),
        Problem,
    ))]
pub(crate) async fn keep_late(
    Caller { app, name: key, access, peer }: Caller,
    Body(late): Body<KeepLate>,
) -> Result<Json<Done>, Problem> {
    let is_unsent = is_unsent(late.result.as_deref(), late.without_result)?;
    let labels = peer.labels(late.client.as_deref(), access)?;
    let once = app.once(&key, late.payload.as_deref(), late.keep_for)?;
    let once = labels.into_iter().fold(once, |once, (label, value)| once.label(label, value));

    let keep =
        async move { if is_unsent { once.keep_late(&Unsent).await } else { once.keep_late(&late.result).await } };
    let kept = app.record(keep).await??.map_err(|refusal| refused(&key, &refusal))?;
    Ok(Json(Done { result: kept.value, at_unix_ms: kept.at_unix_ms }))
}

fn is_unsent(result: Option<&RawValue>, without_result: Option<bool>) -> Result<bool, Problem> {
    match (result, without_result.unwrap_or_default()) {
        (Some(_), true) => Err(Problem::field("without_result", "leave out `result`")),
        (_, is_unsent) => Ok(is_unsent),
    }
}

/// Leave the work to the next client
#[utoipa::path(post, path = "/v1/once/{name}/leave", tag = "once", request_body = Mine,
    params(Named),
    responses(
        (status = 204, description = "Left"),
        Problem,
    ))]
pub(crate) async fn leave(
    State(app): State<Arc<App>>,
    Name(key): Name,
    Body(Mine { owner }): Body<Mine>,
) -> Result<StatusCode, Problem> {
    app.release(&lock(&key)?, &owner).await.map(|()| StatusCode::NO_CONTENT)
}

impl App {
    /// The request for `key`, with the options that decide what is stored.
    fn once(
        &self,
        key: &LockName,
        payload: Option<&RawValue>,
        keep_for: Option<Span>,
    ) -> Result<Once<Efficiency>, Problem> {
        if key.as_str().len() > MAX_KEY_BYTES {
            return Err(Problem::field("name", format!("a key has at most {MAX_KEY_BYTES} bytes")));
        }
        let keep_for = keep_for.map_or(once::DEFAULT_RETENTION, Duration::from);
        fencepost::Ttl::called("time to keep the result", keep_for)
            .map_err(|error| Problem::field("keep_for", error.to_string()))?;
        let once = self.locks.once(key.as_str()).keep_for(keep_for);
        once.fingerprint_json(&payload).map_err(|error| Problem::field("payload", error.to_string()))
    }

    /// The problem for a client whose result is not kept.
    async fn not_kept(&self, key: &LockName, why: NotKept) -> Result<Problem, Error> {
        let kind = match &why {
            NotKept::Unfit(_) => problem::TOO_LARGE,
            NotKept::AnotherWas => match self.locks.once(key.as_str()).kept::<Box<RawValue>>().await? {
                Some(Err(refusal)) => return Ok(refused(key, &refusal)),
                _ => {
                    let message = "another result is stored and stays; it comes from an earlier `keep`, or from a client \
                                   that did the work after this lease had ended";
                    return Ok(Problem::new(problem::REPEATED, message));
                }
            },
            NotKept::Unknown(error) if matches!(error.kind(), ErrorKind::Lost(_)) => {
                let detail =
                    "it was left before, or its time was over; no result is kept unless you send it to `keep-late`";
                return Ok(Problem::lost(key.as_str(), detail));
            }
            NotKept::Unknown(error) => Problem::kind_of(error),
        };
        Ok(Problem::new(kind, why.to_string()))
    }
}

/// The lock that a client holds while it does the work.
pub(crate) fn lock(key: &LockName) -> Result<LockName, Problem> {
    Ok(LockName::new(format!("once/{key}"))?)
}

fn refused(key: &LockName, refusal: &Refusal) -> Problem {
    match refusal {
        Refusal::InProgress(busy) => Problem::busy(key.as_str(), busy),
        Refusal::OtherPayload => Problem::new(problem::OTHER_PAYLOAD, refusal.to_string()),
        Refusal::ResultNotKept { .. } => Problem::new(problem::NOT_KEPT, refusal.to_string()),
    }
}
