//! Redis with `?fence=clock`: each grant has a fence from the server's clock. `scripts/fence.lua` issues it.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource},
    layer::StoreLayer,
    purpose::{Correctness, TypedStore},
    store::Store,
};

use crate::{
    servers::Servers,
    store::{RedisStore, capabilities, cluster_capabilities, sentinel_capabilities},
};

/// The condition under which locks with clock fences are safe for correctness.
pub(crate) const SCOPE: &str = "if the resource checks fences; a wrong clock costs waiting, not safety";

/// A [`RedisStore`] whose grants have fences, so that its locks can protect data.
///
/// Get one from [`RedisStore::with_clock_fences`]. A failure can still leave two holders, so the resource has to check
/// the fence of every write. The fences come from [the clock](fencepost_core::fence::clock), and if a server's clock is
/// wrong, the resource may reject a rightful holder for a while, but no data is damaged.
#[derive(Debug)]
pub struct FencedRedisStore(RedisStore);

impl RedisStore {
    /// Makes the store issue a fence from the server's clock with every grant, as `?fence=clock` in a URL does. Use it
    /// if your locks protect data. Taking a free lock still costs only one round trip.
    pub fn with_clock_fences(mut self) -> FencedRedisStore {
        self.client.fenced.store(true, Relaxed);
        self.capabilities = match self.client.servers {
            Servers::One { sentinels: None, .. } => fenced_capabilities(),
            Servers::One { sentinels: Some(_), .. } => fenced_sentinel_capabilities(),
            Servers::Cluster { .. } => fenced_cluster_capabilities(),
        };
        FencedRedisStore(self)
    }
}

impl StoreLayer for FencedRedisStore {
    fn inner(&self) -> &dyn Store {
        &self.0
    }
}

impl TypedStore for FencedRedisStore {
    type Serves = Correctness;
}

/// The store that the URL asks for.
pub(crate) fn choose(store: RedisStore, fenced: bool) -> Arc<dyn Store> {
    if fenced { Arc::new(store.with_clock_fences()) } else { Arc::new(store) }
}

fn fenced(plain: Capabilities, url: &'static str) -> Capabilities {
    Capabilities {
        url,
        class: Class::Correctness,
        scope: SCOPE,
        fence: FenceSource::Issued("the server's clock"),
        several: false,
        ..plain
    }
}

/// Like [`capabilities`], but with `?fence=clock`.
pub fn fenced_capabilities() -> Capabilities {
    fenced(capabilities(), "redis://HOST:PORT?fence=clock")
}

/// Like [`sentinel_capabilities`], but with `?fence=clock`.
pub fn fenced_sentinel_capabilities() -> Capabilities {
    fenced(sentinel_capabilities(), "redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE?fence=clock")
}

/// Like [`cluster_capabilities`], but with `?fence=clock`.
pub fn fenced_cluster_capabilities() -> Capabilities {
    fenced(cluster_capabilities(), "redis+cluster://NODE,NODE?fence=clock")
}
