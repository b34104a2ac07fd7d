//! One call that takes the locks, runs a fenced transaction and releases them.
//!
//! # Design
//!
//! **The result is the transaction's, whatever happens to the lease during or after the commit.** The table has accepted
//! the fence by then, and an error would make the caller repeat work that is done. This is the one exception to rule L1.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    slice,
};

use fencepost_core::clock::{BootClock, Clock};
use futures_util::FutureExt;
use sqlx::Pool;

use super::{
    Database, Error, Row,
    call::{Call, Setup, Statement},
    fenced,
};
use crate::{
    Correctness, Lease, Wait,
    lock::{LockRequest, Several, SeveralRequest},
    scope::{Scope, Take},
};

impl LockRequest<Correctness> {
    /// Takes the lock, runs `work` in a fenced transaction, and releases the lock. This is the usual way to protect SQL
    /// data with a lock from any store.
    ///
    /// Pass a [`Row::of`] for each row that the work reads and that the lock protects. The [module](crate::sqlx) has an
    /// example, and [`fenced`](super::fenced()) describes the transaction's steps.
    ///
    /// **The database decides the result.** Once it has committed, you get `Ok` even if the lease ends at that moment,
    /// because the table has accepted the fence. If the lease ends earlier, the work is dropped and rolled back.
    ///
    /// The request's `wait` covers both the lock and a named row that another transaction has locked. Such a row always
    /// gets at least a second, since the last holder may be committing.
    ///
    /// # Errors
    /// Fails with [`Error::Busy`] if the wait timeout expires, with [`Error::Lease`] if the store fails or the lease
    /// ends before the commit, and otherwise as [`fenced`](super::fenced()) does. Nothing is committed after an error, unless
    /// it is [`Error::CommitUnknown`] or the work has ended the transaction itself.
    ///
    /// # Cancel safety
    /// The same as for [`fenced`](super::fenced()). The client releases the lock in the background.
    pub async fn run_fenced<DB: Database, T, E: From<Error>>(
        self,
        pool: &Pool<DB>,
        rows: impl Into<Vec<Row<'static, DB>>>,
        work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        run(self.options.wait, self, slice::from_ref, pool, rows.into(), None, work).await
    }

    /// Like [`run_fenced`](Self::run_fenced), but runs the statement that `setup` returns first in each transaction, for
    /// example to set a tenant. [`fenced_with`](super::fenced_with) has an example.
    ///
    /// # Errors
    /// The same as for [`run_fenced`](Self::run_fenced).
    ///
    /// # Cancel safety
    /// The same as for [`run_fenced`](Self::run_fenced).
    pub async fn run_fenced_with<DB: Database, T, E: From<Error>>(
        self,
        pool: &Pool<DB>,
        rows: impl Into<Vec<Row<'static, DB>>>,
        setup: impl Fn() -> Statement<DB> + Sync,
        work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        run(self.options.wait, self, slice::from_ref, pool, rows.into(), Some(&setup), work).await
    }
}

impl SeveralRequest<Correctness> {
    /// Takes all the locks, runs `work` in a fenced transaction, and releases them. Name each row with [`Row::under`].
    ///
    /// # Errors
    /// The same as for [`LockRequest::run_fenced`], which has the details.
    ///
    /// # Cancel safety
    /// The same as for [`LockRequest::run_fenced`].
    pub async fn run_fenced<DB: Database, T, E: From<Error>>(
        self,
        pool: &Pool<DB>,
        rows: impl Into<Vec<Row<'static, DB>>>,
        work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        run(self.options.wait, self, Several::leases, pool, rows.into(), None, work).await
    }

    /// Like [`run_fenced`](Self::run_fenced), but runs the statement that `setup` returns first in each transaction, for
    /// example to set a tenant. [`fenced_with`](super::fenced_with) has an example.
    ///
    /// # Errors
    /// The same as for [`run_fenced`](Self::run_fenced).
    ///
    /// # Cancel safety
    /// The same as for [`run_fenced`](Self::run_fenced).
    pub async fn run_fenced_with<DB: Database, T, E: From<Error>>(
        self,
        pool: &Pool<DB>,
        rows: impl Into<Vec<Row<'static, DB>>>,
        setup: impl Fn() -> Statement<DB> + Sync,
        work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        run(self.options.wait, self, Several::leases, pool, rows.into(), Some(&setup), work).await
    }
}

async fn run<R: Take, DB: Database, T, E: From<Error>>(
    wait: Wait,
    request: R,
    leases_of: fn(&R::Guard) -> &[Lease<Correctness>],
    pool: &Pool<DB>,
    rows: Vec<Row<'static, DB>>,
    setup: Option<Setup<'_, DB>>,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let began = BootClock.now();
    let scope = Scope::new(request.take().await.map_err(Error::from)?);
    let transaction = async {
        let leases = leases_of(&scope.guard);
        let rows: Vec<_> = rows.into_iter().map(|row| row.held_by(leases)).collect();
        let left = wait.left_after(BootClock.now().since(began));
        fenced::run(pool, &Call::new(&rows, setup, leases)?, left, work).await
    };

    // The panic goes on after the release, as in `run`.
    let outcome = AssertUnwindSafe(transaction).catch_unwind().await;
    let loss = scope.end().await;
    let done = outcome.unwrap_or_else(|panic| resume_unwind(panic))?;
    if let Some(loss) = loss {
        tracing::warn!("the fenced transaction has committed, so it counts as a success, although {loss}");
    }
    Ok(done)
}
