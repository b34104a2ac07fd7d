//! Metrics and traces, which show how long your processes wait for locks and how often they lose them.
//!
//! They are off by default, so turn them on when you open the store:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::Locks;
//!
//! let locks = Locks::builder("memory:observe").observed().open().await?.for_efficiency();
//! # Ok(())
//! # }
//! ```
//!
//! If you construct the store yourself, use [`Locks::with_observed_store`](crate::Locks::with_observed_store) instead.
//!
//! The metrics go to the recorder that your program installs for `metrics` 0.24 or 0.25, such as
//! `metrics-exporter-prometheus` 0.18 or 0.19. Check that version if you see no metrics, because a recorder for any
//! other one silently receives nothing.
//!
//! | name | type | unit | labels | meaning |
//! |---|---|---|---|---|
//! | `fencepost_acquired_total` | counter | locks | `store` | locks that the client got |
//! | `fencepost_busy_total` | counter | attempts | `store` | attempts that found the lock held and gave up or began to wait |
//! | `fencepost_waited_seconds` | histogram | seconds | `store` | time in the queue, for each lock that the client got after waiting |
//! | `fencepost_waits_total` | counter | waits | `store`, `outcome` | waits in a queue that have ended: `acquired`, `gave_up` (timed out or cancelled) or `failed` |
//! | `fencepost_waiters` | gauge | waits | `store` | waits that go on now |
//! | `fencepost_slow_waiters` | gauge | waits | `store` | those of them that have lasted more than 10 s |
//! | `fencepost_holders` | gauge | leases | `store` | leases that the client has now |
//! | `fencepost_held_seconds` | histogram | seconds | `store` | time from getting a lock to its release or loss |
//! | `fencepost_renewals_total` | counter | leases | `store` | renewals that extended a lease |
//! | `fencepost_lost_total` | counter | leases | `store`, `reason` | leases that ended before the client released them, except by `max_hold` |
//! | `fencepost_missed_wakeups_total` | counter | waiters | `store` | waiters that slept at a free lock until the fallback check, because no message came |
//! | `fencepost_errors_total` | counter | errors | `store`, `operation`, `kind` | calls to the store that failed |
//! | `fencepost_election_leading` | gauge | | `election` | 1 while this process leads, and otherwise 0 from its first campaign on |
//! | `fencepost_election_won_timestamp_seconds` | gauge | Unix time | `election` | when this process last won the election |
//!
//! If you define [groups of lock names](crate::LocksBuilder::metric_groups), the lock metrics also have a `group`
//! label. A client reports the first 1,000 elections that it takes part in, and warns if there are more.
//!
//! A job of [`run_forever`](crate::scheduler::Scheduled::run_forever) or `run_until` adds the gauges
//! `fencepost_job_*`, which the shipped alerts for jobs read. The client reads them from the store every 30 s.
//!
//! Traces go through `tracing`, with the target `fencepost`. Each call to the store gets a `claim`, `turn` or `release`
//! span, whose `lock` field has the lock's name. Neither metrics nor traces ever contain an owner token.

// # Design
//
// **The metrics come from a layer around the store,** which you choose when you open it. Rejected: counters inside
// each store, which would differ from store to store.
//
// **The user lists the groups.** Rejected: a label with the name or its first part, since ids in names would make a
// series each.

mod elections;
mod losses;
mod series;
mod wait;

use std::{
    collections::HashMap,
    sync::{Arc, MutexGuard, OnceLock},
};

use fencepost_core::{
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holder, Holding, LockState, LossReason, Patience, Release, Renewal},
    clock::{Clock, Moment},
    error::{Applied, Error},
    fence::Fence,
    layer::StoreLayer,
    listing::{Page, PageRequest},
    machine::deadline,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, LossReporter, LossWitness, Store},
};
use tracing::Instrument;

#[doc(hidden)]
pub use self::losses::DetachedLosses;
use self::{
    elections::Elections,
    losses::Losses,
    series::{Counted, Groups},
    wait::observe_wait,
};
pub(crate) use self::{
    elections::{Candidacy, Leading},
    series::Series,
};

/// A wrapper around a store that reports metrics and traces for its calls.
///
/// [`LocksBuilder::observed`](crate::LocksBuilder::observed) adds it for you, so you only need this type if you use a
/// store without a client.
#[derive(Debug)]
pub struct Observed {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    cells: ObservedCells,
    groups: Arc<Groups>,
    grants: Arc<OpenGrants>,
    losses: Arc<Losses>,
    lease_metrics: LeaseMetrics,
}

