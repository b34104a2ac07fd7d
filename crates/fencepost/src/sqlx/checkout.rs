//! Borrows a connection from the pool, so that a dropped future cannot return a broken one.
//!
//! # Design
//!
//! **A connection is closed if a drop may have left it in a state that `sqlx` does not know.** That happens in two ways.
//! After a drop during `BEGIN`, `sqlx` sends no rollback, so the statements of the connection's next user would seem to
//! succeed and never commit. And on MySQL, `sqlx` forgets how much of a reply it has read, so the pool's own check of the
//! connection can wait for ever. The server rolls back the transaction of a closed connection. Rejected: finishing the
//! call in a task of its own, since the work borrows from its caller; testing the connection with a timeout, since a
//! confused connection can pass the test by reading an earlier reply.

use sqlx::{Connection, Error, Pool, Transaction, pool::PoolConnection};

use super::Database;
use crate::store::BoxFuture;

/// A connection of the user's pool. Call [`release`](Self::release) after its last statement.
pub(super) struct Checkout<DB: Database> {
    connection: PoolConnection<DB>,
    /// Whether the pool may have the connection back if the caller is dropped now.
    is_reusable: bool,
}

impl<DB: Database> Checkout<DB> {
    pub(super) async fn acquire(pool: &Pool<DB>) -> Result<Self, Error> {
        Ok(Self { connection: pool.acquire().await?, is_reusable: DB::SURVIVES_DROPS })
    }

    pub(super) fn connection(&mut self) -> &mut DB::Connection {
        &mut self.connection
    }

    /// Begins a transaction that sees the newest version of each row that it locks.
    pub(super) async fn begin(&mut self) -> Result<Transaction<'_, DB>, Error> {
        self.is_reusable = false;
        let begun = begin::<DB>(&mut self.connection).await;
        self.is_reusable = DB::SURVIVES_DROPS;
        begun
    }

    /// Returns the connection to the pool.
    pub(super) fn release(mut self) {
        self.is_reusable = true;
    }
}

impl<DB: Database> Drop for Checkout<DB> {
    fn drop(&mut self) {
        if !self.is_reusable {
            self.connection.close_on_drop();
        }
    }
}

/// The box hides the type of the future. With `sqlx` 0.9, the compiler could not prove otherwise that `fenced` is `Send`.
fn begin<DB: Database>(connection: &mut DB::Connection) -> BoxFuture<'_, Result<Transaction<'_, DB>, Error>> {
    Box::pin(connection.begin_with(DB::BEGIN))
}
