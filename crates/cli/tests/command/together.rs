//! Several locks at once, readers, and permits.

use crate::world::{LONG, World, ends_within};

/// One line for each lock, in the same order in each variable.
#[test]
fn several_locks_have_a_line_each_in_the_order_of_their_names() {
    let world = World::new();
    let script = r#"echo "$FENCEPOST_LOCK"; echo "$FENCEPOST_FENCE"; echo "$FENCEPOST_OWNER""#;
    let flags = ["--json", "run", "orders/2", "orders/1", "--", "sh", "-c", script];
    let finished = world.finish(&flags);
    let lines: Vec<_> = finished.stdout.lines().collect();
    assert_eq!((lines.len(), lines[0], lines[1]), (6, "orders/1", "orders/2"), "{}", finished.stderr);
    let fences = &finished.ending()["fences"];
    assert_eq!((fences["orders/1"].to_string(), fences["orders/2"].to_string()), (lines[2].into(), lines[3].into()));
    assert!(lines[4..].iter().all(|owner| owner.len() == 40), "{lines:?}");
}

/// The loss of one lock counts as the loss of all, and the message names that lock.
#[test]
#[ignore = "timed"]
fn one_broken_lock_of_several_ends_the_command_and_is_named() {
    let world = World::new();
    let flags = ["--json", "run", "--grace", "300ms", "a", "b", "--", "sh", "-c", "echo $$; exec sleep 1000"];
    let mut running = world.start(&flags);
    let command = running.line_pid();
    assert_eq!(world.finish(&["break", "b"]).code, 0);
    assert!(ends_within(command, LONG));
    let finished = running.ended().with_code(76);
    assert!(finished.stderr.contains(r#"lock "b": the lease is lost"#), "{}", finished.stderr);
    assert_eq!(world.run(&["--wait", "20s"], "a", "true").ended().code, 0, "the other one was given back");
}

#[test]
fn as_many_locks_as_one_message_takes_are_held_at_once() {
    let world = World::new();
    let names: Vec<_> = (0..250).map(|n| format!("{n:0>500}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let script =
        r#"echo "$FENCEPOST_LOCK" | wc -l; echo "$FENCEPOST_FENCE" | wc -l; ls -l /proc/$PPID/fd | grep -c locks"#;
    let finished = world.finish(&[&["run"], &names[..], &["--", "sh", "-c", script]].concat());
    assert_eq!((finished.code, finished.stdout.as_str()), (0, "250\n250\n250\n"), "{}", finished.stderr);
    world.finish(&[&["run", "more"], &names[..], &["--", "true"]].concat()).with_code(64);
}

#[test]
fn the_command_learns_its_slots() {
    let world = World::new();
    let script = "echo $FENCEPOST_SLOTS $FENCEPOST_FENCE ${FENCEPOST_TERM-none}";
    assert_eq!(world.run(&["--permits", "2", "--of", "5"], "a", script).ended().stdout, "0,1 1 none\n");
}

#[test]
fn invalid_flags_are_refused_before_any_lock_is_taken() {
    let world = World::new();
    let refused: [&[&str]; 12] = [
        &["--permits", "0", "--of", "3", "a"],
        &["--permits", "4", "--of", "3", "a"],
        &["--permits", "1", "a"],
        &["--of", "3", "a"],
        &["--shared", "--permits", "1", "--of", "3", "a"],
        &["--shared", "a", "b"],
        &["--permits", "1", "--of", "3", "a", "b"],
        &["--once-per", "1m", "a", "b"],
        &["--once-per", "0s", "a"],
        &["--retry-failed", "a"],
        &["a", "b", "a"],
        &["a", ""],
    ];

    for flags in refused {
        let finished = world.finish(&[&["run"], flags, &["--", "echo", "ran"]].concat());
        assert_eq!((finished.code, finished.stdout.as_str()), (64, ""), "{flags:?}: {}", finished.stderr);
        assert_eq!(finished.stderr.lines().count(), 1, "{flags:?}: {}", finished.stderr);
    }
    assert_eq!(world.finish(&["ls", "--json"]).stdout, "[]\n");
}

#[test]
#[ignore = "needs Redis"]
fn a_kill_during_the_wait_for_one_lock_frees_the_others() {
    let (_server, world) = World::on_redis(&[]);
    let _holder = world.hold(&[], "b");
    let waiter = world.run(&["--ttl", "1h", "--min-hold", "1h", "a"], "b", "true");
    world.await_waiters("b", 1);
    assert_eq!(world.who("a")["holders"].as_array().unwrap().len(), 1);
    waiter.signal(rustix::process::Signal::KILL);
    world.await_free("a");
    world.await_waiters("b", 0);
}

#[test]
#[ignore = "needs Redis"]
fn a_reader_before_the_first_writer_has_no_fence_or_with_fenced_the_fence_0() {
    let (server, _) = World::on_redis(&[]);
    let world = World::on(format!("{}?fence=clock", server.url()));
    // An outer `fencepost` may have set the variable for another lock.
    assert_eq!(world.shell("FENCEPOST_FENCE=7 $FENCEPOST run --shared a -- printenv FENCEPOST_FENCE").stdout, "");
    assert_eq!(world.run(&["--fenced", "--shared"], "a", "echo $FENCEPOST_FENCE").ended().stdout, "0\n");
    let grant = world.shell("$FENCEPOST acquire --fenced --shared a --for-pid $$; true").stdout;
    assert!(grant.ends_with(" 0\n"), "{grant}");
    let grant = world.shell("$FENCEPOST acquire --fenced --shared --json a --for-pid $$; true").stdout;
    assert!(grant.contains(r#""fence":0,"fence_str":"0""#), "{grant}");
}
