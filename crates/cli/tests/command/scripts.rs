use rustix::process::{Pid, Signal, kill_process};

use crate::world::{LONG, Running, World, ends_within, eventually, finish};

/// Acquires a lock for the test process, so that the lock lasts until it is released.
fn acquire(world: &World, name: &str) -> (String, String) {
    let finished = world.finish(&["acquire", name, "--for-pid", &std::process::id().to_string()]).with_code(0);
    let (owner, fence) = finished.stdout.trim_end().split_once(' ').expect("an owner and a fence");
    (owner.to_owned(), fence.to_owned())
}

/// The background process that holds this lock.
pub(crate) fn renewer_of(world: &World, name: &str) -> Pid {
    let pid = world.who(name)["holders"][0]["pid"].as_i64().unwrap();
    Pid::from_raw(pid.try_into().unwrap()).unwrap()
}

/// systemd sends its stop signal to every process of a unit, and then waits while the script cleans up.
#[test]
#[ignore = "needs Redis"]
fn the_renewer_outlasts_a_stop_signal_while_its_process_lives() {
    let (_server, world) = World::on_redis(&[]);
    let script = Running::of(&mut world.program("sleep", &["1000"]));
    world.finish(&["acquire", "a", "--ttl", "4s", "--for-pid", &script.pid().as_raw_pid().to_string()]).with_code(0);
    let renewer = renewer_of(&world, "a");
    for signal in [Signal::TERM, Signal::HUP, Signal::INT, Signal::QUIT] {
        kill_process(renewer, signal).unwrap();
    }
    // The wait is longer than the TTL, so the renewals have gone on too.
    world.finish(&["run", "--wait", "5s", "a", "--", "true"]).with_code(75);

    drop(script);
    assert!(ends_within(renewer, LONG));
    world.finish(&["run", "--wait", "0s", "a", "--", "true"]).with_code(0);
}

/// With `ExecStart=fencepost acquire` and `RemainAfterExit=yes`, the caller is systemd itself, which never ends.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs user namespaces"]
fn term_releases_a_lock_whose_process_is_in_another_unit() {
    let world = World::new();
    let manager = Running::of(&mut world.program("sleep", &["1000"]));
    let call = "echo 0::/another.scope >~/cgroup && mount --bind ~/cgroup /proc/$0/cgroup && \
                $FENCEPOST acquire a --for-pid $0";
    let mut unit = world.program("unshare", &["-rm", "sh", "-c", call, &manager.pid().as_raw_pid().to_string()]);
    finish(unit.env("HOME", world.directory.path())).with_code(0);
    kill_process(renewer_of(&world, "a"), Signal::TERM).unwrap();
    world.finish(&["run", "--wait", "20s", "a", "--", "true"]).with_code(0);
}

#[test]
fn term_makes_the_renewer_of_a_detached_lock_release_it() {
    let world = World::new();
    world.finish(&["acquire", "a", "--detach", "--max-hold", "2m"]).with_code(0);
    kill_process(renewer_of(&world, "a"), Signal::TERM).unwrap();
    world.finish(&["run", "--wait", "20s", "a", "--", "true"]).with_code(0);
}

#[test]
#[ignore = "timed"]
fn the_lock_goes_with_the_script_that_took_it() {
    let world = World::new();
    let mut script = world.program("sh", &["-c", "$FENCEPOST acquire a --for-pid $$ --json; read x; :"]);
    let mut running = Running::of(script.stdin(std::process::Stdio::piped()));
    let granted: serde_json::Value = serde_json::from_str(&running.line()).unwrap();
    assert!(granted["owner"].is_string() && granted["fence"].is_u64(), "{granted}");
    assert_eq!(world.finish(&["run", "--wait", "0s", "a", "--", "true"]).code, 75);
    running.signal(Signal::KILL);
    running.ended();
    assert_eq!(world.finish(&["run", "--wait", "20s", "a", "--", "true"]).code, 0);
}

