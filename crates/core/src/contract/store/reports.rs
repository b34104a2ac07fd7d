//! What a store and its client tell each other outside a call.
//!
//! The client creates a [`LossReporter`] and passes a clone to the store, which keeps it in its [`Losses`]. Losses
//! reach the client through a channel, and doubts through a notifier. In the other direction, a shared flag tells
//! the store whether the client has any lease.

use std::{
    fmt,
    panic::RefUnwindSafe,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::sync::{Notify, mpsc};

use crate::{claim::LossReason, owner::Owner};

/// Where a store reports losses and doubts. Reports are dropped until the client sets a reporter, since nobody holds
/// anything yet.
#[derive(Debug, Default)]
pub struct Losses(OnceLock<LossReporter>);

impl Losses {
    /// Sets the reporter, for [`Store::report_losses`](super::Store::report_losses).
    pub fn report_to(&self, to: LossReporter) {
        // The client calls it once, so there is no second reporter.
        let _ = self.0.set(to);
    }

    /// See [`LossReporter::lost`].
    pub fn lost(&self, owner: Owner, reason: LossReason) {
        if let Some(reporter) = self.0.get() {
            reporter.lost(owner, reason);
        }
    }

    /// See [`LossReporter::doubt`].
    pub fn doubt(&self) {
        if let Some(reporter) = self.0.get() {
            reporter.doubt();
        }
    }

    /// See [`LossReporter::missed_wake_up`].
    pub fn missed_wake_up(&self) {
        if let Some(reporter) = self.0.get() {
            reporter.missed_wake_up();
        }
    }

    /// Whether the client may have a lease, and so needs reports. A store without a client cannot know.
    #[doc(hidden)]
    pub fn are_wanted(&self) -> bool {
        self.0.get().is_none_or(|reporter| !reporter.is_idle.load(Relaxed))
    }

    pub(crate) fn reporter(&self) -> Option<&LossReporter> {
        self.0.get()
    }
}

/// Reports losses from a store to the client. It also reports a *doubt*: an event, such as a failover, after which any
/// grant may be lost.
#[derive(Clone, Debug)]
pub struct LossReporter {
    losses: mpsc::UnboundedSender<(Owner, LossReason)>,
    doubts: Arc<Notify>,
    witnesses: Vec<Arc<dyn LossWitness>>,
    /// The client has said that it has no lease.
    is_idle: Arc<AtomicBool>,
}

/// A layer that learns of each loss that the store below it reports, before the client does.
pub trait LossWitness: fmt::Debug + Send + Sync + RefUnwindSafe {
    /// Takes note of a loss.
    fn lost(&self, owner: Owner, reason: LossReason);

    /// Takes note of a [missed wake-up](LossReporter::missed_wake_up).
    fn missed_wake_up(&self) {}
}

impl LossReporter {
    /// A reporter, and the receiver of its reports. There is at most one report for each grant, so the queue is
    /// bounded.
    pub fn channel() -> (Self, mpsc::UnboundedReceiver<(Owner, LossReason)>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self { losses: sender, doubts: Arc::default(), witnesses: Vec::new(), is_idle: Arc::default() }, receiver)
    }

    /// A reporter for one of the servers of a store. It has its own receiver, but still shows whether the client
    /// has a lease.
    #[doc(hidden)]
    pub fn branch(&self) -> (Self, mpsc::UnboundedReceiver<(Owner, LossReason)>) {
        let (branch, receiver) = Self::channel();
        (Self { is_idle: self.is_idle.clone(), ..branch }, receiver)
    }

    /// For the client: says whether it has a lease.
    #[doc(hidden)]
    pub fn set_has_leases(&self, has_leases: bool) {
        self.is_idle.store(!has_leases, Relaxed);
    }

    /// Makes the reporter notify `witness` too.
    pub fn seen_by(mut self, witness: Arc<dyn LossWitness>) -> Self {
        self.witnesses.push(witness);
        self
    }

    /// Reports the loss of the grant of `owner`. The client ignores it if it does not hold that grant.
    pub fn lost(&self, owner: Owner, reason: LossReason) {
        self.witnesses.iter().for_each(|witness| witness.lost(owner, reason));
        // A closed receiver means that the client is gone and nobody holds anything.
        let _ = self.losses.send((owner, reason));
    }

    /// Reports that every grant is in doubt, because another server has taken over or messages may be lost. The client
    /// then renews all grants at once, and so finds the lost ones.
    pub fn doubt(&self) {
        self.doubts.notify_one();
    }

    /// Reports that no message notified a waiter of its turn, so that it slept until the fallback check (W1).
    pub fn missed_wake_up(&self) {
        tracing::debug!("the fallback check found a waiter asleep at a free lock");
        self.witnesses.iter().for_each(|witness| witness.missed_wake_up());
    }

    /// Completes when the store is in doubt. Several doubts count as one. Cancel safe.
    pub async fn doubted(&self) {
        self.doubts.notified().await;
    }
}
