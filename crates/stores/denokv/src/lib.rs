//! Locks in Deno KV, which you open with `denokv://HOST:PORT?token_file=/path`, or `denokvs://` for TLS.
//!
//! A lock is one value with its lease, its queue and its fence, and every change atomically checks that value's
//! version, so this store is safe **for correctness**. It works with a server that speaks the KV Connect protocol.
//!
//! # What to expect
//!
//! - *Cost*: taking and releasing a lock cost one read and one write each, and trying a busy lock costs one read.
//! - *Order*: waiters are served in order, across processes, but one that doesn't confirm its turn in time is passed
//!   over.
//! - *Wake-up*: a release writes a key that the next waiter's client watches.
//! - *Losing a lock*: a dead holder's lock is free up to 3 s after its TTL. If a lock is broken or its key is deleted,
//!   the holder finds out at its next renewal.
//! - *Expiry*: only the server's clock counts, which clients read from the `Date` header of each reply.
//! - *Fences* contain the [time](fencepost_core::fence::clock), so they keep rising after a backup is restored.
//! - *Connections*: a client has one, opens more under load, and needs another while it waits.
//!
//! `docs/stores/denokv.md` describes the URL options, how a resource checks a fence, and what can still go wrong.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::denokv` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and
//! can change in any release.

mod backend;
mod config;
mod connection;
mod diagnosis;
mod failure;
mod keys;
mod listing;
mod messages;
mod route;
mod values;
mod watch;

use std::sync::Arc;

use fencepost_core::{
    capabilities::Capabilities,
    engine::{self, Engine},
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

use crate::{backend::DenoKv, config::DenoKvConfig, connection::Database, failure::STORE};

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        config::DenoKvConfig,
        connection::{Database, Stamp},
    };
}

/// Lets `Locks::open` open `denokv:` and `denokvs:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["denokv", "denokvs"], capabilities, open };

/// Returns what Deno KV supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        scope: "one server",
        wakes_by: "a watch of one key for each client",
        ..engine::capabilities(STORE, "denokv://HOST:PORT")
    }
}

fn open(Opening { url, namespace, clock }: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = DenoKvConfig::from_url(url)?;
        let database = Arc::new(Database::new(&config, clock.clone())?);
        database.connect().await.map_err(|error| error.in_store(STORE))?;
        let engine = Engine::new(DenoKv { database, namespace }, capabilities(), clock);
        Ok(tls::diagnosed(engine, config.tls.as_ref()))
    })
}
