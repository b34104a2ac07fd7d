//! The metrics of elections and of lost leases.

use std::{
    io::{self, Write},
    net::TcpStream,
    time::Duration,
};

use fencepost::{LockName, Locks};
use fencepost_serve::LeaderPage;
use fencepost_servers::RedisServer;
use serde_json::{Value, json};

use crate::world::{World, eventually};

/// The values of the series whose lines contain all these texts.
fn values(metrics: &str, texts: &[&str]) -> Vec<f64> {
    let lines = metrics.lines().filter(|line| texts.iter().all(|text| line.contains(text)));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

/// Whether somebody leads, and the time of the last win.
fn gauges(metrics: &str, election: &str) -> (Vec<f64>, Vec<f64>) {
    let of = |gauge| values(metrics, &[&format!("fencepost_election_{gauge}{{election={election:?}}} ")]);
    (of("leading"), of("won_timestamp_seconds"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_candidate_has_its_gauges() {
    let name = r#"a "page""#;
    let page = LeaderPage::open(([127, 0, 0, 1], 0).into(), LockName::new(name).unwrap()).await.unwrap();
    let scrape = || {
        let mut stream = TcpStream::connect(page.address()).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        gauges(&io::read_to_string(stream).unwrap(), name)
    };
    assert_eq!(scrape(), (vec![0.0], vec![]));

    let locks = Locks::open("memory:page-gauges").await.unwrap().for_efficiency();
    let leadership = locks.election(name).unwrap().campaign("me").await.unwrap();
    page.leads(leadership.lease().watcher(), leadership.term(), "me", Duration::ZERO);
    let (leading, won) = scrape();
    assert!(leading == [1.0] && won[0] > 1e9, "{leading:?} {won:?}");
    _ = leadership.resign().await.unwrap();
    assert_eq!(scrape(), (vec![0.0], won));
}

#[test]
fn the_service_reports_the_elections_of_its_clients() {
    let [first, second] = [(); 2].map(|()| World::on("memory:election-gauges"));
    let scrape = |world: &World| gauges(&world.get("/metrics").body, "gauged");
    let elected = first.post("/v1/elections/gauged/campaign", "").json();
    let incumbent = json!({ "owner": elected["owner"], "term": elected["term"], "word": "" }).to_string();
    let (leading, won) = scrape(&first);
    assert!(leading == [1.0] && won[0] > 1e9, "{leading:?} {won:?}");

    assert_eq!(second.post("/v1/elections/gauged/campaign", "").status, 409);
    assert_eq!(scrape(&second), (vec![0.0], vec![]));
    assert_eq!(second.post("/v1/elections/gauged/renew", &incumbent).status, 200);
    assert_eq!(scrape(&second), (vec![1.0], vec![]), "a renewal is no new term");
    assert_eq!(first.post("/v1/elections/gauged/resign", &incumbent).status, 204);
    assert_eq!(scrape(&first), (vec![0.0], won.clone()));
    assert_eq!(second.post("/v1/elections/gauged/renew", &incumbent).status, 410);
    assert_eq!(scrape(&second).0, [0.0]);

    let mut stream = first.listen("POST", "/v1/elections/gauged/lead");
    stream.expect("held");
    let (leading, won_again) = scrape(&first);
    assert!(leading == [1.0] && won_again > won, "{leading:?} {won_again:?}");
    drop(stream);
    eventually(|| scrape(&first).0 == [0.0]);

    assert_eq!(first.post("/v1/elections/gauged/campaign", r#"{"ttl": "500ms", "wait": "10s"}"#).status, 201);
    eventually(|| scrape(&first).0 == [0.0]);
}

#[test]
fn a_token_sees_only_its_own_elections() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, "ada 0123456789abcdef read ci/\nroot fedcba9876543210 write\n").unwrap();
    let world = World::set_up(None, |config| config.tokens = Some(tokens.path().to_owned()));
    for name in ["ci/leader", "payroll-leader"] {
        let path = format!("/v1/elections/{name}/campaign");
        assert_eq!(world.ask("POST", &path, &["Authorization: Bearer fedcba9876543210"], "").status, 201);
    }
    let metrics = world.ask("GET", "/metrics", &["Authorization: Bearer 0123456789abcdef"], "").body;
    assert!(gauges(&metrics, "ci/leader").0 == [1.0] && !metrics.contains("payroll-leader"), "{metrics}");
}

#[test]
fn each_loss_of_a_detached_lease_counts_once() {
    losses_count_once("memory:counted-losses", "in-store/");
    let directory = tempfile::tempdir().unwrap();
    losses_count_once(&format!("file:{}/locks", directory.path().display()), "in-service/");
}

#[test]
#[ignore = "needs Redis"]
fn each_loss_of_a_detached_lease_counts_once_on_redis() {
    losses_count_once(&RedisServer::start().url(), "in-redis/");
}

#[test]
#[ignore = "needs Redis"]
fn a_loss_counts_although_the_first_release_met_an_outage() {
    let server = RedisServer::start_with(&["--appendonly", "no", "--save", ""]);
    let world = World::with_group(&server.url(), "in-outage/");
    let post = |operation: &str, body: &str| world.post(&format!("/v1/locks/in-outage/a/{operation}"), body);
    let owner = json!({ "owner": post("take", "").json()["owner"] }).to_string();

    server.kill();
    // The first request can go out on the dead connection, and its outcome is then unknown.
    assert_eq!(post("check", &owner).status, 503);
    assert_eq!(post("release", &owner).status, 503);
    server.launch();
    eventually(|| post("release", &owner).status == 410);

    assert_eq!(values(&world.get("/metrics").body, &["fencepost_lost_total{", "in-outage/"]), [1.0]);
}

/// All tests share the process's recorder, so each caller has its own group of names.
fn losses_count_once(store: &str, group: &str) {
    let world = World::with_group(store, group);
    let lost = || values(&world.get("/metrics").body, &["fencepost_lost_total{", group]).iter().sum::<f64>();
    let post = |operation: &str, body: &str| world.post(&format!("/v1/locks/{group}a/{operation}"), body);
    let owner_of = |granted: Value| json!({ "owner": granted["owner"].as_str().unwrap() }).to_string();
    let take = |terms: &str| owner_of(post("take", terms).json());
    let until_free = || eventually(|| world.get(&format!("/v1/locks/{group}a")).json()["holders"] == json!([]));
    let all_are_gone = |owner: &str, operations: &[&str]| {
        operations.iter().for_each(|operation| assert_eq!(post(operation, owner).status, 410, "{operation}"));
    };

    let released = take("");
    assert_eq!(post("release", &released).status, 204);
    all_are_gone(&released, &["renew", "check", "release"]);
    let limited = take(r#"{"max_hold": "1s"}"#);
    until_free();
    all_are_gone(&limited, &["renew", "release"]);
    assert_eq!(lost(), 0.0);

    for (before, operations) in [(0.0, ["renew", "renew", "release"]), (1.0, ["release", "release", "renew"])] {
        let expired = take(r#"{"ttl": "500ms", "wait": "10s"}"#);
        until_free();
        all_are_gone(&expired, &operations);
        assert_eq!(lost(), before + 1.0, "{operations:?}");
    }

    // The directory store cannot break a lock.
    if !store.starts_with("file:") {
        let broken = take(r#"{"wait": "10s"}"#);
        assert_eq!(post("break", "").status, 200);
        all_are_gone(&broken, &["renew", "release"]);
        let metrics = world.get("/metrics").body;
        assert_eq!(values(&metrics, &["fencepost_lost_total{", group, "Deleted"]), [1.0]);

        // The service's own watchdog sees this loss first.
        let mut stream = world.listen("POST", &format!("/v1/locks/{group}a/hold"));
        let streamed = owner_of(stream.expect("held"));
        assert_eq!(post("break", "").status, 200);
        stream.expect("lost");
        all_are_gone(&streamed, &["release"]);
        assert_eq!(lost(), 4.0);
    }
}
