//! One call that takes the locks, runs a fenced transaction and releases them.
//!
//! # Design
//!
//! **The result is the transaction's, whatever happens to the lease during or after the commit.** The table has accepted
//! the fence by then, and an error would make the caller repeat work that is done. This is the one exception to rule L1.
//!
//! **A loss drops the whole transaction, but only until the work has returned.** Rejected: dropping only the work, which
//! can leave a MySQL connection in a state where even the rollback gets no reply.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    pin::pin,
    slice,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use futures_util::FutureExt;
use sqlx::Pool;

use super::{
    Database, Error, Row,
    database::{Call, Setup, Statement},
    fenced,
};
use crate::{
    Correctness, Lease,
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
        run(self, slice::from_ref, pool, rows.into(), None, work).await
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
        run(self, slice::from_ref, pool, rows.into(), Some(&setup), work).await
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
        run(self, Several::leases, pool, rows.into(), None, work).await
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
        run(self, Several::leases, pool, rows.into(), Some(&setup), work).await
    }
}

async fn run<R: Take, DB: Database, T, E: From<Error>>(
    request: R,
    leases_of: fn(&R::Guard) -> &[Lease<Correctness>],
    pool: &Pool<DB>,
    rows: Vec<Row<'static, DB>>,
    setup: Option<Setup<'_, DB>>,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let scope = Scope::new(request.take().await.map_err(Error::from)?);
    let has_worked = AtomicBool::new(false);
    let transaction = async {
        let leases = leases_of(&scope.guard);
        let shares_lease = rows.iter().any(Row::has_lease);
        let rows: Vec<_> = rows.into_iter().map(|row| row.held_by(leases)).collect();
        let mut transaction = pin!(fenced::run(pool, Call { rows: &rows, setup, shares_lease }, async |db| {
            let done = work(db).await;
            has_worked.store(true, Relaxed);
            done
        }));
        let loss = tokio::select! {
            biased;
            outcome = &mut transaction => return outcome,
            loss = scope.lost() => loss,
        };
        if has_worked.load(Relaxed) { transaction.await } else { Err(Error::Lease(loss.not_applied()).into()) }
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
