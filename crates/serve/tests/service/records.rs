//! Runs of jobs and broken locks: as routes, as metrics, and in alert rules.

use std::{fs, process::Command, time::Duration};

use fencepost::jobs::Outcome;

use crate::world::World;

pub(crate) const TOKEN: [&str; 2] = ["Authorization: Bearer 0123456789abcdef", "Content-Type: application/json"];
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/prometheus");

/// A service whose token is for names below `ci/`.
pub(crate) fn guarded(store: &str) -> (World, tempfile::NamedTempFile) {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(&tokens, "ada 0123456789abcdef write ci/\n").unwrap();
    (World::set_up(Some(store), |config| config.tokens = Some(tokens.path().to_owned())), tokens)
}

#[test]
fn a_token_sees_its_jobs_in_routes_and_metrics() {
    let (world, _tokens) = guarded("memory:jobs");
    for (name, succeeds) in [("ci/good", true), (r#"ci/"bad\"#, false), ("payroll", true)] {
        let job = world.locks.once_per(name, Duration::from_secs(60)).unwrap();
        let work = async { succeeds.then_some(()).ok_or_else(|| std::io::Error::other("failed")) };
        assert_eq!(world.runtime.block_on(job.run_if_due(work)).ok(), succeeds.then_some(Some(())));
    }
    let get = |path| world.ask("GET", path, &TOKEN, "");
    assert_eq!(get("/v1/jobs").json().as_array().unwrap().len(), 2);
    assert_eq!(get("/v1/jobs/ci/good").json()["last_success"]["outcome"], "succeeded");
    assert_eq!(get("/v1/jobs/payroll").status, 403);

    for retired in ["ci/retired", "payroll/retired", "ci/good"] {
        world.runtime.block_on(world.locks.jobs().forget(retired)).unwrap();
    }
    let back = world.runtime.block_on(world.locks.lock("ci/good").attempt()).unwrap().acquired().unwrap();
    let record = async { back.record_run(Some(Duration::from_secs(60))).finish(Outcome::Succeeded, None).await };
    world.runtime.block_on(record);
    let metrics = get("/metrics").body;
    let forgotten: Vec<_> = metrics.lines().filter(|line| line.starts_with("fencepost_job_forgotten")).collect();
    assert_eq!(forgotten, [r#"fencepost_job_forgotten{name="ci/retired"} 1"#]);
    for sample in
        [r#"failed{name="ci/\"bad\\"} 1"#, r#"failed{name="ci/good"} 0"#, r#"period_seconds{name="ci/good"} 60"#]
    {
        assert!(metrics.contains(&format!("\nfencepost_job_{sample}\n")), "{metrics}");
    }
    assert!(!metrics.contains("payroll"));
    let rules = fs::read_to_string(format!("{RULES}/jobs.yml")).unwrap();
    for gauge in rules.split(['(', ')', '[', ' ', '\n']).filter(|word| word.starts_with("fencepost_")) {
        assert!(metrics.contains(&format!("\n{gauge}")), "an alert needs {gauge}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn metrics_say_that_the_store_is_unreachable() {
    let server = fencepost_servers::RedisServer::start();
    let world = World::on(&server.url());
    server.kill();
    assert!(world.get("/metrics").body.contains("fencepost_jobs_readable 0"));
}

#[test]
#[ignore = "needs Prometheus"]
fn the_alerts_fire_and_end() {
    let files = ["elections.test.yml", "jobs.test.yml", "locks.test.yml"];
    let tested = Command::new("promtool").args(["test", "rules"]).args(files).current_dir(RULES).output();
    let tested = tested.expect("the package prometheus must be installed");
    assert!(tested.status.success(), "{tested:?}");
}

#[test]
fn a_break_names_its_token_and_its_reason() {
    let (world, _tokens) = guarded("memory:breaks");
    let [ours, other] =
        ["ci/a", "payroll"].map(|name| match world.runtime.block_on(world.locks.lock(name).attempt()) {
            Ok(fencepost::Acquired(lease)) => lease,
            other => panic!("{other:?}"),
        });

    let note = fencepost::breaks::Note::new(None).unwrap();
    world.runtime.block_on(world.locks.breaks().force(other.name(), None, &note)).unwrap();
    for (body, status) in [(r#"{"reason":"a\nb"}"#, 400), (r#"{"if_fence":77}"#, 409), (r#"{"reason":"stuck"}"#, 200)] {
        assert_eq!(world.ask("POST", "/v1/locks/ci/a/break", &TOKEN, body).status, status);
    }

    world.runtime.block_on(ours.lost());
    let entry = world.runtime.block_on(ours.broken_by()).unwrap();
    assert!(entry.by.starts_with("ada at 127.0.0.1"), "{entry}");

    let mut listed = world.ask("GET", "/v1/breaks", &TOKEN, "").json();
    listed[0].as_object_mut().unwrap().remove("holders"); // only if the service has looked at the lock in time
    assert_eq!(
        listed,
        serde_json::json!([{"name": "ci/a", "by": entry.by, "at_unix_ms": entry.at_unix_ms, "reason": "stuck"}])
    );
}

#[test]
fn a_holder_learns_why_its_lock_was_broken() {
    let world = World::on("memory:reasons");
    for query in ["", "?shared=true"] {
        let mut holder = world.listen("POST", &format!("/v1/locks/a/hold{query}"));
        let owner = serde_json::json!({"owner": holder.expect("held")["owner"]}).to_string();
        let id = &world.get("/v1/locks/a").json()["holders"][0]["id"];
        world.post("/v1/locks/a/break", &format!(r#"{{"reason":"stuck","if_holders":[{id}]}}"#));
        holder.expect("lost");
        assert_eq!(holder.expect("broken")["reason"], "stuck");
        for operation in ["renew", "check", "release"] {
            let answer = world.post(&format!("/v1/locks/a/{operation}"), &owner);
            assert!(answer.status == 410 && answer.body.contains("stuck"), "{}", answer.body);
        }
    }
}
