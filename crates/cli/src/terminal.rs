//! Lending the terminal to the command's process group and taking it back, where nobody else of this job needs it.
//!
//! # Design
//!
//! **In a pipeline or a script on a terminal, the command joins the process group of the job.** A terminal belongs to
//! one group. In a group of its own, the command, or the programs in its pipeline, would be stopped as soon as they
//! read the terminal. Rejected: always lending the terminal to the command, which stops the others.

use std::os::fd::OwnedFd;

use rustix::{
    fs::{Mode, OFlags},
    process::Pid,
};

use crate::guardian::tree;

/// The terminal that controls this session.
#[derive(Debug)]
pub(crate) struct Terminal(OwnedFd);

impl Terminal {
    /// The terminal, where this session has one.
    pub(crate) fn of_this_session() -> Option<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        rustix::fs::open("/dev/tty", flags, Mode::empty()).ok().map(Self)
    }

    /// The process group of this job, when others are in it: those of a pipeline, or a script. The terminal belongs to one group,
    /// so that the command must be in theirs, or they are stopped as soon as they read the terminal or set its modes.
    pub(crate) fn shared_by(&self) -> Option<Pid> {
        let (this, group) = (rustix::process::getpid(), rustix::process::getpgrp());
        let alone =
            this == group && !tree::siblings().any(|sibling| rustix::process::getpgid(Some(sibling)) == Ok(group));
        (!alone).then_some(group)
    }

    /// Whether this process's job has it.
    pub(crate) fn is_ours(&self) -> bool {
        rustix::termios::tcgetpgrp(&self.0).is_ok_and(|group| group == rustix::process::getpgrp())
    }

    /// Gives it to `group`. The signal that punishes a background job for this is blocked in every process that
    /// calls it.
    pub(crate) fn lend(&self, group: Pid) {
        // It fails when the group is gone already, and then nobody misses the terminal.
        let _ = rustix::termios::tcsetpgrp(&self.0, group);
    }

    /// Takes it back from `group`; answers whether that had it.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        rustix::termios::tcgetpgrp(&self.0).is_ok_and(|holder| holder == group)
            && rustix::termios::tcsetpgrp(&self.0, rustix::process::getpgrp()).is_ok()
    }
}

/// Whether this job leads its session, as under `ssh -t host ./job.sh`. Nobody could continue it after a stop.
pub(crate) fn has_no_shell_above() -> bool {
    // The number is 0 if the leader is in another pid namespace, which rustix cannot say.
    nix::unistd::getsid(None).is_ok_and(|session| session.as_raw() != 0 && session == nix::unistd::getpgrp())
}
