//! Limits how many requests of one client are under way at once.
//!
//! The time limit for an answer counts from the sending, so it includes all requests that the server handles first. If
//! a client sent a thousand claims in one moment, every server would be busy for longer than the limit, and all claims
//! would fail. So claims wait here, in order, before the client sends them.
//!
//! # Design
//!
//! **Thirty-two claims run at once.** As many releases run beside them, and renewals run in four full batches at a
//! time. Rejected: a longer limit for answers, since each dead server costs that limit; a limit that counts from when
//! the server begins with the request, which no client can know.
//!
//! **The waiters for one lock join its queue sixteen at a time,** so a crowd leaves room for other locks (R1). A waiter
//! needs two rounds, and keeps its turn for both. Otherwise the whole crowd would make its first round before any of them
//! had an answer.

use fencepost_core::{batches::RenewalLimit, per_lock::PerLock};
use tokio::sync::Semaphore;

use crate::renewal::BATCH;

/// How many claims run at once: enough to keep the servers busy at any distance, and few enough for an answer within
/// the limit.
const CLAIMS: usize = 32;
/// How many of them may be waiters for the same lock.
const JOINING: usize = 16;
/// How many releases run at once. They do not wait behind claims, since claims wait for releases.
const RELEASES: usize = 32;
/// How many waiters ask one server for their places at once. They all do so after the server has lost the queue.
pub(super) const PLACES: usize = 32;
/// How many full batches of renewals run at once. A server needs a few milliseconds for each.
const RENEWALS: usize = 4;

/// Each request waits for a permit, first come, first served, and keeps it until it ends. Nobody closes the semaphores.
#[derive(Debug)]
pub(super) struct Admission {
    pub(super) claims: Semaphore,
    pub(super) joining: PerLock<Joining>,
    pub(super) releases: Semaphore,
    pub(super) renewals: RenewalLimit,
}

impl Default for Admission {
    fn default() -> Self {
        let renewals = RenewalLimit::new(RENEWALS, BATCH);
        Self {
            claims: Semaphore::new(CLAIMS),
            joining: PerLock::default(),
            releases: Semaphore::new(RELEASES),
            renewals,
        }
    }
}

/// Admits the claims that may wait for one lock.
#[derive(Debug)]
pub(super) struct Joining(pub(super) Semaphore);

impl Default for Joining {
    fn default() -> Self {
        Self(Semaphore::new(JOINING))
    }
}
