//! The list of locks, in pages.

use std::process::Command;

use fencepost::{
    LockName, Ttl,
    claim::{Claim, Claimant, Holding, Patience},
    lock::Owner,
};
use serde_json::Value;

use crate::{
    records::{TOKEN, guarded},
    world::World,
};

fn hold(world: &World, name: &str) -> impl Sized + use<> {
    world.runtime.block_on(world.locks.lock(name).attempt()).unwrap()
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap()).collect()
}

#[test]
fn links_lead_through_the_locks_that_a_token_sees() {
    let (world, _tokens) = guarded("memory:links");
    let _held = ["a", "b", "c", "ci/a", "ci/b & c", "d", "once/ci/k", "z"].map(|name| hold(&world, name));
    let get = |query: &str| world.ask("GET", &format!("/v1/locks{query}"), &TOKEN, "");
    let first = get("?limit=2");
    assert_eq!(names(&first.json()), ["ci/a", "ci/b & c"]);
    let last = get(first.head.split(['<', '>']).nth(1).unwrap());
    assert_eq!(names(&last.json()), ["once/ci/k"]);
    assert!(!last.head.contains("link:"), "{}", last.head);

    assert_eq!(names(&get("?prefix=ci/a").json()), ["ci/a"]);
    assert_eq!(get("?limit=0").problem()["field"], "limit");
    assert!(get("?prefx=ci/a").head.contains("fencepost-warning: an unknown parameter"));
}

#[test]
fn a_stored_password_stays_exact_has_a_masked_copy_and_can_be_broken() {
    let world = World::on("memory:masked");
    let (exact, masked) = ("pg://app:tulip77@db", "pg://app:***@db");
    let _held = hold(&world, "a");
    let labels = [("source", exact), ("team", "shop")].map(|(key, value)| (key.into(), value.into())).into();
    let holding = Holding::exclusive(LockName::new(exact).unwrap(), Owner::random().unwrap());
    let by_an_older_client =
        Claim { holding, ttl: Ttl::DEFAULT, claimant: Claimant { labels, ..Claimant::here() }.into() };
    world.runtime.block_on(world.locks.store().claim(&by_an_older_client, Patience::Once)).unwrap();

    let list = world.get("/v1/locks").json();
    assert!(!list[0].to_string().contains("masked"), "{list}");
    assert_eq!([&list[1]["name"], &list[1]["masked_name"]], [exact, masked]);
    let holder = &list[1]["holders"][0];
    assert_eq!(holder["labels"]["source"], exact);
    assert_eq!(holder["masked_labels"], serde_json::json!({"source": masked, "team": "shop"}));

    assert_eq!(world.post(&format!("/v1/locks/-/break?name={exact}"), "{}").status, 200);
    assert_eq!(names(&world.get("/v1/locks").json()), ["a"]);
    for (kind, operation, body) in [
        ("locks", "take", ""),
        ("locks", "hold", ""),
        ("elections", "campaign", ""),
        ("once", "begin", ""),
        ("jobs", "next", r#"{"schedule": "@daily"}"#),
    ] {
        let refused = world.post(&format!("/v1/{kind}/-/{operation}?name={exact}"), body);
        assert!(refused.body.contains("contains a password") && !refused.body.contains("tulip77"), "{refused:?}");
        assert_eq!(refused.problem()["field"], "name");
    }
}

#[test]
#[ignore = "needs curl"]
fn without_a_limit_all_pages_are_one_array() {
    let world = World::on("memory:array");
    let all: Vec<_> = (0..5002).map(|number| format!("{number:04}")).collect();
    let _held: Vec<_> = all.iter().map(|name| hold(&world, name)).collect();
    let url = format!("http://{}/v1/locks", world.address);
    let listed = Command::new("curl").args(["--noproxy", "*", &url]).output().unwrap();
    assert_eq!(names(&serde_json::from_slice(&listed.stdout).unwrap()), all);
}
