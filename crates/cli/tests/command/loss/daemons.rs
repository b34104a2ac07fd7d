//! A daemon that the command has detached survives a success, without the lock, and nothing else.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use crate::world::{LONG, Running, World, ends_within, eventually, is_alive};

/// Starts a daemon, and prints its pid once it has detached.
const DAEMON: &str = "echo $(setsid sh -c 'echo $$; exec sleep 60 >&- 2>&-' &)";

/// A process that ends with the test.
struct Daemon(Pid);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

/// Starts `script` under `call`, and reads a daemon's pid from its first line.
fn start(world: &World, call: &str, script: &str) -> (Running, Daemon) {
    let arguments = Vec::from_iter(call.split(' ').chain(["--", "bash", "-c", script]));
    let mut running = Running::of(world.command(&arguments).current_dir(world.directory.path()));
    let daemon = Daemon(running.line_pid());
    (running, daemon)
}

#[test]
fn a_daemon_survives_a_success_and_keeps_no_lock_in_a_directory() {
    for (call, next) in [
        ("run a", "run a"),
        ("run a b", "run b"),
        ("run --shared a", "run a"),
        ("run --permits=1 --of=1 a", "run --permits=1 --of=1 a"),
        ("once a", "run once/a"),
    ] {
        let world = World::new();
        let (running, daemon) = start(&world, call, DAEMON);
        let stderr = running.ended().with_code(0).stderr;
        let is_named = stderr.contains("without the lock") && stderr.contains(&format!("(pid {})", daemon.0));
        assert!(is_named && stderr.lines().count() == 1, "{call}: {stderr}");
        assert!(is_alive(daemon.0), "{call}");
        world.shell(&format!("$FENCEPOST {next} --wait=0s -- true")).with_code(0);
    }
}

#[test]
fn a_quiet_run_does_not_name_its_daemon() {
    let world = World::new();
    let (running, _daemon) = start(&world, "-q run a", DAEMON);
    assert_eq!(running.ended().with_code(0).stderr, "");
}

#[test]
#[ignore = "needs Redis"]
fn a_service_that_daemonizes_itself_is_started_once() {
    let world = World::new();
    let redis = "redis-server --port 0 --unixsocket socket --daemonize yes --pidfile pid --save '' >/dev/null";
    let script = format!("{redis}; until test -s pid; do sleep 0.05; done; cat pid");
    let (running, service) = start(&world, "once deploy", &script);
    running.ended().with_code(0);

    let (repeat, same) = start(&world, "once deploy", &script);
    repeat.ended().with_code(0);
    assert_eq!(same.0, service.0);
    let ping = format!("redis-cli -s {}/socket ping", world.directory.path().display());
    assert_eq!(world.run(&["--wait=0s"], "once/deploy", &ping).ended().stdout, "PONG\n");
}

#[test]
fn a_daemon_keeps_no_lock_if_fencepost_is_killed_before_the_release() {
    let world = World::new();
    let (running, daemon) = start(&world, "run --record --min-hold=1h a", DAEMON);
    eventually(|| world.finish(&["jobs", "--json", "a"]).stdout.contains("succeeded"));
    running.signal(Signal::KILL);
    world.run(&["--wait=20s"], "a", "true").ended().with_code(0);
    assert!(is_alive(daemon.0));
}

#[test]
fn a_daemon_can_keep_writing_to_a_stream_that_fencepost_has_read() {
    for (call, streams) in [("once a", "2>&1"), ("run --record --keep-stderr a", ">&2")] {
        let world = World::new();
        let chatter = "until test -e gate; do sleep 0.05; done; seq 100000 && touch written";
        let (running, daemon) = start(&world, call, &format!("setsid sh -c '{chatter}' {streams} & echo $!"));
        running.ended().with_code(0); // it reads both streams to their end
        fs::write(world.directory.path().join("gate"), "").unwrap();
        assert!(ends_within(daemon.0, LONG) && world.directory.path().join("written").exists(), "{call}");
    }
}

