//! Limits how many requests of one client are under way at once.
//!
//! The time limit for an answer counts from the sending, so it includes all requests that the server handles first. If
//! a client sent a thousand claims in one moment, every server would be busy for longer than the limit, and all claims
//! would fail. So claims wait here, in order, before the client sends them.
//!
//! # Design
//!
//! **Thirty-two claims run at once.** As many releases run beside them, and renewals run in four batches at a time.
//! Rejected: a longer limit for answers, since each dead server costs that limit; a limit that counts from when the
//! server begins with the request, which no client can know.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Claims at once: enough to keep the servers busy at any distance, and few enough for an answer within the limit.
const CLAIMS: usize = 32;
/// Releases at once. They do not wait behind claims, since claims wait for releases.
const RELEASES: usize = 32;
/// Waiters that ask one server for their places at once. They all do so after the server lost the queue.
pub(super) const PLACES: usize = 32;
/// Batches of renewals at once. A server needs a few milliseconds for each.
const RENEWALS: usize = 4;

#[derive(Debug)]
pub(super) struct Admission {
    claims: Semaphore,
    releases: Semaphore,
    renewals: Semaphore,
}

impl Default for Admission {
    fn default() -> Self {
        Self { claims: Semaphore::new(CLAIMS), releases: Semaphore::new(RELEASES), renewals: Semaphore::new(RENEWALS) }
    }
}

impl Admission {
    /// Waits until a claim may begin. It ends when the permit is dropped.
    pub(super) async fn claim(&self) -> Option<SemaphorePermit<'_>> {
        admitted(&self.claims).await
    }

    /// The same for a release.
    pub(super) async fn release(&self) -> Option<SemaphorePermit<'_>> {
        admitted(&self.releases).await
    }

    /// The same for a batch of renewals.
    pub(super) async fn renewal(&self) -> Option<SemaphorePermit<'_>> {
        admitted(&self.renewals).await
    }
}

/// First come, first served. The result is never `None`, since nobody closes the semaphore.
pub(super) async fn admitted(semaphore: &Semaphore) -> Option<SemaphorePermit<'_>> {
    semaphore.acquire().await.ok()
}
