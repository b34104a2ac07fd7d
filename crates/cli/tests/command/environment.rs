use std::{
    io::Write,
    process::{Command, Stdio},
};

use crate::world::{Finished, Running, World, finish};

#[test]
fn the_command_learns_its_lock_owner_and_fence() {
    let world = World::new();
    let script = "echo $FENCEPOST_LOCK; echo $FENCEPOST_OWNER; echo $FENCEPOST_FENCE";
    let finished = world.run(&["--json"], "orders/1001", script).ended();
    let lines: Vec<_> = finished.stdout.lines().collect();
    assert_eq!(lines[0], "orders/1001");
    assert!(lines[1].len() == 40 && lines[1].bytes().all(|b| b.is_ascii_hexdigit()), "{}", lines[1]);
    assert_eq!(lines[2], finished.ending()["fence"].to_string());
    // The owner token is enough to release the lock, so it shows only where it was asked for.
    assert!(!finished.stderr.contains(lines[1]));
}

/// A nested call on another store would find every lock free. So it uses the store of the outer call, whether that came
/// from the variable, the command line or the default.
#[test]
fn a_fencepost_inside_the_command_uses_the_same_store_and_namespace() {
    let world = World::new();
    let elsewhere = World::new();
    let nested = "$FENCEPOST check a; echo $?; $FENCEPOST run --wait 0s a -- true; echo $?";
    let ways: [&[&str]; 3] = [&[], &["--store", &elsewhere.store], &["--namespace", "other"]];
    for way in ways {
        let finished = world.run(way, "a", nested).ended();
        assert_eq!(finished.stdout, "0\n75\n", "{way:?}: {}", finished.stderr);
    }
    let mut command = world.command_without_store(&["run", "a", "--", "sh", "-c", nested]);
    assert_eq!(finish(&mut command).stdout, "0\n75\n");
}

/// Either would give a lock that keeps no other host out.
#[test]
fn a_store_in_the_place_of_a_lock_is_refused_and_so_is_the_memory_store() {
    let world = World::new();
    for (call, code) in [
        ("$FENCEPOST run redis://:hunter2@127.0.0.1 a -- true", 64),
        ("$FENCEPOST acquire file:/var/lib/locks a --for-pid 1", 64),
        ("env -u FENCEPOST_STORE $FENCEPOST run redis://127.0.0.1 -- true", 64),
        ("$FENCEPOST run redis://127.0.0.1 -- true", 0),
        ("$FENCEPOST --store $FENCEPOST_STORE run redis://127.0.0.1 a -- true", 0),
        ("$FENCEPOST run https://example.org/a a -- true", 0),
        ("$FENCEPOST --store memory:x run a -- true", 64),
        ("$FENCEPOST --store memory:x acquire a --for-pid 1", 64),
        ("echo '@yearly true' | $FENCEPOST --store memory:x cron /dev/stdin", 64),
    ] {
        let Finished { code: actual, stderr, .. } = world.shell(call);
        let has_advice = stderr.contains("write --store") || stderr.contains("name another store");
        assert_eq!((actual, has_advice, stderr.contains("hunter2")), (code, code == 64, false), "{call}: {stderr}");
    }
}

#[test]
fn o4_a_command_that_would_wait_for_its_own_lock_forever_is_refused() {
    let world = World::new();
    for (outer, inner, code) in [
        ("a", "run -q a -- true", 64),
        ("a", "acquire a --for-pid 1", 64),
        ("a", "run b -- $FENCEPOST run --shared a -- true", 64),
        ("--permits=2 --of=3 c", "run --permits=2 --of=3 c -- true", 64),
        ("a", "run --wait 1s a -- true", 75),
        ("a", "--namespace other run a -- true", 0),
    ] {
        let finished = world.shell(&format!("$FENCEPOST run {outer} -- $FENCEPOST {inner}")).with_code(code);
        assert!(code != 64 || finished.stderr.contains("waits for itself"), "{inner}: {}", finished.stderr);
    }
    let finished = world.shell("$FENCEPOST once key -- $FENCEPOST once key -- true").with_code(64);
    assert!(finished.stderr.contains("waits for itself"), "{}", finished.stderr);
}

/// The inner reader queues behind a writer that waits for the outer one.
#[test]
#[ignore = "timed"]
fn o4_a_nested_reader_or_permit_is_warned_only_if_it_has_to_wait() {
    let world = World::new();
    for lock in ["--shared read", "--permits=1 --of=2 build"] {
        let nested = world.shell(&format!("$FENCEPOST run {lock} -- $FENCEPOST run {lock} -- true"));
        assert_eq!((nested.code, nested.stderr.as_str()), (0, ""), "{lock}");
    }

    let script = "echo held; until $FENCEPOST who --json a | grep -q exclusive; do sleep 0.1; done
        exec $FENCEPOST run --shared a -- true";
    let mut reader = world.run(&["--shared"], "a", script);
    assert_eq!(reader.line(), "held");
    let _writer = world.run(&[], "a", "true");
    let warning = reader.next_error();
    assert!(warning.contains("may wait for itself"), "{warning}");
}

