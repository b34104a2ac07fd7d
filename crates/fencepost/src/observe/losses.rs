//! Counts each lost lease once, whether the client's watchdog or a service finds it gone.
//!
//! # Design
//!
//! **A service remembers the leases that have ended, and not those that last.** A detached lease that is gone counts as
//! lost unless its end was expected. Rejected: a table of the leases that the service has granted. Behind a load
//! balancer another service gets the release, so the table would miss losses and grow with each lease.

use std::{collections::HashMap, mem, sync::Arc};

use fencepost_core::{
    claim::LossReason,
    clock::{Clock, Moment},
    mutex::Mutex,
    name::LockName,
    owner::Owner,
};

use super::series::{Groups, Series};

/// The least number of owner tokens that a [`Recent`] remembers. Requests about one lease are seconds apart.
const REMEMBERED: usize = 10_000;

/// The counter of one client's lost leases.
#[derive(Debug)]
pub(crate) struct Losses {
    groups: Arc<Groups>,
    clock: Arc<dyn Clock>,
    counted: Mutex<Recent<()>>,
    /// The detached leases whose holders have begun to release them.
    released: Mutex<Recent<()>>,
    /// When `max_hold` ends a detached lease.
    limits: Mutex<Recent<Moment>>,
}

impl Losses {
    pub(super) fn new(groups: Arc<Groups>, clock: Arc<dyn Clock>) -> Self {
        Self { groups, clock, counted: Mutex::default(), released: Mutex::default(), limits: Mutex::default() }
    }

    pub(super) fn count(&self, series: &Series, owner: &Owner, reason: LossReason) {
        let is_new = self.counted.lock().insert(owner, ());
        if is_new {
            series.with("reason", &format!("{reason:?}")).increment("fencepost_lost_total");
        }
    }
}

/// For the service: counts the losses of leases that their holders renew and release by owner token. It does nothing if
/// the client reports no metrics.
#[doc(hidden)]
#[derive(Debug)]
pub struct DetachedLosses(pub(crate) Option<Arc<Losses>>);

impl DetachedLosses {
    /// Notes when `max_hold` ends a lease, which is no loss.
    pub fn note_limit(&self, owner: &Owner, limit: Moment) {
        if let Some(losses) = &self.0 {
            losses.limits.lock().insert(owner, limit);
        }
    }

    /// Notes that a release begins. Returns whether it is the first one, since a repeat is bound to find nothing.
    pub fn note_release(&self, owner: &Owner) -> bool {
        self.0.as_ref().is_some_and(|losses| losses.released.lock().insert(owner, ()))
    }

    /// Notes that the first release has changed nothing, so a repeat that finds nothing means a loss.
    pub fn note_failed_release(&self, owner: &Owner) {
        if let Some(losses) = &self.0 {
            losses.released.lock().remove(owner);
        }
    }

    /// Counts a lease that a renewal has found gone, unless its release has overtaken the renewal.
    pub fn count_at_renewal(&self, name: &LockName, owner: &Owner, reason: LossReason) {
        if self.0.as_ref().is_some_and(|losses| losses.released.lock().get(owner).is_none()) {
            self.count(name, owner, reason);
        }
    }

    /// Counts a lease that is gone, unless it was counted before or has reached its limit.
    pub fn count(&self, name: &LockName, owner: &Owner, reason: LossReason) {
        let Some(losses) = &self.0 else { return };
        let limit = losses.limits.lock().get(owner).copied();
        if limit.is_none_or(|limit| losses.clock.now() < limit) {
            losses.count(losses.groups.of(name), owner, reason);
        }
    }
}

/// A map that forgets its oldest entries, a generation at a time.
#[derive(Debug)]
struct Recent<V> {
    newer: HashMap<Owner, V>,
    older: HashMap<Owner, V>,
}

impl<V> Default for Recent<V> {
    fn default() -> Self {
        Self { newer: HashMap::new(), older: HashMap::new() }
    }
}

impl<V> Recent<V> {
    /// Returns whether the owner token is new.
    fn insert(&mut self, owner: &Owner, value: V) -> bool {
        if self.newer.len() >= REMEMBERED {
            mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.insert(*owner, value).is_none() && !self.older.contains_key(owner)
    }

    fn remove(&mut self, owner: &Owner) {
        self.newer.remove(owner);
        self.older.remove(owner);
    }

    fn get(&self, owner: &Owner) -> Option<&V> {
        self.newer.get(owner).or_else(|| self.older.get(owner))
    }
}
