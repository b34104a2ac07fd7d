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

/// The restarted program gets this as its own name, followed by the id of the process that the lock is for.
const NAME: &str = "fencepost-renewer:";

/// The two processes, each with its end of the channel.
pub(super) enum Role {
    Parent(Channel),
    Renewer(Channel),
}

/// Starts a renewer that holds the lock for the process `caller`.
pub(super) fn start(caller: Option<i32>) -> io::Result<Role> {
    let (near, far) = Channel::pair()?;
    if os::FORK_IS_ENOUGH {
        return Ok(match fork::fork()? {
            Side::Parent(_) => Role::Parent(near),
            Side::Child => Role::Renewer(far),
        });
    }
    let name = format!("{NAME}{}", caller.map(|pid| pid.to_string()).unwrap_or_default());
    // The renewer prints nothing, so its stdout can be the channel. A password can come through stdin.
    let channel = far.as_fd().try_clone_to_owned()?;
    Command::new(env::current_exe()?).arg0(name).args(env::args_os().skip(1)).stdout(channel).spawn()?;
    Ok(Role::Parent(near))
}

/// The channel and the caller's id, if [`start`] has started this program as a renewer.
pub(super) fn restarted() -> Option<(io::Result<Channel>, Option<i32>)> {
    let name = env::args_os().next().filter(|_| !os::FORK_IS_ENOUGH)?;
    let caller = name.to_str()?.strip_prefix(NAME)?.parse().ok();
    Some((io::stdout().as_fd().try_clone_to_owned().map(Channel::from), caller))
}
