//! Locks in a MySQL or MariaDB database, which you open with `mysql://USER@HOST/DATABASE`.
//!
//! A lock is a row with a lease and a fence, so this store is safe **for correctness**. The [`fenced`] module makes
//! your own tables check the fences. Create the store's tables once, with [`migrate_url`] or `fencepost migrate`.
//!
//! # What to expect
//!
//! - *Cost*: one statement takes a free lock and one releases it. Trying a busy lock takes two, which change nothing.
//! - *Order*: waiters are served in order, across processes. A waiter is passed over if it doesn't confirm its turn
//!   within a second, and it loses its place once its client has been gone for 30 s.
//! - *Wake-up*: a waiter blocks on a `GET_LOCK` that its predecessor holds. Where that is not possible, as behind a
//!   proxy, the client polls for all its waiters with one short query, at least every 100 ms.
//! - *Losing a lock*: a dead holder's lock is free after its TTL, or with `?mode=session` as soon as its connection
//!   ends. If a lock is broken or its row is deleted, the holder finds out at its next renewal.
//! - *Expiry*: only the server's clock counts, so leases end early if it jumps forward. If it jumps back, a lease lasts
//!   at most one TTL from the next time that it is checked.
//! - *Fences* contain the [time](fencepost_core::fence::clock), so they keep rising after a failover that lost the last
//!   grants, after a restored backup, and after somebody has deleted rows.
//! - *Connections*: a client keeps one until it has been idle for five minutes. It opens a second one while it waits
//!   near the front of a queue, if the server has room.
//!
//! `docs/stores/mysql.md` describes the URL options, the permissions, and what a failover can still break.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::mysql` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and
//! can change in any release.

mod bare;
mod batch;
mod cells;
mod claiming;
mod cleanup;
mod client;
mod config;
mod connection;
mod crowd;
mod cut;
mod diagnosis;
mod epoch;
mod excerpt;
mod failure;
pub mod fenced;
mod gate;
mod holder;
mod holders;
mod idle;
mod known_rows;
mod listener;
mod listing;
mod liveness_lock;
mod login;
mod migrate;
mod os;
mod pause;
mod places;
mod prepared;
mod primaries;
mod pruning;
mod reads;
mod receipt;
mod release;
mod renewal;
mod room;
mod server;
mod session;
mod signal_lock;
mod statements;
mod store;
mod table_lock;
mod templates;
mod waiters;
mod waiting;
mod watcher;

use std::sync::Arc;

use fencepost_core::{
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

use crate::{config::MysqlConfig, store::MysqlStore};
pub use crate::{
    migrate::{Migrated, migrate_url, script},
    store::{capabilities, session_capabilities},
};

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{bare::BareMysql, config::MysqlConfig};
}

/// Lets `Locks::open` open `mysql:` and `mariadb:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["mysql", "mariadb"], capabilities, open };

/// Describes `?mode=session` in the list of stores. It has no scheme of its own, since [`SCHEME`] opens those URLs too.
pub const SESSION_SCHEME: Scheme = Scheme { names: &[], capabilities: session_capabilities, ..SCHEME };

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = MysqlConfig::from_url(opening.url)?;
        let store = MysqlStore::open(&config, &opening.namespace, opening.clock).await?;
        Ok(tls::diagnosed(store, config.tls.as_ref()))
    })
}
