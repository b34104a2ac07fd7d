//! The store against a real etcd. The rules that hold for every store are in the conformance suite; these tests are
//! specific to etcd.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

mod batches;
mod detached;
mod diagnosis;
mod faults;
mod full;
mod gate;
mod guarded;
mod holding;
mod kinds;
mod late_sessions;
mod learner;
mod opening;
mod overload;
mod proxy;
mod queue;
mod recipe;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
mod stopped;
mod tls;
mod unclear;

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, LossReason, Patience, Release, Renewal},
    clock::{BootClock, Clock, sleep},
    error::{Error, ErrorKind},
    limits::Ttl,
    owner::Owner,
    store::Store,
};
use fencepost_servers::EtcdCluster;
use steps::*;
use tokio::task::JoinHandle;

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
/// The TTL of a lease that must not end by itself.
const TTL: Duration = Duration::from_secs(30);

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_store(fencepost_etcd::SCHEME, url, clock()).await
}

/// A separate client, as another process would have.
async fn client(cluster: &EtcdCluster) -> Arc<dyn Store> {
    open(&cluster.url()).await.unwrap()
}

/// `root:secret` may do everything. `app:pass` has this permission on the namespace, through the role `locks`.
fn enable_logins(cluster: &EtcdCluster, permission: &str) {
    for step in [
        "user add root:secret",
        "role add root",
        "user grant-role root root",
        "user add app:pass",
        "role add locks",
        &format!("role grant-permission locks --prefix=true {permission} fencepost/"),
        "user grant-role app locks",
        "auth enable",
    ] {
        cluster.etcdctl(&step.split(' ').collect::<Vec<_>>());
    }
}

/// The keys below a prefix, oldest first.
fn keys(cluster: &EtcdCluster, prefix: &str) -> Vec<String> {
    let listed = cluster.etcdctl(&["get", "--prefix", prefix, "--keys-only", "--sort-by", "CREATE"]);
    listed.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Waits until the server has so many watches. Each holder and each waiter has at least one.
async fn await_watches(cluster: &EtcdCluster, count: u32) {
    let watches = || cluster.metric(0, "etcd_debugging_mvcc_watcher_total");
    eventually(SOON * 2, "all watches have begun", async || watches() >= Some(count.into())).await;
}

/// The IDs of all leases, in hexadecimal digits.
fn sessions(cluster: &EtcdCluster) -> Vec<String> {
    let listed = cluster.etcdctl(&["lease", "list"]);
    listed.lines().skip(1).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}
