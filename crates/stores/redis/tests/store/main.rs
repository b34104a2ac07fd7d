//! The store against a real Redis server. The rules that hold for every store are in the conformance suite. These
//! tests cover what is specific to Redis.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

mod batches;
mod cluster;
mod diagnosis;
mod documented_permissions;
mod faults;
mod fences;
mod full;
mod holding;
mod hot_locks;
mod idle;
mod newer_servers;
mod opening;
mod permissions;
mod queue;
mod redlock;
mod sentinel;
mod sharded;
mod silent_master;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
mod stray_replies;
mod tls;
mod warnings;

use fencepost_core::clock::Clock;
use fencepost_core::store::Store;
use std::{sync::Arc, time::Duration};

use fencepost_core::error::Error;
use fencepost_servers::{RedisServer, free_address};
use steps::{eventually as eventually_async, *};

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(30);

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_on(url, clock()).await
}

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    open_store(fencepost_redis::SCHEME, url, clock).await
}

/// A client of its own, as another process would have.
async fn client(server: &RedisServer) -> Arc<dyn Store> {
    open(&server.url()).await.unwrap()
}

async fn eventually(limit: Duration, what: &str, mut happened: impl FnMut() -> bool) {
    eventually_async(limit, what, async || happened()).await;
}

/// Keeps a server with a short `lua-time-limit` in a script.
async fn make_busy(server: &fencepost_servers::RedisServer) -> std::net::TcpStream {
    let mut script = std::net::TcpStream::connect(server.address()).unwrap();
    std::io::Write::write_all(&mut script, b"EVAL \"while true do end\" 0\r\n").unwrap();
    eventually(SOON, "it is busy", || server.cli(&["PING"]).contains("BUSY")).await;
    script
}

/// A node that belongs to no cluster yet. Its default bus port could be another test's.
fn cluster_node() -> RedisServer {
    RedisServer::start_with(&["--cluster-enabled", "yes", "--cluster-port", &free_address().port().to_string()])
}