/// Who counts grants, holders, losses and elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseMetrics {
    Here,
    /// The parent of a private service, which also sees the losses that never reach the service.
    InParent,
}

/// The metrics of a client that no call of its store shows. They are off unless the store is [`Observed`].
#[derive(Debug, Default)]
pub(crate) struct ClientMetrics {
    pub(crate) elections: Elections,
    losses: OnceLock<Arc<Losses>>,
}

impl ClientMetrics {
    pub(crate) fn turn_on(&self, store: &Observed) {
        if store.lease_metrics == LeaseMetrics::Here {
            self.elections.turn_on();
            self.losses.get_or_init(|| store.losses.clone());
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.losses.get().is_some()
    }

    pub(crate) fn detached_losses(&self) -> DetachedLosses {
        DetachedLosses(self.losses.get().cloned())
    }
}

#[derive(Debug, Default)]
struct OpenGrants(Mutex<HashMap<Owner, OpenGrant>>);

#[derive(Debug)]
struct OpenGrant {
    series: Arc<Series>,
    _holder: Counted,
    since: Moment,
    /// The deadline of the lease. `None` if it does not expire.
    deadline: Option<Moment>,
    /// Why it is lost, if the store has reported that. The result of a release is less precise.
    reported: Option<LossReason>,
}

impl LossWitness for OpenGrants {
    fn lost(&self, owner: Owner, reason: LossReason) {
        if let Some(grant) = self.0.lock().get_mut(&owner) {
            grant.reported.get_or_insert(reason);
        }
    }
}

/// Counts the missed wake-ups of the store with this name.
#[derive(Debug)]
struct MissedWakeUps(&'static str);

impl LossWitness for MissedWakeUps {
    fn lost(&self, _: Owner, _: LossReason) {}

    fn missed_wake_up(&self) {
        Series::of_store(self.0).increment("fencepost_missed_wakeups_total");
    }
}

impl Observed {
    /// Wraps `store`, and measures durations on `clock`.
    pub fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>) -> Self {
        Self::with_settings(store, clock, Vec::new(), LeaseMetrics::Here)
    }

    pub(crate) fn with_settings(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        prefixes: Vec<String>,
        lease_metrics: LeaseMetrics,
    ) -> Self {
        let groups = Arc::new(Groups::new(store.capabilities().store, prefixes));
        let losses = Arc::new(Losses::new(groups.clone(), clock.clone()));
        Self {
            cells: ObservedCells(store.clone()),
            store,
            clock,
            groups,
            grants: Arc::default(),
            losses,
            lease_metrics,
        }
    }

    fn label(&self) -> &'static str {
        self.store.capabilities().store
    }

    fn granted(&self, claim: &Claim, grant: &Grant) {
        if self.lease_metrics == LeaseMetrics::InParent {
            return;
        }
        let series = self.groups.of(claim.name());
        series.increment("fencepost_acquired_total");
        let open = OpenGrant {
            series: series.clone(),
            _holder: series.count_in("fencepost_holders"),
            since: self.clock.now(),
            deadline: grant.ttl.map(|ttl| deadline(grant.counted_from.moment(), ttl)),
            reported: None,
        };
        self.open_grants().insert(*claim.owner(), open);
    }

    fn renewed(&self, claim: &Claim, renewal: &Renewal) {
        match *renewal {
            Renewal::Renewed { counted_from, ttl } => {
                self.groups.of(claim.name()).increment("fencepost_renewals_total");
                if let Some(OpenGrant { deadline: Some(until), .. }) = self.open_grants().get_mut(claim.owner()) {
                    *until = deadline(counted_from.moment(), ttl);
                }
            }
            Renewal::Lost(reason) => self.ended(claim.owner(), Some(reason)),
        }
    }

    fn ended(&self, owner: &Owner, lost: Option<LossReason>) {
        let Some(OpenGrant { series, since, reported, .. }) = self.open_grants().remove(owner) else { return };
        series.record("fencepost_held_seconds", self.clock.now().since(since));
        if let Some(reason) = lost {
            self.losses.count(&series, owner, reported.unwrap_or(reason));
        }
    }

    fn noted<T>(&self, answer: Result<T, Error>) -> Result<T, Error> {
        answer.inspect_err(|error| count_error(self.label(), error))
    }

    fn open_grants(&self) -> MutexGuard<'_, HashMap<Owner, OpenGrant>> {
        self.grants.0.lock()
    }
}

