//! Locks by majority: whether a client holds a lock when it asks several independent stores, and some of them are slow,
//! dead or wrong. The [`Round`] decides that as a pure state machine. It reads no clock, does no I/O and knows no
//! store, so the store and the simulator run the same code.
//!
//! The algorithm is Redlock (Antirez, "Distributed Locks with Redis"). What it can promise is disputed (Kleppmann, "How
//! to do distributed locking", 2016). Within its assumptions, no two clients hold the lock at once. A store whose clock
//! jumps, a store that forgets its answers, or a client that does not check its deadline breaks it. The stores share no
//! counter, so fences can only come from [clocks](crate::fence::clock::next_by_majority).
//!
//! # The rules of a round
//!
//! - Every store is asked at the same time, and each has the same limit for its answer, on every operation.
//! - A round counts from before its first request (T1). It grants the shortest TTL among its votes, minus the time that
//!   has passed, minus the [`Drift`].
//! - It ends as soon as a quorum has said yes, or enough stores have said no. The client releases a lock that a store
//!   grants after the round was lost.
//! - An answer of unknown outcome never counts as a vote, and the client releases the lock at that store.
//! - A store that may have forgotten its promises does not count until all leases that it could have promised have
//!   ended: [`Uptime`].
//!
//! # Design
//!
//! **The round knows no Redis.** So the simulator runs the same code as the store. Rejected: a quorum over `dyn Store`.
//! It would be shorter, but waiting needs tickets, votes that can be withdrawn, and rounds. The contract of a store has
//! none of these, and no other store needs them.

mod cleaning;
mod round;

use std::time::Duration;

use crate::{clock::Moment, machine::drift_allowance};

pub use cleaning::{ReleaseRetry, ReleaseStep};
pub use round::{Action, Defeat, Event, Round, Verdict, Vote};

/// How many stores there are, and the limits for their answers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quorum {
    nodes: usize,
    /// The time limit for each store's answer, on every operation.
    pub node_limit: Duration,
    /// The allowance for clocks that differ.
    pub drift: Drift,
}

impl Quorum {
    /// The limit for one store's answer unless the URL sets another.
    pub const NODE_LIMIT: Duration = Duration::from_millis(50);

    /// For `nodes` stores; `None` if there are none.
    pub fn of(nodes: usize) -> Option<Self> {
        (nodes > 0).then_some(Self { nodes, node_limit: Self::NODE_LIMIT, drift: Drift::default() })
    }

    /// How many stores there are.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// How many stores must agree: more than half, so any two quorums share a store.
    pub fn needed(&self) -> usize {
        self.nodes / 2 + 1
    }

    /// How many stores may fail or refuse.
    pub fn spare(&self) -> usize {
        self.nodes - self.needed()
    }

    /// Why this number of stores is a bad choice, if it is one.
    pub fn objection(&self) -> Option<&'static str> {
        match self.nodes {
            1 => Some(
                "a quorum of one server tolerates no failure: the scheme for a single server does the same and costs \
                 less",
            ),
            2 => Some("a quorum of two servers tolerates no failure: use three or five"),
            nodes if nodes % 2 == 0 => {
                Some("an even number of servers tolerates no more failures than one server fewer")
            }
            _ => None,
        }
    }
}

/// The part of a lease's TTL that it does not use, since clocks run at different rates. Never less than
/// [`drift_allowance`]: one hundredth and 2 ms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Drift {
    percent: f64,
}

impl Drift {
    /// The smallest allowance in percent, which every lease has.
    pub const LEAST: f64 = 1.0;
    /// The largest allowance in percent: half of the lease.
    pub const MOST: f64 = 50.0;

    /// `percent` hundredths of the TTL, and 2 ms; `None` outside [`Drift::LEAST`] ..= [`Drift::MOST`].
    pub fn percent(percent: f64) -> Option<Self> {
        (Self::LEAST..=Self::MOST).contains(&percent).then_some(Self { percent })
    }

    /// The allowance for a lease of `ttl`.
    pub fn allowance(&self, ttl: Duration) -> Duration {
        drift_allowance(ttl) + self.beyond(ttl)
    }

    /// The TTL that the store must return for a grant of `ttl`. The lease machine subtracts [`drift_allowance`] from
    /// it, so the client never relies on the lease for longer than this allowance permits.
    pub fn granted(&self, ttl: Duration) -> Duration {
        ttl.saturating_sub(self.beyond(ttl))
    }

    /// The allowance beyond [`drift_allowance`]. Subtracting it from the TTL also shrinks that usual allowance, by less
    /// than a hundredth of the amount. The factor 1.02 makes up for this, so that rounding is on the safe side.
    fn beyond(&self, ttl: Duration) -> Duration {
        ttl.mul_f64((self.percent - Self::LEAST) / 100.0 * 1.02)
    }
}

impl Default for Drift {
    fn default() -> Self {
        Self { percent: Self::LEAST }
    }
}

/// Decides whether a store has run for long enough to count. After a restart it may have forgotten its promises. Once
/// it has run for the longest TTL in use, all of them have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uptime {
    answered: Moment,
    /// How long the store had run when it answered. That can be longer than the client's own clock has run.
    at_least: Duration,
}

impl Uptime {
    /// For a store that reports its uptime in whole seconds, which may be a second too long. `answered` is the moment
    /// at which its answer arrived.
    pub fn reported(answered: Moment, seconds: u64) -> Self {
        Self { answered, at_least: Duration::from_secs(seconds.saturating_sub(1)) }
    }

    /// Whether the store counts at `now`, if leases last for `longest` at most.
    pub fn counts(&self, now: Moment, longest: Duration) -> bool {
        self.left(now, longest).is_zero()
    }

    /// The time until the store counts.
    pub fn left(&self, now: Moment, longest: Duration) -> Duration {
        longest.saturating_sub(self.at_least).saturating_sub(now.since(self.answered))
    }
}

#[cfg(test)]
mod tests;
