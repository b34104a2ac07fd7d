//! Pausing and resuming jobs.

use std::fs;

use serde_json::{Value, json};

use crate::{
    records::TOKEN,
    world::{Answer, World},
};

const SCHEDULE: &str = r#"{"schedule": "0 3 * * *"}"#;
const PAUSE: &str = r#"{"duration": "2d", "reason": "new disk"}"#;

/// A service with the jobs `ci/a` and `payroll`. The token `ada` may write names below `ci/`.
fn with_jobs(store: &str) -> (World, tempfile::NamedTempFile) {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let lines = "ada 0123456789abcdef write ci/\nguest reader-789abcdef read\nroot writer-789abcdef write\n";
    fs::write(&tokens, lines).unwrap();
    let world = World::set_up(Some(store), |config| config.tokens = Some(tokens.path().to_owned()));
    for name in ["ci/a", "payroll"] {
        assert_eq!(as_root(&world, "POST", &format!("/v1/jobs/{name}/next"), SCHEDULE).status, 200);
    }
    (world, tokens)
}

fn as_root(world: &World, method: &str, path: &str, body: &str) -> Answer {
    world.ask(method, path, &["Authorization: Bearer writer-789abcdef", TOKEN[1]], body)
}

#[test]
fn a_pause_stops_the_ticks_and_the_job_says_who_has_set_and_ended_it() {
    let (world, _tokens) = with_jobs("memory:pausing");
    let job = || as_root(&world, "GET", "/v1/jobs/ci/a", "").json();
    let pause = world.ask("POST", "/v1/jobs/ci/a/pause", &TOKEN, PAUSE).json();
    assert!(pause["labels"]["client"].as_str().unwrap().starts_with("ada at 127.0.0.1"), "{pause}");
    assert_eq!(pause["reason"], "new disk");
    assert_eq!((&job()["pause"]["labels"], &job()["resumed"]), (&pause["labels"], &Value::Null));
    assert_eq!(as_root(&world, "POST", "/v1/jobs/ci/a/begin", SCHEDULE).json()["reason"], "paused");

    assert_eq!(as_root(&world, "POST", "/v1/jobs/ci/a/resume", "").json(), json!({"resumed": true}));
    assert_eq!(world.ask("POST", "/v1/jobs/-/resume?name=ci%2Fa", &TOKEN, "").json(), json!({"resumed": false}));
    assert_eq!(job()["pause"], Value::Null);
    assert!(job()["resumed"]["by"].as_str().unwrap().starts_with("root at 127.0.0.1"), "{}", job());

    world.ask("POST", "/v1/jobs/ci/a/pause", &TOKEN, PAUSE);
    assert_eq!(job()["resumed"], Value::Null);
}

#[test]
fn pausing_and_resuming_need_the_permission_to_write_and_a_page_of_this_service() {
    let (world, _tokens) = with_jobs("memory:pausing-refused");
    as_root(&world, "POST", "/v1/jobs/payroll/pause", PAUSE);
    let root = "Authorization: Bearer writer-789abcdef";
    for (operation, body) in [("pause", r#"{"duration": "1h"}"#), ("resume", "")] {
        for (headers, status) in [
            (&[][..], 401),
            (&["Authorization: Bearer reader-789abcdef"], 403),
            (&[TOKEN[0]], 403),
            (&[root, "Origin: http://other.example"], 403),
            (&[root, "Sec-Fetch-Site: cross-site"], 403),
        ] {
            let path = format!("/v1/jobs/payroll/{operation}");
            assert_eq!(world.ask("POST", &path, &[headers, &[TOKEN[1]]].concat(), body).status, status, "{headers:?}");
        }
    }
    // A link changes nothing, and shows the job of that name.
    assert_eq!(as_root(&world, "GET", "/v1/jobs/payroll/resume", "").json()["name"], "payroll/resume");
    assert_eq!(as_root(&world, "GET", "/v1/jobs/payroll", "").json()["pause"]["reason"], "new disk");
}

#[test]
fn a_pause_that_cannot_work_is_refused_with_the_reason() {
    let (world, _tokens) = with_jobs("memory:pausing-invalid");
    for (path, body, message) in [
        ("ci/a/pause", "", "duration"),
        ("ci/a/pause", r#"{"duration": 60}"#, "a number with a unit"),
        ("ci/a/pause", r#"{"duration": "400d"}"#, "365"),
        ("ci/a/pause", r#"{"duration": "1h", "reason": "a\nb"}"#, "reason: "),
        ("ci/typo/pause", PAUSE, "no scheduled job named"),
        ("ci/a/resume", PAUSE, "unknown field"),
        ("ci/typo/resume", "", "no scheduled job"),
    ] {
        let answer = world.ask("POST", &format!("/v1/jobs/{path}"), &TOKEN, body);
        assert!(answer.status == 400 && answer.body.contains(message), "{}", answer.body);
    }
    assert_eq!(as_root(&world, "GET", "/v1/jobs/ci/a", "").json()["pause"], Value::Null);
}
