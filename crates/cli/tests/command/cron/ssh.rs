//! Jobs share the master that ssh leaves with `ControlPersist`, whichever of them has started it.

use std::{fs, os::unix::fs::PermissionsExt};

use rustix::process::Signal;

use super::{Host, begun, by_hand, runs, write};
use crate::world::{Finished, Running, World, eventually, finish};

/// An sshd on loopback, and a script `./ssh` that reaches it as `direct`, or through two jumps as `jumped`.
struct Ssh<'a> {
    world: &'a World,
    _server: Running,
}

impl<'a> Ssh<'a> {
    fn start(world: &'a World) -> Self {
        let folder = world.directory.path();
        let path = folder.display();
        let port = fencepost_servers::free_address().port();
        let server = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {path}/key\nAuthorizedKeysFile {path}/key.pub\nStrictModes no\n\
             PasswordAuthentication no\nPidFile {path}/listens\n"
        );
        let client = format!(
            "Host jumped\n ProxyJump first,second\n\
             Host direct jumped\n ControlMaster auto\n ControlPath {path}/master\n ControlPersist 60\n\
             Host *\n HostName 127.0.0.1\n Port {port}\n IdentityFile {path}/key\n BatchMode yes\n LogLevel ERROR\n\
             StrictHostKeyChecking no\n UserKnownHostsFile /dev/null\n"
        );
        fs::write(folder.join("server"), server).unwrap();
        fs::write(folder.join("client"), client).unwrap();
        fs::write(folder.join("ssh"), format!("#!/bin/sh\nexec ssh -F {path}/client \"$@\"\n")).unwrap();
        fs::set_permissions(folder.join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();

        // As root, sshd needs that directory, which only its service creates.
        let start = "ssh-keygen -q -N '' -t ed25519 -f key; mkdir -p /run/sshd; exec /usr/sbin/sshd -D -f $PWD/server";
        let server = Running::of(world.program("sh", &["-c", start]).current_dir(folder));
        eventually(|| folder.join("listens").exists());
        Self { world, _server: server }
    }

    fn shell(&self, script: &str) -> Finished {
        finish(self.world.program("sh", &["-c", script]).current_dir(self.world.directory.path()))
    }

    /// Starts a script under `call`, which is `cron` or a subcommand with its lock.
    fn job(&self, call: &str, script: &str) -> Running {
        if call == "cron" {
            write(self.world, &format!("# fencepost: --name a\n@daily {script}\n"));
            return by_hand(self.world, "a", &["--grace=200ms"]);
        }
        let arguments = Vec::from_iter(call.split(' ').chain(["--grace=200ms", "--", "sh", "-c", script]));
        Running::of(self.world.command(&arguments).current_dir(self.world.directory.path()))
    }

    /// Ends the master, and returns whether there was one.
    fn end_master(&self) -> bool {
        self.shell("./ssh -O exit direct && while test -e master; do sleep 0.02; done").code == 0
    }
}

impl Drop for Ssh<'_> {
    fn drop(&mut self) {
        self.end_master();
    }
}

#[test]
#[ignore = "needs OpenSSH"]
fn a_backup_survives_the_end_of_the_job_that_started_the_master() {
    let world = World::new();
    let ssh = Ssh::start(&world);
    for (call, host, code) in [
        ("run a", "direct", 0),
        ("run a", "jumped", 0),
        ("once a", "jumped", 3),
        ("cron", "direct", 3),
        ("cron", "jumped", 0),
    ] {
        // The helper must end, and the master must not end with it.
        let helper = if code == 0 { "eval $(ssh-agent) >/dev/null" } else { "ssh-agent >/dev/null; sleep 2 & true" };
        let wait = "until test -e gate; do sleep 0.05; done";
        let mut short = ssh.job(call, &format!("./ssh {host} echo up; {helper}; {wait}; exit {code}"));
        assert_eq!(short.line(), "up");
        let parts = format!(
            "echo first; until test -e {}/last; do sleep 0.05; done; echo last",
            world.directory.path().display()
        );
        let mut backup = ssh.job("run backup", &format!("./ssh {host} '{parts}'"));
        assert_eq!(backup.line(), "first");

        ssh.shell("touch gate");
        short.ended().with_code(code);
        world.run(&["--wait=0s"], "a", "true").ended().with_code(0);
        ssh.shell("touch last");
        assert_eq!(backup.ended().with_code(0).stdout, "last\n", "{call} {host}");
        assert!(ssh.end_master());
        ssh.shell("rm gate last");
    }
}

#[test]
#[ignore = "needs OpenSSH"]
fn a_master_alone_is_not_awaited_and_is_not_worth_a_note() {
    let world = World::new();
    let ssh = Ssh::start(&world);
    assert_eq!(ssh.job("run a", "./ssh jumped true").ended().with_code(0).stderr, "");
    assert!(ssh.end_master());
    ssh.job("cron", "./ssh jumped true").ended().with_code(0);
    assert!(runs(&world, "a")[0]["reason"].is_null());
    assert_eq!(ssh.shell("./ssh -O check jumped && ./ssh jumped echo works").stdout, "works\n");
}

#[test]
#[ignore = "needs OpenSSH"]
fn the_master_survives_when_a_line_makes_way_for_its_next_attempt() {
    let world = World::new();
    let ssh = Ssh::start(&world);
    let first = "./ssh jumped true; sleep 60 & exit 1";
    write(
        &world,
        &begun(&world, "a", &format!("if test $FENCEPOST_ATTEMPT = 2; then {first}; fi; ./ssh -O check jumped")),
    );
    let host = Host::start(&world, &["--attempts=3", "--grace=200ms"]);
    eventually(|| host.log().matches("a: failed").count() + host.log().matches("a: succeeded").count() == 2);
    assert!(host.stop().contains("a: succeeded") && ssh.end_master());
}

#[test]
#[ignore = "needs OpenSSH"]
fn the_master_ends_with_a_run_that_is_stopped_and_with_a_leader() {
    let world = World::new();
    let ssh = Ssh::start(&world);
    for (call, last, signal) in [
        ("run a", "exec sleep 60", Some(Signal::TERM)),
        ("run a", "exec sleep 60", Some(Signal::KILL)),
        ("run a", "$FENCEPOST break a; exec sleep 60", None),
        ("cron", "exec sleep 60", Some(Signal::TERM)),
        ("elect --once a", "true", None),
    ] {
        let mut running = ssh.job(call, &format!("./ssh direct echo up; {last}"));
        assert_eq!(running.line(), "up");
        signal.into_iter().for_each(|signal| running.signal(signal));
        running.ended();
        assert!(!ssh.end_master(), "{call}: {last}");
    }
}
