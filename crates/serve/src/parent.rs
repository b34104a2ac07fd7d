//! The detached leases of a private service's parent process, so that the service can release them when that has ended.
//! The table also notes which of their releases the cleaner has taken over.

use std::{
    mem,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use fencepost::{Ttl, claim::Holding, clock::Moment, lock::Owner};
use fencepost_core::{mutex::Mutex, owner::OwnerMap};

/// What a private service does with the leases of its parent when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AtEnd {
    /// They last until their TTL is over, and another service can renew them.
    Keep,
    /// It releases those that it has granted or renewed.
    Release,
}

#[derive(Debug, Default)]
pub(crate) struct ParentLeases {
    /// `None` unless the service is private.
    table: Mutex<Option<Table>>,
    releases_at_end: AtomicBool,
}

#[derive(Debug, Default)]
struct Table {
    leases: OwnerMap<ParentLease>,
    /// At this size, the table drops the leases that have expired without a release.
    prune_at: usize,
}

#[derive(Debug)]
pub(crate) struct ParentLease {
    pub(crate) holding: Holding,
    /// For the lease of a leader.
    pub(crate) term: Option<u64>,
    ends: Moment,
    is_with_cleaner: bool,
}

impl ParentLease {
    fn new(holding: &Holding, ends: Moment) -> Self {
        Self { holding: holding.clone(), term: None, ends, is_with_cleaner: false }
    }

    /// For a release that finds the lease gone: whether the cleaner has released it, since it cannot have expired yet.
    pub(crate) fn was_cleaned_up(&self, now: Moment) -> bool {
        self.is_with_cleaner && now < self.ends
    }
}

impl ParentLeases {
    pub(crate) fn start_tracking(&self) {
        self.table.lock().get_or_insert_default();
    }

    /// Notes a grant or a renewal.
    pub(crate) fn insert(&self, holding: &Holding, now: Moment, ends: Moment) {
        let mut table = self.table.lock();
        let Some(Table { leases, prune_at }) = table.as_mut() else { return };
        if leases.len() >= *prune_at {
            leases.retain(|_, lease| lease.ends > now);
            *prune_at = 2 * leases.len() + 100;
        }
        leases.entry(holding.owner).or_insert_with(|| ParentLease::new(holding, ends)).ends = ends;
    }

    /// Notes that the cleaner takes over the release of a lease, and returns the lease's remaining time. `None` if the
    /// service is shared, or if the cleaner has that release already.
    pub(crate) fn pass_to_cleaner(&self, holding: &Holding, now: Moment) -> Option<Duration> {
        let mut table = self.table.lock();
        // The lease can come from a service that this one has replaced.
        let unknown = || ParentLease::new(holding, now.after(Ttl::DEFAULT.get()));
        let lease = table.as_mut()?.leases.entry(holding.owner).or_insert_with(unknown);
        let is_new = !mem::replace(&mut lease.is_with_cleaner, true);
        is_new.then(|| lease.ends.since(now))
    }

    pub(crate) fn set_term(&self, owner: &Owner, term: u64) {
        if let Some(lease) = self.table.lock().as_mut().and_then(|table| table.leases.get_mut(owner)) {
            lease.term = Some(term);
        }
    }

    pub(crate) fn remove(&self, owner: &Owner) -> Option<ParentLease> {
        self.table.lock().as_mut()?.leases.remove(owner)
    }

    pub(crate) fn any_lasts(&self, now: Moment) -> bool {
        self.table.lock().as_ref().is_some_and(|table| table.leases.values().any(|lease| lease.ends > now))
    }

    pub(crate) fn decide(&self, at_end: AtEnd) {
        self.releases_at_end.store(at_end == AtEnd::Release, Relaxed);
    }

    pub(crate) fn are_released_at_end(&self) -> bool {
        self.releases_at_end.load(Relaxed)
    }

    /// Removes and returns the leases that the service must release as it ends.
    pub(crate) fn take_those_to_release(&self) -> OwnerMap<ParentLease> {
        let mut table = self.table.lock();
        table.as_mut().filter(|_| self.are_released_at_end()).map(mem::take).unwrap_or_default().leases
    }
}
