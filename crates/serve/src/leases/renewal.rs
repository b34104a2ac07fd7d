//! Renews a detached lease. It makes a [`Plan`] from the store's record of the lease, and then extends the lease if the
//! plan says so. A [batch](crate::batches) takes the same steps for many leases at once.

use std::{slice, sync::Arc, time::Duration};

use fencepost::{
    Error, LockName, Ttl,
    claim::{Claim, Holder, Holding, LossReason, Renewal, Want},
    clock::Moment,
    lock::Owner,
};

use super::{Granted, NOT_HELD};
use crate::{
    app::App,
    known_leases::Renewable,
    labels,
    problem::{self, Problem},
};

/// What a renewal has to do in the store.
pub(crate) enum Plan {
    /// Nothing, and the lease lasts this long.
    Lasts(Duration),
    Extend(Renewable),
}

impl App {
    /// Gives the client of a lease its TTL again.
    pub(crate) async fn renew(&self, name: &LockName, owner: &Owner) -> Result<Granted, Problem> {
        self.read_and_renew(name, owner).await.map(|(granted, _)| granted)
    }

    /// Like `renew`, and also returns the store's record from before the renewal.
    pub(crate) async fn read_and_renew(&self, name: &LockName, owner: &Owner) -> Result<(Granted, Holder), Problem> {
        let holding = Holding::exclusive(name.clone(), *owner);
        let asked_at = self.now();
        let Some(holder) = self.locks.store().holder(name, owner).await? else {
            return Err(self.not_renewed(&holding).await);
        };
        let remaining = match self.plan(&holding, &holder, asked_at)? {
            Plan::Lasts(remaining) => Some(remaining),
            Plan::Extend(renewable) => {
                let answer = self.locks.store().renew(slice::from_ref(&renewable.claim)).await.pop();
                self.extended(&renewable, answer)?
            }
        };
        let Some(remaining) = remaining else { return Err(self.not_renewed(&holding).await) };
        Ok((self.granted(&holding, holder.fence, &holder.slots, remaining), holder))
    }

    /// Plans a renewal without a request to the store, if the service knows the lease and all is well with it.
    pub(crate) fn plan_from_memory(&self, holding: &Holding) -> Option<Plan> {
        let now = self.now();
        // The library renews a session lease, and learns of its loss.
        if let Some(renewed) = self.session_leases.renew(holding, now, self.renews_until()) {
            return renewed.ok().map(Plan::Lasts);
        }
        let known = self.known_leases.renewable(holding.wants().iter().map(|want| &want.name), &holding.owner)?;
        let has_whole_ttl_left = now.after(known.claim.ttl.get()) <= known.hold_until;
        has_whole_ttl_left.then_some(Plan::Extend(known))
    }

    /// Plans a renewal from `holder`, the record of the lease's first lock, which was read at `asked_at` or later.
    pub(crate) fn plan(&self, holding: &Holding, holder: &Holder, asked_at: Moment) -> Result<Plan, Problem> {
        let name = holding.name();
        let most = self.may_be_held(holder);
        let hold_until = asked_at.after(most);
        if labels::max_hold_of(holder).is_some() {
            self.losses.note_limit(&holding.owner, hold_until);
        }
        if let Some(renewed) = self.session_leases.renew(holding, self.now(), self.renews_until()) {
            return Ok(Plan::Lasts(renewed?));
        }

        let left = self.left_in_store(holding, holder, asked_at)?;
        let expires_in = holder.expires_in.unwrap_or_default();
        // A renewal must not shorten the lease, since the client relies on the time that it got before. If `max_hold`
        // allows only a shorter TTL, or no valid one, the lease stays as it is.
        let ttl = labels::ttl_of(holder).max(expires_in).min(most);
        let Some(ttl) = Ttl::new(ttl).ok().filter(|ttl| ttl.get() >= expires_in) else { return Ok(Plan::Lasts(left)) };
        let holding = match holding.wants() {
            [_] => Holding::one(Want { name: name.clone(), mode: holder.mode }, holding.owner),
            _ => holding.clone(),
        };
        let claim = Arc::new(Claim { holding, ttl, claimant: Arc::new(holder.claimant.clone()) });
        let renewable = Renewable { claim, hold_until };

        // A batch can reuse this claim only if the later renewals have the same TTL.
        if ttl.get() == labels::ttl_of(holder) {
            self.remember(renewable.clone());
        }
        Ok(Plan::Extend(renewable))
    }

    /// Saves a batch the read before its next renewal of this lease.
    pub(super) fn remember(&self, renewable: Renewable) {
        let claim = renewable.claim.clone();
        self.known_leases.upsert(&claim.holding, self.now(), |lease| lease.renewable = Some(renewable));
    }

    /// Reads the store's answer. Returns how long the lease lasts now, or `None` if the store no longer has it.
    pub(crate) fn extended(
        &self,
        renewable: &Renewable,
        answer: Option<Result<Renewal, Error>>,
    ) -> Result<Option<Duration>, Problem> {
        match answer.ok_or_else(|| Problem::new(problem::UNAVAILABLE, "the store gave no answer"))?? {
            // etcd renews to the TTL of the grant, which can reach beyond `max_hold`.
            Renewal::Renewed { counted_from, ttl } => {
                Ok(Some(self.left(counted_from.moment(), ttl).min(renewable.hold_until.since(self.now()))))
            }
            Renewal::Lost(_) => Ok(None),
        }
    }

    /// Counts a lease that the store no longer has as lost, and returns the problem for its client.
    pub(crate) async fn not_renewed(&self, holding: &Holding) -> Problem {
        let (name, owner) = (holding.name(), &holding.owner);
        let (problem, broken) = self.lost(holding, NOT_HELD).await;
        let reason = broken.unwrap_or(LossReason::Expired);
        self.losses.count_at_renewal(name, owner, reason);
        self.leaderships.note_end(name, owner);
        problem.because(reason)
    }
}
