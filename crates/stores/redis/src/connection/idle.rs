//! Pings a connection after a pause, and replaces it only if a new one answers.

use std::{sync::Arc, time::Duration};

use fencepost_core::exchange::IDLE_AFTER;
use redis::{Value, aio::ConnectionLike, cmd};

use super::{Connection, Session, link::Link};
use crate::failure::{Failure, TOO_MANY_CLIENTS};

/// The limit for the check. It leaves time to connect again within a short wait timeout.
const CHECK_WITHIN: Duration = Duration::from_millis(500);

impl Connection {
    /// Whether no request has used the connection for a while.
    pub(crate) fn is_idle(&self) -> bool {
        self.clock.now().since(self.last_use.get()) >= IDLE_AFTER
    }

    /// The connection, unless there is none or it needs a check.
    pub(super) fn usable(&self) -> Result<Option<Arc<Session>>, Failure> {
        let session = self.current.get()?;
        let now = self.clock.now();
        if now.since(self.last_use.get()) >= IDLE_AFTER {
            return Ok(None);
        }
        self.last_use.set(now);
        Ok(session)
    }

    /// Checks the idle connection, and returns the one to use. The server may only be slow, and have no room for a new
    /// one. So the old connection stays until a new one has answered.
    pub(super) async fn keep_or_replace(&self, mut idle: Link) -> Result<Arc<Session>, Failure> {
        if !answers(&mut idle, CHECK_WITHIN).await {
            let (mut link, server) = match self.dial().await {
                Ok(new) => new,
                Err(failure) => return self.keep().ok_or(failure),
            };
            if answers(&mut link, self.timeout).await {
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
    fn keep(&self) -> Option<Arc<Session>> {
        self.last_use.set(self.clock.now());
        self.current.get().ok().flatten()
    }
}

/// Whether the server takes requests on this connection. A refusal of the command shows that too.
async fn answers(link: &mut Link, limit: Duration) -> bool {
    match tokio::time::timeout(limit, link.req_packed_command(&cmd("PING"))).await {
        Ok(Ok(Value::ServerError(error))) => !error.details().is_some_and(|text| text.contains(TOO_MANY_CLIENTS)),
        answer => matches!(answer, Ok(Ok(_))),
    }
}
