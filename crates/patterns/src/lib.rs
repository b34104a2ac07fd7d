//! Lock-free patterns and fenced resources, which work on your own connections, keys, tables and files.
//!
//! Many problems that seem to need a distributed lock are better solved without one, because there is then no lease to
//! lose and nobody has to wait:
//!
//! | if you want to | use |
//! |---|---|
//! | take from a stock or move an amount, without going below zero | [`atomic`] |
//! | change a value based on what it was | [`update`] |
//! | give each task to one worker at a time | `claims` |
//! | limit how often something happens | [`rate`] |
//! | handle a request exactly once, inside your PostgreSQL transaction | `requests`, or `fencepost::sqlx::transaction_once` |
//!
//! For idempotent work outside such a transaction, use `fencepost::Locks::once`. If you are not sure what you need, run
//! `fencepost advise`, which asks you the questions in [`choosing`] and `docs/reference/advice.md`.
//!
//! If you do protect data with a lock, the resource has to reject a holder whose lease has ended. [`fenced`] provides
//! that for files, directories, Redis keys, HTTP services and objects, and `fencepost fence-table` does it for SQL
//! tables. They accept fences from any store.
//!
//! # What is public API
//!
//! Use this crate as `fencepost::patterns`. Only what its documentation shows is public API. Hidden items serve
//! Fencepost's own crates, and can change in any release.
//!
//! # Errors
//!
//! Functions that return a `RedisResult` or a `PgResult` distinguish two kinds of failure. A refusal that you can act
//! on, such as insufficient stock, is part of the `Ok` value and means that nothing was changed. An `Err` usually comes
//! from the connection or the server, and unless the server rejected the change, you cannot tell whether it was made.
//!
//! You also get an `Err`, and no change, for data that does not fit the pattern, such as a key that matches several
//! rows. With `tokio-postgres`, the explanation is in the error's `source()`.
//!
//! Don't use a connection that retries requests by itself, because it could make a change twice. In particular, build
//! the `redis` crate's `ClusterConnection` with `retries(0)`.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod atomic;
#[cfg(all(feature = "postgres", feature = "redis"))]
#[doc(hidden)]
pub mod bindings;
pub mod choosing;
#[cfg(any(feature = "postgres", feature = "redis"))]
pub mod claims;
pub mod fenced;
mod file_lock;
#[cfg(feature = "redis")]
mod keys;
mod os;
pub mod rate;
#[doc(hidden)]
pub mod request_sql;
#[cfg(feature = "postgres")]
pub mod requests;
#[cfg(feature = "redis")]
mod script;
#[cfg(feature = "postgres")]
mod table;

pub use fencepost_core::update;
