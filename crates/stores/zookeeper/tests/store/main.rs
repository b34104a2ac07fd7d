//! The store against real ZooKeeper servers. The rules that hold for every store are in the conformance suite; these
//! tests are specific to ZooKeeper.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

mod cells;
mod crowds;
mod curator;
mod diagnosis;
mod ensemble;
mod kinds;
mod moments;
mod numbers;
mod opening;
mod permissions;
mod queue;
mod restoring;
mod sessions;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
mod tap;
mod tls;
mod unusual;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Holding, LossReason, Patience},
    clock::{BootClock, Clock},
    error::Error,
    limits::Ttl,
    name::Namespace,
    owner::Owner,
    scheme::Opening,
    store::Store,
    url::StoreUrl,
};
use fencepost_servers::{Admin, Network, ZooKeeperServer};
use steps::*;

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(60);

/// A chroot of its own in a shared server.
struct Place {
    server: Arc<ZooKeeperServer>,
    admin: Admin,
    chroot: String,
}

impl Place {
    fn new() -> Self {
        static PLACES: AtomicU32 = AtomicU32::new(0);
        let server = ZooKeeperServer::shared();
        let admin = server.admin();
        let chroot = format!("/place-{}", PLACES.fetch_add(1, Relaxed));
        admin.create(&chroot, b"").unwrap();
        Self { server, admin, chroot }
    }

    fn url(&self) -> String {
        format!("{}{}", self.server.url(), self.chroot)
    }

    /// A client with a long connect timeout, for a server on a busy machine.
    async fn store(&self) -> Arc<dyn Store> {
        open(&format!("{}?connect_timeout=20s", self.url())).await.unwrap()
    }

    async fn network(&self) -> (Network, String) {
        let network = Network::before(self.server.address()).await.unwrap();
        let url = format!("zookeeper://{}{}", network.address, self.chroot);
        (network, url)
    }

    /// The container of a lock whose name needs no encoding.
    fn lock(&self, name: &str) -> String {
        format!("{}/tests/{name}", self.chroot)
    }

    fn nodes(&self, name: &str) -> Vec<String> {
        self.admin.sync();
        self.admin.children(&self.lock(name))
    }
}

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_on(url, BootClock::shared()).await
}

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    let opening = Opening { url: StoreUrl::parse(url)?, namespace: Namespace::new("tests").unwrap(), clock };
    (fencepost_zookeeper::SCHEME.open)(opening).await
}

fn claim_of(lock: &str, ttl: Duration, owner: Owner) -> Arc<Claim> {
    let holding = Holding::exclusive(name(lock), owner);
    Arc::new(Claim { holding, ttl: Ttl::new(ttl).unwrap(), claimant: Arc::new(Claimant::here()) })
}

/// The number of requests that an unshared server has received.
async fn received(server: &ZooKeeperServer) -> f64 {
    let mut figure = None;
    eventually(SOON * 4, "the server tells", async || {
        figure = server.figure("zk_packets_received");
        figure.is_some()
    })
    .await;
    figure.unwrap()
}
