//! Deletes the record that a lost round or an ended lease may have left at one store: until the store confirms it, or
//! the record has expired.

use std::time::Duration;

use crate::{backoff::Backoff, clock::Moment};

/// The pause before a second release. A request that the first release has overtaken should have arrived by then.
const SECOND_RELEASE_AFTER: Duration = Duration::from_millis(100);

/// Decides when to send the release to one store again, and when to stop.
#[derive(Clone, Debug)]
pub struct ReleaseRetry {
    until: Moment,
    due: Moment,
    /// How many confirmed releases are still needed. It starts at two if a request may still be under way.
    releases_needed: u32,
    backoff: Backoff,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseStep {
    /// Send the release, and pass the answer to [`ReleaseRetry::answered`].
    Send,
    /// Wait until then.
    Wait(Moment),
    /// The record is deleted, or has expired.
    Done,
}

impl ReleaseRetry {
    /// Begins at `now`. A store that was stopped can apply a request when it wakes, and keeps the record for `ttl` from
    /// then on. So `patience`, the time to keep trying, should be longer. `unclear` says that a request may still be
    /// under way.
    pub fn begin(now: Moment, patience: Duration, unclear: bool) -> Self {
        let backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
        Self { until: now.after(patience), due: now, releases_needed: 1 + u32::from(unclear), backoff }
    }

    /// What to do at `now`.
    pub fn next(&self, now: Moment) -> ReleaseStep {
        if self.releases_needed == 0 || now >= self.until {
            ReleaseStep::Done
        } else if now >= self.due {
            ReleaseStep::Send
        } else {
            ReleaseStep::Wait(self.due)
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
