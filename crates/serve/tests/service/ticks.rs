//! Scheduled jobs.

use std::{thread, time::Duration};

use fencepost::clock::{BootClock, instant, wall_unix_ms};
use fencepost_servers::{RedisServer, eventually};
use serde_json::{Value, json};

use crate::world::{Answer, World};

/// The body of `begin` with a daily schedule whose ticks are half a day away.
pub(crate) fn daily(mut more: Value) -> String {
    let hour = instant(wall_unix_ms(&BootClock) + 12 * 3_600_000)[11..13].to_owned();
    more["schedule"] = format!("0 {hour} * * *").into();
    more.to_string()
}

fn finish(world: &World, begun: &Answer, outcome: &str) -> u16 {
    let body = json!({ "owner": begun.json()["owner"], "outcome": outcome, "exit_code": 3 });
    world.post("/v1/jobs/ci/report/finish", &body.to_string()).status
}

#[test]
fn a_client_without_a_timer_learns_the_next_tick_and_takes_nothing() {
    let world = World::new();
    let body = daily(json!({}));
    let next = world.post("/v1/jobs/ci/report/next", &body).json();
    assert!((10 * 3_600_000..=12 * 3_600_000).contains(&next["remaining_ms"].as_u64().unwrap()), "{next}");
    let begun = world.post("/v1/jobs/ci/report/begin", &body);
    assert_eq!((begun.status, &begun.json()["next_tick_unix_ms"]), (201, &next["tick_unix_ms"]));
    assert_eq!(world.post("/v1/jobs/a/next", &daily(json!({ "ttl": "1ms" }))).problem()["field"], "ttl");
}

#[test]
fn a_misspelt_job_is_not_healthy() {
    let world = World::new();
    world.post("/v1/jobs/ci/report/next", &daily(json!({})));
    let problems = ["report", "reprot"].map(|name| world.get(&format!("/v1/jobs/ci/{name}")).json()["problems"].take());
    assert_eq!(problems, [json!([]), json!(["unknown"])]);
}

#[test]
fn a_timer_is_told_to_run_an_earlier_tick_again_and_only_once() {
    let world = World::new();
    let ask = |operation, fields| world.post(&format!("/v1/jobs/ci/report/{operation}"), &daily(fields));
    let begun = ask("begin", json!({}));
    let latest = begun.json()["tick_unix_ms"].as_u64().unwrap();
    let error = json!({ "owner": begun.json()["owner"], "outcome": "failed", "error_type": "IOException",
        "error_text": "cannot reach pg://app:tulip77@db" });
    assert_eq!(world.post("/v1/jobs/ci/report/finish", &error.to_string()).status, 204);
    let failed = world.runtime.block_on(world.locks.jobs().get("ci/report")).unwrap().runs.remove(0);
    assert_eq!(failed.reason.as_deref(), Some("the work failed with IOException"));
    assert_eq!(failed.stderr.as_deref(), Some("cannot reach pg://app:***@db"));

    let earlier = latest - 24 * 3_600_000;
    let jobs = world.locks.jobs();
    let name = fencepost::LockName::new("ci/report").unwrap();
    let rerun = world.runtime.spawn(async move { jobs.rerun(&name, Some(earlier), crate::world::LONG, drop).await });
    let timer = json!({ "timer": { "started_ms_ago": 0, "handled_tick_unix_ms": latest } });
    eventually(|| ask("next", timer.clone()).json()["step"]["begin_tick_unix_ms"] == earlier);

    let again = ask("begin", json!({ "tick_unix_ms": earlier }));
    assert_eq!((again.status, &again.json()["tick_unix_ms"]), (201, &json!(earlier)));
    finish(&world, &again, "succeeded");
    let late = ask("begin", json!({ "tick_unix_ms": earlier }));
    assert_eq!((late.status, &late.json()["tick_unix_ms"]), (200, &json!(earlier)));
    assert_eq!(world.runtime.block_on(rerun).unwrap().unwrap().unwrap().tick_unix_ms, Some(earlier));
    assert_eq!(world.get("/v1/jobs/ci/report").json()["problems"], json!(["failed"]), "the latest tick still has");
}

