//! Renews many leases in one request, with an outcome for each.
//!
//! The leases that the service remembers go to the store at once, in batches. It reads the others first, and renews
//! them as their records arrive. Leaderships take their usual way, since each also publishes its value.
//!
//! # Design
//!
//! **A batch trusts the TTL that the service remembers**, as the library's watchdog does. So it undoes an extension by
//! another program with the same owner token, unless this service has seen it. Rejected: reading each lease first,
//! which costs the store a request for each, although the batch's client could just as well release the lease.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::{Json, extract::State};
use fencepost::{
    Error, Fence, LockName,
    claim::{Holder, Holding},
    clock,
    lock::Owner,
};
use fencepost_core::mutex::Mutex;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{check_count, checked_name};
use crate::{
    app::App,
    auth::Access,
    elections::detached::Incumbent,
    input::{self, Batch, FenceInput, Span},
    known_leases::Renewable,
    leases::{NOT_HELD, renewal::Plan},
    once,
    problem::{self, Problem},
    view::millis,
};

/// How many leases the store gets in one call, as from the library's watchdog.
const RENEWED_TOGETHER: usize = 250;

/// The leases to renew.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Renewals {
    /// They can have 1,000 locks in all.
    leases: Vec<AnyLease>,
    /// Answer after this time at the latest, so that a slow lease cannot delay the others. Those that are not renewed by
    /// then get the problem `unavailable`.
    within: Option<Span>,
}

/// Identifies a lease by its owner token, and by one of `locks`, `once` and `election`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AnyLease {
    /// The owner token.
    #[serde(deserialize_with = "input::owner")]
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    owner: Owner,
    /// All locks of the lease. The run of a job holds the lock with the job's name.
    locks: Option<Vec<String>>,
    /// The key of work that is done once.
    once: Option<String>,
    /// The name of an election. Needs `term` and `word`.
    election: Option<String>,
    /// The term that `campaign` returned.
    #[schema(value_type = Option<FenceInput>)]
    term: Option<Fence>,
    /// The leader value.
    word: Option<String>,
}

/// The outcomes of the renewals.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Renewed {
    /// One for each lease, in the order of the request.
    leases: Vec<RenewalOutcome>,
}

/// The outcome for one lease. It has one of the two fields.
#[derive(Debug, Serialize, ToSchema)]
struct RenewalOutcome {
    /// How long the lease lasts now.
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining_ms: Option<u64>,
    /// Why it was not renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Box<Problem>>,
}

/// Renew many leases
///
/// Each has the TTL that it was taken with again, which can undo an extension by another program. A lease that fails
/// does not affect the others, so check each outcome.
#[utoipa::path(post, path = "/v1/leases/renew", tag = "leases", request_body = Renewals,
    responses(
        (status = 200, description = "An outcome for each lease", body = Renewed),
        Problem,
    ))]
pub(crate) async fn renew_many(
    State(app): State<Arc<App>>,
    access: Access,
    Batch(Renewals { leases, within }): Batch<Renewals>,
) -> Result<Json<Renewed>, Problem> {
    check_count("leases", leases.iter().map(|lease| lease.locks.as_ref().map_or(1, Vec::len).max(1)).sum())?;
    let round = Round { app: &app, outcomes: Mutex::new(leases.iter().map(|_| None).collect()) };
    match within {
        Some(span) => drop(clock::within(&**app.locks.clock(), span.into(), round.renew(leases, &access)).await),
        None => round.renew(leases, &access).await,
    }

    let store = app.locks.capabilities().store;
    let late =
        || RenewalOutcome::of(Err(Problem::new(problem::UNAVAILABLE, format!("{store} did not answer in time"))));
    let outcomes = std::mem::take(&mut *round.outcomes.lock());
    Ok(Json(Renewed { leases: outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(late)).collect() }))
}

impl RenewalOutcome {
    fn of(remaining_ms: Result<u64, Problem>) -> Self {
        Self { remaining_ms: remaining_ms.as_ref().ok().copied(), problem: remaining_ms.err().map(Box::new) }
    }
}

/// A lease whose names are checked.
enum Checked {
    Locks(Holding),
    Leadership(LockName, Incumbent),
}

impl AnyLease {
    fn check(self, app: &App, access: &Access) -> Result<Checked, Problem> {
        let Self { owner, locks, once: key, election, term, word } = self;
        match (locks, key, election, term, word) {
            (Some(locks), None, None, None, None) => app.holding_of(&locks, owner, access).map(Checked::Locks),
            (None, Some(key), None, None, None) => {
                let lock = once::lock(&checked_name("once", &key, access)?)?;
                Ok(Checked::Locks(Holding::exclusive(lock, owner)))
            }
            (None, None, Some(name), Some(term), Some(word)) => {
                Ok(Checked::Leadership(checked_name("election", &name, access)?, Incumbent { owner, term, word }))
            }
            _ => Err(Problem::field("leases", "give a lease `locks`, or `once`, or `election` with `term` and `word`")),
        }
    }
}

/// The renewals of one request. Each lease goes with its place in the request, where its outcome is noted.
struct Round<'a> {
    app: &'a App,
    outcomes: Mutex<Vec<Option<RenewalOutcome>>>,
}

/// A lease that the store has to renew.
struct Due {
    place: usize,
    renewable: Renewable,
}

