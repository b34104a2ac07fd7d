//! A transaction that commits only if no newer holder has reached its rows.
//!
//! # Design
//!
//! **The rows advance in a transaction of their own.** Otherwise a holder that is paused after its read would keep them
//! locked, and the next holder could not work.
//!
//! **The check before the commit only reads.** It updates a row only if another holder seems to have written it, so
//! that the table names the reason. Rejected: a second update of each row, which runs the user's triggers again. Those
//! often forbid every change to a finished row.
//!
//! **The work is a closure.** After an error, only a second transaction can find out whether the holder was late.
//! Rejected: a guard with `commit`, which never sees the errors of the user's statements.
//!
//! **A loss drops the whole transaction, but only until the work has returned.** Work that hangs would otherwise keep its
//! rows from the next holder. Rejected: dropping only the work, which can leave a MySQL connection in a state where even
//! the rollback gets no reply.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use sqlx::Pool;

use super::{
    Database, Error, Row,
    attempts::Attempts,
    call::{Call, Statement},
    checkout::Checkout,
    database::{Begun, NotBegun, State},
    error::is_disconnect,
    turns,
};
use crate::{Lease, Wait, once::as_work_of_transaction, scope::first_loss};

/// Runs `work` in a transaction that commits only if no newer lock holder has reached any of its rows.
///
/// Use this if the lock must also cover other work. Otherwise [`run_fenced`](crate::lock::LockRequest::run_fenced) is
/// simpler, since it also takes and releases the lock.
///
/// Pass a [`Row`] for each row that the work reads and that a lock protects. `fenced` first records your fence in those
/// rows, so that no older holder can change them any more, then runs the work, checks the rows again and commits.
///
/// The rows can have different leases, as in a transfer, and new rows get the lease of the first one. The work may
/// also write under any lock that was acquired together with one of them. Recording the fence is an update, so your own
/// triggers see one update of each named row before the work.
///
/// If a lease is lost before the work has returned, the work is dropped and rolled back, so that the next holder can have
/// the rows.
///
/// Leave the commit to `fenced`. On PostgreSQL, a `COMMIT` inside the work fails and rolls it back. MySQL cannot
/// prevent it, so the work is then committed without a check, and you get [`Error::Aborted`] or the work's own error.
///
/// # The check before the commit
///
/// `fenced` reads each named row to see whether a newer holder has reached it. A row cannot always tell, because it may
/// be missing or new, or a view or a column grant may hide who wrote it. `fenced` then renews the lease instead, since
/// no newer holder can exist while the store still has this one.
///
/// # Calls under one lease
///
/// Calls that overlap under one lease have the same fence, so the table cannot tell them apart. They therefore take
/// turns, and a call inside the work of another is refused if it has the same lease and pool. On MySQL, only the calls
/// of one process take turns.
///
/// # Row-level security
///
/// The rows get their fences in a transaction of their own, before the work begins. So if they are visible only with a
/// tenant, a role or a `search_path`, set that with [`fenced_with`].
///
/// # Waiting for a paused holder
///
/// A holder that is paused after a write keeps its row locked. `fenced` waits for a named row in attempts of increasing
/// length, returns its connection to the pool between them, and logs one warning. Your `lock_timeout` and similar
/// settings limit the total wait, and so does the `wait` of `run_fenced`. To limit `fenced` itself, put a timeout around it.
///
/// The work's own statements wait as usual, so write a named row before anything else: a paused holder that has only
/// inserted a unique key would block the next holder's insert. Also set `idle_in_transaction_session_timeout`, so that
/// PostgreSQL ends the paused transaction.
///
/// # Errors
/// Returns the error of `work`, or an [`Error`]. You get [`Error::Lease`] if the client learns of a loss during the work,
/// and [`Error::Stale`], at every isolation level, if only the rows show that the holder has been overtaken.
///
/// After an error, none of the work is committed, with two exceptions. If the connection failed during the commit, you
/// get [`Error::CommitUnknown`]. And work that has ended the transaction itself keeps what it has committed. The error is then
/// never `Stale`, except on MySQL if a deadlock follows the work's own commit.
///
/// # Cancel safety
/// If you drop the future, the transaction rolls back unless its commit has already been sent, although the rows may
/// keep the new fence. `sqlx` itself does not cancel a running statement, so the server continues with it.
///
/// On PostgreSQL, the connection then returns to the pool, unless a lease is lost.
/// On MySQL, a dropped statement can leave `sqlx` waiting for a
/// reply that never comes, so `fenced` closes the connection instead, and sends a `KILL` from a separate one if the
/// statement is still running. For the same reason, put a timeout around the whole call on MySQL, and not around a
/// statement inside the work.
pub async fn fenced<DB: Database, T, E: From<Error>>(
    pool: &Pool<DB>,
    rows: &[Row<'_, DB>],
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    run(pool, &Call::new(rows, None, &[])?, Wait::Forever, work).await
}

/// Like [`fenced`](fenced()), but runs the statement that `setup` returns first in each of its transactions.
///
/// Use it to set a tenant, a role or a `search_path` for just that transaction. A setting on the connection would reach
/// other tenants' calls behind a pooler, and one inside the work comes too late for the advance.
///
/// ```no_run
/// use fencepost::{Correctness, Lease, sqlx::{Error, Row, fenced_with}};
///
/// async fn ship(pool: &sqlx::PgPool, lease: &Lease<Correctness>, tenant: &str) -> Result<(), Error> {
///     let setup = || sqlx::query("SELECT set_config('app.tenant', $1, true)").bind(tenant);
///     fenced_with(pool, &[Row::new(lease, "orders").key("id", 42)], setup, async |db| {
///         sqlx::query("UPDATE orders SET state = 'shipped' WHERE id = 42").execute(db).await?;
///         Ok(())
///     })
///     .await
/// }
/// ```
///
/// # Errors
/// The same as for [`fenced`](fenced()).
///
/// # Cancel safety
/// The same as for [`fenced`](fenced()).
pub async fn fenced_with<DB: Database, T, E: From<Error>>(
    pool: &Pool<DB>,
    rows: &[Row<'_, DB>],
    setup: impl Fn() -> Statement<DB> + Sync,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    run(pool, &Call::new(rows, Some(&setup), &[])?, Wait::Forever, work).await
}

/// `wait` limits the wait for a locked row.
pub(super) async fn run<DB: Database, T, E: From<Error>>(
    pool: &Pool<DB>,
    call: &Call<'_, DB>,
    wait: Wait,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let watchers: Vec<_> = call.leases.iter().copied().map(Lease::watcher).collect();
    let has_worked = AtomicBool::new(false);
    let mut transaction = pin!(advance_and_work(pool, call, wait, async |db| {
        let done = work(db).await;
        has_worked.store(true, Relaxed);
        done
    }));

    let loss = tokio::select! {
        biased;
        outcome = &mut transaction => return outcome,
        loss = first_loss(&watchers) => loss,
    };
    if has_worked.load(Relaxed) { transaction.await } else { Err(Error::Lease(loss.not_applied()).into()) }
}

async fn advance_and_work<DB: Database, T, E: From<Error>>(
    pool: &Pool<DB>,
    call: &Call<'_, DB>,
    wait: Wait,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let turn = turns::take(pool, call).await?;

    let mut attempts = Attempts::new(wait);
    let mut checkout;
    let begun = loop {
        call.check_leases()?;
        checkout = Checkout::acquire(pool, call).await.map_err(Error::from)?;
        let failure = match checkout.begin(attempts.next).await {
            Ok(begun) => break begun,
            Err(failure) => failure,
        };
        checkout.release();
        if let NotBegun::Failed(Error::Stale(reason)) = &failure
            && call.is_confirmed().await
        {
            return Err(foreign_fence(reason).into());
        }
        attempts.pause_after(failure, pool, call).await?;
    };

    let outcome = turn.run(run_work(begun, call, work)).await;
    checkout.release();
    outcome
}

/// No newer holder exists, so a retry would only fail again.
fn foreign_fence(reason: &str) -> Error {
    Error::Invalid(format!(
        "{reason}, although the lease is still valid, so the work has not run. The row has a fence from another store or from \
         before a restore; reset it as docs/reference/strict-tables.md says"
    ))
}

async fn run_work<DB: Database, T, E: From<Error>>(
    begun: Begun<'_, DB>,
    call: &Call<'_, DB>,
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let Begun { mut transaction, advanced } = begun;
    let (mut failure, state) = match as_work_of_transaction(work(&mut transaction)).await {
        Err(failure) => (failure, DB::state_after_failure(&mut transaction, call).await.unwrap_or(State::Ended)),
        Ok(done) => {
            match DB::check(&mut transaction, call, &advanced).await.and_then(|state| check_leases(state, call)) {
                Ok(State::Open) => {
                    return transaction.commit().await.map(|()| done).map_err(|error| explain_commit(error).into());
                }
                Ok(state) => (Error::Aborted.into(), state),
                Err(error) => (error.into(), State::Failed),
            }
        }
    };

    // A late holder can fail in many ways: by a conflict with its snapshot, a constraint, or a row that is gone. But
    // `Stale` would tell the caller to repeat the work, which is wrong if that may have committed by itself.
    if !matches!(state, State::Ended)
        && let Err(cause @ (Error::Stale(_) | Error::WrongLock(_) | Error::Invalid(_))) =
            DB::find_cause(&mut transaction, call, &advanced).await
    {
        failure = cause.into();
    }
    let _ = transaction.rollback().await; // the server also rolls back if the connection has broken
    Err(failure)
}

fn check_leases<DB: Database>(state: State, call: &Call<'_, DB>) -> Result<State, Error> {
    if matches!(state, State::Open) {
        call.check_leases()?;
    }
    Ok(state)
}

fn explain_commit(error: sqlx::Error) -> Error {
    if is_disconnect(&error) { Error::CommitUnknown(error) } else { error.into() }
}
