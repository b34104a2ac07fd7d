//! The right to do the work of a key, and the two ways to give it up.

use fencepost_core::{claim::Release, future::boxed, purpose::Purpose, store::BoxFuture};
use serde::Serialize;

use super::{NotKept, json, record::ResultCell};
use crate::{cell::MAX_OUTAGE, client::cleaner::Cleaner, lease::Lease};

/// A guard that gives you the right to do the work for a key, for as long as its lease lasts.
///
/// You get it from [`Once::begin`](super::Once::begin). Call [`keep`](Self::keep) when the work is done, because
/// dropping the guard frees the key without a result, and the next caller then does the work again.
#[derive(Debug)]
#[must_use = "dropping the guard releases the key"]
pub struct OnceGuard<P> {
    pub(super) lease: Lease<P>,
    pub(super) result_cell: ResultCell,
}

impl<P: Purpose> OnceGuard<P> {
    /// Returns the lease that protects the work, so that you can check it or read its deadline and fence.
    pub fn lease(&self) -> &Lease<P> {
        &self.lease
    }

    /// Gives up the guard but keeps its lease, so that you can [detach](Lease::detach) it and let another process store
    /// the result with [`Once::keep`](super::Once::keep).
    pub fn into_lease(self) -> Lease<P> {
        self.lease
    }

    /// Stores the result and frees the key, so that waiting and later callers get that result.
    ///
    /// The result is stored even if the lease has ended, unless another client has stored one first, because a later
    /// call would otherwise repeat finished work. If the store is unreachable, the client keeps trying for as long as
    /// the lease lasts, but at least 10 s and at most a minute.
    ///
    /// A value that JSON cannot hold, such as `f64::NAN`, is not stored, but the work still counts as done.
    ///
    /// # Errors
    /// The [`NotKept`] error tells you what later calls will find.
    ///
    /// # Cancel safety
    /// If you drop the future after its first poll, the client finishes storing the result in the background.
    pub async fn keep<T: Serialize>(self, value: &T) -> Result<(), NotKept> {
        self.keep_json(json::encode(value)).await
    }

    /// For `fencepost once`: like [`keep`](Self::keep), and also returns what the release has found, unless it failed.
    #[doc(hidden)]
    pub async fn keep_and_report<T: Serialize>(self, value: &T) -> (Result<(), NotKept>, Option<Release>) {
        self.store(json::encode(value)).await
    }

    pub(super) async fn keep_json(self, json: serde_json::Result<json::Json>) -> Result<(), NotKept> {
        self.store(json).await.0
    }

    /// Runs `store_and_release` in the caller's task, and lets it finish in the background if the caller is dropped.
    async fn store(self, json: serde_json::Result<json::Json>) -> Stored {
        let cleaner = self.result_cell.cell.raw.client.cleaner.clone();
        let mut storing = FinishOnDrop { cleaner, unfinished: None };
        let stored = storing.unfinished.insert(boxed(self.store_and_release(json))).await;
        storing.unfinished = None;
        stored
    }

    async fn store_and_release(mut self, json: serde_json::Result<json::Json>) -> Stored {
        // Nobody repeats the work while the lease lasts, so the write is worth retrying for that long.
        let lasts = self.lease.remaining().unwrap_or(MAX_OUTAGE).min(MAX_OUTAGE);
        self.result_cell.cell.raw.outage_limit = self.result_cell.cell.raw.outage_limit.max(lasts);

        // If the client closes meanwhile, its cleaner releases the lock. That release must wait for the write, or a
        // waiter would find no result and do the work again.
        let cleaner = &self.result_cell.cell.raw.client.cleaner;
        let kept = cleaner.before_release(self.lease.name(), self.result_cell.keep(json)).await;

        (kept, self.lease.release().await.ok()) // after an error, dropping the lease repeats the release
    }

    /// Frees the key without storing a result, so that the next caller does the work. Call it if the work has failed.
    ///
    /// # Cancel safety
    /// This call is cancel safe. If you drop the future, the key is freed in the background.
    pub async fn leave(self) {
        release(self.lease).await;
    }
}

/// Whether the result was kept, and what the release has found.
type Stored = (Result<(), NotKept>, Option<Release>);

/// Owns the future that stores a result, while the caller awaits it by reference. If the caller is dropped halfway, the
/// cleaner polls the same future to its end, and a failure is logged because nobody is left to receive it.
struct FinishOnDrop {
    cleaner: Cleaner,
    unfinished: Option<BoxFuture<'static, Stored>>,
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let Some(unfinished) = self.unfinished.take() else { return };
        self.cleaner.run(async move {
            if let (Err(why), _) = unfinished.await {
                why.warn();
            }
        });
    }
}

/// Waits for the release, so that the next call finds the key free. If the release fails, dropping the lease repeats it
/// in the background.
pub(super) async fn release<P: Purpose>(mut lease: Lease<P>) {
    if let Err(error) = lease.release().await {
        tracing::debug!(lock = %lease.name().masked(), %error, "the client releases the key in the background");
    }
}