#[test]
fn a_logger_that_only_a_daemon_feeds_survives_with_it() {
    let world = World::new();
    let chatter = "until test -e gate; do sleep 0.05; done; echo late";
    let logger = "exec >/dev/null 2>&1 3>&-; cat | tee log";
    let script = format!("exec 3>&1 > >({logger}) 2>&1; setsid sh -c '{chatter}' 3>&- & echo $! >&3");
    let (running, _daemon) = start(&world, "run a", &script);
    running.ended().with_code(0);
    fs::write(world.directory.path().join("gate"), "").unwrap();
    eventually(|| fs::read_to_string(world.directory.path().join("log")).unwrap() == "late\n");
}

#[test]
fn work_beside_a_daemon_is_awaited() {
    let work = "until test -e gate; do sleep 0.05; done; echo done";
    // The second has the daemon as its parent.
    for script in [format!("{DAEMON}; ({work}) &"), format!("( ({work}) & exec setsid sleep 60 >&- 2>&-) & echo $!")] {
        let world = World::new();
        let (mut running, daemon) = start(&world, "run a", &script);
        running.error_with("background work");
        world.run(&["--wait=300ms"], "a", "true").ended().with_code(75);
        fs::write(world.directory.path().join("gate"), "").unwrap();
        assert_eq!(running.ended().with_code(0).stdout, "done\n");
        assert!(is_alive(daemon.0));
    }
}

#[test]
#[ignore = "needs OpenSSH"]
fn a_private_agent_is_ended_without_a_wait_and_the_daemon_beside_it_is_not() {
    let world = World::new();
    let script = format!("{DAEMON}; eval $(ssh-agent) >/dev/null; echo $SSH_AGENT_PID");
    let (mut running, daemon) = start(&world, "run --ttl=10m --grace=2m a", &script);
    let agent = Daemon(running.line_pid());
    let stderr = running.ended().with_code(0).stderr;
    assert!(stderr.contains("ended 1 process that the command left behind: ssh-agent"), "{stderr}");
    assert!(stderr.contains(&format!("(pid {}); if they need it", daemon.0)), "{stderr}");
    assert!(is_alive(daemon.0) && !is_alive(agent.0));
}

#[test]
fn a_daemon_ends_with_any_run_but_a_success_and_with_a_leader() {
    for (call, last, code) in [
        ("run a", "exit 3", 3),
        ("once a", "exit 3", 3),
        ("elect --once a", "true", 0),
        ("run a", "$FENCEPOST break a; exec sleep 60", 76),
        ("run a", "(sleep 0.3; $FENCEPOST break a; sleep 60) &", 76),
    ] {
        let world = World::new();
        let (running, daemon) = start(&world, &format!("{call} --grace=200ms"), &format!("{DAEMON}; {last}"));
        running.ended().with_code(code);
        assert!(!is_alive(daemon.0), "{call}: {last}");
    }
}

#[test]
fn a_daemon_ends_with_a_run_that_is_stopped_even_if_the_script_exits_with_0() {
    for signal in [Signal::TERM, Signal::KILL] {
        let world = World::new();
        let script = format!("trap 'exit 0' TERM; {DAEMON}; while :; do sleep 0.05; done");
        let (running, daemon) = start(&world, "run --grace=200ms a", &script);
        running.signal(signal);
        world.run(&[], "a", "true").ended().with_code(0);
        assert!(!is_alive(daemon.0), "{signal:?}");
    }
}

#[test]
fn a_daemon_survives_if_the_work_beside_it_fails() {
    let world = World::new();
    let script = format!("{DAEMON}; (until test -e gate; do sleep 0.05; done; exit 3) &");
    let (mut running, daemon) = start(&world, "run --grace=200ms a", &script);
    running.error_with("background work");
    fs::write(world.directory.path().join("gate"), "").unwrap();
    running.ended().with_code(3);
    assert!(is_alive(daemon.0));
}
