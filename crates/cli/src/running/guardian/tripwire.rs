//! Kills the command's process group if the guardian dies.
//!
//! # Design
//!
//! **The tripwire is a shell that reads from a pipe of the guardian.** `pkill -f` and `pidof` find `fencepost` and the
//! guardian together, since a fork has the same command line. The kernel then kills the command, but not its children.
//! The shell shares neither a name nor an argument with them. Rejected: a pid namespace, which needs privileges.

use std::{
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    time::Duration,
};

use fencepost::clock::{BootClock, Clock, Moment};
use rustix::process::{Pid, test_kill_process_group};

use crate::os;

/// The delay before the shell starts. A command that ends sooner does not pay for it.
const SET_AFTER: Duration = Duration::from_millis(20);

/// The shell's script. It ignores the TERM that the guardian sends to all its descendants.
const SCRIPT: &str = r#"trap '' TERM; read -r line; kill -KILL "$1""#;

pub(super) struct Tripwire {
    due: Option<Moment>,
    /// The argument of `kill`: a pid, or the negative id of a process group.
    target: i32,
    shell: Option<Child>,
}

impl Tripwire {
    /// A tripwire for a command that starts now. If the command has joined the group `job`, the shell must not kill
    /// that group.
    pub(super) fn new(command: Pid, job: Option<Pid>) -> Self {
        let now = BootClock.now();
        let due = if os::HAS_PARENT_DEATH_SIGNAL { job.is_none().then(|| now.after(SET_AFTER)) } else { Some(now) };
        let target = if job.is_none() { -command.as_raw_pid() } else { command.as_raw_pid() };
        Self { due, target, shell: None }
    }

    /// When to call [`set_if_due`](Self::set_if_due).
    pub(super) fn due(&self) -> Option<Moment> {
        self.due
    }

    /// Starts the shell once it is due. Does nothing if the system has no shell.
    pub(super) fn set_if_due(&mut self, now: Moment) {
        if self.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, "tripwire", &self.target.to_string()]).env_clear().process_group(0);
        self.shell = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok();
    }

    /// Whether the shell can stay after the command has ended, because background work keeps the group's id in use.
    /// Only Linux tells the guardian at once when that work ends.
    pub(super) fn has_target(&self) -> bool {
        let group = (self.target < 0 && os::HAS_PARENT_DEATH_SIGNAL).then(|| Pid::from_raw(-self.target)).flatten();
        group.is_some_and(|group| test_kill_process_group(group).is_ok())
    }

    pub(super) fn shell(&self) -> Option<Pid> {
        self.shell.as_ref().map(Pid::from_child)
    }

    /// Ends the shell. Call it when its target has ended: from then on, an unrelated group can get the command's id.
    pub(super) fn remove(&mut self) {
        self.due = None;
        if let Some(mut shell) = self.shell.take() {
            let _ = shell.kill().and_then(|()| shell.wait()); // neither call fails for a child
        }
    }

    /// Forgets the shell if it is the reaped child, since its pid is free now. Call it for each child that the guardian
    /// has reaped.
    pub(super) fn forget(&mut self, reaped: Pid) {
        self.shell.take_if(|shell| Pid::from_child(shell) == reaped);
    }
}
