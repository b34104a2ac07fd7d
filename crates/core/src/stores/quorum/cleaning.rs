//! Deletes the record that a lost round or an ended lease may have left at one store: until the store confirms it, or
//! the record has expired.

use std::time::Duration;

use crate::{backoff::Backoff, clock::Moment};

/// The pause before a second release. A request that the first release has overtaken should have arrived by then.
const SECOND_RELEASE_AFTER: Duration = Duration::from_millis(100);

/// The work that is left at one store.
#[derive(Clone, Debug)]
pub struct CleaningUp {
    until: Moment,
    due: Moment,
    /// How many confirmed releases are still needed. It starts at two if a request may still be under way.
    releases_needed: u32,
    backoff: Backoff,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errand {
    /// Ask the store, and pass the answer to [`CleaningUp::answered`].
    Ask,
    /// Wait until then.
    Wait(Moment),
    /// The record is deleted, or has expired.
    Done,
}

impl CleaningUp {
    /// Begins at `now`. A store that was stopped can apply a request when it wakes, and keeps the record for `ttl` from
    /// then on. So `patience`, the time to keep trying, should be longer. `unclear` says that a request may still be
    /// under way.
    pub fn begin(now: Moment, patience: Duration, unclear: bool) -> Self {
        let backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
        Self { until: now.after(patience), due: now, releases_needed: 1 + u32::from(unclear), backoff }
    }

    /// What to do at `now`.
    pub fn next(&self, now: Moment) -> Errand {
        if self.releases_needed == 0 || now >= self.until {
            Errand::Done
        } else if now >= self.due {
            Errand::Ask
        } else {
            Errand::Wait(self.due)
        }
    }

    /// Records whether the store has confirmed the release that ended at `now`.
    pub fn answered(&mut self, now: Moment, confirmed: bool) {
        if confirmed {
            self.releases_needed = self.releases_needed.saturating_sub(1);
            self.due = now.after(SECOND_RELEASE_AFTER);
        } else {
            self.due = now.after(self.backoff.pause());
        }
    }
}
