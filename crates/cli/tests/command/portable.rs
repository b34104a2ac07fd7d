//! What the guardian promises on macOS, where it can do less than on Linux. scripts/testing/test-platforms runs this.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use crate::world::{Running, World, eventually, is_alive, look_for};

/// A command and its child, once the guardian has set its tripwire.
fn family(world: &World) -> (Running, [Pid; 2]) {
    let mut running = world.run(&[], "a", "echo $$; sleep 100 & echo $!; wait");
    let processes = [running.line_pid(), running.line_pid()];
    let children = format!("/proc/{0}/task/{0}/children", running.guardian().as_raw_pid());
    eventually(|| fs::read_to_string(&children).unwrap().split_whitespace().count() == 2);
    (running, processes)
}

#[test]
fn a_killed_guardian_takes_the_process_group_with_it() {
    let world = World::new();
    let (running, processes) = family(&world);
    kill_process(running.guardian(), Signal::KILL).unwrap();
    world.await_free("a");
    assert!(!processes.into_iter().any(is_alive));
    running.ended().with_code(70);
}

#[test]
fn an_orphan_in_the_process_group_may_finish_and_is_then_ended() {
    let world = World::new();
    assert_eq!(world.run(&["--grace", "10s"], "a", "(sleep 0.3; echo late) &").ended().stdout, "late\n");
    let mut running = world.run(&["--grace", "200ms"], "a", "trap '' TERM; sleep 100 & echo $!; false");
    let orphan = running.line_pid();
    assert_eq!(world.run(&[], "a", &look_for(&[orphan])).ended().stdout, "checked\n");
    assert!(running.ended().with_code(1).stderr.contains("ended 1 process"));
}

#[test]
fn a_daemon_outlives_the_lock() {
    let world = World::new();
    let mut running = world.run(&[], "a", "echo $(setsid sh -c 'echo $$; exec sleep 100 >&- 2>&-' &)");
    let daemon = running.line_pid();
    running.ended().with_code(0);
    assert!(is_alive(daemon));
    kill_process(daemon, Signal::KILL).unwrap();
}

#[test]
fn c3_names_that_differ_in_case_share_no_file_where_case_is_ignored() {
    let world = World::new();
    world.finish(&["--namespace", "n", "run", "A", "--", "true"]).with_code(0);
    assert!(world.directory.path().join("locks/n/%41.lock").exists());
}
