//! One request and one lease for the CLI, the service and Python, which learn a lock's kind only at run time.
//!
//! They also learn at run time whether it needs a fence, so all types here are for [`Efficiency`], and pass on whatever
//! fence the store has issued. This module is not a public API.

use std::{fmt::Display, io, mem, ops::Deref, time::Duration};

use fencepost_core::{
    claim::{Attempt, LossReason, Mode, Release},
    clock::Moment,
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    future::boxed,
    name::LockName,
    owner::Owner,
    purpose::Efficiency,
    store::{BoxFuture, Descriptor},
};
use futures_util::{
    TryFutureExt,
    future::{join_all, select_all},
};

pub use crate::request::Options;
use crate::{
    breaks::Break,
    client::watchdog::Worker,
    election::{Campaign, Leadership},
    jobs::Recording,
    lease::{AnyMode, Hold, Lease, LeaseWatcher},
    lock::{Entry, EntryRequest, LockRequest, Several, SeveralRequest},
    locks::Locks,
};

/// A request for any kind of lock.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant has the request of its name")]
pub enum AnyRequest {
    Lock(LockRequest<Efficiency, AnyMode>),
    Several(SeveralRequest<Efficiency>),
    Entry(EntryRequest<Efficiency>),
    Campaign(Campaign<Efficiency>),
}

impl AnyRequest {
    /// A request for one lock in `mode`, or for several exclusive ones.
    pub fn of(locks: &Locks<Efficiency>, names: &[LockName], mode: Mode) -> Self {
        match names {
            [name] => Self::Lock(locks.lock_in(name.as_str(), mode)),
            names => Self::Several(locks.several(names.iter().map(LockName::as_str))),
        }
    }

    /// Like [`LockRequest::attempt`].
    pub fn attempt(self, options: Options) -> BoxFuture<'static, Result<Attempt<AnyLease>, Error>> {
        match self {
            Self::Lock(request) => erase(request.with(options).attempt()),
            Self::Several(request) => erase(request.with(options).attempt()),
            Self::Entry(request) => erase(request.with(options).attempt()),
            Self::Campaign(request) => erase(request.with(options).attempt()),
        }
    }
}

fn erase<G: Into<AnyLease>>(
    attempt: impl Future<Output = Result<Attempt<G>, Error>> + Send + 'static,
) -> BoxFuture<'static, Result<Attempt<AnyLease>, Error>> {
    boxed(attempt.map_ok(|attempt| match attempt {
        Attempt::Acquired(guard) => Attempt::Acquired(guard.into()),
        Attempt::Busy(busy) => Attempt::Busy(busy),
    }))
}

/// The guard of an [`AnyRequest`]. Everything that doesn't change it is on the [`AnyWatcher`] that it dereferences to.
#[derive(Debug)]
#[must_use = "a lease that is dropped is released"]
pub struct AnyLease {
    watcher: AnyWatcher,
    guard: Guard,
}

#[derive(Debug)]
enum Guard {
    Lock(Lease<Efficiency, AnyMode>),
    Several(Several<Efficiency>),
    Entry(Entry<Efficiency>),
    Leader(Leadership<Efficiency>),
    Ended,
}

impl<H: Hold> From<Lease<Efficiency, H>> for AnyLease {
    fn from(lease: Lease<Efficiency, H>) -> Self {
        Self { watcher: AnyWatcher::of(&lease), guard: Guard::Lock(lease.in_any_mode()) }
    }
}

impl From<Several<Efficiency>> for AnyLease {
    fn from(several: Several<Efficiency>) -> Self {
        let leases = several.leases().iter().map(Lease::watcher).collect();
        Self { watcher: AnyWatcher { leases, term: None }, guard: Guard::Several(several) }
    }
}

impl From<Entry<Efficiency>> for AnyLease {
    fn from(entry: Entry<Efficiency>) -> Self {
        Self { watcher: AnyWatcher::of(entry.lease()), guard: Guard::Entry(entry) }
    }
}

impl From<Leadership<Efficiency>> for AnyLease {
    fn from(leadership: Leadership<Efficiency>) -> Self {
        let watcher = AnyWatcher { term: Some(leadership.term()), ..AnyWatcher::of(leadership.lease()) };
        Self { watcher, guard: Guard::Leader(leadership) }
    }
}

impl AnyLease {
    /// Releases the locks, leaves the entry, or resigns.
    ///
    /// # Errors
    /// The same as for [`Lease::release`].
    pub async fn release(&mut self) -> Result<Release, Error> {
        match &mut self.guard {
            Guard::Lock(lease) => lease.release().await,
            Guard::Several(several) => several.release().await,
            guard => match mem::replace(guard, Guard::Ended) {
                Guard::Entry(entry) => entry.leave().await,
                Guard::Leader(leadership) => leadership.resign().await,
                _ => Ok(Release::AlreadyExpired),
            },
        }
    }

