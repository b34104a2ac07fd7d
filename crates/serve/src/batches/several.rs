//! Takes several locks in one request, all or none, and releases them in another.

use std::{collections::HashSet, sync::Arc, time::Duration};

use axum::{Json, extract::State};
use fencepost::{
    Attempt, Efficiency, Lease, LockName, Wait,
    claim::Claim,
    lock::{Owner, Several},
};
use fencepost_core::presence::Presence;
use futures_util::future::{join_all, try_join_all};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{check_count, checked_name};
use crate::{
    app::App,
    auth::Access,
    connection::Peer,
    hold::Request,
    input::{self, Batch, Span, Taking},
    leases::Granted,
    problem::Problem,
};

/// The locks to take together.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TakingSeveral {
    /// Their names, in any order, and each only once.
    #[schema(min_items = 1, max_items = 1000)]
    names: Vec<String>,
    /// How long the leases last without a renewal: 10 ms to 365 days. The default is 30s.
    ttl: Option<Span>,
    /// How long to wait for all the locks together.
    wait: Option<Span>,
    /// With `false`, a busy lock ends the request at once, and `wait` only limits how long the store may take.
    queue: Option<bool>,
    /// The longest time that a lock may be held, with all renewals: at least 10 ms.
    max_hold: Option<Span>,
    /// Who holds or waits, for people who look at the locks. The default is the client's address.
    client: Option<String>,
}

/// The leases of several locks.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TakenSeveral {
    /// One lease if the store has granted all locks in one step, and otherwise one for each lock.
    leases: Vec<GrantedLocks>,
}

/// A lease with its locks.
#[derive(Debug, Serialize, ToSchema)]
struct GrantedLocks {
    /// The locks that have this owner token and this fence. `name` is the first of them.
    locks: Vec<String>,
    #[serde(flatten)]
    lease: Granted,
}

/// The leases to release.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Releases {
    /// They can have 1,000 locks in all.
    leases: Vec<HeldLocks>,
}

/// Identifies a lease by its locks.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct HeldLocks {
    /// The owner token.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    owner: Owner,
    /// All locks of the lease.
    locks: Vec<String>,
}

/// Take several locks, all or none
///
/// Two such requests never deadlock, however they list the names. Renew the leases at `/v1/leases/renew`, and release
/// them at `/v1/leases/release`. Without `wait`, the service tries once.
#[utoipa::path(post, path = "/v1/leases/take", tag = "leases", request_body = TakingSeveral,
    responses(
        (status = 201, description = "Taken", body = TakenSeveral),
        Problem,
    ))]
pub(crate) async fn take_several(
    State(app): State<Arc<App>>,
    access: Access,
    peer: Peer,
    Batch(TakingSeveral { names, ttl, wait, queue, max_hold, client }): Batch<TakingSeveral>,
) -> Result<(StatusCode, Json<TakenSeveral>), Problem> {
    check_count("names", names.len())?;
    let names: Vec<_> = names.iter().map(|name| checked_name("names", name, &access)).collect::<Result<_, _>>()?;
    let first = names.iter().min().ok_or_else(|| Problem::field("names", "name at least one lock"))?;
    app.stopping.refuse()?;
    app.has_room_for(if app.locks.capabilities().any_client_renews() { 1 } else { names.len() })?;

    let mut request =
        Request::new(first.clone(), &Taking { ttl, max_hold, client, ..Taking::default() }, &peer, access)?;
    let ttl = request.detach(&app);
    let wait = wait.map_or(Wait::Once, |span| Wait::from(Duration::from(span)));
    let several = app.locks.several(names.iter().map(LockName::as_str)).with(request.options()).wait(wait);
    let several = if queue == Some(false) { several.without_queueing() } else { several };
    match app.stopping.unless_begun(several.acquire_or_release()).await? {
        Attempt::Busy(busy) => {
            let lock = busy.lock.as_ref().unwrap_or(first).as_str();
            Err(Problem::busy(lock, &busy).at_lock(lock))
        }
        Attempt::Acquired(several) => {
            let leases = hand_over_all(&app, several, ttl).await?;
            Ok((StatusCode::CREATED, Json(TakenSeveral { leases })))
        }
    }
}

/// Leaves all leases to the client. If one fails, or the client cancels the request first, it releases all (C1).
async fn hand_over_all(app: &App, several: Several<Efficiency>, ttl: Duration) -> Result<Vec<GrantedLocks>, Problem> {
    let leases = several.into_leases();
    let claims: Vec<Arc<Claim>> = leases.iter().map(|lease| lease.claim().clone()).collect();
    let undelivered = Presence::until(|| {
        for claim in &claims {
            app.forget(claim.name(), claim.owner());
            app.locks.release_in_background(claim.holding.clone(), ttl);
        }
    });
    let granted = try_join_all(leases.into_iter().map(|lease| hand_over(app, lease, ttl))).await?;
    undelivered.stay();
    Ok(granted)
}

async fn hand_over(app: &App, lease: Lease<Efficiency>, ttl: Duration) -> Result<GrantedLocks, Problem> {
    let locks = lease.names().map(LockName::to_string).collect();
    Ok(GrantedLocks { locks, lease: app.hand_over(lease.in_any_mode(), ttl).await? })
}

/// Release several leases
///
/// The service tries them all. The problem `lost` is final: the service has released the other leases, or goes on trying
/// in the background. After any other problem, send the whole request again.
#[utoipa::path(post, path = "/v1/leases/release", tag = "leases", request_body = Releases,
    responses(
        (status = 204, description = "All released"),
        Problem,
    ))]
pub(crate) async fn release_several(
    State(app): State<Arc<App>>,
    access: Access,
    Batch(Releases { leases }): Batch<Releases>,
) -> Result<StatusCode, Problem> {
    check_count("leases", leases.iter().map(|lease| lease.locks.len()).sum())?;
    // A second release of the same lease would find it gone, and report a loss.
    let mut listed = HashSet::new();
    let leases = leases.iter().filter(|lease| listed.insert((lease.owner, &lease.locks)));
    let holdings: Vec<_> =
        leases.map(|lease| app.holding_of(&lease.locks, lease.owner, &access)).collect::<Result<_, _>>()?;
    let outcomes = join_all(holdings.iter().map(|holding| app.release_holding(holding))).await;
    let failed = holdings.into_iter().zip(outcomes).filter_map(|(holding, outcome)| Some((holding, outcome.err()?)));
    let (mut lost, mut unreleased): (Vec<_>, Vec<_>) = failed.partition(|(_, problem)| problem.is_lost());

    // A loss comes first, because a repeated request could not tell it from its own earlier release (L1).
    if let Some((_, loss)) = lost.pop() {
        for (holding, _) in unreleased {
            app.release_in_background(&holding);
        }
        return Err(loss);
    }
    unreleased.pop().map_or(Ok(StatusCode::NO_CONTENT), |(_, problem)| Err(problem))
}
