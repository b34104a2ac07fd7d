//! The random choices that all front ends share.

use std::time::Duration;

use fastrand::Rng;
use fencepost_history::Holding;

/// The shortest TTL that every store grants.
pub const TTL: Duration = Duration::from_secs(2);

/// The locks of readers and writers. They are few, so that clients meet.
pub const LOCKS: [&str; 3] = ["a", "b", "c"];

/// The semaphore whose limit never changes.
pub const SEMAPHORE: &str = "s";
pub(crate) const PERMITS: u32 = 3;

/// The choices that tasks have.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The factor by which the TTL and all other spans are longer.
    pub(crate) slowness: u32,
    /// How many of the [`LOCKS`] are in use.
    pub(crate) locks: usize,
    /// Has a bit for each number that `Task::draw_operation` can return.
    pub(crate) operations: u32,
    /// One in this many holds needs renewals, and one in this many waits outlasts a lease.
    pub(crate) long_spans: u8,
}

impl Mix {
    /// All operations on all locks, with the shortest TTL.
    pub const FULL: Self = Self { slowness: 1, locks: LOCKS.len(), operations: u32::MAX, long_spans: 40 };

    /// A random part of the operations and locks, so that rare operations meet in a short run. The TTL is `slowness`
    /// times the shortest.
    pub fn draw(rng: &mut Rng, slowness: u32) -> Self {
        let operations = (0..rng.u8(2..16)).fold(0, |bits, _| bits | 1 << rng.u32(..u32::BITS));
        Self { slowness, locks: rng.usize(1..=LOCKS.len()), operations, long_spans: rng.u8(2..16) }
    }

    /// The same, but hardly any hold needs a renewal.
    pub fn with_short_holds(self) -> Self {
        Self { long_spans: u8::MAX, ..self }
    }

    /// The TTL of all leases.
    pub fn ttl(self) -> Duration {
        TTL * self.slowness
    }
}

/// A request for a lock.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// Its name.
    pub lock: &'static str,
    /// The mode.
    pub holding: Holding,
    /// How long the client waits.
    pub wait: Duration,
}

impl Wanted {
    /// A request that waits long enough for a dead holder's lease to end.
    pub fn patiently(lock: &'static str, ttl: Duration) -> Self {
        let holding = if lock == SEMAPHORE { permits(PERMITS) } else { Holding::Alone };
        Self { lock, holding, wait: ttl * 5 }
    }
}

pub(crate) fn permits(count: u32) -> Holding {
    Holding::Permits { count, limit: PERMITS }
}
