//! The requests about many leases, below `/v1/leases`.

use std::{sync::Arc, thread, time::Duration};

use fencepost::{
    LockName, Ttl,
    claim::{Claim, Claimant, Holding},
};
use fencepost_servers::{EtcdCluster, PostgresServer, RedisServer, ZooKeeperServer};
use serde_json::{Value, json};

use crate::{
    stores::with_tables,
    world::{Answer, World, eventually},
};

const JSON: &str = "Content-Type: application/json";

fn post(world: &World, operation: &str, body: &Value) -> Answer {
    world.post(&format!("/v1/leases/{operation}"), &body.to_string())
}

/// Takes the locks, and returns the body for their renewal and their release.
#[track_caller]
fn take(world: &World, names: &[&str], ttl: &str) -> Value {
    let answer = post(world, "take", &json!({ "names": names, "ttl": ttl }));
    assert_eq!(answer.status, 201, "{answer:?}");
    let leases = answer.json()["leases"].as_array().unwrap().clone();
    let leases = leases.iter().map(|lease| json!({ "owner": lease["owner"], "locks": lease["locks"] }));
    json!({ "leases": leases.collect::<Vec<_>>() })
}

/// `renewed`, or the kind of problem, for each lease.
fn kinds(answer: &Answer) -> Vec<String> {
    let kind = |outcome: &Value| match outcome["problem"]["type"].as_str() {
        Some(kind) => kind.trim_start_matches("/problems/").to_owned(),
        None if outcome["remaining_ms"].as_u64() > Some(0) => "renewed".to_owned(),
        None => outcome.to_string(),
    };
    answer.json()["leases"].as_array().unwrap().iter().map(kind).collect()
}

