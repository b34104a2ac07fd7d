//! Renews a detached lease.
//!
//! # Design
//!
//! **A private service reads a lease from the store only for its first renewal.** It then remembers what it has read,
//! so that later renewals are one request, as in the library. The store still decides, since it renews only the owner's
//! grant (O2). Rejected: the same for a shared service, whose leases other programs may extend or release meanwhile.

use std::{sync::Arc, time::Duration};

use fencepost::{
    LockName, Ttl,
    claim::{Claim, Holder, Holding, LossReason, Renewal, Want},
    clock::Moment,
    lock::Owner,
};

use super::{Granted, NOT_HELD};
use crate::{
    app::App,
    labels,
    parent::Renewable,
    problem::{self, Problem},
};

impl App {
    /// Gives the client of a lease its TTL again.
    pub(crate) async fn renew(&self, name: &LockName, owner: &Owner) -> Result<Granted, Problem> {
        if let Some(Renewable { claim, fence, slots }) = self.parent_leases.renewable(name, owner) {
            return match self.extend(claim).await? {
                Ok(remaining) => Ok(self.granted(name, owner, fence, &slots, remaining)),
                Err(_) => Err(self.not_renewed(name, owner).await),
            };
        }

        let asked_at = self.now();
        let holder = self.holder_to_renew(name, owner).await?;
        if labels::max_hold_of(&holder).is_some() {
            self.losses.note_limit(owner, asked_at.after(self.may_be_held(&holder)));
        }
        let remaining = match self.session_leases.renew(owner, self.now(), self.renews_until()) {
            Some(remaining) => remaining?,
            None => self.renew_in_store(name, owner, &holder, asked_at).await?,
        };
        Ok(self.granted(name, owner, holder.fence, &holder.slots, remaining))
    }

    /// The store's record of a lease that its client wants to renew. If there is none, the lease counts as lost.
    pub(crate) async fn holder_to_renew(&self, name: &LockName, owner: &Owner) -> Result<Holder, Problem> {
        match self.locks.store().holder(name, owner).await? {
            Some(holder) => Ok(holder),
            None => Err(self.not_renewed(name, owner).await),
        }
    }

    async fn not_renewed(&self, name: &LockName, owner: &Owner) -> Problem {
        let (problem, broken) = self.lost(name, owner, NOT_HELD).await;
        self.note_failed_renewal(name, owner, broken.unwrap_or(LossReason::Expired));
        problem
    }

    fn note_failed_renewal(&self, name: &LockName, owner: &Owner, reason: LossReason) {
        self.losses.count_at_renewal(name, owner, reason);
        self.leaderships.note_end(name, owner);
    }

    async fn renew_in_store(
        &self,
        name: &LockName,
        owner: &Owner,
        holder: &Holder,
        asked_at: Moment,
    ) -> Result<Duration, Problem> {
        let left = self.left_in_store(name, holder, asked_at)?;
        let most = self.may_be_held(holder);
        let expires_in = holder.expires_in.unwrap_or_default();
        // A renewal must not shorten the lease, since the client relies on the time that it got before. If `max_hold`
        // allows only a shorter TTL, or no valid one, the lease stays as it is.
        let ttl = labels::ttl_of(holder).max(expires_in).min(most);
        let Some(ttl) = Ttl::new(ttl).ok().filter(|ttl| ttl.get() >= expires_in) else { return Ok(left) };
        let claimant = Arc::new(holder.claimant.clone());
        let holding = Holding::one(Want { name: name.clone(), mode: holder.mode }, *owner);
        let claim = Arc::new(Claim { holding, ttl, claimant });
        let remaining = self.extend(claim.clone()).await?.map_err(|reason| {
            self.note_failed_renewal(name, owner, reason);
            Problem::lost(name.as_str(), reason)
        })?;

        // A private service can reuse this claim only if all later renewals have the same TTL.
        if labels::max_hold_of(holder).is_none() && ttl.get() == labels::ttl_of(holder) {
            self.parent_leases.set_renewable(Renewable { claim, fence: holder.fence, slots: holder.slots.clone() });
        }
        // etcd renews to the TTL of the grant, which can reach beyond `max_hold`.
        Ok(remaining.min(most))
    }

    /// Returns how long the lease lasts now, or why the store no longer has it.
    async fn extend(&self, claim: Arc<Claim>) -> Result<Result<Duration, LossReason>, Problem> {
        match self.locks.store().renew(&[claim]).await.pop() {
            Some(Ok(Renewal::Renewed { counted_from, ttl })) => Ok(Ok(self.left(counted_from.moment(), ttl))),
            Some(Ok(Renewal::Lost(reason))) => Ok(Err(reason)),
            Some(Err(error)) => Err(error.into()),
            None => Err(Problem::new(problem::UNAVAILABLE, "the store gave no answer")),
        }
    }
}
