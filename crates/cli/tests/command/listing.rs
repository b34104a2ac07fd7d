use std::{
    process::{Command, Stdio},
    time::Duration,
};

use fencepost_servers::RedisServer;
use serde_json::Value;

use crate::world::{Running, World, eventually, finish};

/// A group is listed beside the lock of the same name, as long as it has members.
#[tokio::test(flavor = "multi_thread")] // the member keeps renewing while the test waits
async fn the_members_of_a_group_are_listed() {
    let world = World::new();
    let locks = fencepost::Locks::open(&world.store).await.unwrap().for_efficiency();
    let member = locks.members("workers").unwrap().join("w1", Duration::from_secs(60)).await.unwrap();
    let holder = world.hold(&[], "workers");
    let listed = || -> Value { serde_json::from_str(&world.finish(&["ls", "--json"]).stdout).unwrap() };
    eventually(|| listed()[0]["members"].is_array());
    let listed = listed();
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed[0]["members"][0]["id"], "w1");
    assert_eq!(listed[0]["members"][0]["pid"], std::process::id());
    assert!(listed[0]["holders"][0]["pid"].is_u64());
    let table = world.finish(&["who", "workers"]).stdout;
    assert!(table.lines().any(|line| line.contains("member") && line.contains("w1")), "{table}");
    drop(holder);
    drop(member);
    locks.close().await;
    eventually(|| world.finish(&["ls", "--json"]).stdout == "[]\n");
}

/// The library does not limit labels.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_holder_with_a_huge_label_is_listed_and_makes_its_lock_busy() {
    let (_server, world) = World::on_redis(&[]);
    let locks = fencepost::Locks::open(&world.store).await.unwrap().for_efficiency();
    let _held = locks.lock("a").label("job", "x".repeat(70_000)).attempt().await.unwrap();
    assert_eq!(world.finish(&["ls"]).code, 0);
    assert_eq!(world.finish(&["acquire", "--for-pid=1", "--wait", "0s", "a"]).code, 75);
}

/// A program that merges stdout and stderr must get exactly one JSON value.
#[test]
fn a_listing_for_programs_is_one_value_on_stdout_and_nothing_on_stderr() {
    let world = World::new();
    let _holder = world.hold(&[], "a");
    for listing in [&["ls", "--json"][..], &["who", "--json", "a"], &["who", "--json", "b"]] {
        let finished = world.finish(listing);
        assert_eq!((finished.code, finished.stderr.as_str()), (0, ""), "{listing:?}");
        assert_eq!(finished.stdout.lines().count(), 1, "{listing:?}");
        serde_json::from_str::<Value>(&finished.stdout).unwrap();
    }
    let failed = World::on("carrier-pigeon:x".into()).finish(&["ls", "--json"]);
    assert_eq!((failed.stdout.as_str(), &failed.ending()["outcome"]), ("", &"usage".into()));
}

/// Cron sets no USER, and USER can contain any name.
#[test]
fn a_holder_is_shown_by_its_users_name_whatever_the_environment_says() {
    let world = World::new();
    let name = finish(Command::new("id").arg("-un").stdout(Stdio::piped())).stdout;
    for user in [None, Some(""), Some("somebody-else")] {
        let mut command = world.command(&["run", "a", "--", "sh", "-c", "echo held; read x; :"]);
        command.env_remove("LOGNAME").env_remove("USER").stdin(Stdio::piped());
        user.map(|user| command.env("USER", user));
        let mut holder = Running::of(&mut command);
        assert_eq!(holder.line(), "held");
        assert_eq!(world.who("a")["holders"][0]["user"], name.trim(), "{user:?}");
    }
}

#[test]
fn watch_says_that_a_lock_is_free() {
    let world = World::new();
    assert_eq!(world.finish(&["run", "a", "--", "true"]).code, 0);
    let mut watching = world.start(&["watch", "a"]);
    assert_eq!(watching.next_error(), "fencepost: a is free; waiting for changes\n");
}

#[test]
fn watch_ends_when_nobody_reads_any_more() {
    assert_eq!(World::new().without_a_reader(&["watch", "a"]), Some(0));
}

#[test]
#[ignore = "needs Redis"]
fn watch_and_observe_go_on_after_the_server_was_unreachable() {
    let server = RedisServer::start();
    let world = World::on(server.url());
    let mut watching = world.start(&["watch", "a"]);
    let mut observing = world.start(&["observe", "leaders"]);
    assert!(observing.line().ends_with("has no leader"));

    let mut held = || {
        let holder = world.hold(&[], "a");
        assert!(watching.line().contains("held"));
        drop(holder);
        assert!(watching.line().contains("freed"));
    };
    held();
    let mut both_streams = Running::of(&mut world.program("sh", &["-c", "exec $FENCEPOST observe leaders 2>&1"]));
    both_streams.line();
    server.kill();

    let stderr = observing.next_error();
    assert!(stderr.contains("tries again until the store answers") && !stderr.contains("may have"), "{stderr}");
    assert!(both_streams.line().contains("tries again"));
    server.launch();
    assert!(both_streams.line().ends_with("the store answers again: leaders has no leader"));
    held();
    assert_eq!(world.finish(&["elect", "--once", "leaders", "--", "sleep", "1"]).code, 0);
    assert!(observing.line().contains("is led by"));
}

/// A mistyped path would look like a free lock.
#[test]
fn listing_a_missing_directory_says_so() {
    let world = World::new();
    for look in [&["ls"][..], &["who", "a"]] {
        let typo = World::new();
        let finished = typo.finish(look).with_code(0);
        assert!(finished.stderr.contains("/locks does not exist"), "{}", finished.stderr);
    }
    assert_eq!(world.finish(&["run", "a", "--", "true"]).code, 0);
    assert!(!world.finish(&["ls"]).stderr.contains("exist"));
}

#[test]
fn observe_says_where_it_has_looked_if_nobody_leads() {
    let world = World::new();
    let mut observing = world.start(&["observe", "a"]);
    assert!(observing.line().ends_with("a has no leader"));
    assert!(observing.next_error().contains("/locks does not exist"));
}

#[test]
fn listings_name_the_client_of_a_service_before_the_service() {
    let world = World::new();
    let _holder = world.hold(&["--label", "client=app-1 pid 7", "--label", "rack=2"], "a");
    for look in [&["ls"][..], &["who", "a"], &["break", "a"]] {
        let finished = world.finish(look);
        let text = finished.stdout + &finished.stderr;
        let service = text.split_once("app-1 pid 7 via ").unwrap_or_else(|| panic!("{text}")).1;
        assert!(service.contains('@') && service.contains("rack=2") && !text.contains("client="), "{text}");
    }
}

#[test]
fn who_and_break_name_the_lock_of_a_key_whose_work_runs() {
    let world = World::new();
    let mut work = world.start(&["once", "k", "--", "sh", "-c", "echo begun; exec sleep 1000"]);
    work.line();
    for subcommand in ["who", "break"] {
        let stderr = world.finish(&[subcommand, "k"]).stderr;
        assert!(stderr.contains("under the lock once/k"), "{stderr}");
    }
}

#[test]
fn break_makes_no_directory_of_a_mistyped_path() {
    let folder = tempfile::tempdir().unwrap();
    let mistyped = folder.path().join("lcoks");
    let stderr = World::on(format!("file:{}", mistyped.display())).finish(&["break", "a"]).stderr;
    assert!(stderr.contains("lcoks does not exist") && !mistyped.exists(), "{stderr}");
}
