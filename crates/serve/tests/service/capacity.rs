//! A service at its limit of connections.

use serde_json::json;

use crate::world::{Events, World, eventually};

const LIMIT: usize = 3;

/// Opens streams until the service is full. A connection that has just ended can still count for a moment.
fn fill(world: &World) -> Vec<Events> {
    let hold = |open| {
        let mut holder = None;
        eventually(|| {
            holder = world.try_to_listen("POST", &format!("/v1/locks/stream-{open}/hold")).ok();
            holder.is_some()
        });
        holder.unwrap()
    };
    (0..LIMIT).map(hold).collect()
}

#[test]
#[ignore = "timed"]
fn a_full_service_renews_and_ends_every_kind_of_lease() {
    let world = World::set_up(None, |config| config.connections = LIMIT);
    let take = |path: &str, body: &str| {
        let mut granted = json!(null);
        eventually(|| {
            granted = world.post(path, body).json();
            granted["type"] != "/problems/full"
        });
        granted
    };
    let ttl = r#"{"ttl": "10m"}"#;
    let mine = |path, body| json!({ "owner": take(path, body)["owner"] });
    let lock = mine("/v1/locks/orders/1/take", ttl);
    let kept = mine("/v1/once/kept/begin", ttl);
    let left = mine("/v1/once/left/begin", ttl);
    let mut run = mine("/v1/jobs/job/begin", r#"{"schedule": "* * * * * *", "ttl": "10m"}"#);
    run["outcome"] = "succeeded".into();
    let elected = take("/v1/elections/leader/campaign", ttl);
    let leader = json!({ "owner": elected["owner"], "term": elected["term"], "word": "" });

    let several = take("/v1/leases/take", r#"{"names": ["a"], "ttl": "10m"}"#);
    let several = json!({ "leases": [{ "owner": several["leases"][0]["owner"], "locks": ["a"] }] });

    let _streams = fill(&world);
    for (path, body, status) in [
        ("leases/renew", &several, 200),
        ("leases/release", &several, 204),
        ("locks/orders/1/renew", &lock, 200),
        ("locks/orders/1/check", &lock, 200),
        ("locks/-/release?name=orders/1", &lock, 204),
        ("once/kept/renew", &kept, 200),
        ("once/kept/keep", &kept, 204),
        ("once/left/leave", &left, 204),
        ("jobs/job/finish", &run, 204),
        ("elections/leader/renew", &leader, 200),
        ("elections/leader/resign", &leader, 204),
        ("cancel", &json!({ "request": "0123456789abcdef" }), 404),
        ("locks/free/take", &json!({}), 503),
        ("locks/stream-0/break", &json!({}), 200),
    ] {
        let answer = world.post(&format!("/v1/{path}"), &body.to_string());
        assert_eq!(answer.status, status, "{path}: {answer:?}");
    }
}

/// A failed probe would make Kubernetes end the service, or send it no renewals.
#[test]
fn a_full_service_says_so_and_stays_ready() {
    let world = World::set_up(None, |config| config.connections = LIMIT);
    let streams = fill(&world);
    let refused = || {
        let metrics = world.get("/metrics").body;
        let line = metrics.split("fencepost_service_refused_total{resource=\"connections\"} ").nth(1).unwrap();
        line.lines().next().unwrap().parse::<u32>().unwrap()
    };
    let before = refused();
    assert_eq!(world.post("/v1/locks/a/take", "").problem()["type"], "/problems/full");
    assert_eq!(world.get("/v1/events").problem()["type"], "/problems/full");
    assert_eq!(refused(), before + 2);
    assert_eq!(world.get("/healthz").status, 200);
    let ready = world.get("/readyz");
    assert!(ready.status == 200 && ready.body.starts_with("full"), "{ready:?}");
    drop(streams);
    eventually(|| world.get("/readyz").body == "ok\n");
    eventually(|| world.post("/v1/locks/a/take", "").status == 201);
}
