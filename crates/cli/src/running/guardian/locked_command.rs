//! What the supervisor and its guardian both know about the command.

use std::{os::fd::BorrowedFd, time::Duration};

use fencepost::{LockName, claim::Mode};
use rustix::process::Pid;

use crate::{
    arguments::{CommandFlags, Global, LeaseFlags},
    os::tree::Tree,
    running::kinds::{self, Kind},
};

/// A command, and the locks that it runs under. Both are known before the fork.
#[derive(Debug)]
pub(crate) struct LockedCommand<'a> {
    pub(crate) global: &'a Global,
    /// The locks, sorted.
    pub(crate) names: Vec<LockName>,
    /// The mode of each lock.
    pub(crate) mode: Mode,
    pub(crate) lease_flags: LeaseFlags,
    pub(crate) command_flags: CommandFlags,
    /// Before this time is over, the guardian does not release the lock of a killed supervisor.
    pub(crate) min_hold: Duration,
    /// The command's stdout, if it differs from the stdout of this program.
    pub(crate) stdout: Option<BorrowedFd<'a>>,
    pub(crate) role: Role,
    /// Whether signals go to the command's main process only, for as long as that runs.
    pub(crate) signals_main_only: bool,
}

/// What a command is to the subcommand that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The command of `run` or `once`. Its background work keeps the lock.
    Command,
    /// The health check of `elect`. Its processes end with its shell.
    HealthCheck,
    /// The command of `elect`. While it does not run, its supervisor is a standby.
    Leader,
    /// A crontab's line. Its background work and its daemons go on until the supervisor stops them.
    CronJob,
}

impl<'a> LockedCommand<'a> {
    /// A command under exclusive locks, with the stdout of this program.
    pub(crate) fn new(global: &'a Global, names: &[LockName], lease: &LeaseFlags, command: &CommandFlags) -> Self {
        let (names, lease_flags, command_flags) = (names.to_vec(), lease.clone(), command.clone());
        Self {
            global,
            names,
            mode: Mode::Exclusive,
            lease_flags,
            command_flags,
            min_hold: Duration::ZERO,
            stdout: None,
            role: Role::Command,
            signals_main_only: false,
        }
    }

    /// Which of the processes that outlive the command keep its lock. With `None`, all get only the grace time.
    pub(crate) fn awaited(&self) -> Option<Kind> {
        match self.role {
            Role::Command => Some(Kind::Work),
            Role::CronJob => Some(Kind::Daemon),
            Role::HealthCheck | Role::Leader => None,
        }
    }

    /// The processes that must end before the lease does. GnuPG's daemons do no work of their own, and all lines of a
    /// crontab share them, so they are left out however a line ends.
    pub(crate) fn tree(&self, command: Option<Pid>) -> Tree {
        let tree = Tree::of(command);
        if self.role == Role::CronJob { tree.sparing(kinds::GNUPG_DAEMONS) } else { tree }
    }
}
