//! Leaders that renew their lease themselves, through any service.
//!
//! # Design
//!
//! **Each renewal brings the term and the leader value.** The leader value expires on its own, and can do so while the
//! lease lasts. Rejected: keeping the leadership in one service, since a load balancer sends the next renewal to
//! another one.

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State, response::IntoResponse};
use fencepost::{Attempt, Error, Fence, LockName, Wait, claim::Holding, clock, election::Leader, lock::Owner};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Candidate, checked_value};
use crate::{
    app::App,
    caller::Caller,
    input::{self, Body, FenceInput, Name, Named},
    labels,
    leaderships::Tenure,
    leases::Granted,
    problem::Problem,
};

/// How long a change of the leader value may delay a renewal or a release.
const PUBLISH_WITHIN: Duration = Duration::from_secs(1);

/// The lease of a leader.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Elected {
    #[serde(flatten)]
    lease: Granted,
    /// The number of the leadership. It rises with each leader.
    term: u64,
    /// `term` as a string, for programs that round large numbers.
    term_str: String,
}

/// Identifies a leadership.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Incumbent {
    /// The owner token that `campaign` returned.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    pub(crate) owner: Owner,
    /// The term that `campaign` returned.
    #[schema(value_type = FenceInput)]
    pub(crate) term: Fence,
    /// The leader value. A renewal publishes it again.
    pub(crate) word: String,
}

/// Lead an election without an open connection
///
/// Renew before `remaining_ms` is over, or the next candidate leads. Without `wait`, the service tries once.
#[utoipa::path(post, path = "/v1/elections/{name}/campaign", tag = "elections", request_body = Option<Candidate>,
    params(Named),
    responses(
        (status = 201, description = "You lead", body = Elected),
        Problem,
    ))]
pub(crate) async fn campaign(
    Caller { app, name, access, peer }: Caller,
    Body(candidate): Body<Candidate>,
) -> Result<impl IntoResponse, Problem> {
    app.has_room()?;
    let mut request = candidate.request(name, &peer, access)?;
    let ttl = request.detach(&app);
    let wait = candidate.wait.map_or(Wait::Once, |span| Wait::from(Duration::from(span)));
    let campaign = candidate.campaign(&app, &request)?.wait(wait);
    app.leaderships.note_candidate(&request.name, &**app.locks.clock());
    let leadership = match app.stopping.unless_begun(campaign.attempt()).await? {
        Attempt::Acquired(leadership) => leadership,
        Attempt::Busy(busy) => return Err(Problem::busy(request.name.as_str(), &busy)),
    };
    let term = leadership.term();
    let lease = leadership.into_lease().await.in_any_mode();
    let owner = *lease.owner();
    let lease = app.hand_over(lease, ttl).await?;
    app.known_leases.update(&owner, |known| known.term = Some(term));
    app.leaderships.note_win(&request.name, owner, tenure(&app, &lease), &**app.locks.clock());
    Ok((StatusCode::CREATED, Json(Elected { lease, term, term_str: term.to_string() })))
}

/// Renew a leadership
#[utoipa::path(post, path = "/v1/elections/{name}/renew", tag = "elections", request_body = Incumbent,
    params(Named),
    responses(
        (status = 200, description = "Renewed", body = Granted),
        Problem,
    ))]
pub(crate) async fn renew_leadership(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(incumbent): Body<Incumbent>,
) -> Result<Json<Granted>, Problem> {
    app.renew_leadership(&name, incumbent).await.map(Json)
}

/// Give up a leadership
#[utoipa::path(post, path = "/v1/elections/{name}/resign", tag = "elections", request_body = Incumbent,
    params(Named),
    responses(
        (status = 204, description = "Resigned"),
        Problem,
    ))]
pub(crate) async fn resign(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(Incumbent { owner, term, .. }): Body<Incumbent>,
) -> Result<StatusCode, Problem> {
    app.resign(&name, &owner, term.get()).await.map(|()| StatusCode::NO_CONTENT)
}

impl App {
    /// Renews the lease, and publishes the leader value again.
    pub(crate) async fn renew_leadership(&self, name: &LockName, incumbent: Incumbent) -> Result<Granted, Problem> {
        let Incumbent { owner, term, word } = incumbent;
        let word = checked_value(Some(word))?;
        let (granted, holder) = self.read_and_renew(name, &owner).await?;
        self.known_leases.update(&owner, |known| known.term = Some(term.get()));
        self.leaderships.note_renewal(name, owner, tenure(self, &granted), &**self.locks.clock());

        let ttl = labels::ttl_of(&holder).min(self.may_be_held(&holder));
        let election = self.locks.election(name.as_str())?;
        let republish = async {
            let term = match holder.fence {
                Some(fence) => fence.get(),
                // The term comes from the client, and one that is too high would hide the values of later leaders.
                None => election.limit_term(term.get()).await?,
            };
            election.republish(Leader { term, claimant: holder.claimant.without_process(), word }, ttl).await
        };
        publish(self, republish).await;
        Ok(granted)
    }

    /// Withdraws the leader value, and releases the lease.
    pub(crate) async fn resign(&self, name: &LockName, owner: &Owner, term: u64) -> Result<(), Problem> {
        let election = self.locks.election(name.as_str())?;
        self.leaderships.note_end(name, owner);
        let withdraw = || async {
            // The usual case needs no listing, which would have all the candidates.
            if self.locks.store().find_holder(name, owner).await?.is_some() {
                return election.withdraw(term).await;
            }
            let states = self.locks.store().inspect(Some(name)).await?;
            match states.first().and_then(|state| state.holders.first()) {
                // Everybody can read the term, so it proves nothing.
                Some(leader) if leader.owner != Some(*owner) => Ok(()),
                // Also after a loss, since the leader value would stay until it expires.
                _ => election.withdraw(term).await,
            }
        };

        let holding = Holding::exclusive(name.clone(), *owner);
        let unfinished = self.clean_up_on_drop(&holding);
        let is_withdrawn = publish(self, withdraw()).await;
        unfinished.stay(); // disarms the guard, since `release` has its own
        let released = self.release(name, owner).await;
        // If the store answers again, it needs a second try, or it would go on showing this leader.
        let has_answered = released.as_ref().err().is_none_or(Problem::is_lost);
        if has_answered && !is_withdrawn {
            publish(self, withdraw()).await;
        }
        released
    }
}

fn tenure(app: &App, lease: &Granted) -> Tenure {
    Tenure::Until(app.locks.clock().now().after(Duration::from_millis(lease.remaining_ms)))
}

/// Returns whether the store has confirmed the change. The lease decides who leads, so a failure to change the leader
/// value does not fail the request.
async fn publish(app: &App, change: impl Future<Output = Result<(), Error>>) -> bool {
    let changed = clock::within(&**app.locks.clock(), PUBLISH_WITHIN, change).await;
    if let Some(Err(error)) = &changed {
        tracing::debug!(%error, "the leader value could not be changed");
    }
    matches!(changed, Some(Ok(())))
}