#[test]
#[ignore = "timed"]
fn a_detached_lock_outlives_its_script_until_it_is_released_or_held_too_long() {
    let world = World::new();
    for (flags, ended_by_time) in [("", false), ("--max-hold 700ms", true)] {
        let finished = world.shell(&format!("$FENCEPOST acquire a --detach {flags}; :"));
        let owner = finished.stdout.split(' ').next().unwrap().to_owned();
        assert_eq!(world.finish(&["check", "a", "--owner", &owner]).code, 0, "{}", finished.stderr);
        if !ended_by_time {
            assert_eq!(world.finish(&["release", "a", "--owner", &owner]).code, 0);
        }
        eventually(|| world.finish(&["check", "a", "--owner", &owner]).code == 76);
    }
}

/// If nobody got the owner token, nobody could release the lock.
#[test]
#[ignore = "needs Redis"]
fn a_grant_that_could_not_be_printed_is_released() {
    let world = World::new();
    let (_server, redis) = World::on_redis(&[]);
    let ways: [(&World, &[&str]); 4] =
        [(&world, &["--for-pid=1"]), (&world, &["--detach"]), (&redis, &["--detach"]), (&redis, &["--no-keep"])];
    for (world, flags) in ways {
        for unread in [true, false] {
            let mut command = world.command(&[&["acquire", "a"], flags].concat());
            if unread {
                let (reader, writer) = std::io::pipe().unwrap();
                drop(reader);
                command.stdout(writer);
            } else {
                command.stdout(std::fs::File::create("/dev/full").unwrap());
            }

            let output = command.output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!((output.status.code(), stderr.lines().count()), (Some(70), 1), "{flags:?} {stderr}");
            assert!(stderr.contains("the lock is released"), "{stderr}");
            let free = world.finish(&["run", "--wait", "5s", "a", "--", "true"]);
            assert_eq!(free.code, 0, "{flags:?} {}", free.stderr);
        }
    }
}

#[test]
#[ignore = "timed"]
fn a_detached_lock_needs_a_reader_for_its_owner_token() {
    let world = World::new();
    for (redirection, flags, code) in [(">&-", "", 64), (">/dev/null", "", 64), (">/dev/null", "--max-hold 100ms", 0)] {
        let finished = world.shell(&format!("$FENCEPOST acquire a --detach {flags} {redirection}"));
        assert_eq!(finished.code, code, "{redirection} {flags}: {}", finished.stderr);
        assert_eq!(world.finish(&["run", "--wait", "20s", "a", "--", "true"]).code, 0);
    }
}

#[test]
fn acquire_waits_and_reports_busy_like_run() {
    let world = World::new();
    let (owner, _) = acquire(&world, "a");
    let busy = world.finish(&["acquire", "--for-pid=1", "--wait", "0s", "a"]);
    assert_eq!((busy.code, busy.stdout.as_str(), busy.stderr.lines().count()), (75, "", 1), "{}", busy.stderr);
    let waiting = world.start(&["acquire", "a", "--for-pid", &std::process::id().to_string()]);
    world.await_waiters("a", 1);
    // A signal ends `acquire`, for example from the terminal. Its renewer then leaves the queue.
    waiting.signal(Signal::INT);
    waiting.ended();
    world.await_waiters("a", 0);
    let waiting = world.start(&["acquire", "a", "--for-pid", &std::process::id().to_string()]);
    world.await_waiters("a", 1);
    assert_eq!(world.finish(&["release", "a", "--owner", &owner]).code, 0);
    let finished = waiting.ended();
    let next = finished.stdout.split(' ').next().unwrap();
    assert_eq!(world.finish(&["release", "a", "--owner", next]).code, 0, "{}", finished.stderr);
}

#[test]
fn a_lock_without_a_renewer_is_refused_where_locks_have_no_ttl() {
    let world = World::new();
    let refused = world.finish(&["acquire", "--no-keep", "a"]);
    assert_eq!((refused.code, refused.stderr.lines().count()), (78, 1), "{}", refused.stderr);
    assert_eq!(world.finish(&["run", "--wait", "0s", "a", "--", "true"]).code, 0);
}

