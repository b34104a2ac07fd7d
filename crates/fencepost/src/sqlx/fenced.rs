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

use sqlx::Pool;

use super::{
    Database, Error, Row,
    advance::{Begun, Tries},
    checkout::Checkout,
    database::State,
    error::is_disconnect,
    row::{self, Advanced},
};

/// Runs `work` in a transaction that commits only if no newer lock holder has reached any of its rows.
///
/// Use this if the lock must also cover other work. Otherwise [`run_fenced`](crate::lock::LockRequest::run_fenced) is
/// simpler, since it also takes and releases the lock.
///
/// Pass a [`Row`] for each row that the work reads and that a lock protects. `fenced` first records your fence in those
/// rows, so that no older holder can change them any more, then runs the work, checks the rows again and commits.
///
/// The rows can have different leases, as in a transfer, and new rows get the lease of the first one. Recording the
/// fence is an update, so your own triggers see one update of each named row before the work.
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
/// # Row-level security
///
/// The rows get their fences before the work begins. So if row-level security needs a tenant or a role, set it on the
/// connection and not inside the work, or `fenced` cannot see the rows. The same goes for `search_path`.
///
/// # Waiting for a paused holder
///
/// A holder that is paused after a write keeps its row locked. `fenced` waits for a named row in attempts of increasing
/// length, returns its connection to the pool between them, and logs one warning. Your `lock_timeout` and similar
/// settings limit the total wait.
///
/// The work's own statements wait as usual, so write a named row before anything else: a paused holder that has only
/// inserted a unique key would block the next holder's insert. Also set `idle_in_transaction_session_timeout`, so that
/// PostgreSQL ends the paused transaction.
///
/// # Errors
/// Returns the error of `work`, or an [`Error`]. If the work fails because its holder has been overtaken, you get
/// [`Error::Stale`] at every isolation level.
///
/// After an error, none of the work is committed, with two exceptions. If the connection failed during the commit, you
/// get [`Error::CommitUnknown`]. And if the work ended the transaction itself, the error is never `Stale`, except on
/// MySQL if a deadlock follows the work's own commit.
///
/// # Cancel safety
/// If you drop the future, the transaction rolls back unless its commit has already been sent, although the rows may
/// keep the new fence. `sqlx` itself does not cancel a running statement, so the server continues with it.
///
/// On PostgreSQL, the connection then returns to the pool. On MySQL, a dropped statement can leave `sqlx` waiting for a
/// reply that never comes, so `fenced` closes the connection instead, and sends a `KILL` from a separate one if the
/// statement is still running. For the same reason, put a timeout around the whole call on MySQL, and not around a
/// statement inside the work.
pub async fn fenced<DB: Database, T, E: From<Error>>(
    pool: &Pool<DB>,
    rows: &[Row<'_, DB>],
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let mut tries = Tries::new(rows)?;
    let mut checkout;
    let begun = loop {
        rows.iter().try_for_each(Row::check)?;
        checkout = Checkout::acquire(pool).await.map_err(Error::from)?;
        let error = match tries.advance(&mut checkout).await {
            Ok(begun) => break begun,
            Err(error) => error,
        };
        checkout.release();
        tries.pause_after(error, pool).await?;
    };

    let outcome = run_work(begun, rows, work).await;
    checkout.release();
    let (failure, advanced) = match outcome {
        Outcome::Final(result) => return result,
        Outcome::RolledBack(failure, advanced) => (failure, advanced),
    };

    // A late holder can fail in many ways: by a conflict with its snapshot, a constraint, or a row that is gone.
    let Ok(mut checkout) = Checkout::acquire(pool).await else { return Err(failure) };
    let cause = find_cause(&mut checkout, rows, &advanced).await;
    checkout.release();
    match cause {
        Err(cause @ (Error::Stale(_) | Error::WrongLock(_) | Error::Invalid(_))) => Err(cause.into()),
        _ => Err(failure),
    }
}

/// How the transaction of the work has ended.
enum Outcome<DB: Database, T, E> {
    /// It is committed, or may be.
    Final(Result<T, E>),
    /// Nothing is committed, perhaps because the holder was late.
    RolledBack(E, Vec<Advanced<DB>>),
}

async fn run_work<DB: Database, T, E: From<Error>>(
    begun: Begun<'_, DB>,
    rows: &[Row<'_, DB>],
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Outcome<DB, T, E> {
    let Begun { mut transaction, advanced } = begun;
    let done = work(&mut transaction).await;

    let state = match done {
        Err(_) if DB::has_rolled_back(&mut transaction).await.unwrap_or(false) => Ok(State::Failed),
        _ => DB::end_work(&mut transaction, row::leases(rows)).await.map_err(Error::from),
    };
    let may_have_committed = !matches!(state, Ok(State::Open | State::Failed));
    let done = match (done, state) {
        (Ok(done), Ok(State::Open)) => {
            check_commit(&mut *transaction, rows, &advanced).await.map(|()| done).map_err(E::from)
        }
        (Ok(_), Ok(State::Failed | State::Ended)) => Err(Error::Aborted.into()),
        (Ok(_), Err(error)) => Err(error.into()),
        (failed, _) => failed,
    };

    let ended = if done.is_ok() { transaction.commit().await } else { transaction.rollback().await };
    match (done, ended) {
        (Ok(done), Ok(())) => Outcome::Final(Ok(done)),
        // The outcome is unknown, which no later check can change.
        (Ok(_), Err(error)) if is_disconnect(&error) => Outcome::Final(Err(Error::CommitUnknown(error).into())),
        (Ok(_), Err(error)) => Outcome::RolledBack(Error::from(error).into(), advanced),
        // `Stale` would tell the caller to repeat the work.
        (Err(failure), _) if may_have_committed => Outcome::Final(Err(failure)),
        (Err(failure), _) => Outcome::RolledBack(failure, advanced),
    }
}

async fn check_commit<DB: Database>(
    db: &mut DB::Connection,
    rows: &[Row<'_, DB>],
    advanced: &[Advanced<DB>],
) -> Result<(), Error> {
    recheck(db, rows, advanced).await?;
    rows.iter().try_for_each(Row::check)
}

async fn find_cause<DB: Database>(
    checkout: &mut Checkout<DB>,
    rows: &[Row<'_, DB>],
    advanced: &[Advanced<DB>],
) -> Result<(), Error> {
    let mut transaction = checkout.begin().await?;
    DB::state_leases(&mut transaction, row::leases(rows)).await?;
    recheck(&mut *transaction, rows, advanced).await?;
    if row::leases(rows).len() > 1 {
        // Only a write shows that a table is too old for several leases.
        for (row, advanced) in rows.iter().zip(advanced) {
            row.touch(&mut transaction, advanced).await?;
        }
    }
    Ok(transaction.rollback().await?)
}

async fn recheck<DB: Database>(
    db: &mut DB::Connection,
    rows: &[Row<'_, DB>],
    advanced: &[Advanced<DB>],
) -> Result<(), Error> {
    for (row, advanced) in rows.iter().zip(advanced) {
        row.recheck(db, advanced, &rows[0]).await?;
    }
    Ok(())
}
