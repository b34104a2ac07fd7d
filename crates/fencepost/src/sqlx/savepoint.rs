//! A savepoint that is rolled back if it is dropped, without undoing what came before it.
//!
//! # Design
//!
//! A destructor cannot await, and the only statement that `sqlx` lets it queue is `ROLLBACK TO SAVEPOINT _sqlx_savepoint_N`,
//! where N is the depth of the nesting. That rollback leaves its savepoint behind, so older ones can have the same name.
//! If ours is missing, the server takes one of those, and silently undoes what the caller has done since. That could happen
//! at both ends: if the transaction is aborted, so that ours is never set, and after we have sent its release.
//!
//! **So we set the savepoint twice.** We send the outer one ourselves, which simply fails in an aborted transaction. `sqlx`
//! sets and releases the inner one, and whenever it would roll back, the outer one is still there. We release that without
//! waiting for the reply, so that the call cannot be dropped between keeping its work and reporting it.
//!
//! The work could still remove both, by rolling back to one of the caller's savepoints. A setting between the two tells us
//! whether a rollback has ended there, and if it hasn't, we fail the transaction. A destructor cannot send that check.
//!
//! Rejected: a nested `sqlx::Transaction`. It has both faults, and in sqlx 0.9.1, a `begin` that is dropped before its
//! reply rolls back twice, which ends the caller's own transaction. So we call the manager that `Transaction` calls.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::FutureExt;
use sqlx::{AssertSqlSafe, Executor, PgConnection, postgres::PgTransactionManager as Manager};
use sqlx_core::transaction::{TransactionManager, begin_ansi_transaction_sql};

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

pub(super) struct Savepoint<'c> {
    pub(super) db: &'c mut PgConnection,
    /// The number of transactions and savepoints around this one.
    outer_depth: usize,
    id: u64,
}

impl<'c> Savepoint<'c> {
    /// `db` must be in a transaction that `sqlx` knows of, or this would begin one.
    pub(super) async fn begin(db: &'c mut PgConnection) -> sqlx::Result<Self> {
        let savepoint = Self { outer_depth: Manager::get_transaction_depth(db), db, id: NEXT_ID.fetch_add(1, Relaxed) };
        let (name, id) = (savepoint.name(), savepoint.id);
        let outer = format!("{name}; SELECT pg_catalog.set_config('fencepost.savepoint', '{id}', true)");
        savepoint.db.execute(AssertSqlSafe(outer)).await?;
        Manager::begin(savepoint.db, None).await?;
        Ok(savepoint)
    }

    pub(super) async fn release(self) -> sqlx::Result<()> {
        Manager::commit(self.db).await?;
        // The connection is idle, so the first poll sends the statement. The next statement reads the reply.
        let release = format!("RELEASE {}", self.name());
        self.db.execute(AssertSqlSafe(release)).now_or_never().transpose()?;
        Ok(())
    }

    pub(super) async fn roll_back(mut self) -> sqlx::Result<()> {
        self.start_rollback();
        let (name, id) = (self.name(), self.id);
        // Any other id gives text that is no boolean, and the error quotes it.
        let check = format!(
            "SELECT CAST(CASE WHEN pg_catalog.current_setting('fencepost.savepoint', true) OPERATOR(pg_catalog.=) '{id}' \
             THEN 'on' ELSE 'the work has removed the savepoint of transaction_once' END AS boolean)"
        );
        self.db.execute(AssertSqlSafe(format!("ROLLBACK TO {name}; {check}; RELEASE {name}; RELEASE {name}"))).await?;
        Ok(())
    }

    /// Queues the rollback, which goes out before the connection's next statement.
    fn start_rollback(&mut self) {
        while Manager::get_transaction_depth(self.db) > self.outer_depth {
            Manager::start_rollback(self.db);
        }
    }

    /// Returns `SAVEPOINT` and the name that `sqlx` gives it.
    fn name(&self) -> String {
        begin_ansi_transaction_sql(self.outer_depth).as_str().to_owned()
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        self.start_rollback();
    }
}
