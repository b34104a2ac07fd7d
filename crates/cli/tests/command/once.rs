//! `once`: a command runs once for its key, and later calls get its output.

use rustix::process::Signal;

use crate::world::{LONG, Running, World, ends_within, eventually, finish};

fn once(world: &World, flags: &[&str], key: &str, script: &str) -> Running {
    world.start(&[&["once"], flags, &[key, "--", "sh", "-c", script]].concat())
}

/// Appends to a file, so that each run shows.
fn noting(world: &World, script: &str) -> String {
    format!("echo ran >>{}/runs; {script}", world.directory.path().display())
}

fn runs(world: &World) -> usize {
    std::fs::read_to_string(world.directory.path().join("runs")).unwrap_or_default().lines().count()
}

#[test]
fn of_many_that_ask_at_once_one_runs_and_all_say_the_same() {
    let world = World::new();
    let script = noting(&world, "echo one; echo not kept >&2; printf two; exit 7");
    let all: Vec<_> = (0..8).map(|_| once(&world, &["--json"], "a", &script)).collect();
    let all: Vec<_> = all.into_iter().map(Running::ended).collect();
    for one in &all {
        assert_eq!((one.code, one.stdout.as_str()), (7, "one\ntwo"), "{}", one.stderr);
    }
    assert_eq!(runs(&world), 1);
    assert_eq!(all.iter().filter(|one| one.stderr.contains("not kept\n")).count(), 1);
    assert_eq!(all.iter().filter(|one| one.ending()["outcome"] == "repeated").count(), 7);
}

#[test]
fn another_command_or_payload_under_the_same_key_is_refused() {
    let world = World::new();
    assert_eq!(once(&world, &[], "a", "echo one").ended().code, 0);
    let other = once(&world, &["--json"], "a", "echo two").ended();
    assert_eq!((other.code, other.stdout.as_str()), (65, ""));
    assert_eq!(other.ending()["outcome"], "other_payload");
    let named = ["--fingerprint", "invoice 7"];
    assert_eq!(once(&world, &named, "b", "echo one").ended().stdout, "one\n");
    assert_eq!(once(&world, &named, "b", "echo two").ended().stdout, "one\n");

    // Also while it runs, and without a wait.
    let go = world.directory.path().join("go");
    let waiting = format!("echo ready; until [ -e {} ]; do sleep 0.01; done", go.display());
    let mut running = once(&world, &[], "c", &waiting);
    assert_eq!(running.line(), "ready");
    assert_eq!(once(&world, &["--wait", "0s"], "c", "echo two").ended().code, 65);

    let busy = once(&world, &["--wait", "0s"], "c", &waiting).ended();
    assert_eq!(busy.code, 75);
    assert!(busy.stderr.contains("is doing this work now") && !busy.stderr.contains("payload="), "{}", busy.stderr);
    std::fs::write(go, "").unwrap();
    assert_eq!(running.ended().code, 0);
}

#[test]
fn a_failure_is_kept_unless_it_is_to_be_tried_again_and_a_start_that_failed_never() {
    let world = World::new();
    let failing = noting(&world, "exit 3");
    assert_eq!(once(&world, &[], "a", &failing).ended().code, 3);
    assert_eq!(once(&world, &[], "a", &failing).ended().code, 3);
    assert_eq!(runs(&world), 1);
    for _ in 0..2 {
        assert_eq!(once(&world, &["--retry-failed"], "b", &failing).ended().code, 3);
    }
    assert_eq!(runs(&world), 3);
    for _ in 0..2 {
        assert_eq!(world.finish(&["once", "c", "--", "/no/such/program"]).code, 127);
    }
}

