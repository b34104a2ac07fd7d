//! Watches for failovers. The sentinels reconfigure a deposed master only after some ten seconds, and until then it
//! grants locks that are already lost. But they announce the new master at once.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    clock::{self, Clock},
    task,
};
use futures_util::StreamExt;
use tokio::task::JoinSet;

use super::report::Sentinel;
use crate::{
    connection::{Connection, server::until_dead},
    failure::{self, Failure},
};

const SWITCHED: &str = "+switch-master";
/// An administrator has named a master manually.
const MONITORED: &str = "+monitor";

/// One task for each sentinel, until this is dropped.
#[derive(Debug)]
pub(super) struct Watch(#[allow(dead_code)] JoinSet<()>);

impl Watch {
    /// Moves the connection to each new master of the service.
    pub(super) fn start(
        sentinels: &[Sentinel],
        service: &str,
        connection: &Arc<Connection>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let listener = |sentinel: &Sentinel| Listener {
            sentinel: sentinel.clone(),
            service: service.to_owned(),
            connection: Arc::downgrade(connection),
            clock: clock.clone(),
        };
        let mut tasks = JoinSet::new();
        sentinels.iter().for_each(|sentinel| task::spawn_in(&mut tasks, listener(sentinel).run()));
        Self(tasks)
    }
}

/// Listens to one sentinel.
struct Listener {
    sentinel: Sentinel,
    service: String,
    connection: Weak<Connection>,
    clock: Arc<dyn Clock>,
}

impl Listener {
    async fn run(self) {
        let mut backoff = self.backoff();
        let mut warned = false;
        loop {
            match self.listen().await {
                Ok(()) => (backoff, warned) = (self.backoff(), false),
                // One warning for each outage. Commands do not fail as long as the other sentinels answer.
                Err(failure) if !std::mem::replace(&mut warned, true) => tracing::warn!(
                    sentinel = %self.sentinel.server.address, service = %self.service, reason = %failure.message(),
                    "the client cannot listen to this sentinel, and may notice a failover later"
                ),
                Err(_) => {}
            }
            clock::sleep(&*self.clock, backoff.pause()).await;
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(Duration::from_millis(50), Duration::from_secs(5))
    }

    /// Listens until the connection ends. An error means that the client could not connect.
    async fn listen(&self) -> Result<(), Failure> {
        let limit = self.sentinel.config.connect_timeout;
        let listening = async {
            let (mut sink, stream) = self.sentinel.server.open_pubsub().await?.split();
            sink.subscribe(SWITCHED).await.map_err(|error| failure::answered(&error))?;
            let _ = sink.subscribe(MONITORED).await; // an older ACL does not allow it
            Ok((sink, stream))
        };
        let listening = tokio::time::timeout(limit, listening).await;
        let (sink, mut stream) = listening.unwrap_or_else(|_| Err(self.sentinel.no_answer()))?;

        // A failover may have been announced before.
        if let Ok(report) = self.sentinel.report(&self.service).await {
            self.follow(&report.host, report.port).await;
        }

        let following = async {
            while let Some(message) = stream.next().await {
                let text = String::from_utf8_lossy(message.get_payload_bytes()).into_owned();
                // SERVICE OLD-HOST OLD-PORT HOST PORT, or: master SERVICE HOST PORT quorum N
                if let [service, _, _, host, port] | ["master", service, host, port, "quorum", _] =
                    text.split(' ').collect::<Vec<_>>()[..]
                    && service == self.service
                    && let Ok(port) = port.parse()
                {
                    self.follow(host, port).await;
                }
            }
        };

        // An idle client stays subscribed, so that its next claim goes to no deposed master.
        let is_in_use = || self.connection.upgrade().is_some_and(|connection| !connection.is_idle());
        tokio::select! {
            () = following => {}
            () = until_dead(sink, &*self.clock, limit, is_in_use) => {}
        }
        Ok(())
    }

    async fn follow(&self, host: &str, port: u16) {
        if let Some(connection) = self.connection.upgrade() {
            connection.move_to(&self.sentinel.config.at(host, port).address()).await;
        }
    }
}
