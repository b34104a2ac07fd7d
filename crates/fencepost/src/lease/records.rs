//! Who broke a lease, and the facts that the record of a run needs.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, LossReason, Mode},
    purpose::Purpose,
};

use super::{Hold, Lease, LeaseWatcher};
use crate::{
    breaks::{Break, Breaks},
    client::Client,
    grant_id::GrantId,
};

impl<P: Purpose, H: Hold> Lease<P, H> {
    /// Looks up who [broke](crate::breaks) the lock, when and why, after the lease was lost.
    ///
    /// Returns `None` if nobody broke it, or if the store does not answer within a second. Since the call can take that
    /// long, stop your work first.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads.
    pub async fn broken_by(&self) -> Option<Break> {
        self.held.broken_by().await
    }

    /// For the service: the claim with which it renews the lease after detaching it.
    #[doc(hidden)]
    pub fn claim(&self) -> &Arc<Claim> {
        &self.held.state.claim
    }
}

impl LeaseWatcher {
    /// Looks up who broke the lock, like [`Lease::broken_by`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads.
    pub async fn broken_by(&self) -> Option<Break> {
        let breaks = Breaks { client: self.client.clone() };
        match self.state.loss()? {
            LossReason::Expired | LossReason::HeldTooLong => None,
            // The release may have been the first to find the lock gone.
            LossReason::Closed => breaks.of(self.state.claim.owner()).await,
            _ => breaks.wait_for(self.state.claim.owner()).await,
        }
    }

    /// After a loss: the break, or else the cause that the client has seen.
    pub(crate) async fn why_lost(&self) -> Option<String> {
        let cause = self.state.explain(&self.state.loss()?);
        Some(self.broken_by().await.map_or(cause, |entry| entry.to_string()))
    }

    /// The rest of the maximum hold time.
    pub(crate) fn hold_left(&self) -> Option<Duration> {
        Some(self.state.hold_until()?.since(self.client.clock.now()))
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.state.claim.holding.wants().iter().all(|want| want.mode == Mode::Exclusive)
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(crate) fn grant_id(&self) -> GrantId {
        GrantId::of_owner(self.state.claim.owner())
    }
}
