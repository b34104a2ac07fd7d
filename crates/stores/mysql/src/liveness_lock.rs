//! The liveness lock of a connection in `mode=session`: a `GET_LOCK` with a random name, which claims name in a label.
//!
//! # Design
//!
//! **The row stays the lock, and a liveness lock can only end a lease early.** So fences, the queue and the TTL are
//! those of leases, and both modes exclude each other. The TTL frees the lock of a host that has vanished, whose
//! connection the server keeps for hours. Rejected: `GET_LOCK` with the lock's name, which has no fence and no readers,
//! and needs a connection for each waiter.
//!
//! **Nobody takes a liveness lock twice.** A liveness lock that was free once stays free, so a client can ask for it in
//! one statement and change the row in another. Rejected: `IS_FREE_LOCK` in the condition of the change, which a
//! replica that repeats statements would answer differently; the number of the connection, which repeats after a
//! restart.
//!
//! **The liveness lock is on the connection that carries the statements.** So it is on the server that has the rows,
//! and each answer shows that it is still held. Rejected: a second connection, which can end unnoticed while the first
//! one takes locks.

use std::{fmt, sync::Arc};

use fencepost_core::record::Record;
use fencepost_core::{
    claim::{Claim, Claimant},
    owner::Owner,
};

use crate::failure::Failure;

/// Displays as the SQL literal of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LivenessLock(Owner);

impl LivenessLock {
    pub(crate) fn random() -> Result<Self, Failure> {
        Owner::random().map(Self).map_err(|_| Failure::unavailable("the system gave no random name for the session"))
    }

    /// `None` for a lease. The label is parsed, so no text from a row gets into a statement.
    pub(crate) fn of(claimant: &Claimant) -> Option<Self> {
        claimant.session()?.parse().ok().map(Self)
    }

    /// The same claim, which ends with this liveness lock.
    pub(crate) fn on(self, claim: &Claim) -> Claim {
        let mut claimant = (*claim.claimant).clone();
        claimant.set_session(Some(self.0.to_string()));
        Claim { claimant: Arc::new(claimant), ..claim.clone() }
    }
}

impl fmt::Display for LivenessLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'fencepost {}'", self.0)
    }
}

/// Whether the record has this claim from an earlier connection.
pub(crate) fn is_of_another_session(record: &Record, claim: &Claim) -> bool {
    let holders = record.holders.iter().map(|hold| (&hold.owner, &hold.claimant));
    let mut all = holders.chain(record.waiters.iter().map(|place| (&place.owner, &place.claimant)));
    all.any(|(owner, claimant)| {
        owner == claim.owner() && LivenessLock::of(claimant) != LivenessLock::of(&claim.claimant)
    })
}
