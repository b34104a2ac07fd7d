//! Locks in an etcd cluster, which you open with `etcd://HOST:PORT,HOST:PORT,…`, or `etcds://` for TLS.
//!
//! This store is safe **for correctness**, because etcd replies only once a majority has logged a grant, so the grant
//! survives a failover. Its fence is the revision that created the holder's key. If the protected data is in the same
//! cluster, an [`EtcdGuard`] makes your transaction succeed only while you hold the lock.
//!
//! # What to expect
//!
//! - *Cost*: once the session is open, one transaction takes a free lock and one delete releases it, and tasks that ask
//!   at the same moment share a transaction. A reader costs the same, and a permit one more request if others hold
//!   some. One transaction also takes up to 100 locks together if all are free.
//! - *Sessions*: a client attaches all its locks with the same TTL to one etcd lease. etcd counts TTLs in whole
//!   seconds, with a minimum of 1.5 times its election timeout, so you may get another TTL than you asked for.
//! - *Order*: waiters are served in order, across processes, but one is passed over if it doesn't react within 3 s.
//! - *Wake-up*: each waiter watches the claim that it waits for, so a release wakes only the next writer or the next
//!   readers. A lost message delays them by 10 s. In a long queue, a waiter can also wake before its turn.
//! - *Losing a lock*: a dead holder's lock and a dead waiter's place are free when the session ends, up to a second
//!   after the TTL. If a lock is broken, its key deleted or its etcd lease revoked, a watch tells the holder at once.
//!   That watch starts 50 to 100 ms after the grant, and includes all events since the grant.
//! - *Other programs' keys* under a lock's prefix have no effect, unless the URL has `recipe=etcd`.
//! - *Expiry*: only the time that passes on the leader counts, not the time of day. A new leader gives every lease its
//!   whole TTL again, unless lease checkpoints are on.
//! - *Connections*: a client connects to one member, and tries the next if that fails or has no leader.
//!
//! `docs/stores/etcd.md` describes the URL options, the permissions, and how to operate the cluster.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::etcd` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and
//! can change in any release.

mod api;
mod attempt;
mod bare;
mod batch;
mod cells;
mod claiming;
mod claims;
mod client;
mod config;
mod connection;
mod detaching;
mod diagnosis;
mod exclusive;
mod failure;
mod guard;
mod key_pool;
mod keys;
mod known_keys;
mod listener;
mod listing;
mod long_queue;
mod lookup;
mod permits;
mod place;
mod queue;
mod record;
mod release;
mod renewal;
mod session;
mod sessions;
mod several;
mod shared;
mod shared_reads;
mod store;
mod waiting;

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

pub use crate::guard::EtcdGuard;
use crate::{
    config::{EtcdConfig, Recipe},
    store::EtcdStore,
};

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{bare::BareEtcd, config::EtcdConfig};
}

const STORE: &str = "etcd";

/// Lets `Locks::open` open `etcd:` and `etcds:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["etcd", "etcds"], capabilities, open };

/// Returns what an etcd cluster supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        fence: FenceSource::Issued("the create revision of the holder's key"),
        expires: true,
        freed_on_death: FreedOnDeath::AfterSession,
        wakes_by: "watch on the one before",
        order: Order::FirstCome(""),
        tells_deletion: true,
        shared: true,
        permits: true,
        several: true,
        cells: true,
        precision: Duration::from_secs(1), // etcd returns whole seconds, and rounds up
        ..Capabilities::new(STORE, "etcd://HOST:PORT")
    }
}

/// etcd's own clients know locks for one holder and nothing else.
fn capabilities_of(recipe: Recipe) -> Capabilities {
    let all = recipe == Recipe::Fencepost;
    Capabilities { shared: all, permits: all, several: all, ..capabilities() }
}

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let config = EtcdConfig::from_url(opening.url)?;
        let store = EtcdStore::open(&config, &opening.namespace, opening.clock).await?;
        Ok(tls::diagnosed(store, config.tls.as_ref()))
    })
}
