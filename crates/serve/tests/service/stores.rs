//! The same service on every store with a server.

use std::{thread, time::Duration};

use fencepost::url::StoreUrl;
use fencepost_postgres::PostgresConfig;
use fencepost_servers::{EtcdCluster, PostgresServer, RedisServer, ZooKeeperServer};
use serde_json::json;

use crate::world::World;

/// Whether a service can renew a lease that an earlier one granted.
#[derive(Clone, Copy, PartialEq)]
enum Successor {
    Renews,
    Waits,
}

#[test]
fn locks_are_handed_over_and_leases_outlive_an_update_on_every_store() {
    thread::scope(|scope| {
        scope.spawn(|| serves(&RedisServer::start().url(), Successor::Renews));
        scope.spawn(|| serves(&EtcdCluster::start(1).url(), Successor::Renews));
        scope.spawn(|| serves(&ZooKeeperServer::start().url(), Successor::Waits));
        scope.spawn(|| {
            let server = PostgresServer::start();
            serves(&with_tables(&server), Successor::Renews);
        });
    });
}

/// The URL of the server, after its tables are made.
pub(crate) fn with_tables(server: &PostgresServer) -> String {
    let url = server.url("postgres");
    let config = PostgresConfig::from_url(StoreUrl::parse(&url).unwrap()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(fencepost_postgres::migrate(&config)).unwrap();
    url
}

fn serves(store: &str, successor: Successor) {
    let mut world = World::on(store);
    // Longer than any session of ZooKeeper: that is no reason for an alarm.
    let mut first = world.listen("POST", "/v1/locks/a/hold?ttl=10m");
    first.expect("held");
    let mut second = world.listen("POST", "/v1/locks/a/hold");
    second.expect("waiting");
    assert_eq!(first.told_within(Duration::from_millis(200)), "", "{store}");
    drop(first);
    second.expect("held");

    let lease = world.post("/v1/locks/b/take", r#"{"ttl": "20s"}"#).json();
    // `break` takes the id from either answer.
    let (busy, listed) = (world.post("/v1/locks/b/take", "").problem(), world.get("/v1/locks/b").json());
    assert_eq!(busy["holder"]["id"].as_str().unwrap(), listed["holders"][0]["id"], "{store}");
    let mine = json!({ "owner": lease["owner"] }).to_string();
    for verb in ["check", "renew"] {
        let answer = world.post(&format!("/v1/locks/b/{verb}"), &mine);
        assert!(answer.json()["remaining_ms"].as_u64() > Some(5000), "{store} {verb}: {answer:?}");
    }
    drop(second);
    let stopped = world.stop();
    world.runtime.block_on(stopped).unwrap();

    let next = World::on(store);
    assert_eq!(next.post("/v1/locks/a/take", "").status, 201, "{store}");
    assert_eq!(next.post("/v1/locks/b/take", "").status, 409, "{store}");
    let renewed = next.post("/v1/locks/b/renew", &mine);
    assert_eq!(renewed.status == 200, successor == Successor::Renews, "{store}: {renewed:?}");
    if successor == Successor::Renews {
        assert!(renewed.json()["remaining_ms"].as_u64() > Some(15_000), "{store}: the TTL of `take`: {renewed:?}");
        assert_eq!(next.post("/v1/locks/b/release", &mine).status, 204, "{store}");
        assert_eq!(next.post("/v1/locks/b/take", "").status, 201, "{store}");
    }
}

/// The client of PostgreSQL believes in a session for 15 s after its last answer.
#[test]
fn a_lease_by_hand_lasts_as_long_as_its_client_renews_it_also_in_a_session() {
    let server = PostgresServer::start();
    let world = World::on(&format!("{}?mode=session", with_tables(&server)));
    let lease = world.post("/v1/locks/a/take", r#"{"ttl": "1m"}"#).json();
    let mine = json!({ "owner": lease["owner"] }).to_string();
    for _ in 0..9 {
        thread::sleep(Duration::from_secs(2));
        let renewed = world.post("/v1/locks/a/renew", &mine);
        assert!(renewed.json()["remaining_ms"].as_u64() > Some(5000), "{renewed:?}");
        assert_eq!(world.post("/v1/locks/a/take", "").status, 409);
    }
    assert_eq!(world.post("/v1/locks/a/release", &mine).status, 204);
}
