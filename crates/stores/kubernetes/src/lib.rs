//! Locks and leader election on Kubernetes Lease objects, which you open with `kubernetes://NAMESPACE`.
//!
//! Use this store for leaders and scheduled jobs in a cluster, since it needs no other server. Every write goes to the
//! cluster's own etcd, so it doesn't suit a lock for every request. Each lock is one Lease, and every grant has a
//! fence. The client logs in with the pod's service account or a kubeconfig, so all you have to call is `Locks::open`.
//!
//! `docs/stores/kubernetes.md` has the manifests that grant the permissions, the URL options and the limits.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::kubernetes` shows in its documentation is public API. Hidden items serve Fencepost's own crates,
//! and can change in any release.

mod api;
mod backend;
mod config;
mod connection;
mod diagnosis;
mod failure;
mod keys;
mod kubeconfig;
mod lease;
mod plugin;
mod rivals;
mod session;
mod tls;
mod watch;

use std::sync::Arc;

use fencepost_core::{
    capabilities::Capabilities,
    engine::{self, Backend, Engine},
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
};

#[doc(hidden)] // for the benchmark and the conformance suite
pub use crate::backend::Leases;

/// Lets `Locks::open` open `kubernetes:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["kubernetes"], capabilities, open };

/// Returns what the Kubernetes store supports and guarantees, without connecting to a cluster.
pub fn capabilities() -> Capabilities {
    Capabilities { wakes_by: "a watch of the Lease", ..engine::capabilities(Leases::STORE, "kubernetes://NAMESPACE") }
}

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let clock = opening.clock.clone();
        let leases = Leases::open(opening).await.map_err(|error| error.in_store(Leases::STORE))?;
        Ok(Arc::new(Engine::new(leases, capabilities(), clock)) as Arc<dyn Store>)
    })
}
