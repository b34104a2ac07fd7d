//! Elections over HTTP.

use std::{
    io::{self, Write},
    net::TcpStream,
    sync::Arc,
    time::{Duration, Instant},
};

use fencepost::{
    LockName, Locks, Ttl,
    claim::{Claim, Claimant, Holding, Patience},
    lock::Owner,
};
use fencepost_serve::LeaderPage;
use fencepost_servers::{RedisServer, eventually};
use serde_json::{Value, json};

use crate::world::World;

#[test]
fn one_client_leads_and_everybody_can_ask_who() {
    let world = World::new();
    assert_eq!(world.get("/v1/elections/scheduler/leader").problem()["type"], "/problems/no-leader");
    let mut watcher = world.listen("GET", "/v1/elections/scheduler/events");
    assert!(watcher.expect("leader")["leader"].is_null());
    let mut first = world.listen("POST", "/v1/elections/scheduler/lead?word=10.0.0.5%3A8080");
    let held = first.expect("held");
    assert_eq!(held["term"], held["fence"]);
    assert_eq!(watcher.expect("leader")["leader"]["word"], "10.0.0.5:8080");
    let mut second = world.listen("POST", "/v1/elections/scheduler/lead?word=10.0.0.6%3A8080");
    second.expect("waiting");

    assert_eq!(world.get("/v1/elections/scheduler/leader").body, "10.0.0.5:8080");
    assert_eq!(world.get("/v1/elections/scheduler/leader?word=10.0.0.5%3A8080").status, 200);
    let other = world.get("/v1/elections/scheduler/leader?word=10.0.0.6%3A8080");
    assert_eq!(other.status, 503);
    assert!(other.problem()["detail"].as_str().unwrap().contains("10.0.0.5:8080"));

    drop(first);
    assert!(second.expect("held")["term"].as_u64() > held["term"].as_u64());
    assert_eq!(world.get("/v1/elections/scheduler").json()["leader"]["word"], "10.0.0.6:8080");
}

#[test]
#[ignore = "needs Redis"]
fn a_load_balancer_gets_an_answer_while_the_store_hangs() {
    let store = RedisServer::start();
    let world = World::on(&store.url());
    store.freeze();
    let asked = Instant::now();
    let answer = world.get("/v1/elections/scheduler/leader");
    store.thaw();
    assert_eq!(answer.problem()["type"], "/problems/unavailable");
    assert!(asked.elapsed() < Duration::from_secs(4), "{:?}", asked.elapsed());
}

#[test]
#[ignore = "needs Redis"]
fn a_follower_that_reconnects_after_an_outage_gets_the_unchanged_answer() {
    let store = RedisServer::start();
    let world = World::on(&store.url());
    let mut follower = world.listen("GET", "/v1/elections/scheduler/events");
    let before = follower.expect("leader");
    store.kill();
    assert_eq!(follower.expect("failed")["type"], "/problems/unavailable");
    assert!(follower.has_ended());
    store.launch();
    assert_eq!(world.listen("GET", "/v1/elections/scheduler/events").expect("leader"), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn the_page_of_a_candidate_says_since_when_another_program_leads() {
    let server = RedisServer::start();
    let locks = Locks::open(&server.url()).await.unwrap().for_efficiency();
    let _leadership = locks.election("e").unwrap().campaign("word").attempt().await.unwrap();
    let mut page = LeaderPage::open(([127, 0, 0, 1], 0).into(), LockName::new("e").unwrap()).await.unwrap();
    page.observe(&locks).unwrap();
    let leader = || {
        let mut stream = TcpStream::connect(page.address()).unwrap();
        stream.write_all(b"GET /leader HTTP/1.0\r\n\r\n").unwrap();
        let answer = io::read_to_string(stream).unwrap();
        serde_json::from_str::<Value>(answer.split_once("\r\n\r\n").unwrap().1).unwrap()["leader"].take()
    };
    eventually(|| !leader().is_null());
    assert!(leader()["since_unix_ms"].is_u64(), "{}", leader());
}

#[test]
#[ignore = "needs Redis"]
fn a_resignation_and_a_result_do_not_read_those_who_wait() {
    const WAITERS: usize = 200;
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let sent = || -> usize {
        let stats = server.cli(&["INFO", "stats"]);
        stats.lines().find_map(|line| line.strip_prefix("total_net_output_bytes:")).unwrap().trim().parse().unwrap()
    };

    let elected = world.post("/v1/elections/e/campaign", "").json();
    let begun = world.post("/v1/once/key/begin", "").json();
    for (lock, path, body) in [
        ("e", "/v1/elections/e/resign", json!({ "owner": elected["owner"], "term": elected["term_str"], "word": "" })),
        ("once/key", "/v1/once/key/keep", json!({ "owner": begun["owner"], "result": 1 })),
    ] {
        let store = world.locks.store();
        for _ in 0..WAITERS {
            let holding = Holding::exclusive(LockName::new(lock).unwrap(), Owner::random().unwrap());
            let claim = Arc::new(Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::new(Claimant::here()) });
            _ = world.runtime.block_on(store.claim(&claim, Patience::Queue)).unwrap();
        }
        let before = sent();
        let answer = world.post(path, &body.to_string());
        assert!(answer.status < 300, "{answer:?}");
        let bytes = sent() - before;
        assert!(bytes < 50 * WAITERS, "{path} has read {bytes} bytes");
    }
}
