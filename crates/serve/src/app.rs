//! The state that all requests share.

use std::time::Duration;

use fencepost::{Efficiency, Locks};
use fencepost_core::files::Files;

use crate::{
    auth::Tokens, cancellable::Cancellable, capacity::Capacity, config::Config, rewriting::Warnings,
    session_leases::SessionLeases, stopping::Stopping, streams::Streams, watcher::Watcher,
};

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) locks: Locks<Efficiency>,
    pub(crate) config: Config,
    pub(crate) stopping: Stopping,
    pub(crate) tokens: Option<Files<Tokens>>,
    pub(crate) kept: SessionLeases,
    pub(crate) streams: Streams,
    pub(crate) cancellable: Cancellable,
    pub(crate) capacity: Capacity,
    pub(crate) watcher: Watcher,
    pub(crate) warnings: Warnings,
}

impl App {
    /// Whether there are leases that would end with this process, which their clients can still release.
    pub(crate) fn must_wait(&self) -> bool {
        self.kept.count() > 0 && self.locks.store().grants_end_with_process()
    }

    /// Shortens `remaining` to the stop of the service, if leases end with this process.
    pub(crate) fn until_stop(&self, remaining: Duration) -> Duration {
        let stop = self.stopping.at().filter(|_| self.locks.store().grants_end_with_process());
        stop.map_or(remaining, |stop| stop.since(self.locks.clock().now()).min(remaining))
    }

    /// Stops renewing the detached leases that the service keeps. They end after their TTL, or now if the store has no TTLs.
    pub(crate) async fn leave(&self) {
        let left = self.kept.take_all();
        if !left.is_empty() && !self.locks.capabilities().expires {
            let count = left.len();
            tracing::warn!(target: "fencepost", "the service releases the leases that their clients still hold: {count}");
            return;
        }
        for lease in left {
            if let Err(error) = lease.detach().await {
                tracing::debug!(%error, "a lease has ended with the service");
            }
        }
    }
}
