//! O5: what the children of a dead holder mean for the takeover of its lock.

#![cfg(target_os = "linux")]

use std::{
    env,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use fencepost::{ErrorKind, blocking::Locks};
use fencepost_servers::RedisServer;

const TEST: &str = "takeover::o5_a_dead_holder_keeps_its_lock_while_its_child_runs";

/// Each script leaves a process behind that runs until the holder's stdin closes.
#[test]
#[ignore = "needs Redis"]
fn o5_a_dead_holder_keeps_its_lock_while_its_child_runs() {
    if let [Ok(url), Ok(case), Ok(script)] = ["HOLD_ON", "HOLD_CASE", "HOLD_SCRIPT"].map(env::var) {
        return hold(&url, &case, &script);
    }
    let server = RedisServer::start();
    let locks = Locks::open(&server.url()).unwrap().for_efficiency();
    for (case, script, waits_for_child, waits_for_ttl) in [
        ("child", "exec cat", true, false),
        ("daemon", "exec 3<&0; env -i setsid cat <&3 &", true, false),
        ("like-sudo", "ulimit -S -x unlimited; printf sudo >/proc/$$/comm; read _", true, false),
        ("before-the-lock", "exec cat", true, true),
        ("immediate", "exec cat", false, false),
    ] {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([TEST, "--exact", "--ignored", "--nocapture"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        command.env("HOLD_ON", server.url()).env("HOLD_CASE", case).env("HOLD_SCRIPT", script);
        let mut holder = command.stdout(Stdio::null()).spawn().unwrap();
        assert_eq!(BufReader::new(holder.stderr.take().unwrap()).lines().next().unwrap().unwrap(), "started");
        let child_runs = holder.stdin.take();
        let mut sibling = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        holder.kill().unwrap();
        holder.wait().unwrap();

        let is_held_after = |wait| match locks.take(locks.lock(case).wait(Duration::from_secs(wait))) {
            Ok(_) => false,
            Err(error) if error.kind() == ErrorKind::Busy => true,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(is_held_after(0), waits_for_child, "{case}");
        let has_waited_in_vain = std::thread::scope(|scope| {
            let waiter = scope.spawn(|| is_held_after(if waits_for_ttl { 2 } else { 20 }));
            std::thread::sleep(Duration::from_millis(300));
            assert!(!(waits_for_child && waiter.is_finished()), "{case}");
            drop(child_runs);
            waiter.join().unwrap()
        });
        assert_eq!(has_waited_in_vain, waits_for_ttl, "{case}");
        sibling.wait().unwrap();
    }
}

fn hold(url: &str, case: &str, script: &str) {
    let locks = Locks::open(url).unwrap().for_efficiency();
    let locks = if case == "immediate" { locks.with_immediate_takeover() } else { locks };
    let start = |script: &str| Command::new("bash").args(["-c", script]).spawn().unwrap();
    let early = (case == "before-the-lock").then(|| start(script));
    let _lease = locks.take(locks.lock(case).ttl(Duration::from_secs(60))).unwrap();
    let announce = if early.is_some() { "echo started >&2".into() } else { format!("echo started >&2; {script}") };
    start(&announce).wait().unwrap();
    std::thread::sleep(Duration::from_secs(60));
}
