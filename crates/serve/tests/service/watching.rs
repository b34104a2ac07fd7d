//! What the service shows of locks and of itself.

use std::{
    thread,
    time::{Duration, Instant},
};

use fencepost_servers::{EtcdCluster, RedisServer};
use serde_json::json;

use crate::world::{World, eventually};

#[test]
fn a_list_and_a_stream_of_changes_show_holders_and_waiters_and_no_owner_value() {
    let world = World::new();
    let mut before = world.listen("GET", "/v1/events");
    assert_eq!(before.expect("snapshot")["locks"].as_array().unwrap().len(), 0);
    let mut holder = world.listen("POST", "/v1/locks/%EC%9D%B4%EB%A6%84/hold?client=%3Cb%3E");
    let owner = holder.expect("held")["owner"].as_str().unwrap().to_owned();
    let change = before.expect("change");
    assert_eq!((&change["event"], &change["name"]), (&"held".into(), &"이름".into()));
    assert_eq!(change["who"]["labels"]["client"], "<b>");
    let listed = world.get("/v1/locks");
    assert_eq!(listed.json()[0]["holders"][0]["fence"], 1);
    assert!(!listed.body.contains(&owner) && !change.to_string().contains(&owner));
    drop(holder);
    assert_eq!(before.expect("change")["event"], "freed");
    let mut after = world.listen("GET", "/v1/events");
    assert_eq!(after.expect("snapshot")["events"].as_array().unwrap().len(), 2);
}

#[test]
#[ignore = "needs Redis"]
fn changes_are_reported_right_after_an_outage() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let mut watcher = world.listen("GET", "/v1/events");
    watcher.expect("snapshot");
    server.freeze();
    thread::sleep(Duration::from_secs(3));
    server.thaw();
    eventually(|| world.post("/v1/locks/a/take", "").status == 201);
    let taken = Instant::now();
    watcher.expect("change");
    assert!(taken.elapsed() < Duration::from_secs(8), "{:?}", taken.elapsed());
}

#[test]
fn a_lock_from_before_the_start_of_the_service_is_no_change() {
    let first = World::on("memory:held-before-the-start");
    assert_eq!(first.post("/v1/locks/a/take", "").status, 201);
    let snapshot = World::on("memory:held-before-the-start").listen("GET", "/v1/events").expect("snapshot");
    assert_eq!((&snapshot["locks"][0]["name"], &snapshot["events"]), (&json!("a"), &json!([])));
}

#[test]
#[ignore = "needs Redis"]
fn the_message_about_an_outage_names_no_internal_cell() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    server.kill();
    let problem = world.get("/v1/jobs").problem();
    assert_eq!(problem["type"], "/problems/unavailable");
    assert!(!problem["detail"].as_str().unwrap().contains("jobs/all"), "{problem}");
}

/// After five failures, the pause is 8 s.
#[test]
#[ignore = "needs Redis"]
fn the_end_of_an_outage_ends_the_pause_after_failed_listings() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let mut watcher = world.listen("GET", "/v1/events");
    watcher.expect("snapshot");
    server.cli(&["ACL", "SETUSER", "default", "-@all", "+acl"]);
    thread::sleep(Duration::from_secs(9));
    server.cli(&["ACL", "SETUSER", "default", "+@all"]);
    assert_eq!(world.post("/v1/locks/a/take", "").status, 201);
    let taken = Instant::now();
    watcher.expect("change");
    assert!(taken.elapsed() < Duration::from_secs(5), "{:?}", taken.elapsed());
}

#[test]
fn probes_and_metrics_answer() {
    let world = World::new();
    assert_eq!(world.get("/healthz").body, "ok\n");
    assert_eq!(world.get("/readyz").status, 200);
    assert_eq!(world.post("/v1/locks/a/take", "").status, 201);
    eventually(|| world.get("/metrics").body.contains("fencepost_acquired_total{store=\"directory\"}"));
    let description = world.get("/openapi.json").json();
    assert!(description["paths"]["/v1/locks/{name}/hold"]["post"].is_object(), "{description}");
    assert!(description["components"]["schemas"]["Span"]["pattern"].is_string(), "{description}");
}