#[test]
fn a_preview_leaves_the_schedule_of_a_job_alone_and_a_timer_that_keeps_asking_changes_it() {
    let world = World::new();
    let begun = world.post("/v1/jobs/ci/report/begin", &daily(json!({})));
    finish(&world, &begun, "succeeded");
    let is_yearly = || world.get("/v1/jobs/ci/report").json()["schedule"] == "@yearly";
    let ask = || world.post("/v1/jobs/ci/report/next", r#"{"schedule": "@yearly"}"#).json();

    assert_eq!(ask()["recheck_ms"], 1000);
    assert!(!is_yearly());
    eventually(|| ask()["recheck_ms"].is_u64() && is_yearly());
}

#[test]
fn a_starting_client_learns_whether_to_join_the_latest_tick() {
    let world = World::new();
    let body = daily(json!({ "attempts": 3, "retry_pause": "0s", "allowed_delay": "1h" }));
    let ask = |operation| world.post(&format!("/v1/jobs/ci/report/{operation}"), &body);
    let missed = ask("next").json();
    assert_eq!((&missed["joinable"], &missed["recheck_ms"]), (&json!(false), &Value::Null));
    assert!((12 * 3_600_000..=14 * 3_600_000).contains(&missed["elapsed_ms"].as_u64().unwrap()), "{missed}");
    for (outcome, is_joinable) in [("failed", true), ("succeeded", false)] {
        let begun = ask("begin");
        assert_eq!(begun.json()["tick_unix_ms"], missed["latest_tick_unix_ms"]);
        assert_eq!(ask("next").json()["joinable"], true);
        finish(&world, &begun, outcome);
        assert_eq!(ask("next").json()["joinable"], is_joinable);
    }
    assert_eq!(world.get("/v1/jobs/ci/report").json()["allowed_delay_ms"], 3_600_000);
    let spring = world.post("/v1/jobs/a/next", &json!({ "schedule": "@daily; 0 0 9 1-7 * MON" }).to_string()).json();
    assert!(spring["warning"].as_str().unwrap().contains("in Spring"), "{spring}");
}

#[test]
fn a_timer_is_told_to_begin_a_tick_that_came_after_its_start_and_then_the_next_one() {
    const DAY_MS: u64 = 24 * 3_600_000;
    let world = World::new();
    let ask = |timer| world.post("/v1/jobs/ci/report/next", &daily(json!({ "timer": timer }))).json();
    let new = ask(json!({ "started_ms_ago": 0 }));
    let [latest, next] = ["latest_tick_unix_ms", "tick_unix_ms"].map(|field| new[field].as_u64().unwrap());
    assert_eq!(new["step"]["begin_tick_unix_ms"], next);
    assert!((10 * 3_600_000..=12 * 3_600_000).contains(&new["step"]["after_ms"].as_u64().unwrap()), "{new}");

    assert_eq!(
        ask(json!({ "started_ms_ago": DAY_MS }))["step"],
        json!({ "after_ms": 0, "begin_tick_unix_ms": latest })
    );
    let handled = json!({ "started_ms_ago": DAY_MS, "handled_tick_unix_ms": latest });
    let kept_busy =
        json!({ "started_ms_ago": DAY_MS, "last_run": { "ended_ms_ago": 0, "failed": false }, "wait_ms": 1000 });
    for timer in [handled, kept_busy] {
        assert_eq!(ask(timer)["step"]["begin_tick_unix_ms"], next);
    }

    // A timer with a new schedule has to keep asking.
    let yearly = json!({ "schedule": "@yearly", "timer": { "started_ms_ago": 0 } });
    assert_eq!(world.post("/v1/jobs/ci/report/next", &yearly.to_string()).json()["step"], json!({ "after_ms": 1000 }));
}

#[test]
#[ignore = "timed"]
fn a_late_call_that_names_its_tick_gets_it_although_the_next_one_is_near() {
    let world = World::new();
    let soon = instant(wall_unix_ms(&BootClock) + 8000);
    let schedule = format!("{} {} * * * *", &soon[17..19], &soon[14..16]);
    let ask = |operation, fields: Value| world.post(&format!("/v1/jobs/a/{operation}"), &fields.to_string()).json();
    let latest = &ask("next", json!({ "schedule": schedule }))["latest_tick_unix_ms"];
    assert_eq!(&ask("begin", json!({ "schedule": schedule, "tick_unix_ms": latest }))["tick_unix_ms"], latest);
}

#[test]
fn only_a_strict_request_fails_for_an_ambiguous_schedule_or_another_local_zone() {
    let world = World::new();
    let quartz = |operation, strict: Option<bool>| {
        world.post(
            &format!("/v1/jobs/a/{operation}"),
            &json!({ "schedule": "0 0 9 ? * 2", "strict": strict }).to_string(),
        )
    };
    assert_eq!(quartz("next", Some(true)).problem()["field"], "schedule");
    assert_eq!([quartz("next", None).status, quartz("begin", None).status], [200, 201]);

    let ask = |operation, fields| world.post(&format!("/v1/jobs/ci/report/{operation}"), &daily(fields));
    let problems = || world.get("/v1/jobs/ci/report").json()["problems"].clone();
    assert_eq!(ask("next", json!({ "local_time_zone": "UTC", "strict": true })).status, 200);
    let refused = ask("next", json!({ "local_time_zone": "+09:00", "strict": true })).problem();
    assert_eq!((&refused["type"], problems()), (&json!("/problems/mismatch"), json!(["conflict"])));
    assert!(ask("next", json!({ "local_time_zone": "+09:00" })).json()["warning"].is_string());
    assert_eq!(ask("begin", json!({ "local_time_zone": "+09:00" })).json()["reason"], "other_time_zone");

    // An older client always sends `time_zone`, or nothing.
    assert_eq!(ask("begin", json!({ "time_zone": "+09:00" })).status, 201);
    assert_eq!(ask("next", json!({ "time_zone": "+09:00", "strict": true })).status, 200);
    assert_eq!(problems(), json!([]));
}

#[test]
fn one_client_runs_the_tick_and_the_others_learn_why_they_do_not() {
    let world = World::new();
    let body = daily(json!({ "client": "web-1" }));
    let begin = || world.post("/v1/jobs/ci/report/begin", &body);
    let first = begin();
    assert_eq!((first.status, &first.json()["due"], &first.json()["attempt"]), (201, &json!(true), &json!(1)));
    let [tick, next] = ["tick_unix_ms", "next_tick_unix_ms"].map(|field| first.json()[field].as_u64().unwrap());
    assert_eq!(Duration::from_millis(next - tick), Duration::from_secs(24 * 3600));
    let other = begin();
    assert_eq!((other.status, &other.json()["due"], &other.json()["reason"]), (200, &json!(false), &json!("running")));
    let mine = json!({ "owner": first.json()["owner"] }).to_string();
    assert_eq!(world.post("/v1/locks/ci/report/renew", &mine).status, 200);
    assert_eq!(world.get("/v1/jobs/ci/report").json()["runs"][0]["outcome"], "running");

    assert_eq!(["succeeded", "succeeded", "failed"].map(|outcome| finish(&world, &first, outcome)), [204, 204, 410]);
    assert_eq!(world.post("/v1/locks/ci/report/renew", &mine).status, 410);
    assert_eq!(begin().json()["reason"], "succeeded");
    let run = &world.get("/v1/jobs/ci/report").json()["last_success"];
    assert_eq!((&run["exit_code"], &run["labels"]), (&json!(3), &json!({ "client": "web-1" })));
    let elsewhere = world.post("/v1/jobs/ci/report/begin", &daily(json!({ "time_zone": "Atlantic/Cape_Verde" })));
    assert!(elsewhere.json()["warning"].as_str().unwrap().contains("Atlantic/Cape_Verde"), "{elsewhere:?}");
}

#[test]
fn a_run_that_has_not_started_uses_up_no_attempt() {
    let world = World::new();
    let body = daily(json!({}));
    let begin = || world.post("/v1/jobs/ci/report/begin", &body);
    let unused = begin();
    assert_eq!([(); 2].map(|()| finish(&world, &unused, "not_started")), [204, 204]);
    assert_eq!(world.get("/v1/jobs/ci/report").json()["runs"], json!([]));
    let used = begin();
    assert_eq!((used.status, &used.json()["attempt"]), (201, &json!(1)));
    assert_eq!(finish(&world, &unused, "succeeded"), 410);
    assert_eq!(finish(&world, &used, "succeeded"), 204);
    finish(&world, &used, "not_started");
    assert_eq!(begin().json()["reason"], "succeeded");
    assert_eq!(world.get("/v1/jobs/ci/report").json()["runs"][0]["outcome"], "succeeded");
}

#[test]
fn a_run_that_its_host_has_stopped_counts_only_if_the_job_has_one_attempt() {
    for (attempts, outcome, reason, next) in
        [(1, "stopped", "was stopping", Value::Null), (2, "returned_after_stop", "incomplete", json!(2))]
    {
        let world = World::new();
        let body = daily(json!({ "attempts": attempts }));
        let begin = || world.post("/v1/jobs/ci/report/begin", &body);
        let stopped = begin();
        assert_eq!([(); 2].map(|()| finish(&world, &stopped, outcome)), [204, 204]);
        let run = &world.get("/v1/jobs/ci/report").json()["runs"][0];
        assert!(run["outcome"] == "failed" && run["reason"].to_string().contains(reason), "{run}");
        assert_eq!(begin().json()["attempt"], next);
    }
}

#[test]
#[ignore = "timed"]
fn a_starting_client_learns_of_a_tick_that_no_host_has_begun_unless_the_job_is_new_or_paused() {
    let world = World::new();
    let ask = |operation, delay| {
        let body = json!({ "schedule": "* * * * * *", "allowed_delay": delay });
        world.post(&format!("/v1/jobs/a/{operation}"), &body.to_string()).json()
    };
    assert_eq!(ask("next", "1h")["catch_up"], Value::Null);
    assert_eq!(world.get("/v1/jobs").json()[0]["name"], "a");
    eventually(|| ask("next", "1h")["catch_up"] == true);
    eventually(|| ask("next", "1ms")["missed"].to_string().contains("has missed the tick"));
    world.runtime.block_on(world.locks.jobs().pause("a", Duration::from_secs(3600), Some("new disk"))).unwrap();
    assert_eq!(ask("next", "1h")["catch_up"], Value::Null);
    assert_eq!(ask("begin", "1h")["reason"], "paused");
    assert_eq!(world.get("/v1/jobs/a").json()["pause"]["reason"], "new disk");
}

#[test]
#[ignore = "needs Redis"]
fn a_waiting_client_of_another_service_takes_over_from_one_that_vanished() {
    let server = RedisServer::start();
    let [one, other] = [(); 2].map(|()| World::on(&server.url()));
    let body = daily(json!({ "attempts": 3, "retry_pause": "10ms" }));
    let begin = |world: &World| world.post("/v1/jobs/ci/report/begin", &body);
    let vanished = begin(&one);
    let second = thread::scope(|scope| {
        let waiter = scope.spawn(|| begin(&other));
        let mine = json!({ "owner": vanished.json()["owner"] }).to_string();
        assert_eq!(one.post("/v1/locks/ci/report/release", &mine).status, 204);
        waiter.join().unwrap()
    });
    assert_eq!((second.status, &second.json()["attempt"]), (201, &json!(2)));
    assert_eq!(finish(&one, &vanished, "succeeded"), 410);
    assert_eq!(finish(&one, &second, "failed"), 204);
    assert_eq!(finish(&other, &begin(&one), "failed"), 204);
    assert_eq!(begin(&other).json()["reason"], "failed");

    let runs = one.get("/v1/jobs/ci/report").json()["runs"].take();
    assert_eq!([0, 1, 2].map(|place| runs[place]["outcome"].clone()), ["failed", "failed", "vanished"]);
}

#[test]
fn a_bad_field_is_named_and_a_job_may_be_called_like_an_operation() {
    let world = World::new();
    for (body, field) in [
        (json!({ "schedule": "0 24 * * *" }).to_string(), "schedule"),
        (daily(json!({ "time_zone": "Berlin" })), "time_zone"),
        (daily(json!({ "attempts": 0 })), "attempts"),
    ] {
        let refused = world.post("/v1/jobs/a/begin", &body);
        assert_eq!((refused.status, &refused.problem()["field"]), (400, &json!(field)));
    }
    assert_eq!(world.get("/v1/jobs/a/begin").json()["name"], "a/begin");
}
