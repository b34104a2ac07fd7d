//! Work that outlives the command either finishes under the lock, or fails the run.

use std::fs;

use rustix::process::{Signal, kill_process};

use crate::world::{LONG, Running, World, ends_within};

/// Starts `call`, whose command leaves work behind that lasts until the file `gate` exists, and then runs `last`.
fn with_upload(world: &World, call: &str, last: &str) -> Running {
    let command = format!("(until test -e gate; do sleep 0.1; done; echo uploaded) & {last}");
    let script = format!("exec $FENCEPOST -q {call} -- sh -c '{command}'");
    Running::of(world.program("sh", &["-c", &script]).current_dir(world.directory.path()))
}

#[test]
fn the_lock_is_held_until_the_work_has_finished_and_the_wait_is_never_silent() {
    for (call, lock) in [("run a", "a"), ("once a", "once/a")] {
        let world = World::new();
        let mut running = with_upload(&world, &format!("{call} --grace=0s"), "true");
        let notice = running.next_error();
        assert!(notice.contains("background work") && notice.contains("sh (pid "), "{notice}");
        world.run(&["--wait=300ms"], lock, "true").ended().with_code(75);
        fs::write(world.directory.path().join("gate"), "").unwrap();
        assert_eq!(running.ended().with_code(0).stdout, "uploaded\n");
    }
}

#[test]
fn the_work_does_not_survive_a_kill_of_both_fencepost_and_its_guardian() {
    let world = World::new();
    let mut running = world.run(&[], "a", "sleep 1000 & echo $!");
    let work = running.line_pid();
    assert!(running.next_error().contains("background work"));
    let guardian = running.guardian();
    kill_process(guardian, Signal::STOP).unwrap();
    running.signal(Signal::KILL);
    kill_process(guardian, Signal::KILL).unwrap();
    assert!(ends_within(work, LONG));
    running.ended();
}

#[test]
#[ignore = "timed"]
fn work_that_is_cut_off_fails_the_run_and_leaves_no_result() {
    for (flag, last, signal, code) in [
        ("--max-hold=3s", "true", None, 76),
        ("", "exit 3", None, 3),
        ("", "true", Some(Signal::TERM), 143),
        ("", "true", Some(Signal::INT), 130), // which a shell's background processes ignore
        ("", "true", Some(Signal::HUP), 129),
    ] {
        let world = World::new();
        let calls = ["once --fingerprint=same a", "run --record a"];
        for mut running in calls.map(|call| with_upload(&world, &format!("{call} --grace=500ms {flag}"), last)) {
            if let Some(signal) = signal {
                running.error_with("background work");
                running.signal(signal);
            }
            running.ended().with_code(code);
        }
        world.finish(&["jobs", "--check"]).with_code(79);
        assert_eq!(world.finish(&["once", "--fingerprint=same", "a", "--", "echo", "again"]).stdout, "again\n");
    }
}

#[test]
fn a_leader_hands_over_in_spite_of_its_leftovers() {
    let world = World::new();
    let ended = with_upload(&world, "elect --once --grace=0s a", "true").ended().with_code(0);
    assert_eq!(ended.stdout + &ended.stderr, "");
}
