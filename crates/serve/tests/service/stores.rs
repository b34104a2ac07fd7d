//! The same service on every store with a server.

use std::{thread, time::Duration};

use fencepost::{LockName, claim::SERVICE_KEEPS_LABEL, url::StoreUrl};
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
#[ignore = "needs Redis, PostgreSQL, ZooKeeper, etcd"]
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(fencepost_postgres::migrate_url(StoreUrl::parse(&url).unwrap())).unwrap();
    url
}

#[test]
#[ignore = "needs Redis, PostgreSQL"]
fn a_lock_is_broken_by_the_id_in_busy_during_a_move() {
    let directory = tempfile::tempdir().unwrap();
    let redis = RedisServer::start();
    let postgres = PostgresServer::start();
    let directory = format!("file:{}", directory.path().display());
    for (old, new) in [(directory.clone(), redis.url()), (with_tables(&postgres), directory)] {
        let store = format!("{old}?moving_to={new}");
        breaks_by_the_id_in_busy(&World::on(&store), &store, "");
    }
}

fn breaks_by_the_id_in_busy(world: &World, store: &str, how: &str) {
    assert_eq!(world.post("/v1/locks/seen/take", how).status, 201, "{store}");
    let busy = world.post("/v1/locks/seen/take", how).problem();
    let answer = world.post("/v1/locks/seen/break", &json!({ "if_holders": [busy["holder"]["id"]] }).to_string());
    assert_eq!(answer.json()["broken"], true, "{store} {how}: {answer:?}");
}

fn elects_without_a_stream(world: &World, store: &str) {
    let grant = world.post("/v1/elections/e/campaign", "").json();
    let office = json!({ "owner": grant["owner"], "term": grant["term"], "word": "me" }).to_string();
    assert_eq!(world.post("/v1/elections/e/renew", &office).status, 200, "{store}");
    assert_eq!(world.get("/v1/elections/e").json()["leader"]["term"], grant["term"], "{store}");
    assert_eq!(world.post("/v1/elections/e/resign", &office).status, 204, "{store}");
    assert_eq!(world.post("/v1/elections/e/campaign", "").status, 201, "{store}");
}

fn serves(store: &str, successor: Successor) {
    let mut world = World::on(store);
    // Longer than any session of ZooKeeper: that is no reason for an alarm.
    let mut first = world.listen("POST", "/v1/locks/a/hold?ttl=10m");
    first.expect("held");
    let mut second = world.listen("POST", "/v1/locks/a/hold");
    second.expect("waiting");
    assert_eq!(first.line_within(Duration::from_millis(200)), "", "{store}");
    drop(first);
    second.expect("held");

    elects_without_a_stream(&world, store);
    assert_eq!(world.post("/v1/once/k/begin", "").status, 201, "{store}");
    let work = world.runtime.block_on(world.locks.store().inspect(Some(&LockName::new("once/k").unwrap()))).unwrap();
    let is_kept = work[0].holders[0].claimant.label(SERVICE_KEEPS_LABEL).is_some();
    assert_eq!(is_kept, successor == Successor::Waits, "{store}");
    breaks_by_the_id_in_busy(&world, store, "");
    breaks_by_the_id_in_busy(&world, store, r#"{"permits": 1, "of": 1}"#);

    let lease = world.post("/v1/locks/b/take", r#"{"ttl": "20s"}"#).json();
    let mine = json!({ "owner": lease["owner"] }).to_string();
    for operation in ["check", "renew"] {
        let answer = world.post(&format!("/v1/locks/b/{operation}"), &mine);
        assert!(answer.json()["remaining_ms"].as_u64() > Some(5000), "{store} {operation}: {answer:?}");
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
#[ignore = "needs PostgreSQL"]
fn a_detached_lease_lasts_as_long_as_its_client_renews_it_also_in_a_session() {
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
