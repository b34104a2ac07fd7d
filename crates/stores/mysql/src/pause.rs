//! A hot lock pauses once a second, so that changes by compare-and-set get through.
//!
//! # Design
//!
//! The statements of a turn never conflict, so they can change a row faster than anybody can read and replace it. That
//! would starve a `break`, which has to replace the row. A failed replacement leaves no trace, so
//! the waiters cannot know when to make room. Instead, **they confirm no offer early in each second of the server's
//! clock.** Rejected: many short pauses, which a client meets only by chance; joining by compare-and-set too, with
//! which a hot lock spends most of its time in conflicts.

use std::time::Duration;

use fencepost_core::{clock::Moment, record::records::Seen};

use crate::statements::Version;

const PERIOD_MS: u64 = 1000;
/// The length of a pause. It exceeds the 50 ms after which a client repeats a compare-and-set.
const PAUSE_MS: u64 = 60;
/// Only a queue with faster turns pauses. Slower turns leave enough room between them.
const FAST_TURN: Duration = Duration::from_millis(25);

/// A queue as a waiter found it when it joined.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joined {
    at: Moment,
    server_ms: u64,
    pub(crate) waiters: u32,
}

impl Joined {
    pub(crate) fn of(seen: &Seen<Version>, waiters: usize, at: Moment) -> Self {
        Self { at, server_ms: seen.now.ms(), waiters: waiters as u32 }
    }

    /// How long the waiter delays its confirmation, if its turn comes now.
    pub(crate) fn pause(self, now: Moment) -> Option<Duration> {
        let waited = now.since(self.at);
        let is_hot = self.waiters > 1 && waited < FAST_TURN * self.waiters;
        let into_period = (self.server_ms + waited.as_millis() as u64) % PERIOD_MS;
        (is_hot && into_period < PAUSE_MS).then(|| Duration::from_millis(PAUSE_MS - into_period))
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::clock::{Clock, ManualClock};

    use super::*;

    #[test]
    fn only_a_fast_queue_pauses_and_only_early_in_a_second() {
        let at = ManualClock::new().now();
        let pause = |waiters, waited_ms| {
            let joined = Joined { at, server_ms: 7_980, waiters };
            joined.pause(at.after(Duration::from_millis(waited_ms))).map(|pause| pause.as_millis())
        };
        assert_eq!([19, 20, 79, 80].map(|waited_ms| pause(8, waited_ms)), [None, Some(60), Some(1), None]);
        assert_eq!([pause(1, 20), pause(2, 50), pause(8, 1_020)], [None; 3]);
    }
}
