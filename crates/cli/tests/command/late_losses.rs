//! A loss that only the release finds, because the command has ended before the next renewal.

use std::fs;

use fencepost_servers::{Condition, Network, RedisServer};
use serde_json::Value;

use crate::world::World;

const GONE: &str = "the release found that the lock was gone";

/// A command line that deletes the record of its first lock, as an eviction would.
fn evicting(server: &RedisServer) -> String {
    let port = server.address().port();
    format!(r#"set -- $FENCEPOST_LOCK; redis-cli -p {port} DEL "fencepost:{{$1}}" >/dev/null"#)
}

fn job(world: &World, name: &str) -> Value {
    serde_json::from_str(&world.finish(&["jobs", "--json", name]).with_code(0).stdout).unwrap()
}

#[track_caller]
fn assert_noted_success(world: &World, name: &str) {
    let run = &job(world, name)["runs"][0];
    assert!(run["outcome"] == "succeeded" && run["reason"].to_string().contains(GONE), "{run}");
}

#[test]
#[ignore = "needs Redis; quick"]
fn run_once_and_elect_report_it_and_keep_the_exit_code() {
    let (server, world) = World::on_redis(&[]);
    let calls: [(&[&str], i32); 5] = [
        (&["run", "a"], 0),
        (&["run", "a", "b"], 3),
        (&["once", "--again", "--fingerprint=same", "kept"], 0),
        (&["once", "--retry-failed", "failed"], 76),
        (&["elect", "--once", "a"], 0),
    ];
    for (call, code) in calls {
        for (script, is_lost) in [(evicting(&server), true), ("true".to_owned(), false)] {
            let script = format!("{script}; exit {code}");
            let finished = world.finish(&[call, &["--json", "--ttl=10m", "--", "sh", "-c", &script]].concat());
            let ending = finished.with_code(code).ending();
            let message = ending["message"].as_str();
            assert_eq!(message.map(|message| message.contains(GONE)), is_lost.then_some(true), "{call:?}: {ending}");
            assert_eq!(ending["outcome"], "ended");
        }
    }

    world.start(&["elect", "--ttl=10m", "a", "--", "sh", "-c", &evicting(&server)]).error_with(GONE);
}

#[test]
#[ignore = "needs Redis; quick"]
fn the_record_keeps_the_success_and_gets_a_note() {
    let (server, world) = World::on_redis(&[]);
    let script = evicting(&server);
    for (name, flag) in [("a", "--record"), ("b", "--once-per=1h"), ("c", "--schedule=* * * * *")] {
        world.run(&["--ttl=10m", flag], name, &script).ended().with_code(0);
        assert_noted_success(&world, name);
    }

    world.run(&["--ttl=10m", "--record", "--grace=0s"], "a", &format!("{script}; sleep 1000 &")).ended().with_code(0);
    assert_noted_success(&world, "a");
    assert!(job(&world, "a")["last_success"]["reason"].to_string().contains("left behind"), "the other note stays");

    let crontab = world.directory.path().join("crontab");
    fs::write(&crontab, format!("# fencepost: --name d\n@daily {script}\n")).unwrap();
    let log = world.finish(&["cron", "--json", "--run=d", crontab.to_str().unwrap()]).with_code(0).stderr;
    assert!(log.lines().any(|line| line.contains(GONE) && line.contains(r#""level":"warn""#)), "{log}");
    assert_noted_success(&world, "d");
}

#[test]
#[ignore = "needs Redis"]
fn a_lock_that_has_reached_its_time_limit_is_not_blamed_on_the_store() {
    let (_server, world) = World::on_redis(&[]);
    let script = "until $FENCEPOST who a 2>&1 | grep -q 'is free'; do sleep 0.1; done";
    let stderr = world.run(&["--max-hold=2s", "--on-lost=ignore"], "a", script).ended().with_code(0).stderr;
    assert!(stderr.contains(GONE) && !stderr.contains("doctor"), "{stderr}");
}

/// The repeated release finds no record either, since the first one has removed it.
#[test]
#[ignore = "needs Redis"]
fn o3_a_release_whose_reply_was_lost_reports_no_loss() {
    let (server, direct) = World::on_redis(&[]);
    direct.run(&[], "a", "true").ended().with_code(0); // loads the server's scripts
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let network = runtime.block_on(Network::before(server.address())).unwrap();
    let world = World::on(format!("redis://{}", network.address));
    let gate = world.directory.path().join("gate");

    let script = format!("echo ready; until test -e {}; do sleep 0.05; done", gate.display());
    let mut running = world.run(&["--json", "--ttl=10m"], "a", &script);
    assert_eq!(running.line(), "ready");
    network.set(Condition::LostReplies);
    fs::write(gate, "").unwrap();
    direct.await_free("a");
    network.set(Condition::Fair);
    network.break_connections();

    let ending = running.ended().with_code(0).ending();
    assert!(ending["message"].is_null(), "{ending}");
}
