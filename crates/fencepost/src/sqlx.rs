//! Protecting your own SQL tables with `sqlx` 0.9. Enable the feature `sqlx-postgres` or `sqlx-mysql`.
//!
//! If all of your work is one PostgreSQL transaction, use `transaction_lock`, which needs no store, lease or extra
//! table. Use a fenced transaction on MySQL, or if other writers hold leases. It needs a store with fences, and tables
//! that you have prepared with `fencepost fence-table --strict`. For a request that a client may retry, such as an order,
//! `transaction_once` stores the idempotency key in the same PostgreSQL transaction.
//!
//! [`run_fenced`](crate::lock::LockRequest::run_fenced) takes the lock, runs the transaction and releases the lock. If
//! the lock must also cover other work, hold the lease yourself and call [`fenced()`].
//!
//! ```no_run
//! use fencepost::{Correctness, Locks, sqlx::{Error, Row}};
//!
//! async fn refund(locks: &Locks<Correctness>, pool: &sqlx::PgPool, order: i64) -> Result<(), Error> {
//!     let rows = [Row::of("orders").key("id", order)];
//!     locks.lock(format!("orders/{order}")).run_fenced(pool, rows, async |db| {
//!         let read = sqlx::query_as("SELECT total, refunded FROM orders WHERE id = $1");
//!         let (total, refunded): (i64, bool) = read.bind(order).fetch_one(&mut *db).await?;
//!         if refunded {
//!             return Ok(()); // a retry must not refund twice
//!         }
//!         let mark = sqlx::query("UPDATE orders SET refunded = true WHERE id = $1");
//!         mark.bind(order).execute(&mut *db).await?;
//!         let insert = sqlx::query("INSERT INTO refunds VALUES ($1, $2)");
//!         insert.bind(order).bind(total).execute(db).await?;
//!         Ok(())
//!     })
//!     .await
//! }
//! ```

mod attempts;
mod call;
mod checkout;
mod database;
mod error;
mod fenced;
#[cfg(feature = "sqlx-mysql")]
mod mysql;
#[cfg(feature = "sqlx-postgres")]
mod postgres;
mod row;
mod run_fenced;
#[cfg(feature = "sqlx-postgres")]
mod savepoint;
#[cfg(feature = "sqlx-postgres")]
mod transaction_lock;
#[cfg(feature = "sqlx-postgres")]
mod transaction_once;
mod turns;

pub use self::{
    database::Database,
    error::{Error, Refusal},
    fenced::{fenced, fenced_with},
    row::Row,
};
#[cfg(feature = "sqlx-postgres")]
pub use self::{
    transaction_lock::{LockNames, ManyNames, OneName, transaction_lock, transaction_lock_in},
    transaction_once::{TransactionOnce, create_once_table, create_once_table_named, transaction_once},
};
