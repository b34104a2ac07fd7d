//! Keeps fences rising while they change from the old store to the new one.
//!
//! # Design
//!
//! **Fences change stores between two steps in which all clients hold both locks.** The fences of etcd and ZooKeeper
//! are revisions, which nobody can raise to those of another store. So one step with both stores is not enough: its
//! fences would be too high for clients of the step before, or too low for those of the step after. The first client of
//! step 3 leaves a mark in the old store. Clients of step 2 look for it while they hold the lock there, and then use
//! the fences of the new store too. Rejected: a number in the URL that is added to each fence, since somebody would
//! forget it.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use fencepost_core::{
    capabilities::FenceSource,
    cells::{Change, Expected},
    claim::{Claim, Grant, Mode},
    clock,
    error::{Error, ErrorKind, Operation},
    fence::{Fence, clock::issued_at},
    limits::Ttl,
    name::LockName,
    store::Store,
};

use super::{MovingStore, Step, end_of};

/// The cell of the old store that says that fences come from the new one.
const MARK: &str = "moving/fences";

/// How long the mark stays after the last client of step 3 was started. So it is gone if somebody uses the old store
/// again.
const MARKED_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The new store's fences begin at a multiple of this number, and at least this number above those of the old store. No
/// lock is granted so much more often than another one, so this is above the fences of all locks.
const AHEAD: u64 = 1 << 40;

/// If the new store's clock is behind the old one's by no more than this, a claim waits until it has caught up.
/// In Kubernetes and in buckets, the first fence of a lock is some seconds ahead of the clock.
const CLOCKS_APART: Duration = Duration::from_secs(10);

impl MovingStore {
    fn is_fenced(&self) -> bool {
        matches!(self.capabilities.fence, FenceSource::Issued(_))
    }

    /// Combines the grants of both stores into one, which has the fence that counts now and ends with the earlier one.
    /// Returns `None` if the new store's fence was too low, in which case the caller must take the lock there again.
    pub(super) async fn combine_grants(
        &self,
        claim: &Claim,
        in_old: &Grant,
        in_new: Grant,
    ) -> Result<Option<Grant>, Error> {
        // A writer's fence in the new store must be above its fence in the old one.
        let too_low = match (in_old.fence, in_new.fence) {
            (Some(old), Some(new)) if new <= old && claim.holding.wants()[0].mode != Mode::Shared => Some((old, new)),
            _ => None,
        };

        let fence = if !self.is_fenced() {
            None
        } else if self.step == Step::Two && !self.switched.load(Relaxed) {
            // The old store's fences still count, so a low fence in the new store only deserves a warning.
            if let Some((old, new)) = too_low.filter(|(old, new)| time_to_catch_up(*old, *new).is_none()) {
                tracing::warn!("step 3 of the move would fail: {}", self.too_low_error(claim, old, new));
            }
            in_old.fence
        } else if let Some((old, new)) = too_low {
            // Give the lock back, and wait until the new store's clock is past the old fence, if waiting can help.
            _ = self.new.release(&claim.holding).await.map_err(Error::spending_owner)?;
            clock::sleep(&*self.clock, time_to_catch_up(old, new).ok_or_else(|| self.too_low_error(claim, old, new))?)
                .await;
            return Ok(None);
        } else if in_old.fence.is_none() && !self.fences_come_from_new().await? {
            None // a reader of a lock without a last writer cannot tell whether the new store's fences are high enough
        } else {
            // A writer's new fence is higher here. A reader carries the last writer's fence, so its old one can be the
            // higher one, and it must then not announce the switch, which would make the writers of step 2 fail too.
            if in_new.fence > in_old.fence {
                self.announce_switch().await?;
            } else if let Some(old) = in_old.fence.filter(|old| Some(*old) > in_new.fence) {
                // The next writer may use only the new store, whose clock can be behind this reader's fence (F3).
                self.new.raise_last_fence(claim.name(), old).await?;
            }
            in_old.fence.max(in_new.fence)
        };

        let old_end = end_of(in_old.counted_from, in_old.ttl);
        let new_end = end_of(in_new.counted_from, in_new.ttl);
        let ends_first = if old_end < new_end { in_old.clone() } else { in_new };
        Ok(Some(Grant { fence, ..ends_first }))
    }

