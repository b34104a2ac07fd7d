//! What the crashes of a command and of a library client share.

use std::time::Duration;

use fencepost::{LockName, store::Store};

use crate::{
    stop::{Stop, failed},
    time::{PATIENCE, pause},
};

/// The holders' TTL. It is long enough to distinguish a release from an expiry.
pub(super) const TTL: Duration = Duration::from_secs(3);
/// The time for a waiter to fall asleep after it has joined the queue.
const SETTLE: Duration = Duration::from_millis(50);
/// The kill comes at a random instant within this span after `SETTLE`. It is the longest period of a waiter that polls.
const JITTER: Duration = Duration::from_millis(200);

/// The outcome of one crash.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    /// The time until the next holder had the lock.
    pub(super) nanos: u64,
    /// Whether the next holder had the lock while the first one still ran.
    pub(super) overlap: bool,
}

/// Waits until the store lists a waiter for the lock.
pub(super) async fn await_waiter(store: &dyn Store, lock: &str) -> Result<(), Stop> {
    let lock = LockName::new(lock).map_err(failed)?;
    let listed = async {
        while store.inspect(Some(&lock)).await.map_err(failed)?.iter().all(|state| state.waiters.is_empty()) {
            pause(Duration::from_millis(5)).await;
        }
        pause(SETTLE + JITTER.mul_f64(fastrand::f64())).await;
        Ok(())
    };
    in_time("a waiter in the queue", listed).await
}

pub(super) async fn in_time<T>(what: &str, work: impl Future<Output = Result<T, Stop>>) -> Result<T, Stop> {
    tokio::time::timeout(PATIENCE, work).await.map_err(|_| failed(format!("not within {PATIENCE:?}: {what}")))?
}