#[test]
fn a_failure_that_is_kept_can_be_forgotten() {
    let world = World::new();
    let script = noting(&world, &format!("[ $(wc -l <{}/runs) = 2 ]", world.directory.path().display()));
    assert_eq!(once(&world, &[], "a", &script).ended().code, 1);
    let repeated = once(&world, &[], "a", &script).ended();
    assert!(repeated.code == 1 && repeated.stderr.contains("--again"), "{}", repeated.stderr);
    assert_eq!(once(&world, &["--again"], "a", "another command").ended().code, 65);
    assert_eq!(once(&world, &["--again"], "a", &script).ended().code, 0);
    assert_eq!(once(&world, &[], "a", &script).ended().code, 0);
    assert_eq!(runs(&world), 2);
}

#[test]
#[ignore = "timed"]
fn a_run_that_was_killed_or_interrupted_is_done_again() {
    let world = World::new();
    for signal in [Signal::KILL, Signal::TERM] {
        let key = format!("{signal:?}");
        let script = noting(&world, "echo ready; [ -e go ] || exec sleep 1000");
        let mut running = once(&world, &["--grace", "100ms"], &key, &script);
        assert_eq!(running.line(), "ready");
        running.signal(signal);
        running.ended();
        let directory = world.directory.path();
        std::fs::write(directory.join("go"), "").unwrap();
        let mut again = world.command(&["once", &key, "--", "sh", "-c", &script]);
        assert_eq!(finish(again.current_dir(directory)).stdout, "ready\n");
        std::fs::remove_file(directory.join("go")).unwrap();
        assert_eq!(once(&world, &[], &key, &script).ended().stdout, "ready\n");
    }
    assert_eq!(runs(&world), 4);
}

#[test]
fn any_bytes_come_back_and_too_many_are_noted() {
    let world = World::new();
    for _ in 0..2 {
        let printed = world.command(&["once", "bytes", "--", "printf", r"\377\000\001x"]).output().unwrap();
        assert_eq!(printed.stdout, b"\xff\0\x01x");
    }

    let script = noting(&world, "head -c 400000 /dev/zero | tr '\\0' x");
    let first = once(&world, &[], "much", &script).ended();
    assert_eq!((first.code, first.stdout.len()), (0, 400_000));
    assert!(first.stderr.contains("later calls with this key return 65"), "{}", first.stderr);
    let second = once(&world, &[], "much", &script).ended();
    assert_eq!((second.code, second.stdout.len(), runs(&world)), (65, 0, 1));
    assert!(second.stderr.contains("its output was too long to store"), "{}", second.stderr);
}

#[test]
fn output_of_the_promised_length_comes_back_whatever_json_would_make_of_it() {
    let world = World::new();
    for byte in [r"\000", r"\033", r"\n", r"\042"] {
        let script = format!("head -c {} /dev/zero | tr '\\000' '{byte}'", 125 * 1024);
        let [first, second] = [(); 2].map(|()| once(&world, &[], byte, &script).ended().with_code(0).stdout);
        assert!(!first.is_empty() && first == second, "{byte}");
    }
}

/// The lease is renewed and the work goes on, however slow the reader is.
#[test]
#[ignore = "needs Redis"]
fn a_reader_that_is_slow_or_gone_neither_loses_the_lease_nor_the_result() {
    let (_server, world) = World::on_redis(&[]);
    let script = noting(&world, "head -c 200000 /dev/zero | tr '\\0' x; echo end");
    let mut slow = world.command(&["once", "--ttl", "2s", "slow", "--", "sh", "-c", &script]).spawn().unwrap();
    let reader = slow.stdout.take().unwrap();
    eventually(|| runs(&world) == 1);
    std::thread::sleep(std::time::Duration::from_millis(4500)); // more than two TTLs without a byte read
    let mut text = String::new();
    std::io::Read::read_to_string(&mut { reader }, &mut text).unwrap();
    assert_eq!((slow.wait().unwrap().code(), text.len()), (Some(0), 200_004));

    let gone = ["once", "gone", "--", "sh", "-c", &script];
    assert_eq!(world.without_a_reader(&gone), Some(0));
    assert_eq!(world.finish(&gone).stdout.len(), 200_004);
    assert_eq!(runs(&world), 2);
}

