//! Checks a connection after a pause, since a proxy can drop an idle one without a word.
//!
//! # Design
//!
//! **The first request after a pause waits for a `PING`.** Rejected: regular pings, which an idle fleet would send for
//! ever; a new connection after each pause, which a server at `maxclients` would refuse to a holder.

use std::time::Duration;

use fencepost_core::clock::Moment;
use redis::{aio::ConnectionLike, cmd};

use super::{Connection, Current, link::Link};

/// A connection is idle after this time without a request. Renewals of the default TTL come sooner.
const IDLE_AFTER: Duration = Duration::from_secs(15);
/// The limit for the check. It leaves time to connect again within a short wait timeout.
const CHECK_WITHIN: Duration = Duration::from_millis(500);

impl Current {
    pub(super) fn is_idle(&self, now: Moment) -> bool {
        now.since(self.used_at) >= IDLE_AFTER
    }
}

impl Connection {
    /// Whether no request has used the connection for a while.
    pub(crate) fn is_idle(&self) -> bool {
        self.current.lock().is_idle(self.clock.now())
    }

    /// Returns the connection and its generation if the server still answers on it. Otherwise drops it.
    pub(super) async fn check_idle_connection(&self) -> Option<(Link, u64)> {
        let mut link = self.current.lock().connection.clone()?;
        let ping = cmd("PING");
        // A refusal is an answer too.
        if !matches!(tokio::time::timeout(CHECK_WITHIN, link.req_packed_command(&ping)).await, Ok(Ok(_))) {
            self.disconnect_all();
            return None;
        }
        let mut current = self.current.lock();
        current.used_at = self.clock.now();
        Some((current.connection.clone()?, current.generation))
    }
}
