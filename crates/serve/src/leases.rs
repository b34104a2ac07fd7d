//! Detached leases: clients take, renew, check and release them by owner token. Work that is done once has such a lease
//! too.
//!
//! # Design
//!
//! **These leases are in the store, and not in the service.** So a client can renew, check and release its lease
//! through any service on the store, also after the one that granted it has ended. Rejected: a lease of the library in
//! the service that granted it. That service does not learn of renewals through another one, and would free a lock that
//! its client still holds.
//!
//! Some stores end a lease with the client that took it. There, the service keeps the lease and ends it when its client
//! does not renew, so a TTL means the same on every store.
//!
//! **A private service finishes a failed release in the background**, because its only client has given the lease up.
//! A shared service does so only if its answer is final, since its clients may go on working and renewing after an error.

pub(crate) mod renewal;

use std::{mem, sync::Arc, time::Duration};

use axum::{Json, extract::State, response::IntoResponse};
use fencepost::{
    Attempt, Efficiency, Error, ErrorKind, Fence, Lease, LockName, Wait,
    claim::{Holder, Holding, LossReason, Release},
    clock::{Moment, wall_unix_ms},
    error::Applied,
    lock::{AnyMode, Owner},
    store::deadline,
};
use fencepost_core::presence::Presence;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    app::App,
    caller::Caller,
    hold::Request,
    input::{self, Body, Name, Named, Taking},
    known_leases::Renewable,
    labels,
    problem::{self, Problem},
    view::millis,
};

pub(crate) const NOT_HELD: &str = "the lock is free, or another client holds it";

/// A lease that is held: for a lock, or for work that is done once.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Granted {
    /// The lock.
    name: String,
    /// The owner token, for the requests about this lease. It is enough to release the lock.
    owner: String,
    /// The fence of this grant, if the store issues fences. Send it with every write to the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    /// `fence` as a string, for programs that round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence_str: Option<String>,
    /// The numbers of the permits, from 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    slots: Vec<u32>,
    /// How long the lease lasts unless you renew it.
    pub(crate) remaining_ms: u64,
    /// Whether the store frees the lock as soon as this service dies, even before `remaining_ms` is over.
    ends_with_service: bool,
    /// In the grant of a request with `max_hold`: how much of that time is left.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_hold_ms: Option<u64>,
}

/// Identifies a lease.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mine {
    /// The owner token.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    pub(crate) owner: Owner,
}

/// Take a detached lease
///
/// Renew it before `remaining_ms` is over, or it comes free. Without `wait`, the service tries once.
#[utoipa::path(post, path = "/v1/locks/{name}/take", tag = "leases", request_body = Option<Taking>,
    params(Named),
    responses(
        (status = 201, description = "Taken", body = Granted),
        Problem,
    ))]
pub(crate) async fn take(
    Caller { app, name, access, peer }: Caller,
    Body(taking): Body<Taking>,
) -> Result<impl IntoResponse, Problem> {
    app.has_room()?;
    let mut request = Request::new(name, &taking, &peer, access)?;
    let ttl = request.detach(&app);
    let wait = taking.wait.map_or(Wait::Once, |span| Wait::from(Duration::from(span)));
    match app.stopping.unless_begun(request.of(&app, wait).attempt()).await? {
        Attempt::Busy(busy) => Err(Problem::busy(request.name.as_str(), &busy)),
        Attempt::Acquired(lease) => Ok((StatusCode::CREATED, Json(app.hand_over(lease, ttl).await?))),
    }
}

/// Renew a lease
///
/// It has the TTL of `take` again.
#[utoipa::path(post, path = "/v1/locks/{name}/renew", tag = "leases", request_body = Mine,
    params(Named),
    responses(
        (status = 200, description = "Renewed", body = Granted),
        Problem,
    ))]
pub(crate) async fn renew(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(Mine { owner }): Body<Mine>,
) -> Result<Json<Granted>, Problem> {
    app.renew(&name, &owner).await.map(Json)
}

/// Check whether a lease lasts
#[utoipa::path(post, path = "/v1/locks/{name}/check", tag = "leases", request_body = Mine,
    params(Named),
    responses(
        (status = 200, description = "It lasts", body = Granted),
        Problem,
    ))]
pub(crate) async fn check(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(Mine { owner }): Body<Mine>,
) -> Result<Json<Granted>, Problem> {
    app.check(&name, &owner).await.map(Json)
}

/// Release a lease
#[utoipa::path(post, path = "/v1/locks/{name}/release", tag = "leases", request_body = Mine,
    params(Named),
    responses(
        (status = 204, description = "Released"),
        Problem,
    ))]
