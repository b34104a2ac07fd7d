//! Redlock with `?fence=clock`: each grant has a fence from the servers' clocks.

use std::sync::atomic::Ordering::Relaxed;

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource},
    layer::StoreLayer,
    purpose::{Correctness, TypedStore},
    store::Store,
};

use super::store::{RedlockStore, capabilities};
use crate::fenced::SCOPE;

/// A [`RedlockStore`] whose grants have fences, so that its locks can protect data.
///
/// Get one from [`RedlockStore::with_clock_fences`]. A failure can still leave two holders, so the resource has to
/// check the fence of every write. The fences come from [the clock](fencepost_core::fence::clock), and if a server's
/// clock is wrong, the resource may reject a rightful holder for a while, but no data is damaged.
#[derive(Debug)]
pub struct FencedRedlockStore(RedlockStore);

impl RedlockStore {
    /// Adds fences from the servers' clocks, as `?fence=clock` in a URL does. Use it if your locks protect data.
    pub fn with_clock_fences(mut self) -> FencedRedlockStore {
        self.client.nodes.iter().for_each(|node| node.client.fenced.store(true, Relaxed));
        self.capabilities = fenced_capabilities();
        FencedRedlockStore(self)
    }
}

impl StoreLayer for FencedRedlockStore {
    fn inner(&self) -> &dyn Store {
        &self.0
    }
}

impl TypedStore for FencedRedlockStore {
    type Serves = Correctness;
}

/// Like [`capabilities`], but with `?fence=clock`.
pub fn fenced_capabilities() -> Capabilities {
    Capabilities {
        url: "redlock://HOST1,HOST2,HOST3,…?fence=clock",
        class: Class::Correctness,
        scope: SCOPE,
        fence: FenceSource::Issued("the servers' clocks"),
        ..capabilities()
    }
}