    /// Has the effect of a drop, for an owner that cannot drop this value yet.
    pub fn abandon(&mut self) {
        self.guard = Guard::Ended;
    }

    /// Publishes a new leader value.
    ///
    /// # Errors
    /// The same as for [`Leadership::proclaim`], or [`ErrorKind::Closed`] if this is no leadership.
    pub async fn proclaim(&self, word: String) -> Result<(), Error> {
        match &self.guard {
            Guard::Leader(leadership) => leadership.proclaim(word).await,
            _ => Err(Error::new(ErrorKind::Closed, Operation::Update, "this lease leads nothing").not_applied()),
        }
    }
}

impl Deref for AnyLease {
    type Target = AnyWatcher;

    fn deref(&self) -> &AnyWatcher {
        &self.watcher
    }
}

/// Describes and watches all leases of a guard, without keeping them held.
#[derive(Clone, Debug)]
pub struct AnyWatcher {
    /// In the order of their names, and never empty.
    leases: Vec<LeaseWatcher>,
    term: Option<u64>,
}

impl AnyWatcher {
    /// For a lease that another guard owns, such as that of `once`.
    pub fn of<H: Hold>(lease: &Lease<Efficiency, H>) -> Self {
        Self { leases: vec![lease.watcher()], term: None }
    }

    /// The name, owner token and fence of each lock. Locks that the store has granted in one step share the last two.
    pub fn grants(&self) -> impl Iterator<Item = (&LockName, &Owner, Option<Fence>)> {
        self.leases.iter().flat_map(|lease| {
            let claim = &lease.state.claim;
            claim.holding.wants().iter().map(|want| (&want.name, claim.owner(), lease.fence))
        })
    }

    /// The watcher of the lease whose name comes first.
    pub fn first(&self) -> &LeaseWatcher {
        &self.leases[0]
    }

    /// See [`Lease::slots`].
    pub fn slots(&self) -> &[u32] {
        &self.first().slots
    }

    /// The term, if this is a leadership.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// The earliest [`Lease::deadline`].
    pub fn deadline(&self) -> Option<Moment> {
        self.leases.iter().filter_map(|lease| lease.state.deadline()).min()
    }

    /// The earliest [`Lease::hold_until`].
    pub fn hold_until(&self) -> Option<Moment> {
        self.leases.iter().filter_map(|lease| lease.state.hold_until()).min()
    }

    /// The shortest [`Lease::ttl`].
    pub fn ttl(&self) -> Option<Duration> {
        self.leases.iter().filter_map(|lease| lease.state.ttl()).min()
    }

    /// The shortest [`Lease::remaining`].
    pub fn remaining(&self) -> Option<Duration> {
        self.leases.iter().filter_map(LeaseWatcher::remaining).min()
    }

    /// Checks every lease.
    ///
    /// # Errors
    /// The same as for [`LeaseWatcher::check`].
    pub fn check(&self) -> Result<(), Error> {
        self.leases.iter().try_for_each(LeaseWatcher::check)
    }

    /// Like [`Several::lost`]. Cancel safe.
    pub async fn lost(&self) -> (LockName, LossReason) {
        let (reason, place, _) = select_all(self.leases.iter().map(|lease| Box::pin(lease.lost()))).await;
        (self.leases[place].state.claim.name().clone(), reason)
    }

    /// Like [`Several::explain`].
    pub fn explain(&self, reason: &dyn Display) -> String {
        let soonest = self.leases.iter().min_by_key(|lease| lease.remaining().unwrap_or(Duration::MAX));
        soonest.unwrap_or(self.first()).state.explain(reason)
    }

    /// After a loss: who broke one of the locks. Cancel safe.
    pub async fn broken_by(&self) -> Option<Break> {
        join_all(self.leases.iter().map(LeaseWatcher::broken_by)).await.into_iter().flatten().next()
    }

    /// Records a run under the [first](Self::first) lock.
    pub fn record_run(&self, period: Option<Duration>) -> Recording {
        self.first().record_run(period)
    }

    /// The [descriptor](Lease::descriptor) of each lease.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn descriptors(&self) -> io::Result<Vec<Descriptor>> {
        self.leases.iter().filter_map(|lease| lease.client.store.descriptor(&lease.state.claim.holding)).collect()
    }

    /// Renews the [first](Self::first) lease now.
    ///
    /// # Errors
    /// The same as for [`Lease::renew`].
    pub async fn renew(&self) -> Result<Option<Duration>, Error> {
        self.first().renew().await
    }

    /// Says which of another language's threads or tasks works under the leases, for [`Locks::close_as`].
    pub fn assign(&self, worker: usize) {
        self.leases.iter().for_each(|lease| lease.state.assign(Worker::Foreign(worker)));
    }
}
