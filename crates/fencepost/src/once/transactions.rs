//! Refuses `once` inside the work of one of our own transactions, whose rollback could not undo the stored result.

use fencepost_core::error::{Error, ErrorKind, Operation};

tokio::task_local! {
    /// Set while such work is polled.
    static IN_TRANSACTION: ();
}

/// Runs the work of `fenced` or `transaction_once`.
#[cfg(any(feature = "sqlx-mysql", feature = "sqlx-postgres"))]
pub(crate) fn as_work_of_transaction<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IN_TRANSACTION.scope((), work)
}

pub(super) fn refuse_inside_transaction() -> Result<(), Error> {
    if IN_TRANSACTION.try_with(|()| ()).is_err() {
        return Ok(());
    }
    let message = "`once` would store its result before the transaction around it commits, so a retry could confirm \
                   writes that were rolled back, and its work has not run";
    Err(Error::new(ErrorKind::InvalidInput, Operation::Run, message).not_applied().advise(
        "on PostgreSQL, write `transaction_once(key).run(db, work)`; if the work writes nothing in that transaction, \
         add `.in_transaction()`",
    ))
}