#[test]
fn a_lock_is_broken_only_for_the_holder_that_was_seen() {
    let world = World::new();
    let mut holder = world.listen("POST", "/v1/locks/a/hold");
    let fence = holder.expect("held")["fence"].as_u64().unwrap();
    let other = world.post("/v1/locks/a/break", &format!(r#"{{"if_fence": {}}}"#, fence + 1));
    assert_eq!(other.status, 409, "{other:?}");
    assert_eq!(world.post("/v1/locks/a/break", &format!(r#"{{"if_fence": {fence}}}"#)).json()["broken"], true);
    holder.expect("lost");
    assert_eq!(world.post("/v1/locks/a/break", "").json()["broken"], false);
}

/// Redis issues no fences, so the holder is named in another way.
#[test]
#[ignore = "needs Redis"]
fn without_fences_too_a_lock_is_broken_only_for_the_holder_that_was_seen() {
    let server = RedisServer::start();
    for (store, mode) in [(server.url(), ""), (server.url(), "&shared=true"), ("memory:readers".into(), "&shared=true")]
    {
        let world = World::on(&store);
        let seen = || json!({ "if_holders": [world.get("/v1/locks/a").json()["holders"][0]["id"]] }).to_string();
        let hold = || world.listen("POST", &format!("/v1/locks/a/hold?ttl=1s{mode}"));
        let mut first = hold();
        first.expect("held");
        let before = seen();
        drop(first);
        eventually(|| world.get("/v1/locks/a").json()["holders"].as_array().unwrap().is_empty());
        let mut second = hold();
        second.expect("held");
        assert_eq!(world.post("/v1/locks/a/break", &before).problem()["type"], "/problems/busy");
        assert_eq!(world.post("/v1/locks/a/break", &seen()).json()["broken"], true, "{store}{mode}");
        second.expect("lost");
    }
}

/// Each look at the store lists all its locks.
#[test]
#[ignore = "needs Redis"]
fn clients_that_come_and_go_do_not_let_the_service_look_more_often() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let looks = || server.calls("scan");
    world.listen("GET", "/v1/events").expect("snapshot");
    eventually(|| looks() > 0);
    let before = looks();
    let began = Instant::now();
    for _ in 0..50 {
        world.listen("GET", "/v1/events").expect("snapshot");
        thread::sleep(Duration::from_millis(10));
    }
    let most = 2 + u32::try_from(began.elapsed().as_millis() / 500).unwrap();
    assert!(looks() - before <= most, "{} looks, {most} would do", looks() - before);
}

/// The service releases the permit by its owner token, and etcd reports no loss to the client that does so.
#[test]
#[ignore = "needs etcd"]
fn l4_a_stream_hears_at_once_that_its_own_service_has_broken_its_permit() {
    let cluster = EtcdCluster::start(1);
    let world = World::on(&cluster.url());
    let mut holder = world.listen("POST", "/v1/locks/a/hold?ttl=60s&permits=1&of=2");
    holder.expect("held");
    let seen = json!({ "if_holders": [world.get("/v1/locks/a").json()["holders"][0]["id"]] });
    assert_eq!(world.post("/v1/locks/a/break", &seen.to_string()).json()["broken"], true);
    assert_eq!(holder.line_within(Duration::from_secs(5)).trim(), "event: lost");
}

/// While nobody watches, the service looks only every five seconds.
#[test]
#[ignore = "timed"]
fn the_first_snapshot_is_not_older_than_a_second() {
    let world = World::new();
    thread::sleep(Duration::from_millis(200));
    assert_eq!(world.post("/v1/locks/a/take", "").status, 201);
    thread::sleep(Duration::from_millis(1_100));
    assert_eq!(world.listen("GET", "/v1/events").expect("snapshot")["locks"][0]["name"], "a");
}

#[test]
#[ignore = "needs Redis"]
fn c4_a_client_learns_that_the_service_may_not_list_the_locks() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let mut watcher = world.listen("GET", "/v1/events");
    watcher.expect("snapshot");
    server.cli(&["ACL", "SETUSER", "default", "-scan"]);
    eventually(|| server.cli(&["ACL", "LOG"]).contains("scan"));
    thread::sleep(Duration::from_millis(200)); // the refusal is on its way
    assert!(world.get("/v1/events").problem()["detail"].as_str().unwrap().contains("scan"));
}

/// A service that polls for nobody does so every five seconds.
#[test]
#[ignore = "needs Redis"]
fn a_large_store_is_listed_only_while_somebody_watches() {
    let server = RedisServer::start();
    let holder = World::set_up(Some(&server.url()), |config| config.remembers_changes = false);
    let take = |number| holder.locks.lock(format!("held/{number}")).ttl(Duration::from_secs(600)).attempt();
    let _leases = holder.runtime.block_on(futures_util::future::try_join_all((0..1001).map(take))).unwrap();
    assert_eq!(server.calls("scan"), 0);
    let world = World::on(&server.url());
    thread::sleep(Duration::from_secs(3));
    let at_the_start = server.calls("scan");
    thread::sleep(Duration::from_secs(8));
    assert_eq!(server.calls("scan"), at_the_start);
    assert_eq!(world.listen("GET", "/v1/events").expect("snapshot")["locks"].as_array().unwrap().len(), 1001);
}

#[test]
#[ignore = "needs Redis"]
fn after_a_failed_listing_the_service_backs_off_however_often_pages_reconnect() {
    let server = RedisServer::start();
    server.cli(&["ACL", "SETUSER", "default", "-scan"]);
    let began = Instant::now();
    let world = World::on(&server.url());
    while began.elapsed() < Duration::from_secs(4) {
        assert!(world.get("/v1/events").problem()["detail"].as_str().unwrap().contains("scan"));
        thread::sleep(Duration::from_millis(100));
    }
    let statistics = server.cli(&["INFO", "commandstats"]);
    let scans = statistics.split("cmdstat_scan:").nth(1).unwrap().split("rejected_calls=").nth(1).unwrap();
    let refused: u32 = scans.split(',').next().unwrap().parse().unwrap();
    // The listings begin after 0, 0.5, 1.5, 3.5 and 7.5 s, and then one each 8 to 10 s.
    assert!(u64::from(refused) <= 4 + began.elapsed().as_secs() / 7, "{refused} listings");
    server.cli(&["ACL", "SETUSER", "default", "+scan"]);
    eventually(|| world.try_to_listen("GET", "/v1/events").is_ok());
}
