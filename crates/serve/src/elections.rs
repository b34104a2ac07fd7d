//! Elections: one client leads, and everybody can ask which one.

pub(crate) mod detached;

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State, response::IntoResponse};
use fencepost::{
    Attempt, Efficiency, LockName, Wait, clock,
    election::{Campaign, Leader},
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{
    app::App,
    auth::Access,
    caller::Caller,
    connection::Peer,
    events,
    hold::{self, Request},
    input::{Name, Named, Params, Span, Taking},
    leaderships::Tenure,
    problem::{NO_LEADER, Problem, UNAVAILABLE},
    token_file::{HandlesRevocation, Revocation},
    view,
    watcher::SeenElection,
};

/// How long a request for the leader waits for the store. A load balancer gives up soon.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The longest leader value, in bytes.
const MAX_VALUE_BYTES: usize = 4096;

/// A candidate.
#[derive(Debug, Default, Deserialize, IntoParams, ToSchema)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Candidate {
    /// The leader value, which observers see, for instance the candidate's address.
    word: Option<String>,
    /// How long the leadership lasts without a renewal: 10 ms to 365 days. The default is 30s.
    ttl: Option<Span>,
    /// How long to wait for the leadership. By default, `lead` waits as long as it takes, and `campaign` tries once.
    wait: Option<Span>,
    /// The longest time that the client may lead, with all renewals: at least 10 ms.
    max_hold: Option<Span>,
    /// Of the candidates that wait, the one with the highest priority leads next.
    priority: Option<i32>,
    /// Who leads or waits, for people who look at the locks. The default is the client's address.
    client: Option<String>,
}

/// The leader that the client expects.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExpectedLeader {
    /// Answer 200 only if the leader has this value.
    word: Option<String>,
}

/// An election and its leader.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Election {
    /// The name of the election.
    name: String,
    /// Its leader; `null` if nobody leads.
    leader: Option<view::Leader>,
}

/// Lead an election while the connection is open
///
/// The events are those of `hold`; `held` says that you lead, and has the term. Closing the connection resigns.
#[utoipa::path(post, path = "/v1/elections/{name}/lead", tag = "elections",
    params(Named, Candidate),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "Events whose data are `Waiting`, `Held`, `Losing`, `Lost`, `BreakRecord` or a `Problem`"),
        Problem,
    ))]
pub(crate) async fn lead(
    Caller { app, name, access, peer }: Caller,
    revocation: Revocation,
    Params(candidate): Params<Candidate>,
) -> Result<impl IntoResponse, Problem> {
    let request = candidate.request(name, &peer, access)?;
    let once = candidate.campaign(&app, &request)?.wait(Wait::Once);
    let queued = candidate.campaign(&app, &request)?;
    let Request { name, ttl, .. } = request;
    let wait = candidate.wait.map(Duration::from);
    app.leaderships.note_candidate(&name, &**app.locks.clock());
    let (first, limit) = hold::first_try(&app, &name, wait, once.attempt()).await?;
    peer.vanishes_within(ttl / 2);

    let revocation = revocation.for_name(&name);
    let stream = events::stream(move |client| async move {
        let leadership = match first {
            Attempt::Acquired(leadership) => Some(leadership),
            Attempt::Busy(busy) => {
                hold::wait(&app, &name, ttl, &busy, &client, revocation.clone(), queued.wait(limit).attempt()).await
            }
        };
        let Some(leadership) = leadership else { return };
        let lease = leadership.lease();
        app.leaderships.note_win(&name, *lease.owner(), Tenure::While(lease.watcher()), &**app.locks.clock());
        hold::keep(&app, leadership.into(), ttl, &client, revocation).await;
    });
    Ok((Extension(HandlesRevocation), stream))
}

/// List the elections that have had a leader in the last ten minutes
///
/// The service finds them when it lists the locks, as it does the changes of `/v1/events`. So it can miss a short term.
#[utoipa::path(get, path = "/v1/elections", tag = "elections",
    responses((status = 200, description = "The elections, sorted by name", body = Vec<SeenElection>), Problem))]
pub(crate) async fn list_elections(State(app): State<Arc<App>>, access: Access) -> Json<Vec<SeenElection>> {
    Json(app.watcher.elections(&**app.locks.clock(), &access).await)
}

