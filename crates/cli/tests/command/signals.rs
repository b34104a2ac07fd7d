use rustix::process::Signal;

use crate::world::{Finished, Running, World, finish, is_alive};

const SIGNALS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1];

/// `fencepost` forwards a signal, and returns the command's exit code. etcdctl swallows signals, and so did `consul
/// lock`: <https://github.com/hashicorp/consul/issues/797>.
#[test]
fn a_signal_reaches_the_commands_whole_group_and_its_code_comes_back() {
    let world = World::new();
    for signal in SIGNALS {
        // The shell's child is in the group as well. If the signal misses it, the test hangs.
        let script = format!("trap 'exit 42' {}; echo ready; sleep 1000 & wait $!; wait", signal.as_raw());
        let mut running = world.run(&[], "a", &script);
        assert_eq!(running.line(), "ready");
        running.signal(signal);
        assert_eq!(running.ended().code, 42, "{signal:?}");
        assert!(world.who("a")["holders"].as_array().unwrap().is_empty());
    }
    let mut running = world.run(&[], "a", "echo ready; exec sleep 1000");
    assert_eq!(running.line(), "ready");
    running.signal(Signal::TERM);
    assert_eq!(running.ended().code, 143);
}

/// A waiter that a signal ends also leaves the queue.
#[test]
fn a_signal_while_waiting_leaves_the_queue() {
    let world = World::new();
    let _holder = world.hold(&[], "a");
    for signal in SIGNALS {
        let waiter = world.run(&["--json"], "a", "echo ran");
        world.await_waiters("a", 1);
        waiter.signal(signal);
        let finished = waiter.ended();
        assert_eq!((finished.code, finished.stdout.as_str()), (128 + signal.as_raw(), ""), "{}", finished.stderr);
        assert_eq!(finished.ending()["outcome"], "interrupted");
        assert!(world.who("a")["waiters"].as_array().unwrap().is_empty(), "{signal:?}");
    }
}

/// `httpd` ends gracefully on WINCH, and systemd in a container on RTMIN+3.
#[test]
fn signals_that_only_programs_send_reach_the_command_as_well() {
    let world = World::new();
    let send = |number: i32, to: &Running| {
        assert_eq!(world.shell(&format!("kill -{number} {}", to.pid().as_raw_pid())).code, 0);
    };

    let winch = Signal::WINCH.as_raw();
    let io = Signal::IO.as_raw();
    let real_time = 37;
    for number in [winch, io, real_time] {
        let script = format!("trap 'exit 42' {number}; echo ready; while :; do sleep 0.02; done");
        let mut running = world.run(&[], "a", &script);
        assert_eq!(running.line(), "ready");
        send(number, &running);
        assert_eq!(running.ended().code, 42, "signal {number}");
    }

    // Only signals that end a program by default end a waiter.
    let _holder = world.hold(&[], "a");
    let waiter = world.run(&[], "a", "echo ran");
    world.await_waiters("a", 1);
    send(winch, &waiter);
    send(real_time, &waiter);
    assert_eq!(waiter.ended().code, 128 + real_time);
}

/// A service manager starts its services with SIGPIPE ignored.
#[test]
fn the_command_has_the_signals_that_fencepost_was_started_with() {
    let world = World::new();
    let look = ["grep", "-E", "Sig(Blk|Ign)", "/proc/self/status"];
    let ways: [&[&str]; 3] = [&[], &["--ignore-signal=PIPE,CHLD,USR1"], &["--block-signal=USR2,PIPE"]];
    for way in ways {
        let ours = [&[env!("CARGO_BIN_EXE_fencepost"), "run", "a", "--"], &look[..]].concat();
        let [ours, bare] =
            [&ours[..], &look].map(|program| finish(&mut world.program("env", &[way, program].concat())));
        assert!(ours.code == 0 && !bare.stdout.is_empty(), "{}", ours.stderr);
        assert_eq!(ours.stdout, bare.stdout, "{way:?}");
    }
}

#[test]
fn a_signal_that_nohup_made_ignored_stays_ignored() {
    let world = World::new();
    let (reader, writer) = std::io::pipe().unwrap();
    let script = "trap '' HUP; exec $FENCEPOST run a -- sh -c 'echo ready; read x; exit 6'";
    let mut running = Running::of(world.program("sh", &["-c", script]).stdin(reader));
    assert_eq!(running.line(), "ready");
    running.signal(Signal::HUP);
    assert!(is_alive(running.pid()));
    drop(writer); // the command's `read` ends, and the command exits with 6
    assert_eq!(running.ended().code, 6);
}

/// Runs a script that survives HUP, with `worker` in the background. Sends HUP once the worker is ready, and then ends
/// the worker's input.
fn hang_up_on(world: &World, subcommand: &[&str], worker: &str) -> Finished {
    let worker = format!("sh -c '{worker}; echo ready; read line; true'");
    let script = format!("trap 'echo trapped' HUP; exec 3<&0; {worker} <&3 & until wait; do :; done");
    let (input, writer) = std::io::pipe().unwrap();
    let mut running =
        Running::of(world.command(&[subcommand, &["a", "--", "sh", "-c", &script]].concat()).stdin(input));
    assert_eq!(running.line(), "ready");
    running.signal(Signal::HUP);
    assert_eq!(running.line(), "trapped");
    drop(writer);
    running.ended()
}

#[test]
fn work_that_a_forwarded_signal_kills_is_no_success_though_its_shell_survives() {
    let world = World::new();
    for subcommand in [["run", "--record"], ["once", "--fingerprint=same"]] {
        let stderr = hang_up_on(&world, &subcommand, "true").with_code(129).stderr;
        assert!(stderr.contains("had killed its program sh"), "{stderr}");
    }
    world.finish(&["jobs", "--check"]).with_code(79);
    assert_eq!(world.finish(&["once", "--fingerprint=same", "a", "--", "echo", "again"]).stdout, "again\n");
}

#[test]
fn a_forwarded_signal_that_kills_no_work_fails_nothing() {
    let world = World::new();
    hang_up_on(&world, &["run"], "trap : HUP").with_code(0);
    hang_up_on(&world, &["run"], "trap \"\" HUP").with_code(0);
    hang_up_on(&world, &["run", "--signal-main-only"], "true").with_code(0);
}

/// The signal races with the start of `sleep`, whose process is a copy of the shell at first.
#[test]
fn a_sleep_that_a_forwarded_signal_kills_is_no_work() {
    let world = World::new();
    for _ in 0..50 {
        let mut running = world.run(&["--grace=100ms"], "a", "trap 'exit 0' TERM; echo ready; sleep 1000 & wait");
        assert_eq!(running.line(), "ready");
        running.signal(Signal::TERM);
        let stderr = running.ended().stderr;
        assert!(!stderr.contains("had killed"), "{stderr}");
    }
}

#[test]
fn work_that_a_forwarded_signal_kills_includes_tail_unless_it_follows_a_file() {
    let world = World::new();
    let started = "until grep -aq ^tail /proc/$!/cmdline; do :; done";
    for (arguments, code) in [("-f /dev/null", 0), ("-qF /dev/null", 0), ("--follow /dev/null", 0), ("-n +2 <&3", 143)]
    {
        let script = format!("trap 'exit 0' TERM; exec 3<&0; tail {arguments} & {started}; echo ready; wait");
        let (input, _writer) = std::io::pipe().unwrap();
        let mut running = Running::of(world.command(&["run", "a", "--", "sh", "-c", &script]).stdin(input));
        assert_eq!(running.line(), "ready");
        running.signal(Signal::TERM);
        running.ended().with_code(code);
    }
}
