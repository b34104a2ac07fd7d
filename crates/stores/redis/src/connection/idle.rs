//! Checks a connection after a pause, since a proxy can drop an idle one without a word.
//!
//! # Design
//!
//! **The first request after a pause waits for a `PING`.** Rejected: regular pings, which an idle fleet would send for
//! ever; a new connection after each pause, which a server at `maxclients` would refuse to a holder.

use std::time::Duration;

use fencepost_core::clock::Moment;
use redis::{Value, aio::ConnectionLike, cmd};

use super::{Connection, Current, link::Link};
use crate::failure::{Failure, TOO_MANY_CLIENTS};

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

    /// Checks the idle connection, and returns the one to use. The server may only be slow, and have no room for a new one.
    /// So the old connection stays until a new one has answered.
    pub(super) async fn keep_or_replace(&self, mut idle: Link) -> Result<(Link, u64), Failure> {
        if !answers(&mut idle, CHECK_WITHIN).await {
            let (mut link, server) = match self.dial().await {
                Ok(new) => new,
                Err(failure) => return self.keep().ok_or(failure),
            };
            if answers(&mut link, self.limit.timeout()).await {
                self.disconnect_all(); // the connections for replicas have been idle too
                return self.adopt(link, server);
            }
        }
        match self.keep() {
            Some(current) => Ok(current),
            None => self.dial().await.and_then(|(link, server)| self.adopt(link, server)),
        }
    }

    /// Marks the connection as used. `None` if it has ended meanwhile.
    fn keep(&self) -> Option<(Link, u64)> {
        self.current.lock().used_at = self.clock.now();
        self.current().ok().flatten()
    }
}

/// Whether the server takes requests on this connection. A refusal of the command shows that too.
async fn answers(link: &mut Link, limit: Duration) -> bool {
    match tokio::time::timeout(limit, link.req_packed_command(&cmd("PING"))).await {
        Ok(Ok(Value::ServerError(error))) => !error.details().is_some_and(|text| text.contains(TOO_MANY_CLIENTS)),
        answer => matches!(answer, Ok(Ok(_))),
    }
}
