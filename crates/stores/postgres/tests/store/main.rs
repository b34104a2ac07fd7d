//! The store against real PostgreSQL servers. The rules that hold for every store are in the conformance suite. These
//! tests cover what is specific to PostgreSQL.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too

mod batches;
mod cells;
mod cleanup;
mod connections;
mod crowded_holders;
mod dead_holders;
mod deposed;
mod diagnosis;
mod failover;
mod faults;
mod fenced;
mod flushes;
mod growth;
mod guest;
mod holding;
mod hot_locks;
mod managed;
mod opening;
mod pgpool;
mod planted;
mod pooler;
mod pruning;
mod restored;
mod roll_calls;
mod rows;
mod schemas;
mod session;
mod several;
mod several_waiting;
#[path = "../../../../testing/conformance/src/steps/bare.rs"]
mod steps;
mod stories;
mod stray_replies;
mod strict;
mod through_sqlx;
mod tls;
mod transactions;
mod uncollected;
mod usual_turn;
mod wake_ups;

use fencepost_core::clock::Clock;
use std::{sync::Arc, time::Duration};

use fencepost_core::{error::Error, name::Namespace, pruning::Pruning, store::Store, url::StoreUrl};
use fencepost_servers::PostgresServer;
use steps::*;

/// Longer than any hand-over on a loaded machine.
const SOON: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(60);

async fn migrate(url: &str) -> Result<fencepost_postgres::Migrated, Error> {
    fencepost_postgres::migrate_url(StoreUrl::parse(url)?).await
}

/// A server whose database `postgres` has the tables.
async fn migrated(settings: &[&str]) -> PostgresServer {
    let server = PostgresServer::start_with(settings);
    migrate(&server.url("postgres")).await.unwrap();
    server
}

async fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_on(url, clock()).await
}

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    open_store(fencepost_postgres::SCHEME, url, clock).await
}

async fn client(server: &PostgresServer) -> Arc<dyn Store> {
    open(&server.url("postgres")).await.unwrap()
}

/// Prunes whatever has been unused for `age`, and returns how many rows that removed.
async fn pruned(store: &Arc<impl Store + ?Sized>, age: Duration) -> u64 {
    let pruning = Pruning::new(age);
    store.prune(&pruning).await.unwrap();
    pruning.progress().locks + pruning.progress().cells
}

/// Waits until each waiter has announced its channel. A count of the listeners would include holders, which start to
/// listen after 300 ms.
fn until_waiters_listen(server: &PostgresServer) {
    server.wait_for("SELECT count(*) > 0 AND count(*) = count(client) FROM fencepost.claims WHERE NOT holds");
}

/// Adds the role `app`, which may not take the advisory lock of a listener. Returns its URL.
fn role_that_cannot_listen(server: &PostgresServer) -> String {
    server.sql(
        "postgres",
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA fencepost TO app; GRANT ALL ON ALL TABLES IN SCHEMA fencepost TO app; \
         REVOKE EXECUTE ON FUNCTION pg_try_advisory_lock(integer, integer) FROM PUBLIC",
    );
    format!("postgres://app@{}/postgres", server.address())
}

/// A connection that is not the store's.
async fn connected(url: &str) -> tokio_postgres::Client {
    let (client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}
