//! Lends the terminal to the command's process group and takes it back, if no other process of this job needs the
//! terminal.
//!
//! # Design
//!
//! **In a pipeline or a script on a terminal, the command joins the process group of the job.** A terminal belongs to
//! one group. In a group of its own, the command, or the programs in its pipeline, would be stopped as soon as they
//! read the terminal. Rejected: always lending the terminal to the command, which stops the others.

use std::os::fd::OwnedFd;

use rustix::{
    fs::{Mode, OFlags},
    process::{Pid, getpid},
};

use crate::os::{self, tree};

/// The terminal that controls this session.
#[derive(Debug)]
pub(crate) struct Terminal(OwnedFd);

impl Terminal {
    /// The terminal, where this session has one.
    pub(crate) fn of_this_session() -> Option<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        rustix::fs::open("/dev/tty", flags, Mode::empty()).ok().map(Self)
    }

    /// The process group of this job, if it has other processes, such as those of a pipeline or a script. The command
    /// must join that group. The terminal belongs to one group, and stops the processes of other groups when they read
    /// it or set its modes.
    pub(crate) fn shared_by(&self) -> Option<Pid> {
        let group = own_group()?;
        let alone = getpid() == group && !tree::siblings().any(|sibling| os::group_of(sibling) == Some(group));
        (!alone).then_some(group)
    }

    /// Whether this process's job has the terminal.
    pub(crate) fn is_ours(&self) -> bool {
        rustix::termios::tcgetpgrp(&self.0).is_ok_and(|group| Some(group) == own_group())
    }

    /// Gives the terminal to `group`. Every caller has blocked SIGTTOU, which would stop a background job for this
    /// call.
    pub(crate) fn lend(&self, group: Pid) {
        // The call fails if the group is gone. Then the group does not need the terminal.
        let _ = rustix::termios::tcsetpgrp(&self.0, group);
    }

    /// Takes the terminal back from `group`. Returns whether `group` had the terminal.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        rustix::termios::tcgetpgrp(&self.0).is_ok_and(|holder| holder == group)
            && own_group().is_some_and(|own| rustix::termios::tcsetpgrp(&self.0, own).is_ok())
    }
}

/// The process group of this process. `None` if the job began in another pid namespace. The command can then neither
/// join the job nor borrow the terminal.
fn own_group() -> Option<Pid> {
    os::group_of(getpid())
}

/// Whether this job leads its session, as under `ssh -t host ./job.sh`. Nobody could continue it after a stop.
pub(crate) fn has_no_shell_above() -> bool {
    // The number is 0 if the leader is in another pid namespace, which rustix cannot represent.
    nix::unistd::getsid(None).is_ok_and(|session| session.as_raw() != 0 && session == nix::unistd::getpgrp())
}
