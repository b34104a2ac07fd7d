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
fn assert_recorded(world: &World, name: &str) {
    let job = job(world, name);
    let run = &job["runs"][0];
    assert!(run["outcome"] == "lease_lost" && run["reason"].to_string().contains(GONE), "{job}");
    assert_ne!(job["last_success"], *run);
    assert_eq!(job["problems"][0], "failed");
}

#[test]
#[ignore = "needs Redis; quick"]
fn run_once_and_elect_exit_with_76() {
    let (server, world) = World::on_redis(&[]);
    let calls: [(&[&str], i32, i32); 6] = [
        (&["run", "a"], 0, 76),
        (&["run", "a", "b"], 3, 76),
        (&["run", "--on-lost=ignore", "a"], 3, 3),
        (&["once", "--again", "--fingerprint=same", "kept"], 0, 76),
        (&["once", "--retry-failed", "failed"], 76, 76),
        (&["elect", "--once", "a"], 0, 76),
    ];
    for (call, own_code, after_loss) in calls {
        for (script, is_lost) in [("true".to_owned(), false), (evicting(&server), true)] {
            let script = format!("{script}; exit {own_code}");
            let finished = world.finish(&[call, &["--json", "--ttl=10m", "--", "sh", "-c", &script]].concat());
            let ending = finished.with_code(if is_lost { after_loss } else { own_code }).ending();
            let message = ending["message"].as_str();
            assert_eq!(message.map(|message| message.contains(GONE)), is_lost.then_some(true), "{call:?}: {ending}");
            assert_eq!(ending["outcome"] == "lost", is_lost && after_loss == 76);
        }
    }
    world.finish(&["once", "--fingerprint=same", "kept", "--", "false"]).with_code(0);

    world.start(&["elect", "--ttl=10m", "a", "--", "sh", "-c", &evicting(&server)]).error_with(GONE);
}

#[test]
#[ignore = "needs Redis; quick"]
fn the_record_raises_an_alarm_and_the_work_is_not_repeated() {
    let (server, world) = World::on_redis(&[]);
    let script = evicting(&server);
    world.run(&["--record"], "a", "true").ended().with_code(0);
    let cases: [(_, &[&str], _); 3] = [
        ("a", &["--ttl=10m", "--record"], 0),
        ("b", &["--ttl=10m", "--once-per=1h", "--retry-failed"], 75),
        ("c", &["--ttl=10m", "--schedule=@yearly", "--attempts=2"], 75),
    ];
    for (name, flags, next) in cases {
        world.run(flags, name, &script).ended().with_code(76);
        assert_recorded(&world, name);
        assert_eq!(job(&world, name)["last_success"].is_object(), name == "a");
        world.run(flags, name, "true").ended().with_code(next);
    }

    // The failure of a line's first trial would raise no alarm.
    world.run(&["--record"], "d", "true").ended().with_code(0);
    let crontab = world.directory.path().join("crontab");
    fs::write(&crontab, format!("# fencepost: --name d\n@daily {script}\n")).unwrap();
    let log = world.finish(&["cron", "--json", "--run=d", crontab.to_str().unwrap()]).with_code(76).stderr;
    assert!(log.lines().any(|line| line.contains(GONE) && line.contains(r#""level":"warn""#)), "{log}");
    assert_recorded(&world, "d");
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
