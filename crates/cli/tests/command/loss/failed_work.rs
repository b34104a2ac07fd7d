//! Background work that `fencepost` has announced fails the run if it fails by itself.

use std::fs;

use crate::world::{Finished, Running, World, eventually, finish};

const AT_THE_GATE: &str = "until test -e gate; do sleep 0.05; done";

/// Runs `script` in Bash, and opens the gate once `fencepost` has announced its background work.
fn run_through_gate(world: &World, call: &str, script: &str) -> Finished {
    let [log, gate] = ["log", "gate"].map(|name| world.directory.path().join(name));
    let arguments = Vec::from_iter(call.split(' ').chain(["--", "bash", "-c", script]));
    let mut command = world.command(&arguments);
    let running = Running::of(command.current_dir(world.directory.path()).stderr(fs::File::create(&log).unwrap()));
    eventually(|| fs::read_to_string(&log).unwrap().contains("keeping the lock"));
    fs::write(&gate, "").unwrap();
    let finished = running.ended();
    fs::remove_file(gate).unwrap();
    Finished { stderr: fs::read_to_string(log).unwrap(), ..finished }
}

#[test]
fn an_upload_that_fails_fails_the_run_with_its_code() {
    let world = World::new();
    let script = format!("set -euo pipefail; seq 9 > >(cat >dump; {AT_THE_GATE}; exit 3)");
    let failed = run_through_gate(&world, "-q run --record a", &script).with_code(3);
    assert!(failed.stderr.contains("background work failed: bash exited with 3"), "{}", failed.stderr);
    world.finish(&["jobs", "--check"]).with_code(79);
    assert!(world.finish(&["jobs", "a"]).stdout.contains("background work failed"));

    // `once` treats it like any other failure.
    run_through_gate(&world, "once --retry-failed a", &script).with_code(3);
    run_through_gate(&world, "once a", &script).with_code(3);
    let repeat = world.finish(&["once", "a", "--", "bash", "-c", &script]).with_code(3);
    assert!(repeat.stderr.contains("failed earlier"), "{}", repeat.stderr);
}

#[test]
fn a_crash_counts_and_other_work_may_still_finish() {
    for (signal, code) in [("SEGV", 139), ("KILL", 137)] {
        let crash = format!("(ulimit -c 0; {AT_THE_GATE}; kill -{signal} $BASHPID) &");
        let script = format!("{crash} (while kill -0 $! 2>&-; do sleep 0.05; done; sleep 0.3; echo done) &");
        assert_eq!(run_through_gate(&World::new(), "run --grace=0s a", &script).with_code(code).stdout, "done\n");
    }
}

#[test]
fn the_commands_own_failure_keeps_its_code() {
    run_through_gate(&World::new(), "run --grace=10s a", &format!("({AT_THE_GATE}; exit 3) & exit 4")).with_code(4);
}

#[test]
fn a_helper_that_the_script_has_killed_fails_nothing() {
    let helper = |on_term: &str| format!("(trap '{on_term}' TERM; touch ready; while :; do sleep 0.02; done) & h=$!");
    let ready = "until test -e ready; do sleep 0.02; done";
    for script in [
        format!("sleep 60 & ({AT_THE_GATE}; kill $!) &"),
        format!("yes | {{ {AT_THE_GATE}; }} &"),
        // It shuts down slowly, like a JVM.
        format!("{}; trap \"kill $h\" EXIT; {ready}", helper(&format!("{AT_THE_GATE}; exit 143"))),
        // It gets no CPU time before the announcement.
        format!("{}; {ready}; kill -STOP $h; sleep 0.2; kill $h; ({AT_THE_GATE}; kill -CONT $h) &", helper("exit 1")),
    ] {
        run_through_gate(&World::new(), "run a", &script).with_code(0);
    }
}

#[test]
#[ignore = "timed"]
fn the_trap_of_the_manual_ends_a_helper_without_a_failure() {
    for shell in ["sh", "bash"] {
        for (helper, trap) in [
            ("sleep 60", "kill $!"),
            ("sleep 60", "kill -KILL $!"),
            ("(trap 'exit 1' TERM; while :; do :; done)", "kill $!"),
            ("(trap 'sleep 0.5; exit 1' TERM; while :; do sleep 0.02; done)", "kill $!; wait $! || true"),
        ] {
            let world = World::new();
            let script = format!("set -e; {helper} & trap \"{trap}\" EXIT; sleep 0.3");
            finish(&mut world.command(&["run", "a", "--", shell, "-c", &script])).with_code(0);
        }
    }
}
