//! The command on a terminal, which `script` of util-linux provides.

use std::{
    io::{Read, Write},
    process::Stdio,
};

use fencepost_servers::KilledOnDrop;
use rustix::process::{Pid, Signal, kill_process};

use crate::world::{LONG, World, ends_within, eventually, guardian_of, within};

struct Typist {
    child: KilledOnDrop,
    seen: String,
}

impl Typist {
    /// An interactive shell on a terminal of its own.
    fn at(world: &World) -> Self {
        Self::of(world, "bash --norc --noprofile -i")
    }

    fn of(world: &World, program: &str) -> Self {
        let mut command = world.program("script", &["-qec", program, "/dev/null"]);
        command.env("PS1", "$ ").env("TERM", "dumb").stdin(Stdio::piped());
        let child = command.spawn().expect("`script` of util-linux");
        Self { child: KilledOnDrop(child), seen: String::new() }
    }

    fn types(&mut self, text: &str) {
        self.child.0.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Waits until the screen shows `text`, after the text that was seen before.
    fn sees(&mut self, text: &str) {
        let mut stdout = self.child.0.stdout.take().unwrap();
        let wanted = text.to_owned();
        let mut seen = std::mem::take(&mut self.seen);
        let (stdout, seen) = within(LONG, move || {
            let mut buffer = [0; 4096];
            while !seen.contains(&wanted) {
                let read = stdout.read(&mut buffer).unwrap();
                assert_ne!(read, 0, "the shell ended before {wanted:?}: {seen}");
                seen.push_str(&String::from_utf8_lossy(&buffer[..read]));
            }
            (stdout, seen)
        });
        self.child.0.stdout = Some(stdout);
        let end = seen.find(text).unwrap() + text.len();
        self.seen = seen[end..].to_owned();
    }
}

/// The command owns the terminal while it runs.
#[test]
fn keys_reach_the_command_and_the_shell_has_its_terminal_back() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types("$FENCEPOST run a -- sh -c 'echo rea\"\"dy; read x; echo got $x'\n");
    typist.sees("ready");
    typist.types("hello\n");
    typist.sees("got hello");
    typist.types("$FENCEPOST run a -- sh -c 'echo rea\"\"dy; exec sleep 1000'\n");
    typist.sees("ready");
    typist.types("\x03");
    typist.types("echo code $?.\n");
    typist.sees("code 130.");
}

#[test]
fn the_keys_reach_a_run_that_waits_for_background_work() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types("$FENCEPOST run --grace 0s a -- sh -c 'sleep 1000 &'\n");
    typist.sees("background work");
    typist.types("\x1a");
    typist.sees("Stopped");
    typist.types("fg; echo code $?.\n");
    eventually(|| {
        !std::fs::read_to_string(format!("/proc/{}/stat", world.who("a")["holders"][0]["pid"])).unwrap().contains(") T")
    });
    typist.types("\x03");
    typist.sees("may not have finished");
}

#[test]
fn the_stop_key_stops_the_job_and_fg_continues_it() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types("$FENCEPOST run a -- sh -c 'echo rea\"\"dy; read x; echo got $x; exit 9'\n");
    typist.sees("ready");
    typist.types("\x1a");
    typist.sees("Stopped");
    typist.types("fg\n");
    typist.types("again\n");
    typist.sees("got again");
    typist.types("echo code $?.\n");
    typist.sees("code 9.");
}

#[test]
fn a_command_in_the_background_that_reads_is_stopped_and_fg_gives_it_the_terminal() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types("set -b; $FENCEPOST run a -- sh -c 'read x; echo got $x; exit 9' &\n");
    typist.sees("Stopped");
    typist.types("fg\n");
    typist.types("late\n");
    typist.sees("got late");
}

/// A command that reads the terminal when the file `go` is there.
const READS_LATER: &str = "echo rea\"\"dy; until [ -e go ]; do sleep 0.01; done; read x; echo got $x";

#[test]
fn fg_gives_the_terminal_to_a_command_that_runs() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types(&format!("cd {}; $FENCEPOST run a -- sh -c '{READS_LATER}' &\n", world.directory.path().display()));
    typist.sees("ready");
    // The shell has given the terminal away when this loop ends.
    let is_in_front = "[ $(cut -d ' ' -f 8 /proc/$job/stat) = $job ]";
    typist.types(&format!("job=$!; (until {is_in_front}; do sleep 0.01; done; touch go) & fg %1\n"));
    typist.types("late\n");
    typist.sees("got late");
}

