//! Work that is done once.

use std::{thread, time::Duration};

use fencepost_servers::RedisServer;
use serde_json::json;

use crate::world::{World, eventually};

#[test]
fn the_first_client_does_the_work_and_the_others_get_its_result() {
    let world = World::new();
    let begun = world.post("/v1/once/payment/8e03/begin", r#"{"payload": "12 EUR"}"#);
    assert_eq!(begun.status, 201, "{begun:?}");
    let busy = world.post("/v1/once/payment/8e03/begin", r#"{"payload": "12 EUR"}"#);
    assert_eq!((busy.status, &busy.problem()["type"]), (409, &json!("/problems/busy")));

    let owner = &begun.json()["owner"];
    let mine = json!({ "owner": owner }).to_string();
    assert_eq!(world.post("/v1/once/payment/8e03/renew", &mine).status, 200);
    let result = json!({ "owner": owner, "result": { "receipt": 1 } }).to_string();
    assert_eq!(world.post("/v1/once/payment/8e03/keep", &result).status, 204);
    assert_eq!(world.post("/v1/once/payment/8e03/keep", &result).status, 204, "as the first time");

    let other = json!({ "owner": owner, "result": { "receipt": 2 } }).to_string();
    let repeated = world.post("/v1/once/payment/8e03/keep", &other);
    assert_eq!(repeated.problem()["type"], "/problems/repeated");
    assert!(repeated.body.contains("an earlier `keep`"), "no other client took part: {repeated:?}");
    let again = world.post("/v1/once/payment/8e03/begin", r#"{"payload": "12 EUR"}"#);
    assert_eq!((again.status, &again.json()["result"]), (200, &json!({ "receipt": 1 })));
    let other = world.post("/v1/once/payment/8e03/begin", r#"{"payload": "13 EUR"}"#);
    assert_eq!((other.status, &other.problem()["type"]), (422, &json!("/problems/other-payload")));
}

#[test]
#[ignore = "needs Redis"]
fn a_result_is_kept_although_its_client_does_not_wait_for_the_answer() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let begin = || world.post("/v1/once/a/begin", "");
    let result = json!({ "owner": begin().json()["owner"], "result": 1 }).to_string();
    server.kill();
    let keeping = world.send("POST", "/v1/once/a/keep", &["Content-Type: application/json"], &result);
    thread::sleep(Duration::from_millis(300));
    drop(keeping);
    thread::sleep(Duration::from_millis(100));
    server.launch();
    eventually(|| ![409, 503].contains(&begin().status));
    let after = begin();
    assert_eq!((after.status, &after.json()["result"]), (200, &json!(1)), "{after:?}");
}

#[test]
#[ignore = "needs Redis"]
fn a_client_can_send_its_result_again_after_a_failure_of_the_store() {
    let server = RedisServer::start();
    let world = World::on(&server.url());
    let begin = || world.post("/v1/once/a/begin", r#"{"payload": "12 EUR"}"#);
    let result = json!({ "owner": begin().json()["owner"], "result": 1 }).to_string();
    server.kill();
    for _ in 0..2 {
        assert_eq!(world.post("/v1/once/a/keep", &result).problem()["type"], "/problems/unavailable");
    }
    server.launch();
    eventually(|| world.post("/v1/once/a/keep", &result).status == 204);
    assert_eq!((begin().status, &begin().json()["result"]), (200, &json!(1)));
}

#[test]
fn work_that_is_done_without_a_result_is_not_done_again() {
    let world = World::new();
    let begin = || world.post("/v1/once/a/begin", "");
    let owner = begin().json()["owner"].clone();

    let both = json!({ "owner": owner, "without_result": true, "result": 1 }).to_string();
    assert_eq!(world.post("/v1/once/a/keep", &both).problem()["field"], "without_result");

    let done = json!({ "owner": owner, "without_result": true }).to_string();
    for _ in 0..2 {
        assert_eq!(world.post("/v1/once/a/keep", &done).status, 204);
        assert_eq!(begin().problem()["type"], "/problems/not-kept");
    }
}

/// Otherwise each later request for the key would fail.
#[test]
fn a_result_that_nobody_could_read_again_is_not_kept() {
    let world = World::new();
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    let unfit = [nested(126), nested(100_000), "1e999".into(), r#""\ud800""#.into()].map(|result| (result, 413, 410));
    for (key, (result, kept, later)) in unfit.into_iter().chain([(nested(125), 204, 200)]).enumerate() {
        let begin = || world.post(&format!("/v1/once/{key}/begin"), "");
        let result = format!(r#"{{"owner": {}, "result": {result}}}"#, begin().json()["owner"]);
        assert_eq!(world.post(&format!("/v1/once/{key}/keep"), &result).status, kept, "{key}");
        assert_eq!(begin().status, later, "{key}");
    }
}

#[test]
fn a_result_keeps_its_digits_and_the_order_of_its_keys() {
    let world = World::new();
    let owner = world.post("/v1/once/a/begin", "").json()["owner"].clone();
    let keep = |result| world.post("/v1/once/a/keep", &format!(r#"{{"owner": {owner}, "result": {result}}}"#)).status;
    let result = r#"{"z":12.50,"a":[123456789012345678901,1.234567890123456789]}"#;
    assert_eq!(keep(result), 204);
    let replayed = world.post("/v1/once/a/begin", "").body;
    assert!(replayed.contains(result), "{replayed}");

    assert_eq!(keep(r#"{"a": [123456789012345678901, 1.234567890123456789], "z": 12.5}"#), 204, "it is the same");
    assert_eq!(keep(r#"{"z":12.50,"a":[123456789012345678902,1.234567890123456789]}"#), 409);
}

#[test]
fn a_payload_is_compared_as_a_value() {
    let world = World::new();
    let (same, other) = (409, 422);
    let cases = [
        (r#"{"a":[1,null],"b":{"é":true,"c":""}}"#, r#"{ "b": {"c": "", "\u00e9": true}, "a": [1.0, null] }"#, same),
        ("[12.50,100,0,0.001]", "[1.25E1,1e+2,-0.0,1e-03]", same),
        (r#""é""#, r#""\u00e9""#, same),
        ("1", "null", same),
        ("123456789012345678901", "123456789012345678902", other),
        ("10", "1", other),
        ("-1", "1", other),
        ("[1,2]", "[2,1]", other),
        (r#"{"a":null}"#, "{}", other),
        ("true", r#""true""#, other),
        ("1", "1e999", 400),
    ];
    for (key, (first, second, status)) in cases.into_iter().enumerate() {
        let begin = |payload| world.post(&format!("/v1/once/{key}/begin"), &format!(r#"{{"payload": {payload}}}"#));
        assert_eq!((begin(first).status, begin(second).status), (201, status), "{first} and {second}");
    }
}

#[test]
#[ignore = "timed"]
fn work_that_is_left_or_forgotten_is_for_the_next_client() {
    let world = World::new();
    let begin = || world.post("/v1/once/a/begin", r#"{"ttl": "300ms"}"#);
    let mine = json!({ "owner": begin().json()["owner"] }).to_string();
    assert_eq!(world.post("/v1/once/a/leave", &mine).status, 204);
    assert_eq!(begin().status, 201);
    eventually(|| begin().status == 201);
}

/// A client that began with its payload meanwhile would get the error that the key has another one.
#[test]
fn a_result_that_comes_too_late_takes_no_lock() {
    let world = World::new();
    let begin = || world.post("/v1/once/a/begin", "").json();
    let first = begin();
    world.post("/v1/once/a/leave", &json!({ "owner": first["owner"] }).to_string());
    let late = world.post("/v1/once/a/keep", &json!({ "owner": first["owner"], "result": 1 }).to_string());
    assert_eq!(late.problem()["type"], "/problems/lost");
    assert_eq!(begin()["fence"], first["fence"].as_u64().unwrap() + 1);
}

#[test]
fn a_late_result_is_stored_with_its_payload_unless_another_was_first() {
    let world = World::new();
    let late = |key: &str, body: &str| world.post(&format!("/v1/once/{key}/keep-late"), body);
    let begin = |key: &str, body: &str| world.post(&format!("/v1/once/{key}/begin"), body);

    let rival = begin("a", r#"{"payload": {"cents": 1}}"#).json();
    let first = late("a", r#"{"result": "first", "payload": {"cents": 1}}"#);
    assert_eq!((first.status, &first.json()["result"]), (200, &json!("first")));
    let second = world.post("/v1/once/a/keep", &json!({ "owner": rival["owner"], "result": "second" }).to_string());
    assert_eq!(second.problem()["type"], "/problems/repeated");
    assert_eq!(late("a", r#"{"result": "second", "payload": {"cents": 1}}"#).json()["result"], "first");
    assert_eq!(begin("a", r#"{"payload": {"cents": 1}}"#).json()["result"], "first");
    assert_eq!(begin("a", r#"{"payload": {"cents": 2}}"#).status, 422);
    assert_eq!(late("a", r#"{"result": "third", "payload": {"cents": 2}}"#).status, 422);

    assert_eq!(late("b", r#"{"without_result": true}"#).problem()["type"], "/problems/not-kept");
    assert_eq!(begin("b", "").problem()["type"], "/problems/not-kept");

    late("c", r#"{"result": 1, "keep_for": "50ms"}"#);
    eventually(|| begin("c", "").status == 201);
}
