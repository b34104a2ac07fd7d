//! The ways to shut a client down. `client/closing.rs` has the steps.

use std::time::Duration;

use fencepost_core::purpose::Purpose;

use super::Locks;
use crate::client::watchdog::Worker;

impl<P: Purpose> Locks<P> {
    /// Shuts down this client and all its clones, after letting their running work finish.
    ///
    /// Call this before your program exits. Dropping a lease only starts its release in the background, so a program
    /// that exits right away can leave the lock held for its whole TTL.
    ///
    /// The call first waits up to 20 s for the work of [`Once::spawn`]. From then on, waiting and new requests fail with
    /// [`ErrorKind::Closed`], and leaders and shards are stopped. Leases that the calling task or thread holds itself
    /// are released at once, unless a `run` or `lost` is watching them.
    ///
    /// All other work under a lock, including a scheduled run, gets 10 s to finish, within those 20 s. After that, its
    /// lease is lost with the reason [`Closed`], but the lock stays held until the guard is dropped or the TTL runs out.
    /// Releasing the locks and closing the connections takes at most five more seconds.
    ///
    /// # Cancel safety
    /// If you drop the future while it is waiting for work, the client accepts no more such work, but goes on renewing
    /// its leases. Call it again to finish.
    ///
    /// [`Once::spawn`]: crate::once::Once::spawn
    /// [`ErrorKind::Closed`]: crate::ErrorKind::Closed
    /// [`Closed`]: fencepost_core::claim::LossReason::Closed
    pub async fn close(&self) {
        self.client.close(Some(Worker::current()), None).await;
    }

    /// Like [`close`](Locks::close), but gives all running work `stop_timeout` to finish.
    ///
    /// # Cancel safety
    /// The same as for `close`.
    pub async fn close_with_timeout(&self, stop_timeout: Duration) {
        self.client.close(Some(Worker::current()), Some(stop_timeout)).await;
    }

    /// For Python, which [assigns](crate::any::AnyWatcher::assign) its leases to its own threads and tasks: closes for
    /// that `worker`, or with `None`, releases every lock at once.
    #[doc(hidden)]
    pub async fn close_as(&self, worker: Option<usize>, stop_timeout: Option<Duration>) {
        self.client.close(worker.map(Worker::Foreign), stop_timeout).await;
    }
}
