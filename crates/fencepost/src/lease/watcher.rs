//! Tells whether a lease is lost, without holding it.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::LossReason,
    error::{Error, ErrorKind, Operation},
    fence::Fence,
};

use crate::client::{Client, watchdog::LeaseState};

/// A handle that lets another task or thread find out when a lease is lost. Created by
/// [`Lease::watcher`](super::Lease::watcher).
///
/// A watcher does not keep the lock held. Once the lease is released or dropped, its watchers report it as lost.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # fn convert(_page: u32) {}
/// let locks = fencepost::Locks::open("memory:shop").await?.for_efficiency();
/// let mut lease = locks.lock("convert").await?;
///
/// // Nothing can interrupt a blocking thread, so it checks the lease itself.
/// let watcher = lease.watcher();
/// let converting = tokio::task::spawn_blocking(move || {
///     (1..=100).try_for_each(|page| watcher.check().map(|()| convert(page)))
/// });
/// converting.await??;
/// lease.release().await?.check()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct LeaseWatcher {
    pub(crate) client: Arc<Client>,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) fence: Option<Fence>,
    pub(crate) slots: Arc<[u32]>,
}

impl LeaseWatcher {
    /// Checks that the lease is still valid, like [`Lease::check`](super::Lease::check).
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`], which carries the reason. That is [`LossReason::Closed`] if the lease was
    /// dropped or its release has begun.
    pub fn check(&self) -> Result<(), Error> {
        self.state.note_use();
        if self.state.deadline().is_some_and(|deadline| self.client.clock.now() >= deadline) {
            self.client.watchdog.check_deadline(self.state.claim.owner());
        }
        match self.state.loss() {
            Some(reason) => Err(self.loss_error(reason).not_applied()),
            None => Ok(()),
        }
    }

    /// Returns how much longer the lease lasts unless it is renewed, like
    /// [`Lease::remaining`](super::Lease::remaining).
    pub fn remaining(&self) -> Option<Duration> {
        if self.check().is_err() {
            return Some(Duration::ZERO);
        }
        self.state.deadline().map(|deadline| deadline.since(self.client.clock.now()))
    }

    /// Waits until the lease is lost and returns the reason, like [`Lease::lost`](super::Lease::lost).
    ///
    /// # Cancel safety
    /// This call is cancel safe, and you can call it again.
    pub async fn lost(&self) -> LossReason {
        let _watching = self.state.note_watching();
        // It does not rely on the watchdog's task, which ends with the runtime in which the locks were opened.
        while let Some(deadline) = self.state.deadline() {
            tokio::select! {
                biased;
                reason = self.state.lost() => return reason,
                () = self.client.clock.sleep_until(deadline) => {
                    self.client.watchdog.check_deadline(self.state.claim.owner());
                }
            }
        }
        self.state.lost().await
    }

    pub(crate) async fn renew(&self) -> Result<Option<Duration>, Error> {
        self.check()?;
        if self.state.ttl().is_none() {
            return Ok(self.remaining());
        }
        let store = self.client.store.clone();
        let claims = [self.state.claim.clone()];
        let answer = self.client.home.apart(async move { store.renew(&claims).await.pop() }).await.flatten();
        let answer =
            answer.ok_or_else(|| self.error(ErrorKind::Unavailable, Operation::Renew, "the store gave no answer"))?;
        self.state.note_renewal(&answer);
        self.client.watchdog.note_manual_renewal(self.state.claim.owner(), answer?);
        self.check()?;
        Ok(self.remaining())
    }

    pub(crate) fn loss_error(&self, reason: LossReason) -> Error {
        self.error(
            ErrorKind::Lost(reason),
            Operation::Run,
            format!("the lease is lost: {}", self.state.explain(&reason)),
        )
        .advise("stop the work that the lock protects, because another client may hold it now")
    }

    pub(super) fn error(&self, kind: ErrorKind, operation: Operation, message: impl Into<String>) -> Error {
        let store = self.client.store.capabilities().store;
        Error::new(kind, operation, message).on_lock(self.state.claim.name()).in_store(store)
    }
}
