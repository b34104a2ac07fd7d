//! POSIX, as macOS has it: process groups, signal handlers and `poll`.

pub(crate) mod channel;
#[cfg(feature = "serve")]
pub(crate) mod parent;
pub(crate) mod raw_signals;
pub(crate) mod tree;
pub(crate) mod writers;

use std::{
    convert::Infallible,
    env,
    ffi::CStr,
    io,
    os::unix::{net::SocketAddr, process::CommandExt},
    process::Command,
    thread,
    time::Duration,
};

use fencepost::clock::{self, BootClock, Clock, Moment};
use rustix::{
    event::{PollFd, Timespec, poll},
    io::Errno,
    process::{Pid, Signal, WaitOptions},
};

/// How often this process checks for changes that no event reports: the end of a process that is not its child, and a
/// suspend.
const CHECK_EVERY: Duration = Duration::from_millis(50);

pub(crate) const FORK_IS_ENOUGH: bool = false;

pub(super) const OPEN_DESCRIPTORS: &str = "/dev/fd";

pub(crate) const HAS_PARENT_DEATH_SIGNAL: bool = false;

pub(super) fn die_with_parent() -> Result<(), Errno> {
    Ok(())
}

/// POSIX cannot count threads.
pub(super) fn check_single_thread() -> io::Result<()> {
    Ok(())
}

/// Without a subreaper, this process inherits no orphans.
pub(crate) async fn keep_reaping() -> Infallible {
    std::future::pending().await
}

pub(crate) fn this_program() -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.arg0(env::args_os().next().unwrap_or_default());
    Ok(command)
}

pub(crate) fn set_process_name(_name: &CStr) -> io::Result<()> {
    Ok(())
}

pub(crate) fn abstract_socket(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

/// Another process. It counts as running until its parent has asked for its exit code.
pub(crate) struct Process(Pid);

impl Process {
    pub(crate) fn open(pid: Pid) -> Result<Self, Errno> {
        Ok(Self(pid))
    }

    pub(crate) fn resume(&self) {
        let _ = rustix::process::kill_process(self.0, Signal::CONT);
    }

    pub(crate) fn ends_within(&self, limit: Duration) -> bool {
        let until = BootClock.now().after(limit);
        while exists(self.0) && BootClock.now() < until {
            let _ = rustix::process::waitpid(Some(self.0), WaitOptions::NOHANG); // it may be no child of this process
            thread::sleep(Duration::from_millis(1));
        }
        !exists(self.0)
    }

    pub(crate) async fn end(self) {
        while exists(self.0) {
            clock::sleep(&BootClock, CHECK_EVERY).await;
        }
    }
}

fn exists(process: Pid) -> bool {
    rustix::process::test_kill_process(process) != Err(Errno::SRCH)
}

pub(crate) struct Timer;

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) fn poll(&self, mut watched: Vec<PollFd<'_>>, at: Option<Moment>) -> Result<usize, Errno> {
        let span = at.map_or(CHECK_EVERY, |at| at.since(BootClock.now()).min(CHECK_EVERY));
        poll(&mut watched, Some(&Timespec { tv_sec: 0, tv_nsec: span.subsec_nanos().into() }))
    }
}
