//! Publishes the leader value while this process leads, and removes the value afterwards.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claimant, LossReason},
    clock::{self, Clock},
    error::{Error, ErrorKind, Operation},
    purpose::Purpose,
};
use tokio::sync::{Mutex, oneshot};

use super::Leader;
use crate::{
    cell::{Cell, Edit, Update},
    client::{cleaner::LATE_REQUEST, watchdog::LeaseState},
    lease::Lease,
    observe::Leading,
};

/// The leader value in the cell of its election.
#[derive(Debug)]
pub(super) struct Proclamation {
    cell: Cell<Leader>,
    leader: Leader,
    /// Whether the term is a fence. Only then does a higher term in the cell prove that this leader is replaced for
    /// good, because a leader that has already lost its lease can still draw a higher term from the counter.
    is_fenced: bool,
    /// Whether the store has confirmed a write of the leader value.
    was_published: bool,
    /// Whether the value was withdrawn or detached, or a leader with a higher fence has replaced it.
    ended: bool,
}

impl Proclamation {
    /// The term of this leader.
    pub(super) fn term(&self) -> u64 {
        self.leader.term
    }

    /// Finds the term of a new leader. Its value is not published yet.
    pub(super) async fn new<P: Purpose>(
        lease: &Lease<P>,
        cell: Cell<Leader>,
        term_counter: Cell<u64>,
        claimant: Claimant,
        word: String,
    ) -> Result<Self, Error> {
        let term = match lease.issued_fence() {
            Some(fence) => fence.get(),
            None => next_term(&term_counter).await?,
        };
        let is_fenced = lease.issued_fence().is_some();
        Ok(Self { cell, leader: Leader { term, claimant, word }, is_fenced, was_published: false, ended: false })
    }

    /// Writes `word`, or the current value again if it is `None`. Fails if a later leader has written one.
    pub(super) async fn publish(&mut self, word: Option<String>) -> Result<(), Error> {
        let mut leader = self.leader.clone();
        if let Some(word) = word {
            leader.word = word;
        }

        let mut found = self.cell.fetch().await?;
        loop {
            let later = found.value.as_ref().is_some_and(|other| self.is_replaced_by(other));
            if self.ended || later {
                self.ended |= self.is_fenced; // without fences, the next call tries again
                let reason = LossReason::TakenOver;
                return Err(
                    Error::new(ErrorKind::Lost(reason), Operation::Update, "another candidate leads now").not_applied()
                );
            }

            match self.cell.write(&found, &leader).await? {
                Ok(_) => break,
                Err(newer) => found = newer,
            }
        }

        (self.leader, self.was_published) = (leader, true);
        Ok(())
    }

    /// Leaves the leader value in the cell, until it expires or another process publishes it again.
    pub(super) fn detach(&mut self) {
        self.ended = true;
    }

    fn is_ours(&self, other: &Leader) -> bool {
        other.term == self.leader.term && other.claimant == self.leader.claimant
    }

    /// Without fences, a failover can give two leaders one term. If the other one has overwritten our value, it is the
    /// later one.
    fn is_replaced_by(&self, other: &Leader) -> bool {
        let is_twin = other.term == self.leader.term && !self.is_ours(other);
        other.term > self.leader.term || (is_twin && self.was_published)
    }

    /// Removes the value, unless a later leader has replaced it.
    pub(super) async fn withdraw(&mut self) -> Result<(), Error> {
        let cell = self.cell.while_closing();
        // A write that this client gave up on can arrive between the read and the removal, which then fails.
        loop {
            let found = cell.fetch().await?;
            let is_ours = found.value.is_some_and(|other| self.is_ours(&other));
            match found.seen.version().filter(|_| is_ours) {
                Some(version) if !cell.remove(version).await? => {} // read again
                _ => break,
            }
        }
        self.ended = true; // not earlier: if this future is dropped, `keep_published` withdraws the value
        Ok(())
    }
}

/// Counts the terms on a store without fences, in a cell of their own, because the leader value's cell expires.
async fn next_term(term_counter: &Cell<u64>) -> Result<u64, Error> {
    match term_counter.update(|last| Edit::Write(last.unwrap_or(0).saturating_add(1))).await? {
        Update::Written { value, .. } => Ok(value),
        Update::Removed { .. } | Update::Left | Update::Refused(_) | Update::Contended { .. } => {
            let message = "the term could not be counted, because another candidate leads now";
            Err(Error::new(ErrorKind::Lost(LossReason::TakenOver), Operation::Update, message).not_applied())
        }
    }
}

/// Publishes the value again before it expires. When the leadership ends, drops `gauge` and withdraws the value.
pub(super) async fn keep_published(
    clock: Arc<dyn Clock>,
    proclamation: Arc<Mutex<Proclamation>>,
    state: Arc<LeaseState>,
    resigned: oneshot::Receiver<()>,
    pause: Duration,
    gauge: Option<Leading>,
) {
    let publishing = async {
        let mut failed = false;
        loop {
            // After an outage that the lease has survived, the leader value is about to expire.
            clock::sleep(&*clock, if failed { pause / 10 } else { pause }).await;
            let mut proclamation = proclamation.lock().await;
            if proclamation.ended {
                return;
            }
            let published = proclamation.publish(None).await;
            failed = published
                .inspect_err(|error| tracing::debug!(%error, "the leader value could not be published again"))
                .is_err();
        }
    };

    tokio::select! {
        biased;
        _ = resigned => {}
        _ = state.lost() => {}
        () = publishing => {}
    }
    drop(gauge);

    let mut proclamation = proclamation.lock().await;
    if proclamation.ended {
        return;
    }

    // A late write that replaces our value fails once that value is removed. The first write does not depend on our
    // value, so if it is unconfirmed, it gets time to arrive before the removal.
    if !proclamation.was_published {
        clock::sleep(&*clock, LATE_REQUEST).await;
    }
    if let Err(error) = proclamation.withdraw().await {
        tracing::debug!(%error, "the value of a former leader could not be removed; it expires after its TTL");
    }
}
