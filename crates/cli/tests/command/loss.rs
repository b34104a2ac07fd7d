mod background;
#[cfg(not(fencepost_portable))]
mod daemons;
#[cfg(not(fencepost_portable))]
mod failed_work;

use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal};

use crate::world::{LONG, Running, STUBBORN, World, ends_within, is_alive};

#[test]
#[ignore = "timed"]
fn kill_9_while_waiting_leaves_nobody_in_the_queue() {
    let world = World::new();
    let holder = world.hold(&[], "a");
    let waiter = world.run(&[], "a", "echo ran");
    world.await_waiters("a", 1);
    let guardian = waiter.guardian();
    waiter.signal(Signal::KILL);
    assert_eq!(waiter.ended().stdout, "");
    assert!(ends_within(guardian, LONG));
    let lock = world.who("a");
    assert!(lock["waiters"].as_array().unwrap().is_empty(), "{lock}");
    drop(holder);
    world.run(&["--wait", "0s"], "a", "true").ended().with_code(0);
}

/// The command of a broken lock is stopped with all processes that it started. `consul lock` let it run for 90 s more:
/// <https://github.com/hashicorp/consul/issues/9788>.
#[test]
#[ignore = "timed"]
fn a_broken_lock_ends_the_whole_tree_and_the_code_says_lost() {
    let world = World::new();
    let mut running = world.run(&["--json", "--grace", "300ms"], "a", STUBBORN);
    let grandchild = running.line_pid();
    let child = running.line_pid();
    assert_eq!(world.finish(&["break", "a"]).code, 0);
    assert!(ends_within(child, LONG) && ends_within(grandchild, LONG));
    let finished = running.ended().with_code(76);
    assert_eq!(finished.ending()["outcome"], "lost");
    assert!(finished.stderr.contains("somebody broke the lock"), "{}", finished.stderr);
}

#[test]
#[ignore = "timed"]
fn on_lost_kill_gives_no_warning_and_term_does() {
    let world = World::new();
    for (what, expected) in [("kill", ""), ("term", "told\n")] {
        let script = "trap 'echo told; exit 0' TERM; echo ready; sleep 1000 & wait";
        let mut running = world.run(&["--on-lost", what, "--grace", "5s"], "a", script);
        assert_eq!(running.line(), "ready");
        assert_eq!(world.finish(&["break", "a"]).code, 0);
        let finished = running.ended();
        assert_eq!((finished.code, finished.stdout.as_str()), (76, expected), "{}", finished.stderr);
    }
}

#[test]
#[ignore = "timed"]
fn on_lost_ignore_is_warned_about_and_lets_the_command_finish() {
    let world = World::new();
    let script =
        format!("echo ready; until [ -e {}/go ]; do sleep 0.02; done; exit 5", world.directory.path().display());
    let mut running = world.run(&["--on-lost", "ignore", "--grace", "200ms"], "a", &script);
    assert_eq!(running.line(), "ready");
    assert_eq!(world.finish(&["break", "a"]).code, 0);
    assert_eq!(world.run(&["--wait", "5s"], "a", "true").ended().code, 0, "another can have it");
    std::fs::write(world.directory.path().join("go"), "").unwrap();
    let finished = running.ended();
    assert_eq!(finished.code, 5);
    assert!(finished.stderr.contains("warning: with --on-lost ignore"), "{}", finished.stderr);
}

/// The guardian can be killed like any other process. Even then, the command must not outlive the lock.
#[test]
#[ignore = "timed"]
fn a_killed_guardian_takes_the_command_with_it_before_the_lock_is_free() {
    let world = World::new();
    let mut running = world.run(&[], "a", STUBBORN);
    let grandchild = running.line_pid();
    let child = running.line_pid();
    rustix::process::kill_process(running.guardian(), Signal::KILL).unwrap();
    running.ended().with_code(70);
    assert!(!is_alive(child) && !is_alive(grandchild));
    assert_eq!(world.run(&["--wait", "0s"], "a", "true").ended().code, 0);
}

/// `fencepost` is stopped first, so that only the kernel can end the command.
#[test]
fn kill_9_of_the_guardian_and_of_fencepost_at_once_ends_the_command() {
    let world = World::new();
    let mut running = world.run(&[], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    let guardian = running.guardian();
    running.signal(Signal::STOP);
    rustix::process::kill_process(guardian, Signal::KILL).unwrap();
    running.signal(Signal::KILL);
    let ended = ends_within(child, LONG);
    if !ended {
        rustix::process::kill_process(child, Signal::KILL).unwrap();
    }
    assert!(ended, "the command runs on without the lock");
    running.ended();
}

#[test]
fn a_kill_by_the_name_fencepost_misses_the_guardian() {
    let world = World::new();
    let mut running = world.run(&[], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    let name = |pid: Pid| std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_pid())).unwrap();
    assert_eq!((name(running.pid()).as_str(), name(running.guardian()).as_str()), ("fencepost\n", "guardian\n"));
    running.signal(Signal::TERM);
    assert!(ends_within(child, LONG));
    running.ended();
}

