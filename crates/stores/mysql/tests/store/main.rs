//! The store against real MariaDB servers. The rules that hold for every store are in the conformance suite; here is
//! what is MySQL's own.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

/// Makes a test for MariaDB and one for MySQL from a function that takes a [`Start`].
macro_rules! on_both_servers {
    ($test:ident) => {
        on_both_servers!($test, "needs MySQL");
    };
    ($test:ident, $label_for_mysql:literal) => {
        mod $test {
            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "needs MariaDB"]
            async fn mariadb() {
                super::$test(super::MysqlServer::start_with).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = $label_for_mysql]
            async fn mysql() {
                super::$test(super::MysqlServer::start_oracle).await;
            }
        }
    };
}

mod access;
mod batches;
mod cleanup;
mod connections;
mod diagnosis;
mod distance;
mod failover;
mod fenced;
mod many_holders;
mod migrating;
mod prepared;
mod primaries;
mod proxies;
mod queues;
mod relay;
mod rows;
mod servers;
mod sessions;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
#[path = "../../../postgres/tests/store/stories.rs"]
mod stories;
mod strict;
mod wake_ups;

use fencepost_core::clock::Clock;
use fencepost_core::store::Store;
use std::{sync::Arc, time::Duration};

use fencepost_core::{error::Error, name::Namespace};
use fencepost_servers::MysqlServer;
use steps::*;

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
/// Starts a server with these settings.
type Start = fn(&[&str]) -> MysqlServer;

const TTL: Duration = Duration::from_secs(60);

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_on(url, clock()).await
}

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    open_store(fencepost_mysql::SCHEME, url, clock).await
}

async fn client(server: &MysqlServer) -> Arc<dyn Store> {
    open(&server.url()).await.unwrap()
}

/// One of the server's counters.
fn status(server: &MysqlServer, counter: &str) -> u64 {
    server.sql(&format!("SHOW GLOBAL STATUS LIKE '{counter}'"))[0].split('\t').nth(1).unwrap().parse().unwrap()
}