pub(crate) async fn release(
    State(app): State<Arc<App>>,
    Name(name): Name,
    Body(Mine { owner }): Body<Mine>,
) -> Result<StatusCode, Problem> {
    app.release(&name, &owner).await.map(|()| StatusCode::NO_CONTENT)
}

impl App {
    /// Leaves a lease to its client, who renews it from now on.
    pub(crate) async fn hand_over(&self, lease: Lease<Efficiency, AnyMode>, ttl: Duration) -> Result<Granted, Problem> {
        let claim = lease.claim().clone();
        let fence = lease.issued_fence();
        let slots = lease.slots().to_vec();
        let hold_until = lease.hold_until();
        if let Some(limit) = hold_until {
            self.losses.note_limit(claim.owner(), limit);
        }
        let remaining = if self.locks.capabilities().any_client_renews() {
            let remaining = lease.detach().await.map_err(not_handed_over)?.unwrap_or(ttl);
            self.remember(Renewable { claim: claim.clone(), hold_until: hold_until.unwrap_or(Moment::END) });
            remaining
        } else {
            self.has_room()?; // again, since many requests can have waited at once
            self.session_leases.insert(lease, ttl, self.now())
        };
        let max_hold_ms = hold_until.map(|limit| millis(limit.since(self.now())));
        Ok(Granted { max_hold_ms, ..self.granted(&claim.holding, fence, &slots, remaining) })
    }

    pub(crate) async fn check(&self, name: &LockName, owner: &Owner) -> Result<Granted, Problem> {
        let holding = Holding::exclusive(name.clone(), *owner);
        let asked_at = self.now();
        // A check counts no loss, since others than the holder ask too, also after the release.
        let Some(holder) = self.locks.store().holder(name, owner).await? else {
            return Err(self.lost(&holding, NOT_HELD).await.0);
        };
        let remaining = match self.session_leases.remaining(owner, self.now()) {
            Some(Duration::ZERO) => return Err(Problem::lost(name.as_str(), "it has expired")),
            Some(remaining) => remaining,
            None => self.left_in_store(&holding, &holder, asked_at)?,
        };
        Ok(self.granted(&holding, holder.fence, &holder.slots, remaining))
    }

    pub(crate) async fn release(&self, name: &LockName, owner: &Owner) -> Result<(), Problem> {
        // The owner token decides, whatever the mode.
        self.release_holding(&Holding::exclusive(name.clone(), *owner)).await
    }

    pub(crate) async fn release_holding(&self, holding: &Holding) -> Result<(), Problem> {
        let (name, owner) = (holding.name(), &holding.owner);
        // End the holder's stream also if the caller disconnects or the reply is lost: the store may have released the
        // lock.
        let _stream = Presence::until(|| self.streams.released(name, owner));
        // A repeated release is bound to find nothing, so only the first one can count as a loss in the metrics.
        let is_first = self.losses.note_release(owner);
        let unfinished = self.clean_up_on_drop(holding);
        let released = match self.session_leases.remove(name, owner) {
            Some(mut lease) => lease.release().await,
            None => self.locks.store().release(holding).await,
        };
        let released = released.inspect_err(|error| {
            if is_first && error.applied() == Applied::No {
                self.losses.note_failed_release(owner);
            }
        })?;
        unfinished.stay(); // the store has answered, so the cleaner is not needed

        let was_cleaned_up = self.known_leases.remove(owner).is_some_and(|lease| lease.was_cleaned_up(self.now()));
        let (why, reason) = match released {
            Release::Released => return Ok(()),
            Release::AlreadyExpired => ("it had expired, or was released before", LossReason::Expired),
            Release::HeldByOther => ("another client holds the lock now", LossReason::TakenOver),
        };
        let (problem, broken) = self.lost(holding, why).await;
        // The lease was not lost if our own cleaner has released it, after an earlier request had failed.
        if was_cleaned_up && broken.is_none() {
            return Ok(());
        }
        if is_first {
            self.losses.count(name, owner, broken.unwrap_or(reason));
        }
        Err(problem.because(broken.unwrap_or(reason)))
    }

    /// Returns a guard for a release that can fail or lose its caller. In a private service, dropping the guard passes
    /// the release to the library's cleaner.
    pub(crate) fn clean_up_on_drop(&self, holding: &Holding) -> Presence<impl FnOnce()> {
        Presence::until(move || {
            if self.known_leases.is_private() {
                self.release_in_background(holding);
            }
        })
    }

