//! Ways to do without a lock, and resources that reject late holders.
//!
//! The best lock is often none. [`choosing`] asks what you need and recommends a solution; `fencepost advise` and
//! `docs/reference/advice.md` show the same tree.
//!
//! Without a lock: [`atomic`] changes of Redis keys and PostgreSQL rows, [`update`]s of any value on any store, tickets
//! that one worker at a time gets (`claims`), and [`rate`] limits. For work that is done once for its key there is
//! `fencepost::Locks::once`, and `requests` inside your own PostgreSQL transaction.
//!
//! With a lock that protects data, the resource must decide: [`fenced`] has files, directories, Redis keys, HTTP
//! services and objects that check the fence in the step that writes. For PostgreSQL tables there is `fencepost
//! fence-table`.
//!
//! Nothing here knows the store of a lock: a fence is a number that rises, from any store.
//!
//! # Errors
//!
//! If a function returns a `RedisResult` or a `PgResult`, its `Err` comes from the connection or the server. The
//! outcome is then unknown unless the server refused the change. A refusal on which the caller can act is part of the
//! `Ok` value, and then nothing was changed.
//!
//! An `Err` also reports data that does not fit the pattern, such as a key that names several rows. Nothing was changed
//! then. An error of `tokio-postgres` has its message and the cure in its `source()`.
//!
//! The connection must not repeat a request by itself, or a change is made twice. So build a `ClusterConnection` of the
//! crate `redis` with `retries(0)`.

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
#[cfg(feature = "postgres")]
pub mod requests;
#[cfg(feature = "redis")]
mod script;
#[cfg(feature = "postgres")]
mod table;

pub use fencepost_core::update;