#[test]
fn a_command_that_reads_the_terminal_after_its_shell_has_ended_keeps_no_lock() {
    for first in ["true", "trap \"\" HUP", "trap \"\" HUP TERM"] {
        let world = World::new();
        let mut typist = Typist::at(&world);
        typist.types(&format!("cd {}; bash --norc -i; touch go\n", world.directory.path().display()));
        typist.types(&format!("$FENCEPOST once a -- sh -c '{first}; {READS_LATER}' &\n"));
        typist.sees("ready");
        typist.types("exit\n");
        let again = world.finish(&["once", "--wait", "20s", "a", "--", "echo", "again"]).with_code(0);
        assert_eq!(again.stdout, "again\n", "no result is kept either");
    }
}

#[test]
fn the_interrupt_key_counts_before_the_command_has_started() {
    let world = World::new();
    let lines = "$FENCEPOST run a -- sleep 1000\necho went on\n";
    std::fs::write(world.directory.path().join("script"), lines).unwrap();
    let holder = world.hold(&[], "a");
    let mut typist = Typist::at(&world);
    typist.types(&format!("cd {}; bash script\n", world.directory.path().display()));
    world.await_waiters("a", 1);
    let waiter = world.who("a")["waiters"][0]["pid"].clone();
    kill_process(guardian_of(waiter.as_u64().unwrap()), Signal::STOP).unwrap();
    drop(holder);
    eventually(|| world.who("a")["holders"][0]["pid"] == waiter);
    typist.types("\x03");
    typist.types("echo code $?.\n");
    typist.sees("code 130.");
}

/// After Ctrl-C, a shell continues its script unless the running program died of the signal.
#[test]
fn the_interrupt_key_ends_the_script_that_the_job_is_a_line_of() {
    let world = World::new();
    let script = world.directory.path().join("script");
    let lines = "$FENCEPOST run a -- sh -c 'echo ready; exec sleep 1000'\necho went on\n";
    std::fs::write(&script, lines).unwrap();
    let mut typist = Typist::at(&world);
    typist.types(&format!("bash {}\n", script.display()));
    typist.sees("ready");
    typist.types("\x03");
    typist.types("echo code $?.\n");
    typist.sees("code 130.");

    // The same holds while `fencepost` still waits for the lock.
    let _holder = world.hold(&[], "a");
    typist.types(&format!("bash {}\n", script.display()));
    world.await_waiters("a", 1);
    typist.types("\x03");
    typist.types("echo code $?.\n");
    typist.sees("code 130.");
    world.await_waiters("a", 0);
}

/// The terminal belongs to one process group. A process that reads it from another one is stopped, and the whole
/// pipeline with it.
#[test]
fn the_other_programs_of_a_pipeline_can_use_the_terminal() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    let reader = "sh -c 'read line; echo rea\"\"dy; read x </dev/tty; echo got $x; read y </dev/tty; echo got $y; cat'";
    typist.types(&format!("$FENCEPOST run a -- sh -c 'echo line; exec sleep 1000' | {reader}\n"));
    typist.sees("ready");
    typist.types("hello\n");
    typist.sees("got hello");
    // The stop key and the interrupt key reach the whole pipeline, the command included.
    typist.types("\x1a");
    typist.sees("Stopped");
    typist.types("fg\n");
    typist.types("again\n");
    typist.sees("got again");
    typist.types("\x03");
    typist.types("echo code $?.\n");
    typist.sees("code 130.");
    world.await_free("a");
}

/// A script without job control has one process group for all that it starts.
#[test]
fn a_stop_that_is_sent_to_one_process_stops_its_command_and_not_the_script() {
    let world = World::new();
    let script = world.directory.path().join("script");
    let lines = "$FENCEPOST run a -- sh -c 'echo $$ >&3; exec sleep 1000' 3>pid & F=$!
        until [ -s pid ]; do sleep 0.01; done
        kill -TSTP $F
        until grep -q 'State:.T' /proc/$F/status && grep -q 'State:.T' /proc/$(cat pid)/status; do sleep 0.01; done
        echo the script goes on
        kill -CONT $F; kill -TERM $F; wait $F; echo code $?.\n";
    std::fs::write(&script, lines).unwrap();
    let mut typist = Typist::at(&world);
    typist.types(&format!("cd {}; bash script\n", world.directory.path().display()));
    typist.sees("the script goes on");
    typist.sees("code 143.");
}

