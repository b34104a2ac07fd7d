//! A cell as the store sees it: bytes with a version. The client repeats each call while the store is unreachable.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    cells::{Cell, Cells, Change, Changed, Expected, Version},
    clock,
    error::{Applied, Error, ErrorKind, Operation, Retry},
    name::{LockName, MAX_KIND_BYTES},
    store::BoxFuture,
};

use crate::{client::Client, outage::Outage};

const OUTAGE_LIMIT: Duration = Duration::from_secs(10);

/// The untyped part of a cell, which is compiled once for all types.
#[derive(Clone)]
pub(crate) struct RawCell {
    pub(crate) client: Arc<Client>,
    pub(crate) key: LockName,
    /// Whether calls still work while the client closes.
    pub(super) while_closing: bool,
    /// How long a call is tried again if the store does not answer.
    pub(crate) outage_limit: Duration,
    /// Whether such a wait is logged, as it is for a lock. The other primitives report an outage in their own words.
    pub(crate) logs_outage: bool,
}

impl RawCell {
    pub(super) fn new(client: Arc<Client>, kind: &'static str, name: &LockName) -> Result<Self, Error> {
        assert!(!kind.contains('/') && kind.len() <= MAX_KIND_BYTES, "each kind of this crate is a short word");
        if client.store.cells().is_none() {
            let store = client.store.capabilities().store;
            return Err(Error::new(
                ErrorKind::Unsupported,
                Operation::Update,
                format!("{store} cannot store the values that this feature needs"),
            )
            .not_applied()
            .on_lock(name)
            .in_store(store)
            .advise("use a store that can, as listed in docs/reference/primitives.md"));
        }
        Ok(Self {
            client,
            key: name.of_kind(kind),
            while_closing: false,
            outage_limit: OUTAGE_LIMIT,
            logs_outage: false,
        })
    }

    pub(super) async fn read(&self) -> Result<Option<Cell>, Error> {
        Ok(self.with_retries(|| self.cells().read(&self.key)).await.map_err(Error::not_applied)?.1)
    }

    pub(super) async fn read_to_change(&self) -> Result<Option<Cell>, Error> {
        Ok(self.with_retries(|| self.cells().read_to_change(&self.key)).await.map_err(Error::not_applied)?.1)
    }

    /// Waits until the cell may have another version than `seen`. That can take hours, so the outage limit doesn't
    /// apply to the whole wait. Instead, each failure is followed by a read, which fails if that outage lasts too long.
    pub(super) async fn changed_since(&self, seen: Option<Version>) -> Result<(), Error> {
        let changed = async {
            let mut backoff = Backoff::default();
            loop {
                match self.cells().changed(&self.key, seen).await {
                    Err(error) if error.retry() == Retry::Later => {}
                    changed => return changed.map_err(Error::not_applied),
                }
                clock::sleep(&*self.client.clock, backoff.pause()).await;
                if self.read().await?.map(|cell| cell.version) != seen {
                    return Ok(());
                }
            }
        };

        tokio::select! {
            biased;
            error = self.client.closing() => Err(error),
            changed = changed => changed,
        }
    }

    pub(super) async fn apply(&self, change: Change) -> Result<Changed, Error> {
        let (may_have_applied, answer) = self.with_retries(|| self.cells().change(&change)).await?;
        match (answer, change.expected) {
            // The value is gone, as the caller wanted: an earlier try or another client has removed it.
            (Changed::Conflict(None), Expected::Version(version)) if may_have_applied && change.value.is_none() => {
                Ok(Changed::Done(version))
            }
            // An earlier try may have taken effect, and another client has overwritten it since.
            (Changed::Conflict(_), _) if may_have_applied => Err(self
                .error(
                    ErrorKind::Unavailable,
                    "the store did not answer a change, and another client has changed the value since",
                )
                .advise("read the value to see whether the change took effect")),
            (answer, _) => Ok(answer),
        }
    }

    /// Repeats a call while the store is unreachable. The `bool` says whether an earlier try may have taken effect.
    pub(crate) async fn with_retries<'a, A>(
        &self,
        mut call: impl FnMut() -> BoxFuture<'a, Result<A, Error>>,
    ) -> Result<(bool, A), Error> {
        let began = self.client.clock.now();
        let until = began.after(self.outage_limit);
        let mut outage = Outage::since(began);
        let mut unclear = false;

        loop {
            let answer = tokio::select! {
                biased;
                error = self.client.closed(), if !self.while_closing => return Err(error),
                answer = call() => answer,
            };

            match answer {
                Ok(answer) => return Ok((unclear, answer)),
                Err(error) if error.retry() == Retry::Later && self.client.clock.now() < until => {
                    unclear |= error.applied() != Applied::No;
                    if self.logs_outage {
                        outage.log(&error, self.client.clock.now(), &self.client.outage_warning);
                    }
                    let next_try = self.client.clock.now().after(outage.backoff.pause()).min(until);
                    tokio::select! {
                        biased;
                        error = self.client.closed(), if !self.while_closing => {
                            return Err(if unclear { error } else { error.not_applied() });
                        }
                        () = self.client.clock.sleep_until(next_try) => {}
                    }
                }
                Err(error) => return Err(error.after_unclear(unclear)),
            }
        }
    }

    pub(super) fn error(&self, kind: ErrorKind, message: impl Into<String>) -> Error {
        Error::new(kind, Operation::Update, message).on_lock(&self.key).in_store(self.client.store.capabilities().store)
    }

    fn cells(&self) -> &dyn Cells {
        self.client.store.cells().expect("a store that had cells when the cell was made")
    }
}
