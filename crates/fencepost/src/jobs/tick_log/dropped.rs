//! Remembers, as spans of time, the ticks that have begun and no longer have an entry in the tick log.
//!
//! # Design
//!
//! **The spans leave out the ticks that never began.** A host cannot tell whether its own clock is behind or another
//! one was ahead. With spans it doesn't have to: it repeats no old tick in the first case, and finds the present ones
//! free in the second. Rejected: skipping every tick before the oldest entry, which stops the job on all hosts once a
//! wrong clock has filled the log.

use fencepost_core::claim::Claimant;
use serde::{Deserialize, Serialize};

use super::Entry;
use crate::calendar::Schedule;

const MAX_SPANS: usize = 8;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Dropped {
    /// In rising order.
    spans: Vec<Span>,
    /// The host of the last entry that was dropped, for messages.
    by: Option<Claimant>,
}

/// The first and the last tick of a span, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Span {
    first: u64,
    last: u64,
}

impl Dropped {
    /// For a log that doesn't say which ticks it has dropped.
    pub(super) fn all_before(lowest: &Entry) -> Self {
        Self {
            spans: vec![Span { first: 0, last: lowest.tick_unix_ms.saturating_sub(1) }],
            by: Some(lowest.by.clone()),
        }
    }

    /// Returns a host to name if this tick may have begun, or a later one that is not in the future.
    pub(super) fn superseding(self, tick_unix_ms: u64, now_unix_ms: u64) -> Option<Claimant> {
        let supersedes = |span: &Span| span.last >= tick_unix_ms && span.first <= tick_unix_ms.max(now_unix_ms);
        self.by.filter(|_| self.spans.iter().any(supersedes))
    }

    pub(super) fn add(&mut self, entry: Entry) {
        let schedule = Schedule::lenient(&entry.schedule, &entry.time_zone).ok();
        self.spans.push(Span { first: entry.tick_unix_ms, last: entry.tick_unix_ms });
        self.by = Some(entry.by);
        self.spans.sort_by_key(|span| span.first);
        self.spans.dedup_by(|later, earlier| {
            let next_tick = schedule.as_ref().and_then(|schedule| schedule.next_tick(earlier.last));
            let has_no_gap = later.first <= next_tick.unwrap_or(earlier.last);
            if has_no_gap {
                earlier.last = earlier.last.max(later.last);
            }
            has_no_gap
        });
        if self.spans.len() > MAX_SPANS {
            self.close_one_gap();
        }
    }

    /// Frees the ticks after this time.
    pub(super) fn end_at(&mut self, unix_ms: u64) {
        self.spans.retain(|span| span.first <= unix_ms);
        self.spans.iter_mut().for_each(|span| span.last = span.last.min(unix_ms));
    }

    /// Closes the gap that is shortest for its age, since a wrong clock leaves the present in a long, recent one.
    fn close_one_gap(&mut self) {
        let end = self.spans.last().map_or(0, |span| span.last);
        let age_per_length = |place: &usize| {
            let gap_start = self.spans[place - 1].last;
            end.saturating_sub(gap_start) / self.spans[*place].first.saturating_sub(gap_start).max(1)
        };
        if let Some(place) = (1..self.spans.len()).max_by_key(age_per_length) {
            self.spans[place - 1].last = self.spans.remove(place).last;
        }
    }
}