impl StoreLayer for Observed {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        let span = tracing::debug_span!(target: "fencepost", "claim", lock = %claim.name().masked());
        let observed = async move {
            let answer = self.noted(self.store.claim(claim, patience).await)?;
            match &answer {
                Claimed::Granted(grant) => self.granted(claim, grant),
                Claimed::Busy(_) | Claimed::Queued(_) => {
                    self.groups.of(claim.name()).increment("fencepost_busy_total");
                }
            }
            Ok(answer)
        };
        Box::pin(observed.instrument(span))
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        let span = tracing::debug_span!(target: "fencepost", "turn", lock = %claim.name().masked());
        let observed = async move {
            let series = self.groups.of(claim.name());
            let grant = self.noted(observe_wait(series, &*self.clock, claim, self.store.turn(claim)).await)?;
            self.granted(claim, &grant);
            Ok(grant)
        };
        Box::pin(observed.instrument(span))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async move {
            let answers = self.store.renew(claims).await;
            for (claim, answer) in claims.iter().zip(&answers) {
                match answer {
                    Ok(renewal) => self.renewed(claim, renewal),
                    Err(error) => count_error(self.label(), error),
                }
            }
            answers
        })
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(async move {
            self.noted(self.store.downgrade(claim).await).inspect(|renewal| self.renewed(claim, renewal))
        })
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        let span = tracing::debug_span!(target: "fencepost", "release", lock = %holding.name().masked());
        let observed = async move {
            // The holder has lost it by a report or by its own clock, whatever the store will answer. A silent store
            // answers nothing.
            let is_lost = |grant: &OpenGrant| {
                grant.reported.is_some() || grant.deadline.is_some_and(|deadline| deadline <= self.clock.now())
            };
            if self.open_grants().get(&holding.owner).is_some_and(is_lost) {
                self.ended(&holding.owner, Some(LossReason::Expired));
            }

            let answer = self.noted(self.store.release(holding).await).inspect_err(|error| {
                // This is no loss, although a repeat will find nothing if this release took effect.
                if error.applied() != Applied::No {
                    self.ended(&holding.owner, None);
                }
            })?;

            let lost = match answer {
                Release::Released => None,
                _ if holding.has_unclear_release() => None,
                Release::AlreadyExpired => Some(LossReason::Expired),
                Release::HeldByOther => Some(LossReason::TakenOver),
            };
            self.ended(&holding.owner, lost);
            Ok(answer)
        };

        Box::pin(observed.instrument(span))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        Box::pin(async move {
            let answer = self.noted(self.store.detach(claim).await)?;
            // Its end can happen elsewhere, and this client would remember it for ever.
            self.open_grants().remove(claim.owner());
            Ok(answer)
        })
    }

    fn report_losses(&self, to: LossReporter) {
        self.store.report_losses(to.seen_by(self.grants.clone()).seen_by(Arc::new(MissedWakeUps(self.label()))));
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async move { self.noted(self.store.list(request).await) })
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.noted(self.store.prune(pruning).await) })
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(async move { self.noted(self.store.inspect(only).await) })
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        Box::pin(async move { self.noted(self.store.find_holder(name, owner).await) })
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(async move { self.noted(self.store.force(name, if_fence).await) })
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(async move { self.noted(self.store.resize(name, of).await) })
    }

    fn cells(&self) -> Option<&dyn Cells> {
        self.store.cells().map(|_| &self.cells as _)
    }
}

/// The cells of a store that has some.
#[derive(Debug)]
struct ObservedCells(Arc<dyn Store>);

impl ObservedCells {
    fn noted<'a, T: 'a>(
        &'a self,
        call: impl FnOnce(&'a dyn Cells) -> BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<T, Error>> {
        let answer = call(self.0.cells().expect("only a store with cells hands these out"));
        Box::pin(async move { answer.await.inspect_err(|error| count_error(self.0.capabilities().store, error)) })
    }
}

impl Cells for ObservedCells {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        self.noted(|cells| cells.read(key))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        self.noted(|cells| cells.read_to_change(key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        self.noted(|cells| cells.change(change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        self.noted(|cells| cells.changed(key, seen))
    }
}

fn count_error(store: &'static str, error: &Error) {
    let operation = error.operation().to_string();
    let kind = format!("{:?}", error.kind());
    Series::of_store(store).with("operation", &operation).with("kind", &kind).increment("fencepost_errors_total");
    tracing::debug!(target: "fencepost", %error, "the store answered with an error");
}
