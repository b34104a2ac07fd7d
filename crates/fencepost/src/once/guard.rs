//! The right to do the work of a key, and the two ways to give it up.

use fencepost_core::{claim::Release, future::boxed, purpose::Purpose, store::BoxFuture};
use serde::Serialize;

use super::{NotKept, json, record::ResultCell};
use crate::{cell::MAX_OUTAGE, client::cleaner::Cleaner, lease::Lease};

/// The right to do the work of a key while its lease lasts. If you drop it, the key is free again.
#[derive(Debug)]
#[must_use = "dropping the guard releases the key"]
pub struct OnceGuard<P> {
    pub(super) lease: Lease<P>,
    pub(super) result_cell: ResultCell,
}

impl<P: Purpose> OnceGuard<P> {
    /// The lease for the work: its deadline, its loss and, for correctness, its fence.
    pub fn lease(&self) -> &Lease<P> {
        &self.lease
    }

    /// The lease alone, which you can [detach](Lease::detach). [`Once::keep`](super::Once::keep) then keeps the result.
    pub fn into_lease(self) -> Lease<P> {
        self.lease
    }

    /// Keeps the result and frees the key. Clients that wait for it get the result.
    ///
    /// The result is kept even if the lease has ended, unless another client has kept one: the work is done, and
    /// without the result a later call would do it again. Later calls fail on a value that JSON cannot give back, such
    /// as `f64::NAN`. If the store is unreachable, the client tries for as long as the lease lasts, between 10 s and a
    /// minute.
    ///
    /// # Errors
    /// [`NotKept`] says what later calls will find.
    ///
    /// # Cancel safety
    /// If you drop the future after its first poll, the client goes on in the background.
    pub async fn keep<T: Serialize>(self, value: &T) -> Result<(), NotKept> {
        self.keep_json(json::encode(value)).await
    }

    /// For `fencepost once`: like [`keep`](Self::keep), and also returns what the release has found, unless it failed.
    #[doc(hidden)]
    pub async fn keep_and_report<T: Serialize>(self, value: &T) -> (Result<(), NotKept>, Option<Release>) {
        self.store(json::encode(value)).await
    }

    pub(super) async fn keep_json(self, json: serde_json::Result<serde_json::Value>) -> Result<(), NotKept> {
        self.store(json).await.0
    }

    async fn store(self, json: serde_json::Result<serde_json::Value>) -> Stored {
        let cleaner = self.result_cell.cell.raw.client.cleaner.clone();
        let mut storing = Storing { cleaner, rest: None };
        let kept = storing.rest.insert(boxed(self.store_and_leave(json))).await;
        storing.rest = None;
        kept
    }

    async fn store_and_leave(mut self, json: serde_json::Result<serde_json::Value>) -> Stored {
        // While the lease lasts, nobody does the work again.
        let lasts = self.lease.remaining().unwrap_or(MAX_OUTAGE).min(MAX_OUTAGE);
        self.result_cell.cell.raw.outage_limit = self.result_cell.cell.raw.outage_limit.max(lasts);

        // Also if the client closes meanwhile: a waiter that found no result would do the work again.
        let cleaner = &self.result_cell.cell.raw.client.cleaner;
        let kept = cleaner.before_release(self.lease.name(), self.result_cell.keep(json)).await;

        (kept, self.lease.release().await.ok()) // after an error, dropping the lease repeats the release
    }

    /// Frees the key without a result. The next client does the work.
    ///
    /// # Cancel safety
    /// Safe. If you drop the future, the key is freed in the background.
    pub async fn leave(self) {
        release(self.lease).await;
    }
}

/// Whether the result was kept, and what the release has found.
type Stored = (Result<(), NotKept>, Option<Release>);

/// A result on its way to the store. If its caller is dropped, the cleaner takes over.
struct Storing {
    cleaner: Cleaner,
    rest: Option<BoxFuture<'static, Stored>>,
}

impl Drop for Storing {
    fn drop(&mut self) {
        let Some(rest) = self.rest.take() else { return };
        self.cleaner.run(async move {
            if let (Err(why), _) = rest.await {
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