/// Needs a process of another user, which only root can set up: a copy of `setpriv` that becomes root by its
/// set-user-id bit.
#[test]
#[ignore = "needs root"]
fn a_process_that_the_guardian_may_not_kill_is_reported_by_its_pid() {
    assert!(rustix::process::getuid().is_root(), "only root can make a process that another user cannot kill");
    let world = World::new();
    let shared = world.directory.path();
    let setpriv = world.directory.path().join("setpriv");
    std::fs::copy("/usr/bin/setpriv", &setpriv).unwrap();
    std::fs::set_permissions(&setpriv, Permissions::from_mode(0o4755)).unwrap();
    std::fs::copy(env!("CARGO_BIN_EXE_fencepost"), shared.join("fencepost")).unwrap();
    std::fs::set_permissions(shared, Permissions::from_mode(0o777)).unwrap();

    let protected = "./setpriv --reuid 0 --regid 0 --clear-groups sh -c 'echo $$; exec sleep 1000'; wait";
    let nobody = ["--reuid", "65534", "--regid", "65534", "--clear-groups"];
    let run = ["./fencepost", "run", "--grace", "100ms", "--max-hold", "1s", "a", "--", "sh", "-c", protected];
    let mut running = Running::of(world.program("setpriv", &[&nobody[..], &run].concat()).current_dir(shared));
    let pid = running.line_pid();

    // `ended` would wait, because the protected process keeps the pipes open.
    let line = running.next_error();
    rustix::process::kill_process(pid, Signal::KILL).unwrap();
    assert!(
        line.contains(&format!(
            "could not end these processes, which continue without the lock: [{}]",
            pid.as_raw_pid()
        )),
        "{line}"
    );
}

#[test]
#[ignore = "timed"]
fn the_background_work_of_a_failed_command_may_finish_within_the_grace_time() {
    let quick = World::new().run(&["--grace", "10s"], "a", "(sleep 0.3; echo late) & exit 3").ended();
    assert_eq!(quick.with_code(3).stdout, "late\n");
}

/// The kernel cuts the name of a process after 15 bytes.
#[test]
#[ignore = "timed"]
fn a_process_whose_name_ends_within_a_character_is_ended_too() {
    let world = World::new();
    let program = world.directory.path().join("резервирование");
    std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
    let mut running =
        world.run(&["--grace", "200ms"], "a", &format!("{} 100 >&- 2>&- & echo $!; false", program.display()));
    let left = running.line_pid();
    assert_eq!(running.ended().code, 1);
    assert!(!is_alive(left), "it runs on");
}

#[test]
#[ignore = "timed"]
fn max_hold_ends_a_command_that_takes_too_long() {
    let world = World::new();
    let began = Instant::now();
    let mut running = world.run(&["--max-hold", "1s", "--grace", "200ms"], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    let finished = running.ended().with_code(76);
    assert!(finished.stderr.contains("--max-hold"), "{}", finished.stderr);
    assert!(began.elapsed() >= Duration::from_millis(700) && began.elapsed() < Duration::from_secs(10));
    assert!(!is_alive(child));
}

#[test]
#[ignore = "timed"]
fn max_hold_is_named_if_the_wait_for_a_later_lock_has_used_it_up() {
    let world = World::new();
    let holder = world.hold(&[], "b");
    let running = world.start(&["run", "--max-hold", "3s", "--grace", "500ms", "a", "b", "--", "sleep", "1000"]);
    world.await_waiters("b", 1);
    std::thread::sleep(Duration::from_millis(1_100));
    holder.signal(Signal::TERM);
    let finished = running.ended().with_code(76);
    assert!(finished.stderr.contains("--max-hold"), "{}", finished.stderr);
}

#[test]
#[ignore = "timed"]
fn min_hold_keeps_the_next_one_waiting_and_a_signal_ends_it() {
    let world = World::new();
    let began = Instant::now();
    assert_eq!(world.run(&["--min-hold", "600ms"], "a", "true").ended().code, 0);
    assert!(began.elapsed() >= Duration::from_millis(600));
    let mut long = world.run(&["--min-hold", "1h"], "a", "echo $$");
    let child = long.line_pid();
    assert!(ends_within(child, LONG));
    assert_eq!(world.run(&["--wait", "0s"], "a", "true").ended().code, 75);
    long.signal(Signal::TERM);
    assert_eq!(long.ended().code, 0, "the command had ended well");
    let running = world.hold(&["--min-hold", "1h"], "a");
    running.signal(Signal::TERM);
    assert_eq!(running.ended().code, 143, "a signal during the command counts too");
}

#[test]
#[ignore = "timed"]
fn a_loss_that_cuts_min_hold_short_is_reported() {
    let world = World::new();
    let mut running = world.run(&["--min-hold", "1h"], "a", "echo $$");
    assert!(ends_within(running.line_pid(), LONG));
    std::thread::sleep(Duration::from_secs(1)); // until fencepost has noticed the command's end
    assert_eq!(world.finish(&["break", "a"]).code, 0);
    let finished = running.ended();
    assert!(finished.code == 76 && finished.stderr.contains("before --min-hold was over"), "{}", finished.stderr);
    assert!(!finished.stderr.contains("the release found"), "one loss has two reports: {}", finished.stderr);
}

#[test]
fn a_signal_reaches_the_command_though_somebody_has_stopped_the_guardian() {
    let world = World::new();
    let mut running = world.run(&[], "a", "echo $$; exec sleep 1000");
    let child = running.line_pid();
    rustix::process::kill_process(running.guardian(), Signal::STOP).unwrap();
    running.signal(Signal::TERM);
    assert!(ends_within(child, LONG));
    assert_eq!(running.ended().code, 143);
}

#[test]
#[ignore = "needs Redis"]
fn a_loss_names_the_error_of_the_last_renewal() {
    let (server, world) = World::on_redis(&[]);
    let holder = world.hold(&["--ttl", "4s"], "a");
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let stderr = holder.ended().with_code(76).stderr;
    let (_, cause) = stderr.split_once("the last renewal failed: ").expect(&stderr);
    assert!(cause.contains("replica"), "{stderr}");
}
