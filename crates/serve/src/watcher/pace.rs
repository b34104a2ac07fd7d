//! Decides how long the service pauses between two listings of the locks.
//!
//! # Design
//!
//! **The duration of a listing shows whether the store is large.** A listing can read every name that was ever locked,
//! or the keys of other programs, and no store can count those cheaply. Rejected: no listings at all while nobody
//! watches, since an operator opens the page after an incident, and wants to see the changes before it.

use std::time::Duration;

use fencepost::{Efficiency, Error, LockName, Locks, clock};

/// While nobody watches, the service gives up a listing after this time.
pub(super) const UNWATCHED_LIMIT: Duration = Duration::from_secs(1);
/// While nobody watches, the service follows no more locks than this.
pub(super) const MAX_UNWATCHED: usize = 1000;
/// The shortest pause while somebody watches.
const WATCHED: Duration = Duration::from_millis(500);
/// The shortest pause otherwise.
const UNWATCHED: Duration = Duration::from_secs(5);
/// A store is large if two listings in a row take longer than this.
const QUICK: Duration = Duration::from_millis(100);
/// While nobody watches a large store, the service checks this rarely whether it is still large.
const LARGE: Duration = Duration::from_secs(60 * 60);
/// The pause after quick failures grows up to this, so that a page is live again soon after an outage.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// During an outage, the service checks this often whether it is over.
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// What the earlier listings have shown.
#[derive(Debug, Default)]
pub(super) struct Pace {
    took_before: Duration,
    /// How many listings in a row have failed.
    failures: u32,
}

/// The time from the end of a listing to the next one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    pub(super) watched: Duration,
    pub(super) unwatched: Duration,
}

impl Pace {
    /// Listings take a tenth of the store's time at most, and a hundredth if nobody watches.
    pub(super) fn after_listing(&mut self, took: Duration, locks: usize) -> Pause {
        self.failures = 0;
        // The shorter of two durations counts, so that a single stall changes nothing.
        let usual = took.min(std::mem::replace(&mut self.took_before, took));
        let is_large = usual > QUICK || locks > MAX_UNWATCHED;
        Pause { watched: WATCHED.max(usual * 9), unwatched: if is_large { LARGE } else { UNWATCHED.max(usual * 100) } }
    }

    /// After a listing that reached [`UNWATCHED_LIMIT`]. It counts as one slow listing.
    pub(super) fn after_timeout(&mut self) -> Pause {
        Pause { watched: WATCHED, ..self.after_listing(UNWATCHED_LIMIT, 0) }
    }

    /// Whether another slow listing would make the store count as large.
    pub(super) fn was_slow(&self) -> bool {
        self.took_before > QUICK
    }

    /// The pause doubles with each failure. A listing that has timed out can still run in the store.
    pub(super) fn after_failure(&mut self, took: Duration) -> Pause {
        let doubled = WATCHED.max(took).saturating_mul(2_u32.saturating_pow(self.failures));
        self.failures = self.failures.saturating_add(1);
        let watched = doubled.min(MAX_BACKOFF.max(took * 9));
        Pause { watched, unwatched: watched * 10 }
    }

    /// Whether the last listing has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }
}

impl Pause {
    /// After a page that did not reach the end of the store.
    pub(super) const LARGE_STORE: Self = Self { watched: WATCHED, unwatched: LARGE };
    /// While the store answers nothing at all, which says nothing about its size.
    pub(super) const OUTAGE: Self = Self { watched: WATCHED, unwatched: UNWATCHED };

    /// Whether the service lists nothing until somebody watches, and so misses the changes.
    pub(super) fn is_for_large_store(self) -> bool {
        self.unwatched == LARGE
    }
}

/// Whether the store answers in time for one lock, which is quick however large it is.
pub(super) async fn answers(locks: &Locks<Efficiency>) -> Result<bool, Error> {
    let any = LockName::new("readyz")?;
    let answer = clock::within(&**locks.clock(), UNWATCHED_LIMIT, locks.store().inspect(Some(&any))).await;
    Ok(answer.transpose()?.is_some())
}

/// Completes at the end of an outage, so that the changes catch up without waiting out a long pause. If the store
/// answers at once, the listing has failed for another reason, and this never completes.
pub(super) async fn until_store_is_back(locks: &Locks<Efficiency>) {
    if answers(locks).await.unwrap_or(false) {
        return std::future::pending().await;
    }
    loop {
        clock::sleep(&**locks.clock(), PROBE_EVERY).await;
        if answers(locks).await.unwrap_or(false) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(1);

    #[test]
    fn two_slow_listings_or_many_locks_end_the_listings_for_nobody() {
        let mut pace = Pace::default();
        let slow = Duration::from_millis(300);
        let large = [FAST, slow, FAST, slow, slow, FAST].map(|took| pace.after_listing(took, 1).is_for_large_store());
        assert_eq!(large, [false, false, false, false, true, false]);
        assert!(pace.after_listing(FAST, MAX_UNWATCHED + 1).is_for_large_store());
    }

    #[test]
    fn one_stall_does_not_make_a_store_large() {
        let mut pace = Pace::default();
        pace.after_listing(FAST, 1);
        assert_eq!(pace.after_timeout().unwatched, UNWATCHED);
        assert!(pace.was_slow() && pace.after_timeout().is_for_large_store());
    }

    #[test]
    fn the_pause_after_failures_doubles_and_starts_again_after_a_success() {
        let mut pace = Pace::default();
        let timeout = Duration::from_secs(5);
        assert_eq!([timeout; 6].map(|took| pace.after_failure(took).watched.as_secs()), [5, 10, 20, 40, 45, 45]);
        pace.after_listing(FAST, 0);
        assert_eq!(pace.after_failure(FAST).watched, WATCHED);
        assert_eq!((0..100).map(|_| pace.after_failure(FAST).watched).max(), Some(MAX_BACKOFF));
    }
}
