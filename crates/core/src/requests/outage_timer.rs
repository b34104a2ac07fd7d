//! Decides when waiters learn that their store is unreachable.
//!
//! A store bridges a short outage by itself, or thousands of waiters would claim again after each broken connection.
//! After that, `Store::turn` fails, or a wait timeout would report a busy lock and hide the outage.

use std::time::Duration;

use crate::{backoff::Backoff, clock::Moment};

/// Waiters ignore an outage as short as this.
const BRIDGED: Duration = Duration::from_secs(2);

/// Times the failures since the last success.
#[derive(Debug, Default)]
pub struct OutageTimer {
    bridged_until: Option<Moment>,
    backoff: Backoff,
}

impl OutageTimer {
    /// Notes a failure, and returns whether the waiters must learn of the outage.
    pub fn note_failure(&mut self, now: Moment) -> bool {
        now >= *self.bridged_until.get_or_insert(now.after(BRIDGED))
    }

    /// Ends the outage.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// When the waiters must learn of the outage; `None` if there is none.
    pub fn bridged_until(&self) -> Option<Moment> {
        self.bridged_until
    }

    /// The pause before the next attempt.
    pub fn pause(&mut self) -> Duration {
        self.backoff.pause()
    }
}
