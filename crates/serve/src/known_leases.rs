//! What the service knows about its clients' detached leases, in one record for each owner token.
//!
//! A record saves a batch the read before a renewal, says how long a failed release is worth repeating, and lets a
//! private service release its parent's leases when it ends. Any record can be missing, because another service may
//! have granted the lease. That is safe, since the store decides: it changes only the owner's grant (O2).

use std::{mem, sync::Arc, time::Duration};

use fencepost::{
    LockName, Ttl,
    claim::{Claim, Holding},
    clock::Moment,
    lock::Owner,
};
use fencepost_core::{mutex::Mutex, owner::OwnerMap};

/// With more leases than this, a shared service starts over. Behind a load balancer, most have been released elsewhere.
const MAX_LEASES: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct KnownLeases(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    leases: OwnerMap<KnownLease>,
    /// At this size, the table drops the leases that have expired without a release.
    prune_at: usize,
    /// Whether the service is private, and so must not forget a lease that lasts.
    is_private: bool,
}

#[derive(Debug)]
pub(crate) struct KnownLease {
    pub(crate) holding: Holding,
    /// `None` if a renewal has to read the lease first.
    pub(crate) renewable: Option<Renewable>,
    /// For the lease of a leader.
    pub(crate) term: Option<u64>,
    /// The end that the client was last told.
    pub(crate) ends: Moment,
    /// Whether the library's cleaner has taken over the release.
    pub(crate) is_with_cleaner: bool,
}

/// What stays the same from one renewal of a lease to the next.
#[derive(Clone, Debug)]
pub(crate) struct Renewable {
    pub(crate) claim: Arc<Claim>,
    /// When `max_hold` ends the lease.
    pub(crate) hold_until: Moment,
}

impl KnownLeases {
    pub(crate) fn make_private(&self) {
        self.0.lock().is_private = true;
    }

    pub(crate) fn is_private(&self) -> bool {
        self.0.lock().is_private
    }

    /// Changes the record of a lease, and creates it first if it is missing.
    pub(crate) fn upsert<T>(&self, holding: &Holding, now: Moment, change: impl FnOnce(&mut KnownLease) -> T) -> T {
        let Table { leases, prune_at, is_private } = &mut *self.0.lock();
        if leases.len() >= *prune_at {
            leases.retain(|_, lease| lease.ends > now);
            if leases.len() > MAX_LEASES && !*is_private {
                leases.clear();
            }
            *prune_at = 2 * leases.len() + 100;
        }
        let ends = now.after(Ttl::DEFAULT.get()); // a guess, until the client is told an end
        let new = || KnownLease { holding: holding.clone(), renewable: None, term: None, ends, is_with_cleaner: false };
        change(leases.entry(holding.owner).or_insert_with(new))
    }

    /// Changes the record of a lease, if there is one.
    pub(crate) fn update(&self, owner: &Owner, change: impl FnOnce(&mut KnownLease)) {
        if let Some(lease) = self.0.lock().leases.get_mut(owner) {
            change(lease);
        }
    }

    /// Returns what renews the lease with this owner token, if that has exactly these locks.
    pub(crate) fn renewable<'a>(
        &self,
        names: impl IntoIterator<Item = &'a LockName>,
        owner: &Owner,
    ) -> Option<Renewable> {
        let renewable = self.0.lock().leases.get(owner)?.renewable.clone()?;
        renewable.claim.holding.wants().iter().map(|want| &want.name).eq(names).then_some(renewable)
    }

    pub(crate) fn any_lasts(&self, now: Moment) -> bool {
        self.0.lock().leases.values().any(|lease| lease.ends > now)
    }

    pub(crate) fn remove(&self, owner: &Owner) -> Option<KnownLease> {
        self.0.lock().leases.remove(owner)
    }

    pub(crate) fn take_all(&self) -> impl Iterator<Item = KnownLease> + use<> {
        mem::take(&mut self.0.lock().leases).into_values()
    }
}

impl KnownLease {
    /// How long the store can still keep the lease. That is a whole TTL rather than the time until `ends`, because a
    /// renewal may have lost its reply, or gone through another service. An unknown TTL can be the longest one.
    pub(crate) fn lasts_at_most(&self) -> Duration {
        self.renewable.as_ref().map_or(Ttl::MAX, |renewable| renewable.claim.ttl.get())
    }

    /// For a release that finds the lease gone: whether the cleaner has released it, since it cannot have expired yet.
    pub(crate) fn was_cleaned_up(&self, now: Moment) -> bool {
        self.is_with_cleaner && now < self.ends
    }
}
