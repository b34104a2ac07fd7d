//! Limits how many requests for one lock use the connection at a time, and collects the others for a batch.
//!
//! The connection carries one statement at a time. Without a limit, hundreds of callers at one lock would put their
//! statements ahead of those for every other lock (R1).

use std::sync::Arc;

use fencepost_core::mutex::Mutex;
use tokio::sync::watch;

/// So many requests for one lock send their own statements. A hand-over needs only two or three at a time.
const MAX_ALONE: usize = 4;
/// The most requests in one batch. The rules of the record search the whole queue for each of them.
const MAX_BATCH: usize = 1024;

/// The gate of one lock. `E` is a request that waits for a batch.
#[derive(Debug)]
pub(crate) struct Gate<E> {
    /// Has a receiver for each [`Pass`].
    passes: watch::Sender<()>,
    /// `Some` while a task serves batches. All requests then wait for it, so none overtakes an earlier one.
    waiting: Mutex<Option<Vec<E>>>,
}

/// Lets a request send its own statements. Keep it until the request has ended.
#[derive(Debug)]
pub(crate) struct Pass<E> {
    _counted: watch::Receiver<()>,
    /// The client forgets a gate that nobody refers to.
    _gate: Arc<Gate<E>>,
}

/// What a request does after it has arrived at the gate.
pub(crate) enum Entered<E> {
    Alone(Pass<E>),
    /// It is the first to wait, so it must start the task that serves the batches.
    WaitsFirst,
    Waits,
}

impl<E> Default for Gate<E> {
    fn default() -> Self {
        Self { passes: watch::Sender::new(()), waiting: Mutex::default() }
    }
}

impl<E> Gate<E> {
    /// Calls `entry` only if the request has to wait.
    pub(crate) fn enter(self: &Arc<Self>, entry: impl FnOnce() -> E) -> Entered<E> {
        let mut waiting = self.waiting.lock();
        match &mut *waiting {
            None if self.passes.receiver_count() < MAX_ALONE => Entered::Alone(self.pass()),
            None => {
                *waiting = Some(vec![entry()]);
                Entered::WaitsFirst
            }
            Some(entries) => {
                entries.push(entry());
                Entered::Waits
            }
        }
    }

    pub(crate) fn pass(self: &Arc<Self>) -> Pass<E> {
        Pass { _counted: self.passes.subscribe(), _gate: self.clone() }
    }

    /// Whether requests wait for a batch, or are in one.
    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().is_some()
    }

    /// Completes when no request has a pass.
    pub(crate) async fn passes_returned(&self) {
        self.passes.closed().await;
    }

    /// Takes the requests that have waited longest. If there are none, the gate opens, and the task must end.
    pub(crate) fn next_batch(&self) -> Option<Vec<E>> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|entries| entries.is_empty());
        waiting.as_mut().map(|entries| entries.drain(..entries.len().min(MAX_BATCH)).collect())
    }

    /// Lets requests of the last batch wait for the next one, ahead of those that have come since.
    pub(crate) fn put_back(&self, entries: Vec<E>) {
        self.waiting.lock().get_or_insert_default().splice(..0, entries);
    }

    /// Opens the gate and drops the requests that wait, after their task has ended with its runtime.
    pub(crate) fn abandon(&self) {
        self.waiting.lock().take();
    }
}