impl Round<'_> {
    async fn renew(&self, leases: Vec<AnyLease>, access: &Access) {
        let mut due = Vec::new();
        let mut unknown: HashMap<LockName, Vec<(usize, Holding)>> = HashMap::new();
        let mut leaderships = FuturesUnordered::new();
        for (place, lease) in leases.into_iter().enumerate() {
            match lease.check(self.app, access) {
                Ok(Checked::Locks(holding)) => match self.app.plan_from_memory(&holding) {
                    Some(plan) => due.extend(self.follow(place, &holding, plan)),
                    None => unknown.entry(holding.name().clone()).or_default().push((place, holding)),
                },
                Ok(Checked::Leadership(name, incumbent)) => leaderships.push(self.lead(place, name, incumbent)),
                Err(problem) => self.fail(place, problem),
            }
        }

        let reads: FuturesUnordered<_> = unknown.into_iter().map(|(name, leases)| self.read(name, leases)).collect();
        let mut reads = reads.ready_chunks(RENEWED_TOGETHER);
        let mut extensions = FuturesUnordered::new();
        extensions.push(self.extend_all(due));
        loop {
            tokio::select! {
                biased;
                Some(()) = extensions.next() => {}
                Some(read) = reads.next() => extensions.push(self.extend_all(read.into_iter().flatten().collect())),
                Some(()) = leaderships.next() => {}
                else => break,
            }
        }
    }

    async fn lead(&self, place: usize, name: LockName, incumbent: Incumbent) {
        let renewed = self.app.renew_leadership(&name, incumbent).await;
        self.note(place, renewed.map(|granted| granted.remaining_ms));
    }

    /// Reads the leases of one lock, and returns those that the store has to renew.
    async fn read(&self, name: LockName, leases: Vec<(usize, Holding)>) -> Vec<Due> {
        let asked_at = self.app.now();
        let holders = self.holders(&name, &leases).await.map_err(Problem::from);
        let mut due = Vec::new();
        let mut losses = Vec::new();
        for (place, holding) in leases {
            match holders.as_ref().map(|holders| holders.get(&holding.owner)) {
                Ok(Some(holder)) => match self.app.plan(&holding, holder, asked_at) {
                    Ok(plan) => due.extend(self.follow(place, &holding, plan)),
                    Err(problem) => self.fail(place, problem),
                },
                Ok(None) => losses.push(self.lose(place, holding)),
                Err(problem) => self.fail(place, problem.clone()),
            }
        }
        join_all(losses).await;
        due
    }

    /// One listing serves all readers or permits of a lock, since a store may read all of them to find one.
    async fn holders(&self, name: &LockName, leases: &[(usize, Holding)]) -> Result<HashMap<Owner, Holder>, Error> {
        let store = self.app.locks.store();
        let holders = if let [(_, holding)] = leases {
            Vec::from_iter(store.holder(name, &holding.owner).await?)
        } else {
            let states = self.app.locks.inspect_for_renewal(name).await?;
            store.expect_primary().await?;
            states.into_iter().flat_map(|state| state.holders).collect()
        };
        Ok(holders.into_iter().filter_map(|holder| Some((holder.owner?, holder))).collect())
    }

    /// Notes the outcome of a plan that needs no request. Otherwise it returns the lease.
    fn follow(&self, place: usize, holding: &Holding, plan: Plan) -> Option<Due> {
        match plan {
            Plan::Lasts(remaining) => {
                self.succeed(place, holding, remaining);
                None
            }
            Plan::Extend(renewable) => Some(Due { place, renewable }),
        }
    }

    /// Each batch has one TTL, because stores derive their time limit from it.
    async fn extend_all(&self, mut due: Vec<Due>) {
        due.sort_by_key(|lease| lease.renewable.claim.ttl);
        let mut batches = Vec::new();
        for alike in due.chunk_by(|one, other| one.renewable.claim.ttl == other.renewable.claim.ttl) {
            batches.extend(alike.chunks(RENEWED_TOGETHER).map(|batch| self.extend(batch)));
        }
        join_all(batches).await;
    }

    async fn extend(&self, batch: &[Due]) {
        let claims: Vec<_> = batch.iter().map(|lease| lease.renewable.claim.clone()).collect();
        let mut answers = self.app.locks.store().renew(&claims).await.into_iter();
        let mut losses = Vec::new();
        for Due { place, renewable } in batch {
            let holding = &renewable.claim.holding;
            match self.app.extended(renewable, answers.next()) {
                Ok(Some(remaining)) => self.succeed(*place, holding, remaining),
                Ok(None) => losses.push(self.lose(*place, holding.clone())),
                Err(problem) => self.fail(*place, problem),
            }
        }
        join_all(losses).await;
    }

    /// The client learns of the loss even if the time runs out while the service looks up who has broken the lock.
    async fn lose(&self, place: usize, holding: Holding) {
        self.fail(place, Problem::lost(holding.name().as_str(), NOT_HELD));
        self.fail(place, self.app.not_renewed(&holding).await);
    }

    fn succeed(&self, place: usize, holding: &Holding, remaining: Duration) {
        self.app.note_promise(holding, remaining);
        self.note(place, Ok(millis(remaining)));
    }

    fn fail(&self, place: usize, problem: Problem) {
        self.note(place, Err(problem));
    }

    fn note(&self, place: usize, remaining_ms: Result<u64, Problem>) {
        self.outcomes.lock()[place] = Some(RenewalOutcome::of(remaining_ms));
    }
}