#[test]
#[ignore = "timed"]
fn a_signal_ends_it_while_nobody_reads_its_output() {
    let world = World::new();
    let mut running = once(&world, &[], "a", "echo $$; exec cat /dev/zero");
    let command = running.line_pid();
    std::thread::sleep(std::time::Duration::from_millis(300)); // until the pipes are full
    running.signal(Signal::TERM);
    assert!(ends_within(command, LONG) && ends_within(running.pid(), LONG));
    assert_eq!(running.ended().code, 143);

    let long = "echo begun; head -c 150000 /dev/zero | tr '\\0' x";
    once(&world, &[], "b", long).ended();
    let mut repeated = once(&world, &[], "b", long);
    assert_eq!(repeated.line(), "begun");
    repeated.signal(Signal::TERM);
    assert!(ends_within(repeated.pid(), LONG));
}

#[test]
fn with_json_it_reports_the_fence() {
    let finished = once(&World::new(), &["--json"], "a", "echo $FENCEPOST_FENCE").ended();
    assert_eq!(finished.ending()["fence"].to_string(), finished.stdout.trim());
}

/// The output is cut, and a cron job must not take it for whole.
#[test]
fn output_that_cannot_be_written_is_no_success() {
    let world = World::new();
    let script = noting(&world, "echo result");
    let full = || std::fs::File::options().write(true).open("/dev/full").unwrap();
    for _ in 0..2 {
        let ended = world.command(&["once", "a", "--", "sh", "-c", &script]).stdout(full()).output().unwrap();
        let stderr = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(70), "{stderr}");
        assert!(stderr.contains("cannot write to stdout"), "{stderr}");
    }
    assert_eq!(once(&world, &[], "a", &script).ended().stdout, "result\n", "it was kept");
    assert_eq!(runs(&world), 1);
}

