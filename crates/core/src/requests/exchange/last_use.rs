//! Decides when a connection must be checked before its next request, since a proxy can drop an idle one silently.
//!
//! # Design
//!
//! **The first request after a pause waits for a ping.** Each store sends its own, and decides whether it can afford
//! to lose the connection. Rejected: regular pings, which keep a database awake; a new connection after each pause,
//! which a full server would refuse to a holder; a short limit for the request itself, whose outcome would be unknown.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use crate::clock::Moment;

/// Proxies keep a quiet connection for half a minute or more, and a lease with the default TTL is renewed sooner.
pub const IDLE_AFTER: Duration = Duration::from_secs(15);

/// When a connection was last used.
#[derive(Debug, Default)]
pub struct LastUse(AtomicU64);

impl LastUse {
    /// Notes a use.
    pub fn set(&self, now: Moment) {
        self.0.store(now.as_nanos(), Relaxed);
    }

    /// The time of the last use.
    pub fn get(&self) -> Moment {
        Moment::from_nanos(self.0.load(Relaxed))
    }
}