    /// Announces to the clients of step 2 that fences come from the new store, while this client still has the lock in
    /// the old one.
    async fn announce_switch(&self) -> Result<(), Error> {
        if self.step == Step::Three && !self.has_marked.load(Relaxed) {
            mark(&*self.old, true).await?;
            // An earlier move in the other direction may have left a mark.
            mark(&*self.new, false).await?;
            self.has_marked.store(true, Relaxed);
            self.switched.store(true, Relaxed);
        }
        Ok(())
    }

    /// Before the client takes the lock in the new store: finds out whose fences count, and raises those of the new
    /// store above `fence`, which the old one has issued.
    pub(super) async fn prepare_fences(&self, fence: Option<Fence>) -> Result<(), Error> {
        // A pair without fences raises them too, for step 4.
        if self.is_fenced() && self.step == Step::Two {
            self.fences_come_from_new().await?;
        }
        let Some(fence) = fence else { return Ok(()) };
        self.raise_minimum_fence(fence.get()).await?;
        let uses_new_fences = self.is_fenced() && (self.step == Step::Three || self.switched.load(Relaxed));
        let lead = self.old.lead_of(fence);
        if uses_new_fences && self.minimum_fence.load(Relaxed) == u64::MAX && !lead.is_zero() {
            // Only the new store's clock can pass this fence. An earlier grant would have to be released again.
            clock::sleep(&*self.clock, lead + Duration::from_millis(1)).await;
        }
        Ok(())
    }

    async fn raise_minimum_fence(&self, fence: u64) -> Result<(), Error> {
        if fence < self.minimum_fence.load(Relaxed) {
            return Ok(());
        }
        let Some(minimum_fence) = Fence::new((fence / AHEAD + 2) * AHEAD) else {
            return Ok(()); // no higher fence fits into 63 bits
        };
        match self.new.raise_fences(minimum_fence).await {
            Ok(()) => self.minimum_fence.store(minimum_fence.get(), Relaxed),
            // The store has numbers of its own, which `combine_grants` compares at each grant.
            Err(error) if error.kind() == ErrorKind::Unsupported => self.minimum_fence.store(u64::MAX, Relaxed),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether leases have fences, and these are still the old store's.
    pub(super) async fn fences_come_from_old(&self) -> Result<bool, Error> {
        Ok(self.is_fenced() && !self.fences_come_from_new().await?)
    }

    async fn fences_come_from_new(&self) -> Result<bool, Error> {
        if !self.switched.load(Relaxed)
            && let Some(cells) = self.old.cells()
            && cells.read(&LockName::new(MARK)?).await?.is_some()
        {
            self.switched.store(true, Relaxed);
        }
        Ok(self.switched.load(Relaxed))
    }

    fn too_low_error(&self, claim: &Claim, old: Fence, new: Fence) -> Error {
        let old_store = self.old.capabilities().store;
        let new_store = self.new.capabilities().store;
        let message =
            format!("{new_store} issued the fence {new}, which is not above the fence {old} from {old_store}");
        Error::new(ErrorKind::Misconfigured, Operation::Claim, message)
            .not_applied()
            .on_lock(claim.name())
            .in_store(new_store)
            .advise(
                "if resources check fences, raise those of the new store first, as \
                 docs/operations/move-to-another-store.md says",
            )
    }
}

/// Sets or removes the mark that clients of this store use the fences of another one.
async fn mark(store: &dyn Store, set: bool) -> Result<(), Error> {
    let Some(cells) = store.cells() else { return Ok(()) };
    let key = LockName::new(MARK)?;
    let change = match cells.read(&key).await? {
        found if set => Change::write(key, Expected::as_read(found.as_ref()), *b"new")?.expiring(Ttl::new(MARKED_FOR)?),
        Some(found) => Change::remove(key, found.version)?,
        None => return Ok(()),
    };
    // If another client was faster, it has done the same.
    cells.change(&change).await.map(drop)
}

/// How long to wait until the clock of the new store has passed the fence of the old one. `None` if that does not help.
fn time_to_catch_up(old: Fence, new: Fence) -> Option<Duration> {
    let behind = Duration::from_micros(issued_at(old)?.checked_sub(issued_at(new)?)?);
    (behind <= CLOCKS_APART).then(|| behind + Duration::from_millis(1))
}
