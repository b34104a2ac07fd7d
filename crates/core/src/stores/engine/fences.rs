//! Keeps fences rising when somebody deletes a lock's value or puts an older copy back (F4).
//!
//! # Design
//!
//! A fence comes from the client's wall clock, kept between the bounds of the server's time. Two clients can disagree
//! by up to [`Limits::fence_lead`](super::Limits::fence_lead). The last fence in the value normally makes up for that.
//!
//! **A new value starts ahead of the clock by that lead,** so it exceeds the fences of a deleted one.
//!
//! **A restored value gets the lead too,** since it may replace a value that has had it. The client recognises a copy
//! by the server's time of the write, which is later than the revision inside.
//!
//! **A fence that is ahead of the clock still grows with the time,** at a fraction of its speed. Otherwise each grant
//! would add one tick, and a copy that is too young to be recognised would repeat those ticks.
//!
//! Rejected: the lead on every fence, after which each deletion would depend on the clients' clocks; waiting out the
//! lead, which delays the first use of each name by seconds.

use std::{sync::Once, time::Duration};

use super::value::Metadata;
use crate::record::{Now, Record};

/// A fence that is ahead of the clock grows this many times slower than the clock. It then gains about one tick in a
/// millisecond, and these servers grant no lock more often than that.
const SLOWER: u32 = 16;
/// Servers leave out the fraction of the second from the time of a write.
const ROUNDING: Duration = Duration::from_secs(1);

/// How one client places fences on a server whose time it knows only roughly.
pub(super) struct Lead {
    span: Duration,
    clock_skew_ms: u64,
    warning: Once,
}

impl Lead {
    /// `None` if the back end needs no lead.
    pub(super) fn new(span: Duration, clock_skew: Duration) -> Option<Self> {
        (!span.is_zero()).then(|| Self { span, clock_skew_ms: clock_skew.as_millis() as u64, warning: Once::new() })
    }

    /// This client's `clock_skew`. It goes into each value, so that other clients can compare their setting.
    pub(super) fn clock_skew_ms(&self) -> u64 {
        self.clock_skew_ms
    }

    /// Raises the last fence of a new or restored record, and returns the time for its next grant. `modified` is the
    /// server's time of the last write.
    pub(super) fn apply(&self, record: &mut Record, stored: &Metadata, modified: Option<Duration>, now: Now) -> Now {
        if record.fence == 0 {
            record.fence = now.fence_after(self.span);
            return now;
        }

        // The revision is the time of the last write, as its writer estimated it.
        let written = Duration::from_micros(stored.revision);
        let idle = Duration::from_millis(now.likely_ms()).saturating_sub(written);
        // The fence grows slowly while the lock is idle, but only for twice the lead: the clock is past it by then.
        // It grows from the stored fence, not the one raised below, so that it gets no further ahead than a new value.
        let now = now.with_fences_after(record.fence, idle.min(2 * self.span) / SLOWER);

        // A writer's estimate is at most half of the lead behind the server, so a value that the server stored even
        // later is a restored copy. It gets the lead from the time of the restore, but no more than a new value would.
        if let Some(restored_at) = modified.filter(|modified| *modified > written + self.span / 2) {
            let restore = Now::exact((restored_at + ROUNDING).as_micros() as u64);
            let with_lead = restore.fence_after(self.span).min(now.fence_after(self.span));
            record.fence = record.fence.max(with_lead);
        }
        now
    }

    /// Warns once if the last writer of a value had another `clock_skew`.
    pub(super) fn compare(&self, stored: &Metadata, store: &str) {
        let Some(other) = stored.clock_skew_ms.filter(|other| *other != self.clock_skew_ms) else { return };
        self.warning.call_once(|| {
            tracing::warn!(
                "this client of {store} has `clock_skew={:?}`, but the last client of a lock had {:?}; a fence can \
                 then fall after a deletion, so give all clients the same value",
                Duration::from_millis(self.clock_skew_ms),
                Duration::from_millis(other),
            );
        });
    }
}