/// The command of a script joins the script's process group, and `timeout` leaves it.
#[test]
fn a_signal_reaches_a_command_that_has_made_its_own_process_group() {
    let world = World::new();
    let lines = "$FENCEPOST run a -- timeout 60 sh -c 'echo $$ >&3; exec sleep 60' 3>pid & F=$!
        until [ -s pid ]; do sleep 0.01; done
        kill -TERM $F; wait $F; echo code $?.\n";
    std::fs::write(world.directory.path().join("script"), lines).unwrap();
    let mut typist = Typist::at(&world);
    typist.types(&format!("cd {}; bash script\n", world.directory.path().display()));
    typist.sees("code 143.");
}

/// Here the command has no process group that the guardian could kill.
#[test]
fn a_loss_ends_the_children_of_a_command_and_spares_its_script() {
    let world = World::new();
    let lines = r#"$FENCEPOST run --grace 300ms a -- sh -c '(trap "" TERM; echo ready; sleep 100) & wait' | cat
        echo code $PIPESTATUS."#;
    std::fs::write(world.directory.path().join("script"), lines).unwrap();
    let mut typist = Typist::at(&world);
    typist.types(&format!("cd {}; bash script\n", world.directory.path().display()));
    typist.sees("ready");
    world.finish(&["break", "a"]).with_code(0);
    typist.sees("code 76."); // after `cat`, which ends with the last child
}

#[test]
fn the_quit_key_ends_elect_and_leaves_the_key_of_once_free() {
    let world = World::new();
    let mut typist = Typist::at(&world);
    typist.types("ulimit -c 0\n");
    for subcommand in ["elect", "once"] {
        typist
            .types(&format!("$FENCEPOST {subcommand} a -- sh -c 'echo rea\"\"dy; exec sleep 1000'; echo status $?.\n"));
        typist.sees("ready");
        typist.types("\x1c");
        typist.sees("status 131.");
    }
    assert_eq!(world.finish(&["once", "a", "--", "true"]).code, 0, "a kept result would be that of another command");
}

/// The script leads its session, as under `ssh -t host ./job.sh`. The command ends only after `fencepost` has continued
/// the job, because an earlier end makes the kernel hang up the stopped script.
#[test]
fn the_stop_key_does_not_freeze_a_script_without_a_shell_above() {
    let world = World::new();
    for first in ["true", "trap \"\" TSTP"] {
        let command = format!("{first}; trap exit CONT; echo ready; while sleep 0.01; do :; done");
        let mut typist = Typist::of(&world, &format!("$FENCEPOST run a -- sh -c '{command}'; echo went on"));
        typist.sees("ready");
        typist.types("\x1a");
        typist.sees("went on");
    }
}

/// dash does not pass the hang-up on to its jobs.
#[test]
fn once_keeps_nothing_of_a_command_whose_terminal_has_closed() {
    let world = World::new();
    let mut typist = Typist::of(&world, "exec sh -i");
    typist.types("$FENCEPOST once a -- sh -c 'echo rea\"\"dy; exec sleep 1000'\n");
    typist.sees("ready");
    drop(typist);
    let again = world.finish(&["once", "--wait", "20s", "a", "--", "sh", "-c", "echo again"]);
    assert_eq!((again.code, again.stdout.as_str()), (0, "again\n"), "{}", again.stderr);
}

#[test]
fn a_standby_on_a_terminal_ends_only_when_that_closes() {
    let world = World::new();
    let _leader = world.hold(&[], "a");
    for in_background in [false, true] {
        let mut typist = Typist::of(&world, "exec sh -i");
        typist.types(&format!("$FENCEPOST elect --once a -- true {}\n", if in_background { "&" } else { "" }));
        world.await_waiters("a", 1);
        let standby = world.who("a")["waiters"][0]["pid"].as_i64().unwrap();
        let standby = Pid::from_raw(standby.try_into().unwrap()).unwrap();
        kill_process(standby, Signal::HUP).unwrap();
        typist.sees("ignored HUP");

        drop(typist);
        if in_background {
            // The kernel tells only the foreground job. Bash passes the hang-up on to the others, and dash does not.
            kill_process(standby, Signal::HUP).unwrap();
        }
        assert!(ends_within(standby, LONG), "in the background: {in_background}");
    }
}
