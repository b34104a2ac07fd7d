//! Shares the store's answer that a lock is busy among the claims of one client.
//!
//! Most stores let a crowd of claims join a queue a few at a time, so a wait timeout can end before a claim has its own
//! answer. The store is not unavailable then, if it has meanwhile queued another claim of the same kind (C2). Where the
//! writes of many clients to one lock conflict, it may have queued none. A read never conflicts, so the client then
//! [peeks at the lock](BusyAnswer::peek) to get that answer.

use fencepost_core::{
    claim::{Claim, Contention, Mode, Want},
    clock::{Clock, Moment},
    mutex::Mutex,
    store::Store,
};

/// The last answer that showed one lock to be busy for a claim of this client.
#[derive(Debug, Default)]
pub(crate) struct BusyAnswer {
    last: Mutex<Option<(Moment, Mode, Contention)>>,
    /// Locked during a peek, whose answer then serves the claims that wait for this mutex.
    peeking: tokio::sync::Mutex<()>,
}

impl BusyAnswer {
    pub(crate) fn note(&self, claim: &Claim, at: Moment, busy: &Contention) {
        if let [Want { mode, .. }] = claim.holding.wants() {
            *self.last.lock() = Some((at, *mode, Contention { ahead: None, ..busy.clone() }));
        }
    }

    /// Returns the answer and its time, if it also applies to `claim`, which has waited since `began`.
    pub(crate) fn for_claim(&self, claim: &Claim, began: Moment) -> Option<(Moment, Contention)> {
        let (at, mode, busy) = self.last.lock().clone()?;
        let is_alike = matches!(claim.holding.wants(), [want] if want.mode == mode);
        // The store may have granted the lock to `claim` itself, with a reply that has not arrived.
        let is_held_by_other = busy.holder.as_ref().is_some_and(|holder| holder.owner != Some(*claim.owner()));
        (at > began && is_alike && is_held_by_other).then_some((at, busy))
    }

    /// Asks the store whether the lock is busy, unless there is an answer for `claim` already. Cancel safe.
    pub(crate) async fn peek(&self, store: &dyn Store, clock: &dyn Clock, claim: &Claim, began: Moment) {
        let _peeking = self.peeking.lock().await;
        if self.for_claim(claim, began).is_none()
            && let Ok(Some(busy)) = store.peek(claim).await
        {
            self.note(claim, clock.now(), &busy);
        }
    }
}