    /// Has the library's cleaner repeat a release for as long as the lease could last, unless it does so already.
    pub(crate) fn release_in_background(&self, holding: &Holding) {
        drop(self.session_leases.remove(holding.name(), &holding.owner)); // or the library would go on renewing it
        let lasts = self.known_leases.upsert(holding, self.now(), |lease| {
            let is_new = !mem::replace(&mut lease.is_with_cleaner, true);
            is_new.then(|| lease.lasts_at_most())
        });
        if let Some(lasts) = lasts {
            self.locks.release_in_background(holding.clone(), lasts);
        }
    }

    /// Drops what the service keeps of a lease that has ended. A session lease is then released in the background.
    pub(crate) fn forget(&self, name: &LockName, owner: &Owner) {
        self.known_leases.remove(owner);
        drop(self.session_leases.remove(name, owner));
    }

    /// Notes that the client is told to count on its lease for the time `left`.
    pub(crate) fn note_promise(&self, holding: &Holding, left: Duration) {
        let now = self.now();
        self.known_leases.upsert(holding, now, |lease| lease.ends = now.after(left));
    }

    fn granted(&self, holding: &Holding, fence: Option<Fence>, slots: &[u32], left: Duration) -> Granted {
        self.note_promise(holding, left);
        Granted {
            name: holding.name().to_string(),
            owner: holding.owner.to_string(),
            fence: fence.map(Fence::get),
            fence_str: fence.map(|fence| fence.to_string()),
            slots: slots.to_vec(),
            remaining_ms: millis(left),
            ends_with_service: self.locks.capabilities().grants_end_with_process(),
            max_hold_ms: None,
        }
    }

    /// The remaining time of a lease that is only in the store, and not among the session leases.
    fn left_in_store(&self, holding: &Holding, holder: &Holder, asked_at: Moment) -> Result<Duration, Problem> {
        let name = holding.name();
        let Some(expires_in) = holder.expires_in.filter(|_| self.locks.store().can_renew(holder)) else {
            let message = format!(
                "{name} is held, but on this store only the program that took a lock can renew and check its lease; ask \
                 the service that granted it"
            );
            return Err(Problem::new(problem::UNSUPPORTED, message));
        };
        let most = self.may_be_held(holder);
        if most.is_zero() {
            return Err(Problem::lost(name.as_str(), "the longest time to hold it is over"));
        }
        if expires_in > labels::ttl_of(holder) {
            // The client is about to rely on this extension, so a batch must not renew with the remembered TTL.
            self.known_leases.update(&holding.owner, |lease| lease.renewable = None);
        }
        Ok(self.left(asked_at, expires_in.saturating_sub(self.locks.capabilities().precision)).min(most))
    }

    /// The rest of `span`, which the store began to count at `from` or later.
    fn left(&self, from: Moment, span: Duration) -> Duration {
        deadline(from, span).since(self.now())
    }

    /// How long the client may go on holding its lock.
    pub(crate) fn may_be_held(&self, holder: &Holder) -> Duration {
        let Some(most) = labels::max_hold_of(holder) else { return Duration::MAX };
        // The store, or the service that granted it, may have a different wall clock.
        let now = wall_unix_ms(&**self.locks.clock());
        most.saturating_sub(Duration::from_millis(holder.since_unix_ms.map_or(0, |since| now.saturating_sub(since))))
    }

    /// The problem `lost`. If somebody broke the lock, it says who, and comes with the reason for the metrics.
    async fn lost(&self, holding: &Holding, why: &str) -> (Problem, Option<LossReason>) {
        let is_held = |name: &str| holding.wants().iter().any(|want| want.name.as_str() == name);
        match self.locks.breaks().of(&holding.owner).await.filter(|entry| is_held(&entry.name)) {
            Some(entry) => (Problem::lost(&entry.name, format!("{why}; {entry}")), Some(LossReason::Deleted)),
            None => match holding.wants().len() - 1 {
                0 => (Problem::lost(holding.name().as_str(), why), None),
                others => (Problem::lost(&format!("{} and {others} more", holding.name()), why), None),
            },
        }
    }

    pub(crate) fn now(&self) -> Moment {
        self.locks.clock().now()
    }
}

/// A lease that ended before the response is no loss for the client, which never held it.
fn not_handed_over(error: Error) -> Problem {
    match error.kind() {
        ErrorKind::Lost(_) => {
            let message =
                "the store was so slow that the lease ended before the answer; try again, or with a longer TTL";
            Problem::new(problem::UNAVAILABLE, message)
        }
        _ => error.into(),
    }
}
