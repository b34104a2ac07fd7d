//! `prune`, and `ls` in pages.

use std::{fs, os::unix::process::CommandExt, path::Path, thread, time::Duration};

use fencepost::{LockName, Locks};
use fencepost_core::cells::{Change, Expected};
use rustix::{
    fs::{FlockOperation, flock},
    process::Signal,
};
use serde_json::{Value, json};

use crate::world::{Running, World, eventually, is_alive};

fn json_of(world: &World, arguments: &[&str]) -> Value {
    serde_json::from_str(&world.finish(&[arguments, &["--json"]].concat()).with_code(0).stdout).unwrap()
}

fn names(world: &World, flags: &[&str]) -> Vec<String> {
    let listed = json_of(world, &[&["ls"], flags].concat());
    listed.as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn prune_removes_only_old_unused_names() {
    let world = World::new();
    let _holder = world.hold(&[], "held");
    let job = ["run", "--once-per=1h", "job", "--", "true"];
    world.finish(&job).with_code(0);
    assert_eq!(json_of(&world, &["prune"])["locks"], 0);
    let announced = world.finish(&["prune", "--older-than=0s", "--dry-run"]).stdout;
    assert!(announced.starts_with("would remove 1 of "), "{announced}");
    for removed in [1, 0] {
        assert_eq!(json_of(&world, &["prune", "--older-than=0s"])["locks"], json!(removed));
    }
    assert_eq!(names(&world, &[]), ["held"]);
    world.finish(&job).with_code(75);
}

/// One command in 16 makes a step. The chance that 400 make none is below one in a billion.
#[test]
#[ignore = "timed"]
fn short_commands_remove_an_expired_result() {
    let world = World::new();
    let result = Path::new(world.store.trim_start_matches("file:")).join("fencepost/.cells");
    let has_result =
        || fs::read_dir(&result).unwrap().any(|file| file.unwrap().path().to_string_lossy().contains("receipt"));
    for subcommand in ["run", "once"] {
        let keeping = format!("--store={}?cleanup=no", world.store);
        world.finish(&[&keeping, "once", "--keep=1s", "receipt", "--", "true"]).with_code(0);
        assert!(has_result());
        thread::sleep(Duration::from_secs(1));
        let is_gone_after = |number: u32| {
            world.finish(&[subcommand, &format!("job-{number}"), "--", "true"]).with_code(0);
            !has_result()
        };
        assert!((0..400).any(is_gone_after), "{subcommand}");
    }
}

/// A new name needs the lock on the range file (`.floor`), which `prune` takes for each file.
#[test]
#[ignore = "timed"]
fn the_stop_key_never_stops_prune_while_it_blocks_new_names() {
    let world = World::new();
    world.finish(&["run", "first", "--", "true"]).with_code(0);
    let directory = world.directory.path().join("locks/fencepost");
    for number in 0..2000 {
        fs::write(directory.join(format!("{number}.lock")), "").unwrap();
    }

    let files = || fs::read_dir(&directory).unwrap().count();
    let before = files();
    let range_file = fs::File::open(directory.join(".floor")).unwrap();
    // `prune` gets its own process group. That of the tests may be orphaned, and the kernel stops no process of such a
    // group.
    let pruner = Running::of(world.command(&["prune", "--older-than=0s"]).process_group(0));
    let status = format!("/proc/{}/status", pruner.pid().as_raw_pid());
    eventually(|| files() < before);

    for _ in 0..40 {
        pruner.signal(Signal::TSTP);
        eventually(|| !is_alive(pruner.pid()) || fs::read_to_string(&status).unwrap().contains("State:\tT"));
        flock(&range_file, FlockOperation::NonBlockingLockExclusive).expect("the range file is free");
        flock(&range_file, FlockOperation::Unlock).unwrap();
        pruner.signal(Signal::CONT);
        thread::sleep(Duration::from_millis(1));
    }
    assert!(pruner.ended().with_code(0).stdout.starts_with("removed 2001 "));
}

#[test]
fn a_wrong_limit_says_how_to_list_all_names() {
    for limit in ["0", "-1", "all"] {
        let message = World::new().finish(&["ls", "--limit", limit]).with_code(64).stderr;
        assert!(message.contains("omit --limit"), "{message}");
    }
}

/// Reading the damaged group is an error.
#[tokio::test(flavor = "multi_thread")]
async fn ls_reads_no_group_beyond_its_page() {
    let world = World::new();
    let locks = Locks::open(&world.store).await.unwrap().for_efficiency();
    for (key, value) in [("groups/all", r#"["a", "a-ended", "b", "damaged", "e"]"#), ("members/damaged", "?")] {
        let change = Change::write(LockName::new(key).unwrap(), Expected::Absent, value.as_bytes()).unwrap();
        locks.store().cells().unwrap().change(&change).await.unwrap();
    }
    let mut members = Vec::new();
    for group in ["a", "b", "e"] {
        members.push(locks.members(group).unwrap().join("one", Duration::from_secs(3600)).await.unwrap());
    }
    world.finish(&["ls"]).with_code(70);
    for (flag, name) in [("--limit=1", "a"), ("--prefix=b", "b"), ("--after=damaged", "e")] {
        assert_eq!(names(&world, &[flag]), [name]);
    }
    assert!(world.finish(&["ls", "--limit=1"]).stderr.contains("there are more"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn ls_filters_and_joins_pages_and_groups() {
    let (_server, world) = World::on_redis(&[]);
    let locks = Locks::open(&world.store).await.unwrap().for_efficiency();
    let hour = Duration::from_secs(3600);
    let mut all: Vec<_> = (0..5002).map(|number| format!("n/{number:04}")).collect();
    let mut held = Vec::new();
    for some in all.chunks(100) {
        held.push(locks.several(some).ttl(hour).attempt().await.unwrap());
    }
    let _member = locks.members("z").unwrap().join("one", hour).await.unwrap();
    all.push("z".into());
    eventually(|| names(&world, &["--prefix=z"]) == ["z"]);

    assert_eq!(names(&world, &[]), all);
    assert_eq!(names(&world, &["--prefix=n/1", "--after=n/1500", "--limit=2"]), ["n/1501", "n/1502"]);
    let table = world.finish(&["ls", "--limit=5001"]).with_code(0);
    assert_eq!(table.stdout.lines().count(), 5002);
    assert!(table.stderr.contains("--after"), "{}", table.stderr);
    assert!(world.finish(&["who", "n/*"]).stderr.contains("ls --prefix"));
}
