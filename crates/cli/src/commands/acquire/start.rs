//! Starts the renewer's process.
//!
//! # Design
//!
//! **On macOS, the renewer is this program started again.** The system's frameworks, which read its CAs, can crash
//! in a process that was only forked (<https://github.com/sorah/mairu/pull/14>). Rejected: the same on Linux, where
//! it would double the start-up time.

use std::{
    env, io,
    os::{fd::AsFd, unix::process::CommandExt},
    process::Command,
};

use crate::{
    os::{
        self,
        fork::{self, Side},
    },
    running::wire::Channel,
};

/// The restarted program gets this as its own name.
const NAME: &str = "fencepost-renewer";

/// The two processes, each with its end of the channel.
pub(super) enum Role {
    Parent(Channel),
    Renewer(Channel),
}

pub(super) fn start() -> io::Result<Role> {
    let (near, far) = Channel::pair()?;
    if os::FORK_IS_ENOUGH {
        return Ok(match fork::fork()? {
            Side::Parent(_) => Role::Parent(near),
            Side::Child => Role::Renewer(far),
        });
    }
    // The renewer prints nothing, so its stdout can be the channel. A password can come through stdin.
    let channel = far.as_fd().try_clone_to_owned()?;
    Command::new(env::current_exe()?).arg0(NAME).args(env::args_os().skip(1)).stdout(channel).spawn()?;
    Ok(Role::Parent(near))
}

/// The channel, if [`start`] has started this program as a renewer.
pub(super) fn restarted() -> Option<io::Result<Channel>> {
    let is_renewer = !os::FORK_IS_ENOUGH && env::args_os().next().is_some_and(|name| name == NAME);
    is_renewer.then(|| io::stdout().as_fd().try_clone_to_owned().map(Channel::from))
}
