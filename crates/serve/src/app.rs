//! The state that all requests share.

use std::time::Duration;

use fencepost::{Efficiency, Locks, observe::DetachedLosses};
use fencepost_core::files::Files;
use futures_util::{StreamExt, stream::FuturesUnordered};

use crate::{
    auth::Tokens, cancellable::Cancellable, config::Config, leaderships::Leaderships, parent::ParentLeases,
    rewriting::Warnings, session_leases::SessionLeases, stopping::Stopping, streams::Streams, usage::Usage,
    watcher::Watcher,
};

/// How many leases of its parent a private service releases at a time.
const RELEASES_AT_ONCE: usize = 256;

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) locks: Locks<Efficiency>,
    pub(crate) config: Config,
    pub(crate) stopping: Stopping,
    pub(crate) tokens: Option<Files<Tokens>>,
    pub(crate) session_leases: SessionLeases,
    pub(crate) parent_leases: ParentLeases,
    pub(crate) streams: Streams,
    pub(crate) cancellable: Cancellable,
    pub(crate) usage: Usage,
    pub(crate) watcher: Watcher,
    pub(crate) warnings: Warnings,
    pub(crate) leaderships: Leaderships,
    pub(crate) losses: DetachedLosses,
}

impl App {
    pub(crate) fn new(
        locks: Locks<Efficiency>,
        config: Config,
        stopping: Stopping,
        tokens: Option<Files<Tokens>>,
    ) -> Self {
        Self {
            losses: locks.detached_losses(),
            locks,
            config,
            stopping,
            tokens,
            session_leases: SessionLeases::default(),
            parent_leases: ParentLeases::default(),
            streams: Streams::default(),
            cancellable: Cancellable::default(),
            usage: Usage::default(),
            watcher: Watcher::default(),
            warnings: Warnings::default(),
            leaderships: Leaderships::default(),
        }
    }

    /// Whether a stopping service must go on, because it has leases that would end with this process and that their
    /// clients can still release.
    pub(crate) fn must_wait(&self) -> bool {
        self.session_leases.count() > 0
            && self.locks.store().grants_end_with_process()
            && !self.parent_leases.are_released_at_end()
    }

    /// Shortens `remaining` to the stop of the service, if leases end with this process.
    pub(crate) fn until_stop(&self, remaining: Duration) -> Duration {
        let stop = self.stopping.at().filter(|_| self.locks.store().grants_end_with_process());
        stop.map_or(remaining, |stop| stop.since(self.locks.clock().now()).min(remaining))
    }

    /// Stops renewing the detached leases that the service keeps. They end after their TTL, or now if the store has no
    /// TTLs.
    pub(crate) async fn leave(&self) {
        self.release_leases_of_parent().await;
        let left = self.session_leases.take_all();
        if !left.is_empty() && !self.locks.capabilities().expires {
            let count = left.len();
            tracing::warn!(target: "fencepost", "the service releases the leases that their clients still hold: {count}");
            return; // dropping the leases releases them
        }
        for lease in left {
            if let Err(error) = lease.detach().await {
                tracing::debug!(%error, "a lease has ended with the service");
            }
        }
    }

    async fn release_leases_of_parent(&self) {
        let mut running = FuturesUnordered::new();
        for (owner, lease) in self.parent_leases.take_those_to_release() {
            if running.len() == RELEASES_AT_ONCE {
                running.next().await;
            }
            running.push(async move {
                // After a failure, the cleaner goes on while the client of the store closes.
                let _ = match lease.term {
                    Some(term) => self.resign(&lease.name, &owner, term).await,
                    None => self.release(&lease.name, &owner).await,
                };
            });
        }
        while running.next().await.is_some() {}
    }
}
