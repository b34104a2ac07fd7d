//! A hot lock pauses once a second, so that changes by compare-and-set get through.
//!
//! # Design
//!
//! The statements of a turn never conflict, so they can change a row faster than anybody can read and replace it. That
//! would starve a `break`, a waiter that leaves, and every claim of a32f471c. A failed replacement leaves no trace, so
//! the waiters cannot know when to make room. Instead, **they confirm no offer early in each second of the server's
//! clock.** Rejected: many short pauses, which a client meets only by chance; joining by compare-and-set too, which
//! costs four fifths of the throughput.

use std::time::Duration;

use fencepost_core::{clock::Moment, record::records::Seen};

use crate::statements::Version;

const PERIOD_MS: u64 = 1000;
/// Longer than the 50 ms after which a client repeats a compare-and-set.
const PAUSE_MS: u64 = 60;
/// Slower turns leave enough room between them.
const FAST_TURN: Duration = Duration::from_millis(25);

/// A queue as a waiter found it when it joined.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joined {
    at: Moment,
    server_ms: u64,
    waiters: u32,
}

impl Joined {
    pub(crate) fn of(seen: &Seen<Version>) -> Self {
        Self { at: seen.sent.moment(), server_ms: seen.now.ms(), waiters: seen.record.waiters.len() as u32 }
    }

    /// How long the waiter delays its confirmation, if its turn comes now.
    pub(crate) fn pause(self, now: Moment) -> Option<Duration> {
        let waited = now.since(self.at);
        let is_hot = self.waiters > 1 && waited < FAST_TURN * self.waiters;
        let into_period = (self.server_ms + waited.as_millis() as u64) % PERIOD_MS;
        (is_hot && into_period < PAUSE_MS).then(|| Duration::from_millis(PAUSE_MS - into_period))
    }
}