fn held(world: &World) -> Vec<String> {
    let locks = world.get("/v1/locks").json();
    locks.as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn r1_a_batch_renews_every_kind_of_lease_and_has_an_outcome_for_each() {
    for world in [World::new(), World::on("memory:batch-kinds")] {
        let owner = |path: &str, body: &str| world.post(&format!("/v1/{path}"), body).json()["owner"].clone();
        let permit = r#"{"permits": 1, "of": 2}"#;
        let elected = world.post("/v1/elections/e/campaign", "").json();
        let lock = owner("locks/a/take", "");
        let leases = json!({ "leases": [
            { "owner": lock, "locks": ["a"] },
            { "owner": owner("locks/broken/take", ""), "locks": ["broken"] },
            { "owner": owner("locks/pool/take", permit), "locks": ["pool"] },
            { "owner": owner("locks/pool/take", permit), "locks": ["pool"] },
            { "owner": owner("once/key/begin", ""), "once": "key" },
            { "owner": elected["owner"], "election": "e", "term": elected["term_str"], "word": "new" },
            { "owner": lock, "locks": ["pool"] },
            { "owner": lock, "locks": ["a"], "once": "a" },
            { "owner": lock, "locks": [] },
        ]});
        world.post("/v1/locks/broken/break", r#"{"reason": "a drill"}"#);

        eventually(|| kinds(&post(&world, "renew", &leases))[1] == "lost");
        let answer = post(&world, "renew", &leases);
        let expected = ["renewed", "lost", "renewed", "renewed", "renewed", "renewed", "lost", "invalid", "invalid"];
        assert_eq!(kinds(&answer), expected);
        assert!(answer.body.contains("a drill"), "{answer:?}");
        assert_eq!(world.get("/v1/elections/e").json()["leader"]["word"], "new");
    }
}

#[test]
#[ignore = "timed"]
fn a_batch_extends_a_lease_but_not_beyond_max_hold() {
    let world = World::on("memory:batch-max-hold");
    let lease = |name: &str, body: &str| json!({ "owner": world.post(&format!("/v1/locks/{name}/take"), body).json()["owner"], "locks": [name] });
    let leases =
        json!({ "leases": [lease("a", r#"{"ttl": "2s"}"#), lease("b", r#"{"ttl": "2s", "max_hold": "3s"}"#)] });
    for _ in 0..14 {
        thread::sleep(Duration::from_millis(250));
        assert_eq!(kinds(&post(&world, "renew", &leases))[0], "renewed");
    }
    assert_eq!(held(&world), ["a"]);
}

#[test]
fn t1_a_batch_keeps_the_longer_time_that_the_service_has_reported() {
    let world = World::on("memory:batch-extended");
    for operation in ["check", "renew"] {
        let leases = take(&world, &[operation], "1m");
        let owner = &leases["leases"][0]["owner"];
        // This is what `fencepost renew --ttl 1h` does.
        let holding = Holding::exclusive(LockName::new(operation).unwrap(), owner.as_str().unwrap().parse().unwrap());
        let ttl = Ttl::new(Duration::from_secs(3600)).unwrap();
        let claim = Arc::new(Claim { holding, ttl, claimant: Arc::new(Claimant::here()) });
        world.runtime.block_on(world.locks.store().renew(&[claim])).pop().unwrap().unwrap();

        let reported =
            world.post(&format!("/v1/locks/{operation}/{operation}"), &json!({ "owner": owner }).to_string());
        assert!(reported.json()["remaining_ms"].as_u64() > Some(60_000), "{reported:?}");
        let renewed = post(&world, "renew", &leases);
        assert!(renewed.json()["leases"][0]["remaining_ms"].as_u64() > Some(60_000), "{operation}: {renewed:?}");
    }
}

#[test]
fn a_lease_that_a_release_lists_twice_is_not_lost() {
    for world in [World::new(), World::on("memory:batch-twice")] {
        let lease = &take(&world, &["a"], "5m")["leases"][0];
        assert_eq!(post(&world, "release", &json!({ "leases": [lease, lease] })).status, 204);
        assert!(held(&world).is_empty());
    }
}

#[test]
fn several_locks_are_all_or_none_also_after_a_cancellation() {
    for world in [World::new(), World::on("memory:batch-several")] {
        let blocker = take(&world, &["b"], "5m");
        let busy = post(&world, "take", &json!({ "names": ["b", "a"], "wait": "200ms" })).problem();
        assert_eq!((&busy["type"], &busy["lock"]), (&json!("/problems/busy"), &json!("b")));
        assert_eq!(held(&world), ["b"]);
        // The waiter leaves the queue only after its answer (C1), and must not be taken for the next one.
        let waiters = || world.get("/v1/locks/b").json()["waiters"].as_array().unwrap().len();
        eventually(|| waiters() == 0);

        let headers = [JSON, "Fencepost-Request: 0123456789abcdef"];
        let body = r#"{"names": ["a", "b"], "wait": "5m", "ttl": "5m"}"#;
        let answer = thread::scope(|scope| {
            let waiter = scope.spawn(|| world.ask("POST", "/v1/leases/take", &headers, body));
            eventually(|| waiters() == 1);
            assert_eq!(world.post("/v1/cancel", r#"{"request": "0123456789abcdef"}"#).status, 204);
            waiter.join().unwrap()
        });
        assert_eq!(answer.problem()["type"], "/problems/cancelled");
        eventually(|| held(&world) == ["b"]);

        assert_eq!(post(&world, "release", &blocker).status, 204);
        assert_eq!(post(&world, "release", &blocker).problem()["type"], "/problems/lost");
    }
}

#[test]
fn a_batch_takes_a_thousand_of_the_longest_names_and_refuses_wrong_lists() {
    let world = World::on("memory:batch-limits");
    let names: Vec<_> = (0..1001).map(|number| format!("{number:0512}")).collect();
    for wrong in [json!([]), json!(["a", "a"]), json!(["a", "\u{1}"]), json!(names)] {
        assert_eq!(post(&world, "take", &json!({ "names": wrong })).status, 400);
    }
    let too_many = json!({ "leases": [{ "owner": "0".repeat(40), "locks": names }] });
    assert_eq!([post(&world, "renew", &too_many).status, post(&world, "release", &too_many).status], [400, 400]);

    let leases = take(&world, &names[..1000].iter().map(String::as_str).collect::<Vec<_>>(), "5m");
    assert_eq!(kinds(&post(&world, "renew", &leases)), ["renewed"]);
    assert_eq!(post(&world, "release", &leases).status, 204);
    assert!(held(&world).is_empty());
}

#[test]
fn a_token_is_checked_for_every_name_of_a_batch() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let [all, scoped, reader] = ["a", "b", "c"].map(|digit| digit.repeat(40));
    std::fs::write(file.path(), format!("all {all} write\nci {scoped} write ci/\nwall {reader} read\n")).unwrap();
    let world = World::set_up(Some("memory:batch-tokens"), |config| config.tokens = Some(file.path().to_owned()));
    let ask = |token: &str, operation: &str, body: &Value| {
        let headers = [JSON, &format!("Authorization: Bearer {token}")];
        world.ask("POST", &format!("/v1/leases/{operation}"), &headers, &body.to_string())
    };

    let both = json!({ "names": ["ci/a", "other"] });
    assert_eq!([ask(&scoped, "take", &both).status, ask(&reader, "take", &both).status], [403, 403]);
    let foreign = ask(&all, "take", &both).json()["leases"][0]["owner"].clone();
    let own = ask(&scoped, "take", &json!({ "names": ["ci/b"] })).json()["leases"][0]["owner"].clone();

    let mut leases =
        vec![json!({ "owner": own, "locks": ["ci/b"] }), json!({ "owner": foreign, "locks": both["names"] })];
    assert_eq!(ask(&scoped, "release", &json!({ "leases": leases })).status, 403);
    leases.push(json!({ "owner": own, "once": "other" }));
    leases.push(json!({ "owner": own, "election": "other", "term": 1, "word": "" }));
    let renewed = ask(&scoped, "renew", &json!({ "leases": leases }));
    assert_eq!(kinds(&renewed), ["renewed", "forbidden", "forbidden", "forbidden"]);
}

#[test]
#[ignore = "needs Redis"]
fn l1_a_release_that_fails_hides_no_loss_of_another_lease() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let [lost, stuck] = ["lost", "stuck"].map(|name| take(&world, &[name], "5m"));
    assert_eq!(post(&world, "release", &lost).status, 204);
    server.command(&["ACL", "SETUSER", "default", "resetkeys", "~*lost*"]);

    assert_ne!(post(&world, "release", &stuck).status, 204);
    let answer = post(&world, "release", &json!({ "leases": [lost["leases"][0], stuck["leases"][0]] }));
    assert_eq!(answer.status, 410, "{answer:?}");
}

#[test]
#[ignore = "needs Redis, PostgreSQL, ZooKeeper, etcd"]
fn several_locks_are_renewed_and_released_on_every_store_also_through_another_service() {
    thread::scope(|scope| {
        scope.spawn(|| outlive_their_ttl(&RedisServer::start().url()));
        scope.spawn(|| outlive_their_ttl(&EtcdCluster::start(1).url()));
        scope.spawn(|| {
            let server = ZooKeeperServer::start();
            let world = World::on(&server.url());
            renew_and_release(&world, &world, &server.url());
        });
        scope.spawn(|| {
            let server = PostgresServer::start();
            let store = with_tables(&server);
            outlive_their_ttl(&store);
            let world = World::on(&format!("{store}?mode=session"));
            renew_and_release(&world, &world, "mode=session");
        });
    });
}

fn outlive_their_ttl(store: &str) {
    renew_and_release(&World::on(store), &World::on(store), store);
}

/// `other` may be another service, which has to read the leases first.
fn renew_and_release(granting: &World, other: &World, store: &str) {
    let mut leases = take(granting, &["c", "a", "b"], "4s");
    for _ in 0..2 {
        let permit = granting.post("/v1/locks/pool/take", r#"{"permits": 1, "of": 2, "ttl": "4s"}"#).json();
        leases["leases"].as_array_mut().unwrap().push(json!({ "owner": permit["owner"], "locks": ["pool"] }));
    }
    for world in [granting, granting, other, other, other] {
        thread::sleep(Duration::from_secs(1));
        let answer = post(world, "renew", &leases);
        assert!(kinds(&answer).iter().all(|kind| kind == "renewed"), "{store}: {answer:?}");
    }
    assert_eq!(held(other), ["a", "b", "c", "pool"], "{store}");
    assert_eq!(post(other, "release", &leases).status, 204, "{store}");
    assert!(held(other).is_empty(), "{store}");
}