/// Show who leads an election
#[utoipa::path(get, path = "/v1/elections/{name}", tag = "elections",
    params(Named),
    responses(
        (status = 200, description = "The election and its leader", body = Election),
        Problem,
    ))]
pub(crate) async fn show(State(app): State<Arc<App>>, Name(name): Name) -> Result<Json<Election>, Problem> {
    let leader = current_leader(&app, &name).await?;
    Ok(Json(Election::of(&name, leader)))
}

/// Ask whether there is a leader, as a load balancer does
///
/// The answer is the leader value.
#[utoipa::path(get, path = "/v1/elections/{name}/leader", tag = "elections",
    params(Named, ExpectedLeader),
    responses(
        (status = 200, description = "The leader value", content_type = "text/plain", body = String),
        Problem,
    ))]
pub(crate) async fn leader(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Params(expected): Params<ExpectedLeader>,
) -> Result<String, Problem> {
    match current_leader(&app, &name).await? {
        Some(leader) if expected.word.as_ref().is_none_or(|word| *word == leader.word) => Ok(leader.word),
        Some(leader) => {
            let by = if leader.word.is_empty() { leader.claimant.to_string() } else { leader.word };
            Err(Problem::new(NO_LEADER, format!("{name} is led by {by}")))
        }
        None => Err(Problem::new(NO_LEADER, format!("nobody leads {name}"))),
    }
}

/// Asks the store who leads.
async fn current_leader(app: &App, name: &LockName) -> Result<Option<Leader>, Problem> {
    let mut observer = app.locks.election(name.as_str())?.observe();
    let Some(leader) = clock::within(&**app.locks.clock(), ANSWER_WITHIN, observer.next()).await else {
        let message = format!("the store did not say within {ANSWER_WITHIN:?} who leads {name}; ask again");
        return Err(Problem::new(UNAVAILABLE, message));
    };
    Ok(leader?)
}

/// Watch who leads an election
///
/// The answer is a stream of events. `leader` comes at once and after each change, and has the election and its leader.
#[utoipa::path(get, path = "/v1/elections/{name}/events", tag = "elections",
    params(Named),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "Events whose data are an `Election`, or a `Problem` for `failed`"),
        Problem,
    ))]
pub(crate) async fn watch(State(app): State<Arc<App>>, Name(name): Name) -> Result<impl IntoResponse, Problem> {
    app.stopping.refuse()?;
    let mut observer = app.locks.election(name.as_str())?.observe();
    let mut leader = observer.next().await?;
    Ok(events::stream_kept_alive(move |client| async move {
        loop {
            client.send("leader", &Election::of(&name, leader)).await;
            let next = tokio::select! {
                next = observer.next() => next,
                _ = app.stopping.begun() => return,
            };
            leader = match next {
                Ok(leader) => leader,
                // The observer has tried for a while. Browsers connect again by themselves.
                Err(error) => return client.send("failed", &Problem::from(error)).await,
            };
        }
    }))
}

impl Candidate {
    /// The request for the election's lock.
    fn request(&self, name: LockName, peer: &Peer, access: Access) -> Result<Request, Problem> {
        let taking =
            Taking { ttl: self.ttl, max_hold: self.max_hold, client: self.client.clone(), ..Taking::default() };
        Request::new(name, &taking, peer, access)
    }

    fn campaign(&self, app: &App, request: &Request) -> Result<Campaign<Efficiency>, Problem> {
        let word = checked_value(self.word.clone())?;
        let campaign = app.locks.election(request.name.as_str())?.campaign(word).with(request.options());
        Ok(self.priority.into_iter().fold(campaign, Campaign::priority))
    }
}

fn checked_value(word: Option<String>) -> Result<String, Problem> {
    match word.unwrap_or_default() {
        word if word.len() > MAX_VALUE_BYTES => {
            Err(Problem::field("word", format!("the limit is {MAX_VALUE_BYTES} bytes")))
        }
        word => Ok(word),
    }
}

impl Election {
    fn of(name: &LockName, leader: Option<Leader>) -> Self {
        Self { name: name.to_string(), leader: leader.map(|leader| view::Leader::of(leader, None)) }
    }
}
