//! Locks in a PostgreSQL database, which you open with `postgres://USER@HOST/DATABASE`.
//!
//! A lock is a row with a lease and a fence, so this store is safe **for correctness**. Create its tables first, with
//! `fencepost migrate` or [`migrate_url`]. The [`fenced`] module makes your own tables check the fences. If all your work
//! fits into one transaction, a [`transaction`] lock is simpler, and needs neither tables nor fences.
//!
//! # What to expect
//!
//! - *Cost*: one statement takes a free lock and one releases it, and tasks that ask at the same moment share a
//!   statement. Trying a busy lock writes nothing. Several locks also take one statement if all are free, and they
//!   share one fence and one release.
//! - *Order*: waiters are served in order, across processes. A waiter whose connection is down at the release is passed
//!   over, but keeps its place for ten seconds. The lock also passes on if a waiter doesn't confirm its turn within a
//!   second, plus 25 ms for each waiter that is served with it. A paused waiter delays the queue by that time, and by
//!   up to two more seconds until the others notice.
//! - *Wake-up*: a release sends a `NOTIFY` if somebody is waiting. Notifications don't get through a pooler, so behind
//!   one, waiters poll every 200 ms and the client warns once.
//! - *Losing a lock*: a dead holder's lock is free after its TTL. If a lock is broken or its row is deleted, the holder
//!   is notified at once, or else finds out at its next renewal.
//! - *Expiry*: only the server's clock counts, so leases end early if it jumps forward. If it jumps back, a lease lasts
//!   at most one TTL from the next time that it is checked, or two for a reader or a permit.
//! - *Fences* keep rising even if a promoted standby or a restored dump lacks the last grants, because they count from
//!   an epoch that rises with each of these events.
//! - *Connections*: a client uses one for both statements and notifications. If it holds, awaits and watches nothing,
//!   it sends nothing, and closes the connection after five minutes.
//!
//! `docs/stores/postgres.md` describes the URL options, the permissions, how to operate the server, and what an
//! asynchronous failover can still break.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::postgres` shows in its documentation is public API. Hidden items serve Fencepost's own crates,
//! and can change in any release.

mod abandoned;
mod background;
mod bare;
mod batch;
mod cells;
mod claiming;
mod claims;
mod cleanup;
mod client;
mod config;
mod connection;
mod diagnosis;
mod failure;
pub mod fenced;
mod listing;
mod migrate;
mod os;
mod pooled;
mod primaries;
mod pruning;
mod record;
mod release;
mod renewal;
mod room;
mod schemas;
mod session;
mod several;
mod snapshot;
mod stamp;
mod statements;
mod store;
mod tls;
pub mod transaction;
mod uncollected;
mod waiting;
mod wire;

use std::sync::Arc;

use fencepost_core::{
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls::diagnosed,
};

use crate::{config::PostgresConfig, store::PostgresStore};
pub use crate::{
    migrate::{Migrated, migrate_url, script, upgrade_script},
    store::{capabilities, session_capabilities},
};

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        bare::BarePostgres,
        config::{Mode, PostgresConfig},
    };
}

/// Lets `Locks::open` open `postgres:` and `postgresql:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["postgres", "postgresql"], capabilities, open };

/// Like [`SCHEME`], but for `postgres+session:` URLs, which are another way to write `?mode=session`.
pub const SESSION_SCHEME: Scheme = Scheme { names: &["postgres+session"], capabilities: session_capabilities, open };

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = PostgresConfig::from_url(opening.url)?;
        let store = PostgresStore::open(&config, &opening.namespace, opening.clock).await?;
        Ok(diagnosed(store, config.tls.as_ref()))
    })
}
