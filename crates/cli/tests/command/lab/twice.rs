//! `lab twice`: whether a job is safe to repeat.

use std::fs;

use rustix::process::{Pid, Signal};

use crate::world::{LONG, Running, World, ends_within, eventually};

#[test]
fn a_job_that_is_not_idempotent_is_found_by_running_it_twice() {
    let world = World::new();
    let data = world.directory.path().join("data");
    fs::create_dir(&data).unwrap();
    let data = data.to_str().unwrap();
    let same = world.finish(&["lab", "twice", "--dir", data, "--", "sh", "-c", "echo 1 > state"]);
    assert_eq!(same.code, 0, "{}{}", same.stdout, same.stderr);
    let differs = world.finish(&["lab", "twice", "--dir", data, "--", "sh", "-c", "echo 1 >> state"]).with_code(41);
    assert!(differs.stdout.contains("state: has another content"), "{}", differs.stdout);
    let mut unwritten = world.command(&["lab", "twice", "--dir", data, "--", "true"]);
    assert_eq!(unwritten.stdout(fs::File::create("/dev/full").unwrap()).output().unwrap().status.code(), Some(70));
    world.finish(&["lab", "twice", "--dir", data, "--", "false"]).with_code(70);
    for (command, code) in [("no-such-command", 127), ("/dev/null", 126)] {
        assert_eq!(world.finish(&["lab", "twice", "--dir", data, "--", command]).code, code, "{command}");
    }
    assert_eq!(fs::read_dir(data).unwrap().count(), 0, "the directory itself is left alone");
}

#[test]
fn differences_are_printed_as_json_too() {
    let world = World::new();
    let data = world.directory.path().join("data");
    fs::create_dir(&data).unwrap();
    let data = data.to_str().unwrap();
    let output =
        world.finish(&["lab", "twice", "--json", "--dir", data, "--", "sh", "-c", "echo said; echo 1 >> state"]);
    assert_eq!(output.code, 41, "{}", output.stderr);
    let output: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(output["once"]["code"], 0);
    assert_eq!(output["differences"][0]["what"], "state");
    assert_eq!(output["differences"][0]["how"], "content");
}

#[test]
fn an_interrupted_comparison_leaves_neither_copies_nor_jobs() {
    let world = World::new();
    let data = world.directory.path().join("data");
    let copies = world.directory.path().join("copies");
    fs::create_dir(&data).unwrap();
    fs::create_dir(&copies).unwrap();
    let pid = world.directory.path().join("pid");
    let script = format!("sleep 61 & echo $! > {0}.new; mv {0}.new {0}; wait", pid.display());
    let mut twice = world.command(&["lab", "twice", "--dir", data.to_str().unwrap(), "--", "sh", "-c", &script]);
    let running = Running::of(twice.env("TMPDIR", &copies));
    eventually(|| pid.exists());
    let job = Pid::from_raw(fs::read_to_string(&pid).unwrap().trim().parse().unwrap()).unwrap();
    assert_eq!(fs::read_dir(&copies).unwrap().count(), 1);
    running.signal(Signal::INT);
    assert_eq!(running.ended().code, 130);
    assert_eq!(fs::read_dir(&copies).unwrap().count(), 0, "the copies are removed");
    assert!(ends_within(job, LONG), "the job outlived the laboratory");
}