#[test]
#[ignore = "needs Redis"]
fn no_process_keeps_the_password_of_the_store_in_its_command_line() {
    let (server, world) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "tulip77"]);
    let url = format!("redis://:tulip77@{}", server.address());
    let crontab = world.directory.path().join("crontab");
    // The brackets keep the pattern from finding itself.
    let look = format!(
        "grep -las 'redis://{0}' /proc/*/cmdline | wc -l; ! grep -las '[7]@{0}' /proc/*/cmdline",
        server.address()
    );
    std::fs::write(&crontab, format!("# fencepost: --name d --no-prefix\n@yearly {look}\n")).unwrap();
    for (call, processes) in [
        (r#"--store "$URL" --json run a -- sh -c "$LOOK""#, 2),
        (r#"elect --store="$URL" --once --health-check true b -- sh -c "$LOOK""#, 3),
        (r#"--store "$URL" cron --run d "$CRONTAB""#, 4),
        (r#"acquire --store "$URL" c --for-pid $$ >/dev/null; sh -c "$LOOK""#, 1),
    ] {
        let exec = if call.starts_with("acquire") { "" } else { "exec" };
        let mut command = world.program("sh", &["-c", &format!("{exec} $FENCEPOST {call}")]);
        let finished = finish(command.env("URL", &url).env("LOOK", &look).env("CRONTAB", &crontab)).with_code(0);
        assert!(finished.stdout.trim().parse::<u32>().unwrap() >= processes, "{call}: {}", finished.stdout);
        assert!(!call.contains("--json") || finished.ending()["store_used"]["source"] == "flag");
    }
}

#[test]
#[cfg(not(fencepost_portable))]
#[ignore = "needs Redis, Python"]
fn the_password_is_also_hidden_under_an_explicit_loader_and_in_a_program_without_a_file() {
    let (server, world) = World::on_redis(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "tulip77"]);
    let from_memory = "import os, shutil, sys
memory = os.memfd_create('fencepost')
with open(os.environ['FENCEPOST'], 'rb') as program, open(memory, 'wb', closefd=False) as copy:
    shutil.copyfileobj(program, copy)
os.execve(memory, sys.argv[1:], os.environ)";
    for start in [
        r#"$(ldd $FENCEPOST | grep -o '/[^ ]*/ld-[^ ]*') --library-path '' $FENCEPOST"#,
        r#"python3 -c "$FROM_MEMORY" fencepost"#,
    ] {
        // The guardian is the command's parent, and has the command line of `fencepost`.
        let script = format!(r#"exec {start} --store "$URL" run a -- sh -c 'cat /proc/$PPID/cmdline' ''"#);
        let mut command = world.program("sh", &["-c", &script]);
        command.env("URL", format!("redis://:tulip77@{}", server.address())).env("FROM_MEMORY", from_memory);
        let line = finish(&mut command).with_code(0).stdout;
        assert!(line.contains("\0--store\0") && !line.contains("tulip77"), "{start}: {line}");
    }
}

/// A pipe stays a pipe. `consul lock` needs `-pass-stdin` for that:
/// <https://developer.hashicorp.com/consul/commands/lock>.
#[test]
fn stdin_and_stdout_are_the_commands_own() {
    let world = World::new();
    let mut command = world.command(&["run", "a", "--", "cat"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let text = "line\n".repeat(100_000);
    let mut stdin = child.stdin.take().unwrap();
    let sent = text.clone();
    let writer = std::thread::spawn(move || stdin.write_all(sent.as_bytes()));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap().unwrap();
    assert!(output.stdout == text.as_bytes() && output.stderr.is_empty());
}

#[test]
#[ignore = "needs Redis"]
fn the_command_inherits_no_descriptor_and_no_held_back_signal() {
    let (_server, world) = World::on_redis(&[]); // in a directory, it inherits the lock
    for look in [&["ls", "/proc/self/fd"][..], &["grep", "-E", "Sig(Blk|Ign)", "/proc/self/status"]] {
        let mut bare = Command::new(look[0]);
        bare.args(&look[1..]).stdin(Stdio::null()).stdout(Stdio::piped());
        let ours = world.finish(&[&["run", "a", "--"], look].concat());
        assert_eq!(ours.stdout, finish(&mut bare).stdout, "{look:?}");
    }
    let finished = world.run(&[], "a", "cut -d ' ' -f 5 /proc/$$/stat; echo $$").ended();
    let lines: Vec<_> = finished.stdout.split_ascii_whitespace().collect();
    assert_eq!(lines[0], lines[1], "it leads a process group of its own");
}

/// `docker run --env-file` keeps what a shell removes.
#[test]
fn a_namespace_that_has_kept_its_quotes_or_a_comment_causes_a_warning() {
    let world = World::new();
    for (namespace, warns) in
        [("\"shop\"", true), ("'shop'", true), ("shop # prod", true), (" shop", true), ("ann's shop#1", false)]
    {
        let finished =
            Running::of(world.command(&["run", "a", "--", "true"]).env("FENCEPOST_NAMESPACE", namespace)).ended();
        let message = finished.with_code(0).stderr;
        assert_eq!(message.matches("environment file").count(), usize::from(warns), "{namespace}: {message}");
    }
}

#[test]
fn one_applications_locks_are_not_anothers() {
    let world = World::new();
    let _holder = world.hold(&["--namespace", "one"], "a");
    assert_eq!(world.run(&["--namespace", "two", "--wait", "0s"], "a", "true").ended().code, 0);
    assert_eq!(world.run(&["--namespace", "one", "--wait", "0s"], "a", "true").ended().code, 75);
}

#[test]
fn a_switch_without_a_value_gets_a_warning() {
    let directory = World::new();
    for (value, warns) in [("", true), ("yes", false)] {
        let world = World::on(format!("{}?network={value}", directory.store));
        let stderr = world.run(&[], "a", "true").ended().with_code(0).stderr;
        assert_eq!(stderr.contains("`network` has no value"), warns, "{stderr}");
    }
}
