//! Locks in S3 or Azure Blob Storage, which you open with `s3://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
//!
//! Use this store for jobs, deployments and leaders if you have no server of your own. Waiters poll and every request
//! costs money, so it doesn't suit a lock for every order. A lock is one object that clients change with conditional
//! writes, and every grant has a fence, so it is safe **for correctness** within one region.
//!
//! If the data that you protect is itself an object, a [`Bucket`] lets it reject stale writes.
//!
//! `docs/stores/s3.md` describes the URL options, the permissions and the costs.
//!
//! # What is public API
//!
//! Open this store with `Locks::open`, and configure it by its URL and `Locks::builder`. Only what
//! `fencepost::stores::s3` shows in its documentation is public API. Hidden items serve Fencepost's own crates, and can
//! change in any release.

mod backend;
mod bucket;
mod client;
mod config;
mod connection;
mod credentials;
mod diagnosis;
mod failure;
mod identity;
mod keys;
mod login;
mod probe;
mod profile;
mod service;
mod transport;

use std::sync::Arc;

use fencepost_core::{
    capabilities::{Capabilities, Order},
    engine::{self, Engine},
    error::Error,
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    tls,
};

pub use crate::bucket::Bucket;
use crate::{backend::ObjectBackend, config::Config, service::Service};

/// Lets `Locks::open` open `s3:` URLs. The `fencepost` crate registers it for you.
pub const SCHEME: Scheme = Scheme { names: &["s3"], capabilities: || capabilities(Service::S3), open };

/// Like [`SCHEME`], but for the `az:` URLs of Azure Blob Storage.
pub const AZURE: Scheme = Scheme { names: &["az"], capabilities: || capabilities(Service::Azure), open };

fn capabilities(service: Service) -> Capabilities {
    Capabilities {
        scope: "one region",
        order: Order::FirstCome("except past a waiter that does not confirm its turn in time"),
        ..engine::capabilities(service.name(), service.url())
    }
}

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let mut config = Config::from_url(opening.url)?;
        config.prefix += &keys::namespace(&opening.namespace);
        let bucket = Bucket::connect(config.clone(), opening.clock.clone()).await?;
        let engine = Engine::new(ObjectBackend { bucket }, capabilities(config.service), opening.clock);
        Ok(tls::diagnosed(engine, config.tls.as_ref()))
    })
}