#[test]
#[ignore = "timed"]
fn all_output_reaches_a_slow_reader_of_a_non_blocking_pipe() {
    let world = World::new();
    let (reader, writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    let mut once =
        world.command(&["once", "k", "--", "head", "-c", "200000", "/dev/zero"]).stdout(writer).spawn().unwrap();
    crate::world::eventually(|| rustix::io::ioctl_fionread(&reader).unwrap() > 0);
    std::thread::sleep(std::time::Duration::from_millis(300)); // the pipe gets full
    assert_eq!(std::io::read_to_string(reader).unwrap().len(), 200_000);
    assert!(once.wait().unwrap().success());
}

#[test]
#[ignore = "needs Redis"]
fn the_second_signal_ends_the_wait_to_store_a_result() {
    let (server, _) = World::on_redis(&[]);
    let world = World::on(format!("{}?timeout=1m", server.url()));
    let mut running = once(&world, &["--ttl", "5m"], "a", &format!("kill -STOP {}; echo $$", server.pid().unwrap()));
    assert!(ends_within(running.line_pid(), LONG));
    std::thread::sleep(std::time::Duration::from_secs(2)); // until `fencepost` knows of that end
    running.signal(Signal::TERM);
    assert!(running.next_error().contains("another signal ends the wait"));
    running.signal(Signal::TERM);
    assert!(ends_within(running.pid(), std::time::Duration::from_secs(20)), "it would try for a minute");
    assert_eq!(running.ended().code, 0);
}

#[test]
#[ignore = "timed"]
fn the_result_is_kept_before_a_slow_reader_has_taken_the_output() {
    let world = World::new();
    let script = noting(&world, "head -c 100000 /dev/zero | tr '\\0' x");
    let (mut reader, writer) = std::io::pipe().unwrap();
    let arguments = ["once", "a", "--", "sh", "-c", &script];
    let mut first = world.command(&arguments).stdout(writer).spawn().unwrap();
    eventually(|| runs(&world) == 1);
    let second = once(&world, &["--wait", "10s"], "a", &script).ended();
    assert_eq!((second.code, second.stdout.len(), runs(&world)), (0, 100_000, 1), "{}", second.stderr);
    assert_eq!(std::io::copy(&mut reader, &mut std::io::sink()).unwrap(), 100_000);
    assert!(first.wait().unwrap().success());
}

/// Which of the two a process learns first after its pause is a matter of chance.
#[test]
#[ignore = "timed"]
fn a_command_that_has_ended_in_time_counts_although_its_lease_ends_during_a_pause() {
    let world = World::new();
    let script = "echo $$; sleep 0.5";
    let flags = ["--max-hold", "3s", "--grace", "100ms"];
    let mut all: Vec<_> = (0..6).map(|key| once(&world, &flags, &key.to_string(), script)).collect();
    for running in &mut all {
        running.line_pid();
        running.signal(Signal::STOP);
    }
    std::thread::sleep(std::time::Duration::from_secs(3));
    for running in all {
        running.signal(Signal::CONT);
        running.ended().with_code(0);
    }
    for key in 0..6 {
        assert_eq!(once(&world, &["--json"], &key.to_string(), script).ended().ending()["outcome"], "repeated");
    }
}

#[test]
#[ignore = "needs root"]
fn a_result_is_kept_although_the_command_leaves_a_process_that_cannot_be_ended() {
    assert!(rustix::process::getuid().is_root(), "only root can start a process of another user");
    let world = World::new();
    let script = noting(&world, "setsid setpriv --reuid 65534 sleep 12 >/dev/null 2>&1 & exit 3");
    let arguments = ["once", "--grace", "1s", "a", "--", "sh", "-c", &script];
    let without_kill = [&["--bounding-set", "-kill", env!("CARGO_BIN_EXE_fencepost")][..], &arguments].concat();
    let first = finish(&mut world.program("setpriv", &without_kill));
    assert!(first.code == 3 && first.stderr.contains("could not end these processes"), "{}", first.stderr);
    assert_eq!((world.finish(&arguments).code, runs(&world)), (3, 1));
}

#[test]
fn output_that_is_cut_off_after_a_signal_is_no_success() {
    let world = World::new();
    // The subshell notes the run, because until it has dropped the trap, it would swallow the signal.
    let script = format!("trap 'exit 0' TERM; seq 20000; ({}) & wait", noting(&world, "exec sleep 1000"));
    let (_unread, writer) = std::io::pipe().unwrap();
    let mut running = world.command(&["once", "a", "--", "sh", "-c", &script]).stdout(writer).spawn().unwrap();
    eventually(|| runs(&world) == 1);
    rustix::process::kill_process(rustix::process::Pid::from_child(&running), Signal::TERM).unwrap();
    assert_eq!(running.wait().unwrap().code(), Some(70));
}

#[test]
#[cfg(not(fencepost_portable))]
#[ignore = "timed"]
fn a_signal_after_the_end_of_the_command_does_not_void_its_result() {
    let world = World::new();
    // After a failure, a daemon has the grace time. This one speaks once the guardian has long seen the shell's end.
    let daemon = "while [ -e /proc/$0 ]; do sleep 0.05; done; sleep 2; echo left; exec sleep 1000";
    let script = noting(&world, &format!("setsid sh -c '{daemon}' $$ & exit 3"));
    let mut running = once(&world, &["--grace", "10s"], "a", &script);
    assert_eq!(running.line(), "left");
    running.signal(Signal::TERM);
    assert_eq!(running.ended().code, 3);
    assert_eq!((once(&world, &[], "a", &script).ended().stdout.as_str(), runs(&world)), ("left\n", 1));
}

#[test]
fn a_run_whose_result_came_second_does_not_succeed() {
    let world = World::new();
    let rival = "$FENCEPOST once --fingerprint same key -- echo kept";
    let script = format!("$FENCEPOST break once/key && {rival} >/dev/null && echo late");
    let late =
        world.finish(&["once", "--on-lost", "ignore", "--fingerprint", "same", "key", "--", "sh", "-c", &script]);
    assert!(late.with_code(76).stderr.contains("discard this output"));
    assert_eq!(world.shell(rival).stdout, "kept\n");
}
