//! Remembers the claims of detached leases, so that a batch can renew them without reading them from the store first.
//!
//! The table only saves requests. The store still decides, since it renews only the owner's grant (O2), and a lease
//! that is missing here is read again.

use std::sync::Arc;

use fencepost::{LockName, claim::Claim, clock::Moment, lock::Owner};
use fencepost_core::{mutex::Mutex, owner::OwnerMap};

/// With more leases than this, the table starts over. Behind a load balancer, most have been released elsewhere.
const MAX_LEASES: usize = 100_000;

/// What stays the same from one renewal of a lease to the next.
#[derive(Clone, Debug)]
pub(crate) struct Renewable {
    pub(crate) claim: Arc<Claim>,
    /// When `max_hold` ends the lease.
    pub(crate) hold_until: Moment,
}

#[derive(Debug, Default)]
pub(crate) struct Renewables(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Each with the time of its last use.
    leases: OwnerMap<(Renewable, Moment)>,
    /// At this size, the table drops the leases that nobody has renewed here for a TTL.
    prune_at: usize,
}

impl Renewables {
    pub(crate) fn insert(&self, renewable: Renewable, now: Moment) {
        let Table { leases, prune_at } = &mut *self.0.lock();
        if leases.len() >= *prune_at {
            leases.retain(|_, (lease, used)| used.after(lease.claim.ttl.get()) > now);
            if leases.len() > MAX_LEASES {
                leases.clear();
            }
            *prune_at = 2 * leases.len() + 100;
        }
        leases.insert(*renewable.claim.owner(), (renewable, now));
    }

    /// Returns the lease with this owner token, if it has exactly these locks.
    pub(crate) fn get<'a>(
        &self,
        names: impl IntoIterator<Item = &'a LockName>,
        owner: &Owner,
        now: Moment,
    ) -> Option<Renewable> {
        let mut table = self.0.lock();
        let (renewable, used) = table.leases.get_mut(owner)?;
        *used = now;
        let held = renewable.claim.holding.wants().iter().map(|want| &want.name);
        held.eq(names).then(|| renewable.clone())
    }

    pub(crate) fn remove(&self, owner: &Owner) {
        self.0.lock().leases.remove(owner);
    }
}
