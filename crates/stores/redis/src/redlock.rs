//! Locks that a majority of independent Redis servers must grant, known as Redlock.
//!
//! Open `redlock://HOST1:PORT,HOST2:PORT,…`, or `redlocks://` for TLS, if a lock has to survive the loss of a minority
//! of its servers. The client follows
//! [the algorithm of Redis](https://redis.io/docs/latest/develop/use/patterns/distributed-locks/).
//!
//! These locks are **for efficiency only**, unless the URL has `?fence=clock`. Redlock relies on assumptions about
//! clocks and memory that nobody enforces, and the counters of independent servers cannot provide a rising fence.
//!
//! # What to expect
//!
//! - *Cost*: a free lock takes one `SET NX PX`, sent to all servers at once, so the slowest server of the majority
//!   decides how long it takes. A server that doesn't reply within `node_timeout` only loses its vote.
//! - *Order*: a waiter queues on every server that it can reach, with a ticket from its own wall clock, so all servers
//!   have the same order. A release gives each server's vote to its first waiter, and the tickets settle split votes.
//! - *Without a majority*, the client releases the lock on every server, and waits for a random time. If a server
//!   doesn't reply, it repeats the release for as long as the record could exist.
//! - *A restarted server* may have forgotten its locks, so its vote doesn't count until it has run for the requested
//!   TTL. Always use the same TTL for a lock, or set `restart_guard` to the longest one. A server that returns while a
//!   lock is held gets its record with the next successful renewal.
//! - *Losing a lock* works as on [a single server](crate), once a majority agrees.
//! - *Connections*: a client has two to each server.
//!
//! `docs/stores/redlock.md` describes the URL options, and what can still lead to two holders.

mod admission;
mod claiming;
mod cleanup;
mod client;
pub(crate) mod config;
mod diagnosis;
mod listing;
mod losses;
mod node;
mod opening;
mod pending;
mod places;
mod release;
mod renewal;
mod requests;
mod restoring;
mod roster;
mod rounds;
mod stamps;
mod store;
mod voting;
mod waiting;
mod won_round;

use std::sync::Arc;

use fencepost_core::{
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

pub use self::store::{capabilities, fenced_capabilities};
use self::{config::RedlockConfig, store::RedlockStore};

/// Lets `Locks::open` open `redlock:` and `redlocks:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["redlock", "redlocks"], capabilities, open };

/// Describes `?fence=clock` in the list of stores. It has no scheme of its own, since [`SCHEME`] opens those URLs too.
pub const FENCED: Scheme = Scheme { names: &[], capabilities: fenced_capabilities, open };

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = RedlockConfig::from_url(opening.url)?;
        let store = RedlockStore::open(&config, &opening.namespace, opening.clock).await?;
        Ok(tls::diagnosed(store, config.nodes[0].tls.as_ref()))
    })
}
