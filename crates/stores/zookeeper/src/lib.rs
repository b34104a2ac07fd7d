//! Locks in a ZooKeeper ensemble, which you open with `zookeeper://H1,H2,H3/CHROOT`, or `zookeepers://` for TLS.
//!
//! This store is safe **for correctness**, on one server or on an ensemble of version 3.9.4 or later. A lock is an
//! ephemeral sequential node, and its fence is the number of the transaction that created the node, which keeps rising
//! through failovers and restarts. If the protected data is in the same ensemble, a [`ZooKeeperGuard`] makes your
//! transaction succeed only while you hold the lock.
//!
//! # What to expect
//!
//! - *Cost*: one round trip takes a free lock, by creating a node and reading the queue. A release deletes the node.
//! - *Order*: waiters are served in order, across processes. Each watches the node before it, so a release wakes only
//!   one, although in a long queue a waiter can also wake before its turn.
//! - *Readers* with no writer before them hold the lock together, and carry the last writer's fence. A writer keeps its
//!   place when it becomes a reader.
//! - *Permits* have a node each. One transaction creates all that you ask for, and its number is their fence.
//! - *Losing a lock*: a dead holder's lock and a dead waiter's place are free when the session ends, up to a tick after
//!   the TTL. If a lock is broken or its node deleted, the holder learns at once, but no earlier than 50 ms after its
//!   grant. With more than 10,000 claims in one client, that can take up to a second longer.
//! - *Sessions*: thousands of locks with the same TTL share a session, which the client opens when it needs one. A
//!   session would keep forgotten nodes alive, so the store removes a claim that nobody awaits after two seconds, and a
//!   grant that nobody renews after its TTL.
//! - *Renewal*: the session's heartbeats renew all its leases. A lease counts from the heartbeat *before* the last one,
//!   so it is normal for it to have only about half of its TTL left.
//!
//! `docs/stores/zookeeper.md` describes the URL options, the permissions, and how to operate the ensemble.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::zookeeper` shows in its documentation is public API. Hidden items serve Fencepost's own crates,
//! and can change in any release.

// # Design
//
// **This crate has its own client for ZooKeeper.** Two things decide how long the client may trust a lease: when
// exactly the client sent which request, and which answers came from a quorum (see `session/heartbeat.rs`). A general
// client hides both. Rejected: the crate `zookeeper-client`. It reports the end of a session after 7/5 of its timeout,
// keeps requests of callers that gave up and sends them after a reconnect (which creates a node that nobody owns), has
// no time limit for a request, and brings a second reactor thread and, with TLS, a second provider of cryptography.
// Locks need only a small part of the protocol.

mod attempt;
mod bare;
mod caller;
mod cells;
mod claiming;
mod claims;
mod client;
mod config;
mod connection;
mod container;
mod diagnosis;
mod failure;
mod guard;
mod keys;
mod listener;
mod listing;
mod long_queue;
mod permits;
mod queue;
mod record;
mod release;
mod renewal;
mod session;
mod sessions;
mod shared;
mod store;
mod upkeep;
mod version;
mod waiting;
mod wire;

use std::sync::Arc;

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

pub use crate::guard::ZooKeeperGuard;
use crate::{config::ZooKeeperConfig, store::ZooKeeperStore};

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{bare::BareZooKeeper, config::ZooKeeperConfig};
}

const STORE: &str = "ZooKeeper";

/// Lets `Locks::open` open `zookeeper:` and `zookeepers:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["zookeeper", "zookeepers"], capabilities, open };

/// Returns what a ZooKeeper ensemble supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        scope: "one server, or version 3.9.4 or later",
        fence: FenceSource::Issued("the transaction that made the lock's node"),
        expires: true,
        freed_on_death: FreedOnDeath::AfterSession,
        wakes_by: "watch on the one before",
        order: Order::FirstCome("except past a waiter whose session ended"),
        tells_deletion: true,
        shared: true,
        permits: true,
        cells: true,
        tied_to_client: true, // a grant lives as long as the session that has claimed it
        ..Capabilities::new(STORE, "zookeeper://H1,H2,H3/CHROOT")
    }
}

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = ZooKeeperConfig::from_url(opening.url)?;
        let store = ZooKeeperStore::open(&config, &opening.namespace, opening.clock).await?;
        Ok(tls::diagnosed(store, config.tls.as_ref()))
    })
}
