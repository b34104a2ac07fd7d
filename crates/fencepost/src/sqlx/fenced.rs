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
    row::{self, Version},
};

/// Runs `work` in a transaction, and commits it unless a newer holder has reached one of the rows.
///
/// Name each row that the work reads and a lock protects. From the start of the work, no older holder can change them.
/// The rows can have different leases, as in a transfer. New rows get the lease of the first one. Your own triggers see
/// one update of each named row, before the work.
///
/// Before the commit, `fenced` reads each named row to see whether a newer holder has reached it. A row cannot always
/// tell: it may be missing or new, or a view or a column grant may hide who wrote it. `fenced` then renews the lease
/// instead, because no newer holder can exist while the store still has this one.
///
/// The rows get their fences before the work begins. So if row-level security needs a tenant or a role, set it on the
/// connection and not inside the work, or `fenced` cannot see the rows. The same holds for `search_path`.
///
/// The work must not commit. On PostgreSQL, a `COMMIT` statement fails and rolls the work back. MySQL cannot prevent
/// it: the work is then committed without a check, and the error is [`Error::Aborted`] or that of the work.
///
/// A holder that is paused after a write keeps its row locked. `fenced` waits for a named row in growing tries,
/// frees its connection between them, and logs one warning. Your `lock_timeout` and similar settings limit the whole
/// wait. The work's own statements wait as usual, so write a named row first: a paused holder that has only inserted a
/// unique key would block the next holder's insert. Set `idle_in_transaction_session_timeout`, so that PostgreSQL ends
/// the paused transaction.
///
/// # Errors
/// Those of `work`, and [`Error`]. If the work fails and its holder is late, the error is [`Error::Stale`], at every
/// isolation level. Nothing of the work is committed, unless it has ended the transaction itself, or the connection has
/// failed during the commit. The error is never `Stale` in those cases, unless on MySQL a deadlock follows the work's
/// own commit.
///
/// # Cancel safety
/// The transaction rolls back, unless the commit has been sent. The rows can have the new fence. `sqlx` does not
/// cancel a statement of the work, so the server goes on with it until it ends.
///
/// On PostgreSQL, the connection then returns to the pool. On MySQL, a dropped statement can leave `sqlx` waiting for a
/// reply that never comes, so `fenced` closes the connection and the pool opens another one. For the same reason, put a
/// timeout around the whole call on MySQL, and not around a statement inside the work.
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
    let (failure, versions) = match outcome {
        Outcome::Final(result) => return result,
        Outcome::RolledBack(failure, versions) => (failure, versions),
    };

    // A late holder can fail in many ways: by a conflict with its snapshot, a constraint, or a row that is gone.
    let Ok(mut checkout) = Checkout::acquire(pool).await else { return Err(failure) };
    let cause = find_cause(&mut checkout, rows, &versions).await;
    checkout.release();
    match cause {
        Err(cause @ (Error::Stale(_) | Error::WrongLock(_) | Error::Invalid(_))) => Err(cause.into()),
        _ => Err(failure),
    }
}

/// How the transaction of the work has ended.
enum Outcome<T, E> {
    /// It is committed, or may be.
    Final(Result<T, E>),
    /// Nothing is committed, perhaps because the holder was late.
    RolledBack(E, Vec<Version>),
}

async fn run_work<DB: Database, T, E: From<Error>>(
    begun: Begun<'_, DB>,
    rows: &[Row<'_, DB>],
    work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Outcome<T, E> {
    let Begun { mut transaction, mark, versions } = begun;
    let done = work(&mut transaction).await;

    let state = match done {
        Err(_) if DB::has_rolled_back(&mut transaction).await.unwrap_or(false) => Ok(State::Failed),
        _ => DB::end_work(&mut transaction, row::leases(rows), mark).await.map_err(Error::from),
    };
    let may_have_committed = !matches!(state, Ok(State::Open | State::Failed));
    let done = match (done, state) {
        (Ok(done), Ok(State::Open)) => {
            check_commit(&mut *transaction, rows, &versions).await.map(|()| done).map_err(E::from)
        }
        (Ok(_), Ok(State::Failed | State::Ended)) => Err(Error::Aborted.into()),
        (Ok(_), Err(error)) => Err(error.into()),
        (failed, _) => failed,
    };

    let ended = if done.is_ok() { transaction.commit().await } else { transaction.rollback().await };
    match (done, ended) {
        (Ok(done), Ok(())) => Outcome::Final(Ok(done)),
        // The outcome is unknown, which no later check can change.
        (Ok(_), Err(error)) if is_disconnect(&error) => Outcome::Final(Err(Error::from(error).into())),
        (Ok(_), Err(error)) => Outcome::RolledBack(Error::from(error).into(), versions),
        // `Stale` would tell the caller to repeat the work.
        (Err(failure), _) if may_have_committed => Outcome::Final(Err(failure)),
        (Err(failure), _) => Outcome::RolledBack(failure, versions),
    }
}

async fn check_commit<DB: Database>(
    db: &mut DB::Connection,
    rows: &[Row<'_, DB>],
    versions: &[Version],
) -> Result<(), Error> {
    recheck(db, rows, versions).await?;
    rows.iter().try_for_each(Row::check)
}

async fn find_cause<DB: Database>(
    checkout: &mut Checkout<DB>,
    rows: &[Row<'_, DB>],
    versions: &[Version],
) -> Result<(), Error> {
    let mut transaction = checkout.begin().await?;
    DB::state_leases(&mut transaction, row::leases(rows)).await?;
    recheck(&mut *transaction, rows, versions).await?;
    if row::leases(rows).len() > 1 {
        // Only a write shows that a table is too old for several leases.
        for row in rows {
            row.touch(&mut transaction).await?;
        }
    }
    Ok(transaction.rollback().await?)
}

async fn recheck<DB: Database>(
    db: &mut DB::Connection,
    rows: &[Row<'_, DB>],
    versions: &[Version],
) -> Result<(), Error> {
    for (row, version) in rows.iter().zip(versions) {
        row.recheck(db, *version, &rows[0]).await?;
    }
    Ok(())
}
