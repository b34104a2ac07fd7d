//! A savepoint that is rolled back if it is dropped.
//!
//! A nested `sqlx::Transaction` would do the same. But in sqlx 0.9.1, a `begin` that is dropped before its reply rolls
//! back twice, which silently ends the caller's own transaction. So we call the manager that `Transaction` calls.

use sqlx::{PgConnection, postgres::PgTransactionManager as Manager};
use sqlx_core::transaction::TransactionManager;

pub(super) struct Savepoint<'c> {
    pub(super) db: &'c mut PgConnection,
    /// The number of transactions and savepoints around this one.
    outer_depth: usize,
}

impl<'c> Savepoint<'c> {
    /// `db` must be in a transaction that `sqlx` knows of, or this would begin one.
    pub(super) async fn begin(db: &'c mut PgConnection) -> sqlx::Result<Self> {
        let outer_depth = Manager::get_transaction_depth(db);
        Manager::begin(db, None).await?;
        Ok(Self { db, outer_depth })
    }

    pub(super) async fn release(self) -> sqlx::Result<()> {
        Manager::commit(self.db).await
    }

    pub(super) async fn roll_back(self) -> sqlx::Result<()> {
        Manager::rollback(self.db).await
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        if Manager::get_transaction_depth(self.db) > self.outer_depth {
            Manager::start_rollback(self.db); // it goes out before the connection's next statement
        }
    }
}
