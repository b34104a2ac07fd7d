//! Background work that `fencepost` has announced fails the run if it fails by itself, but repeats nothing.

use std::fs;

use rustix::process::{Signal, kill_process};

use crate::{
    schedules::daily,
    world::{Finished, LONG, Running, World, ends_within, eventually, finish},
};

const AT_THE_GATE: &str = "until test -e gate; do sleep 0.05; done";

/// Runs `script` in Bash, and opens the gate once `fencepost` has announced its background work.
fn run_through_gate(world: &World, call: &str, script: &str) -> Finished {
    run_with_arguments(world, &Vec::from_iter(call.split(' ')), script)
}

fn run_with_arguments(world: &World, call: &[&str], script: &str) -> Finished {
    let [log, gate] = ["log", "gate"].map(|name| world.directory.path().join(name));
    let arguments = [call, &["--", "bash", "-c", script]].concat();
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
}

#[test]
fn once_keeps_the_key_and_reports_the_failure_to_every_retry() {
    let world = World::new();
    let call = "once --retry-failed --fingerprint=same a";
    run_through_gate(&world, call, &format!("({AT_THE_GATE}; exit 3) & echo sent")).with_code(3);
    let retry = world.shell(&format!("$FENCEPOST -q {call} -- echo again")).with_code(3);
    assert_eq!(retry.stdout, "sent\n");
    assert!(retry.stderr.contains("succeeded earlier") && retry.stderr.contains("exited with 3"), "{}", retry.stderr);
    assert_eq!(world.shell(&format!("$FENCEPOST {call} --again -- echo again")).with_code(0).stdout, "again\n");
}

#[test]
fn a_tick_or_a_period_is_not_repeated_but_raises_the_alarm() {
    let (schedule, _) = daily();
    let tick = ["--schedule", &schedule, "--time-zone=UTC", "--allowed-delay=1d", "--attempts=3", "--retry-pause=0s"];
    for flags in [&tick[..], &["--once-per=1d", "--retry-failed"]] {
        let world = World::new();
        let call = [&["run", "a"], flags].concat();
        run_with_arguments(&world, &call, &format!("({AT_THE_GATE}; exit 3) &")).with_code(3);
        world.run(flags, "a", "true").ended().with_code(75);
        world.finish(&["jobs", "--check"]).with_code(79);
        assert!(world.finish(&["jobs", "a"]).stdout.contains("background work failed"), "{flags:?}");
    }
}

#[test]
fn work_that_fails_at_once_gets_a_warning() {
    for (call, last, has_warning) in
        [("run", "exit 3", true), ("-q run", "exit 3", true), ("run", "kill -9 $me", false)]
    {
        let world = World::new();
        // The guardian sleeps through the end of the script and of its work, so it cannot list the work first.
        let upload =
            format!("echo $BASHPID; me=$BASHPID; until grep -q ^PPid:.$PPID$ /proc/$me/status; do :; done; {last}");
        let script = format!("kill -STOP $PPID; ({upload}) &");
        let mut running = world.start(&Vec::from_iter(call.split(' ').chain(["a", "--", "bash", "-c", &script])));
        assert!(ends_within(running.line_pid(), LONG));
        kill_process(running.guardian(), Signal::CONT).unwrap();
        let stderr = running.ended().with_code(0).stderr;
        let warning = "warning: background work failed before fencepost waited for it: bash exited with 3";
        assert!(if has_warning { stderr.contains(warning) } else { stderr.is_empty() }, "{call}: {last}: {stderr}");
    }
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
fn a_slow_helper_fails_nothing_if_its_signal_was_still_pending_at_the_scripts_end() {
    let helper = "(trap 'sleep 0.5; exit 1' TERM; touch ready; while :; do :; done) & h=$!";
    let hold = "until test -e ready; do :; done; kill -STOP $h; until grep -q ^State:.T /proc/$h/status; do :; done";
    // It handles the signal between the script's end and the first listing.
    let resume = "(while kill -0 $$ 2>&-; do sleep 0.01; done; sleep 0.04; kill -CONT $h) &";
    run_through_gate(&World::new(), "run a", &format!("{helper}; {hold}; kill $h; {resume}")).with_code(0);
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
