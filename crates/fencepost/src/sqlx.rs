//! Locks for your own tables, with `sqlx` 0.8 or 0.9. Needs the feature `sqlx-postgres` or `sqlx-mysql`.
//!
//! | the work | call | it needs |
//! |---|---|---|
//! | is one transaction in PostgreSQL | `transaction_lock` | nothing else: no store, lease or table |
//! | is in MySQL, or needs the lock outside the transaction too | [`fenced()`] | a lease, and tables that `fencepost fence-table --strict` has prepared |
//!
//! ```no_run
//! use fencepost::{Correctness, Locks, sqlx::{Error, Row, fenced}};
//!
//! async fn refund(locks: &Locks<Correctness>, pool: &sqlx::PgPool, order: i64) -> Result<(), Error> {
//!     locks.lock(format!("orders/{order}")).run(async |lease| {
//!         fenced(pool, &[Row::new(lease, "orders").key("id", order)], async |db| {
//!             let read = sqlx::query_scalar("SELECT total FROM orders WHERE id = $1").bind(order);
//!             let total: i64 = read.fetch_one(&mut *db).await?;
//!             sqlx::query("INSERT INTO refunds VALUES ($1, $2)").bind(order).bind(total).execute(db).await?;
//!             Ok(())
//!         })
//!         .await
//!     })
//!     .await
//! }
//! ```

mod advance;
mod checkout;
mod database;
mod error;
mod fenced;
#[cfg(feature = "sqlx-mysql")]
mod mysql;
#[cfg(feature = "sqlx-postgres")]
mod postgres;
mod row;
#[cfg(feature = "sqlx-postgres")]
mod transaction_lock;

#[cfg(feature = "sqlx-postgres")]
pub use self::transaction_lock::{transaction_lock, transaction_lock_in};
pub use self::{database::Database, error::Error, fenced::fenced, row::Row};
