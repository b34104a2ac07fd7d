//! Tracks the work that outlives its caller, so that a shutdown can wait for it.

use std::time::Duration;

use fencepost_core::clock::{self, Clock};
use tokio::sync::watch;

tokio::task_local! {
    static IN_SPAWNED_WORK: ();
}

#[derive(Debug, Default)]
pub(crate) struct Spawned {
    /// Has a receiver for each piece of work.
    is_closing: watch::Sender<bool>,
}

/// Makes [`Spawned::finish`] wait until it is dropped.
pub(crate) struct Admission {
    _counted: watch::Receiver<bool>,
}

impl Spawned {
    /// `None` while the client closes, since the stop timeout could cut new work off. Admitted work can still spawn its
    /// own steps.
    pub(crate) fn admit(&self) -> Option<Admission> {
        let is_closing = self.is_closing.subscribe();
        let is_admitted = !*is_closing.borrow() || IN_SPAWNED_WORK.try_with(|()| ()).is_ok();
        is_admitted.then_some(Admission { _counted: is_closing })
    }

    /// Admits no more work, and waits for the rest.
    pub(crate) async fn finish(&self, clock: &dyn Clock, stop_timeout: Duration) {
        self.is_closing.send_replace(true);
        if !self.is_closing.is_closed() && clock::within(clock, stop_timeout, self.is_closing.closed()).await.is_none()
        {
            tracing::warn!(
                unfinished = self.is_closing.receiver_count(),
                "the client is closing and drops the work of `Once::spawn` that has not ended within {stop_timeout:?}, \
                 so a retry will do that work again; call `close_with_timeout` to wait longer"
            );
        }
    }
}

impl Admission {
    pub(crate) async fn run(self, work: impl Future<Output = ()>) {
        IN_SPAWNED_WORK.scope((), work).await;
    }
}
