//! Locks in Redis or Valkey, on a single server, behind sentinels or in a cluster.
//!
//! Open `redis://HOST:PORT/DATABASE`, `redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE` or
//! `redis+cluster://NODE,NODE`, and write `rediss` for TLS. For a majority of independent servers, see [`redlock`].
//!
//! By default, these locks are **for efficiency only**. Redis replies before a write has reached a replica or the disk,
//! so a failover or a restart can lose a grant, and would lose a fence counter with it. The store therefore issues no
//! fences, and `Locks::fenced` fails.
//!
//! If your locks protect data, add **`?fence=clock`** to the URL. Each grant then has a
//! [fence from the server's clock](fencepost_core::fence::clock), so even if a failover leaves two holders, a resource
//! that checks fences can reject one of them.
//!
//! # What to expect
//!
//! - *Cost*: a free lock takes one round trip, with `SET NX PX`, and one script releases it. Tasks that ask at the same
//!   moment share these requests. Readers and permits need one script for each operation.
//! - *Several locks*: one script takes all of them or none. In a cluster or with fences, they are taken one by one.
//! - *Order*: waiters are served in order, across processes, unless somebody deletes the lock's record. A waiter is
//!   passed over if its Pub/Sub connection is down at the release, and loses its place after 10 s without a heartbeat.
//!   The lock also passes on if a waiter doesn't confirm its turn within a second, so a paused waiter delays the queue
//!   by that second, and by up to two more until the others notice.
//! - *Wake-up*: a release sends a message on the waiting client's own channel. If the ACL forbids `SUBSCRIBE`,
//!   `PUBLISH` or the channel, waiters poll every 200 ms and the client warns once.
//! - *Losing a lock*: a dead holder's lock is free after its TTL. Its key expires with it, or at most 12 s after the
//!   last heartbeat of a waiter. If a lock is broken, the holder is notified at once, or else finds out at its next
//!   renewal, as it does if the key is deleted.
//! - *Expiry*: only the server's clock counts, so a jump of that clock moves the expiry. If somebody runs `PERSIST` on
//!   a lock, the holder keeps it, and the next renewal or the next client that wants it restores the expiry.
//! - *Connections*: a client has one for commands, and opens one for messages with its first grant or waiter.
//!
//! # Behind sentinels
//!
//! The client asks every sentinel for the master, and uses a server only if that server confirms its role. After a
//! failover, it immediately renews every lease on the new master. Replication is asynchronous, so the new master may
//! never have received a lease, and that lease is lost.
//!
//! # In a cluster
//!
//! All keys of a lock are in one slot, and the client follows that slot when it moves or its master is replaced. It
//! renews leases with one pipeline per master.
//!
//! `docs/stores/redis.md` describes the URL options, the permissions, and how to operate the servers.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::redis` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and
//! can change in any release.

mod batch;
mod capabilities;
mod cells;
mod claiming;
mod claims;
mod client;
mod cluster;
mod config;
mod connection;
mod diagnosis;
mod failure;
mod info;
mod keys;
mod listing;
mod os;
mod permits;
mod record;
pub mod redlock;
mod release;
mod renewal;
mod scripts;
mod sentinel;
mod servers;
mod store;
mod waiting;

use std::sync::Arc;

use fencepost_core::{
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

pub use crate::capabilities::{
    capabilities, cluster_capabilities, fenced_capabilities, fenced_cluster_capabilities, fenced_sentinel_capabilities,
    sentinel_capabilities,
};
use crate::store::RedisStore;

/// For `fencepost bench` and for the tests of other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        cluster::ClusterConfig, config::RedisConfig, redlock::config::RedlockConfig, sentinel::SentinelConfig,
    };
}

/// Lets `Locks::open` open `redis:` and `rediss:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["redis", "rediss"], capabilities, open };

/// Like [`SCHEME`], but for `redis+sentinel:` and `rediss+sentinel:` URLs.
pub const SENTINEL: Scheme =
    Scheme { names: &["redis+sentinel", "rediss+sentinel"], capabilities: sentinel_capabilities, open };

/// Like [`SCHEME`], but for `redis+cluster:` and `rediss+cluster:` URLs.
pub const CLUSTER: Scheme =
    Scheme { names: &["redis+cluster", "rediss+cluster"], capabilities: cluster_capabilities, open };

/// Describes `?fence=clock` in the list of stores. [`SCHEME`], [`SENTINEL`] and [`CLUSTER`] open those URLs too.
pub const FENCED: [Scheme; 3] = [
    Scheme { names: &[], capabilities: fenced_capabilities, open },
    Scheme { names: &[], capabilities: fenced_sentinel_capabilities, open },
    Scheme { names: &[], capabilities: fenced_cluster_capabilities, open },
];

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let (store, policy) = RedisStore::open(opening).await?;
        Ok(tls::diagnosed(store, policy.as_ref()))
    })
}
