//! The lines of a crontab and other commands share GnuPG's agent, whichever of them has started it.

use std::fs;

use rustix::process::Signal;

use super::{by_hand, runs, write};
use crate::world::{Finished, World, finish, is_alive};

/// A keyring with one key. Its agent ends with the test.
struct Keyring<'a>(&'a World);

impl Keyring<'_> {
    fn shell(&self, script: &str) -> Finished {
        let home = self.0.directory.path();
        finish(self.0.program("sh", &["-c", script]).env("GNUPGHOME", home).current_dir(home))
    }

    fn stop_agent(&self) {
        self.shell("gpgconf --kill all; while test -e $(gpgconf --list-dirs agent-socket); do sleep 0.05; done");
    }
}

impl Drop for Keyring<'_> {
    fn drop(&mut self) {
        self.shell("gpgconf --kill all");
    }
}

#[test]
#[ignore = "needs gpg"]
fn a_signature_survives_the_end_of_the_line_that_started_the_agent() {
    let world = World::new();
    let home = world.directory.path();
    let keyring = Keyring(&world);
    keyring.shell("gpg --batch --passphrase '' --quick-generate-key backup ed25519").with_code(0);

    // A pipe holds less than a megabyte, so `gpg` has connected to the agent when the second line prints.
    let short = "gpg --list-secret-keys >/dev/null; echo $$; trap exit USR1; while :; do sleep 0.05; done";
    let data = "head -c 1000000 /dev/zero; echo $$ >&3; until test -e gate; do sleep 0.05; done";
    let long = format!("exec 3>&1; ({data}) | gpg --batch --sign | cat >backup");
    let lines = format!("# fencepost: --name short\n@daily {short}\n# fencepost: --name long\n@daily {long}\n");
    write(&world, &format!("GNUPGHOME={}\n{lines}", home.display()));

    for is_stopped in [false, true] {
        keyring.stop_agent();
        let mut short = by_hand(&world, "short", &["--grace=100ms"]);
        let shell = short.line_pid();
        let mut long = by_hand(&world, "long", &[]);
        long.line_pid();

        if is_stopped {
            short.signal(Signal::TERM);
        } else {
            rustix::process::kill_process(shell, Signal::USR1).unwrap();
        }
        short.ended();
        assert!(!is_alive(shell));
        world.run(&["--wait=0s"], "short", "true").ended().with_code(0);

        fs::write(home.join("gate"), "").unwrap();
        long.ended().with_code(0);
        keyring.shell("gpg --verify backup && rm gate").with_code(0);
    }
    assert!(runs(&world, "short")[1]["reason"].is_null(), "a shared daemon is not worth a note");
}

#[test]
#[cfg(not(fencepost_portable))]
#[ignore = "needs gpg"]
fn the_agent_outlives_a_command_that_ends_by_itself_unless_that_is_a_leader() {
    let world = World::new();
    let keyring = Keyring(&world);
    let agent = "gpg-connect-agent 'getinfo pid' /bye | sed -n 's/^D //p'";
    for (call, last, survives) in [
        ("run a", "exit 0", true),
        ("once a", "exit 3", true),
        ("run a", "kill -TERM \\$\\$", false),
        ("elect --once a", "exit 0", false),
    ] {
        keyring.stop_agent();
        let finished = keyring.shell(&format!("$FENCEPOST {call} --grace=500ms -- sh -c \"{agent}; {last}\""));
        let agent = rustix::process::Pid::from_raw(finished.stdout.trim().parse().unwrap()).unwrap();
        assert_eq!(is_alive(agent), survives, "{call}, {last}: {}", finished.stderr);
    }
}
