//! How a client closes: it refuses new claims, lets running work finish, and then ends its connections.
//!
//! # Design
//!
//! **Closing never frees a lock under running work.** Other tasks and threads get time to finish. After that they learn
//! of a loss, but each lock stays held until its guard is gone or its lease expires. The connections stay open for that
//! long too, since some stores free all locks with them. Only the caller's own leases are released at once, because it
//! cannot wait for itself. A lease belongs to whoever has acquired it or checked it last, since a move is invisible.
//! Rejected: waiting without a limit, with which one hung task would block the shutdown.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{clock, task};

use super::{Client, watchdog::Worker};

/// How long the holders of locks get by default, as in the clients for Node and Java.
const WORK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the work of `Once::spawn` gets by default. With the releases after it, that fits into the 30 s that
/// Kubernetes gives a pod.
const SPAWNED_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the client then waits for the locks to be released.
const RELEASE_WITHIN: Duration = Duration::from_secs(4);
/// The same after some work has already used up its time.
const STOP_WITHIN: Duration = Duration::from_secs(1);
/// How long the store may take to close after that.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

impl Client {
    /// Closes the client for `caller`. With `None`, all work is known to have ended, so every lock is released at once.
    pub(crate) async fn close(self: &Arc<Self>, caller: Option<Worker>, stop_timeout: Option<Duration>) {
        let caller = caller.filter(|_| !self.serves_other_processes.load(Relaxed));
        let in_all = stop_timeout.unwrap_or(SPAWNED_TIMEOUT);
        let began = self.clock.now();
        self.spawned.finish(&*self.clock, in_all).await; // first, since that work may need further locks

        let _ = self.closing.set(()); // it may be closed already
        self.watchdog.begin_close(caller);
        let left = in_all.saturating_sub(self.clock.now().since(began)).min(stop_timeout.unwrap_or(WORK_TIMEOUT));
        let has_finished = clock::within(&*self.clock, left, self.watchdog.all_ended()).await.is_some();

        let _ = self.closed.set(());
        self.watchdog.close();
        let limit = if has_finished { RELEASE_WITHIN } else { STOP_WITHIN };
        let is_idle = clock::within(&*self.clock, limit, self.cleaner.idle()).await.is_some();
        let unfinished = self.watchdog.unfinished();
        for claim in &unfinished {
            tracing::warn!(
                lock = %claim.name().masked(),
                "the client was closed while work under this lock was running, so the lock stays held until that work \
                 ends or the lease expires; close a client only after its work has ended"
            );
        }

        match unfinished.iter().map(|claim| claim.ttl.get()).max() {
            None => self.disconnect(is_idle).await,
            Some(longest) => {
                let client = self.clone();
                task::spawn(async move {
                    let idle = clock::within(&*client.clock, longest + RELEASE_WITHIN, client.cleaner.idle());
                    client.disconnect(idle.await.is_some()).await;
                });
            }
        }
    }

    async fn disconnect(&self, has_released_all: bool) {
        if !has_released_all {
            tracing::warn!("the client closed before it could release every lock; the rest expire after their TTL");
        } else if let Some(claim_list) = &self.claim_list {
            claim_list.close();
        }
        // Also with locks left. Otherwise the cleaner would go on trying on connections that nobody closes.
        if clock::within(&*self.clock, CLOSE_WITHIN, self.store.close()).await.is_none() {
            tracing::warn!("the connections to the store did not close in time");
        }
    }
}