/// The lock in the directory would end at once, and a host that uses only the directory would get it.
#[test]
#[ignore = "needs Redis"]
fn a_lock_without_a_renewer_is_refused_during_a_move_from_or_to_a_directory() {
    let directory = World::new();
    let (_server, redis) = World::on_redis(&[]);
    for (old, new) in [(&directory.store, &redis.store), (&redis.store, &directory.store)] {
        let refused = World::on(format!("{old}?moving_to={new}")).finish(&["acquire", "--no-keep", "a"]);
        assert!(refused.code == 78 && refused.stderr.contains("remove --no-keep"), "{}", refused.stderr);
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_kept_lock_can_be_renewed_during_a_move_from_a_directory() {
    let directory = World::new();
    let (_server, redis) = World::on_redis(&[]);
    let world = World::on(format!("{}?moving_to={}", directory.store, redis.store));
    let finished =
        world.shell("grant=$($FENCEPOST acquire a --for-pid $$) && $FENCEPOST renew a --owner ${grant% *} --ttl 1m");
    assert_eq!(finished.code, 0, "{}", finished.stderr);
}

#[test]
#[ignore = "timed"]
fn a_renewer_waits_no_longer_than_its_process_lives() {
    let world = World::new();
    let mut holder = world.run(&[], "a", "echo held; sleep 30");
    holder.line();
    let finished = world.shell(
        "until $FENCEPOST --json who a | grep -q 'waiters\":\\[{'; do sleep 0.1; done &
         $FENCEPOST acquire a --wait 20s --for-pid $!",
    );
    assert!(finished.code == 70 && finished.stderr.contains("has ended"), "{}: {}", finished.code, finished.stderr);
}

#[test]
fn the_lock_outlasts_every_form_of_the_call_or_is_refused() {
    let world = World::new();
    for form in ["t=$(CALL | cut -c1)", "t=$(CALL || exit 1)", "f() { CALL; }; t=$(f)", "t=$(timeout 60 CALL)"] {
        let script = |flags| {
            let call = form.replace("CALL", &format!("$FENCEPOST -q acquire a {flags}"));
            world.shell(&format!("{call}; echo $t; $FENCEPOST -q run --wait 0s a -- true; exit $?"))
        };
        let bare = script("");
        assert!(bare.stdout == "\n" && bare.stderr.contains("add `--for-pid $$`"), "{form}: {}", bare.stderr);
        assert!(!bare.stderr.contains("--no-keep"), "a directory refuses that flag: {}", bare.stderr);
        script("--for-pid $$").with_code(75);
        world.await_free("a");
    }
    world.shell("exec $FENCEPOST acquire a --for-pid $$").with_code(64);
}

#[test]
fn no_lock_is_taken_for_a_process_that_has_ended() {
    let mut ended = std::process::Command::new("true").spawn().unwrap();
    let pid = Pid::from_child(&ended);
    assert!(ends_within(pid, LONG));
    World::new().finish(&["acquire", "a", "--for-pid", &ended.id().to_string()]).with_code(64);
    ended.wait().unwrap();
}

#[test]
fn the_renewer_holds_no_pipe_of_its_caller() {
    let world = World::new();
    let finished =
        world.shell("grant=$($FENCEPOST acquire a --for-pid $$ 3>&1) && $FENCEPOST release a --owner ${grant% *}");
    assert_eq!(finished.code, 0, "{}", finished.stderr);
}

#[test]
fn no_error_shows_an_owner_token() {
    let script = "echo $FENCEPOST_OWNER; $FENCEPOST check a";
    let finished = World::new().finish(&["run", "a", "b", "--", "sh", "-c", script]);
    assert!(finished.code == 64 && finished.stderr.contains("a line for each"), "{}", finished.stderr);
    assert!(finished.stdout.split_whitespace().all(|owner| !finished.stderr.contains(owner)), "{}", finished.stderr);
}

#[test]
fn a_script_learns_why_its_lock_was_broken() {
    let world = World::new();
    let (owner, _) = acquire(&world, "a");
    world.finish(&["break", "a", "--reason", "hangs on NFS"]).with_code(0);
    for subcommand in ["check", "renew", "release"] {
        let stderr = world.finish(&[subcommand, "a", "--owner", &owner]).with_code(76).stderr;
        assert!(stderr.contains("hangs on NFS"), "{stderr}");
    }
}
