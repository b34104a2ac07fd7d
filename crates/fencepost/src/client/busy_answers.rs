//! Shares the store's answer that a lock is busy among the claims of one client.
//!
//! Most stores let a crowd of claims join a queue a few at a time, so a wait timeout can end before a claim has its own
//! answer. The store is not unavailable then, if it has meanwhile queued another claim of the same kind (C2).

use fencepost_core::{
    claim::{Claim, Contention, Mode, Want},
    clock::Moment,
    mutex::Mutex,
};

/// The last answer that queued a claim of this client for one lock.
#[derive(Debug, Default)]
pub(crate) struct BusyAnswer(Mutex<Option<(Moment, Mode, Contention)>>);

impl BusyAnswer {
    pub(crate) fn note(&self, claim: &Claim, at: Moment, busy: &Contention) {
        if let [Want { mode, .. }] = claim.holding.wants() {
            *self.0.lock() = Some((at, *mode, Contention { ahead: None, ..busy.clone() }));
        }
    }

    /// Returns the answer and its time, if it also applies to `claim`, which has waited since `began`.
    pub(crate) fn for_claim(&self, claim: &Claim, began: Moment) -> Option<(Moment, Contention)> {
        let (at, mode, busy) = self.0.lock().clone()?;
        let is_alike = matches!(claim.holding.wants(), [want] if want.mode == mode);
        // The store may have granted the lock to `claim` itself, with a reply that has not arrived.
        let is_held_by_other = busy.holder.as_ref().is_some_and(|holder| holder.owner != Some(*claim.owner()));
        (at > began && is_alike && is_held_by_other).then_some((at, busy))
    }
}
