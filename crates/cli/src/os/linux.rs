//! Linux: descriptors for processes, signals and timers, and a subreaper that no descendant escapes.

pub(crate) mod channel;
#[cfg(feature = "serve")]
pub(crate) mod parent;
pub(crate) mod raw_signals;
pub(crate) mod tree;
pub(crate) mod writers;

use std::{
    convert::Infallible,
    env,
    ffi::{CStr, OsStr},
    fs, io,
    os::{
        fd::OwnedFd,
        linux::net::SocketAddrExt,
        unix::{ffi::OsStrExt, net::SocketAddr, process::CommandExt},
    },
    process::Command,
    time::Duration,
};

use fencepost::clock::Moment;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, WaitOptions},
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec},
};

use crate::os::watched_fd::WatchedFd;

/// Whether a forked process can use all of the system without an `exec`.
pub(crate) const FORK_IS_ENOUGH: bool = true;

/// The directory that lists the descriptors of this process.
pub(super) const OPEN_DESCRIPTORS: &str = "/proc/self/fd";

/// Whether [`die_with_parent`] works.
pub(crate) const HAS_PARENT_DEATH_SIGNAL: bool = true;

/// Makes the kernel kill this process when its parent dies. The function must be async-signal-safe.
pub(super) fn die_with_parent() -> Result<(), Errno> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
}

pub(super) fn check_single_thread() -> io::Result<()> {
    let tasks = fs::read_dir("/proc/self/task").map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("/proc is not mounted here; mount it"),
        _ => error,
    })?;
    let threads = tasks.count();
    if threads != 1 {
        return Err(io::Error::other(format!("{threads} threads run already; a fork would copy only one of them")));
    }
    Ok(())
}

/// Reaps orphans as they end. As process 1 of a container, this program inherits those of all other processes.
///
/// Call it on the main thread, with SIGCHLD blocked. The kernel gives orphans to that thread, and the children of other
/// threads keep their exit codes (`__WNOTHREAD` in wait(2)). A credential plugin is such a child.
pub(crate) async fn keep_reaping() -> Infallible {
    if let Ok(ends) = raw_signals::watch(&nix::sys::signal::Signal::SIGCHLD.into()).and_then(WatchedFd::new) {
        let own_children = WaitOptions::NOHANG | WaitOptions::from_bits_retain(nix::libc::__WNOTHREAD.cast_unsigned());
        loop {
            while let Ok(Some(_)) = rustix::process::wait(own_children) {}
            if ends.read(raw_signals::take).await.is_err() {
                break;
            }
        }
    }
    std::future::pending().await
}

/// A command that starts this program as it was started, but without its arguments.
///
/// After `ld.so --library-path lib fencepost`, the executable is the loader, and only the kernel's copy of the command
/// line has the words before the program's own.
pub(crate) fn this_program() -> io::Result<Command> {
    // A memfd or a deleted file has no path. The link is the second choice, since the process would be named `exe`.
    let executable = Some(env::current_exe()?).filter(|path| path.exists());
    let mut command = Command::new(executable.unwrap_or_else(|| "/proc/self/exe".into()));

    let line = fs::read("/proc/self/cmdline")?;
    let mut words = Vec::from_iter(line.strip_suffix(b"\0").unwrap_or(&line).split(|byte| *byte == 0));
    let arguments = env::args_os().len().saturating_sub(1);
    words.truncate(words.len().saturating_sub(arguments));
    if let Some((name, loader_words)) = words.split_first() {
        command.arg0(OsStr::from_bytes(name)).args(loader_words.iter().map(|word| OsStr::from_bytes(word)));
    }
    Ok(command)
}

/// Names this process in listings that do not show the command line.
pub(crate) fn set_process_name(name: &CStr) -> io::Result<()> {
    Ok(nix::sys::prctl::set_name(name)?)
}

pub(crate) fn abstract_socket(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Another process. Its descriptor becomes readable when it ends.
pub(crate) struct Process(OwnedFd);

impl Process {
    pub(crate) fn open(pid: Pid) -> Result<Self, Errno> {
        rustix::process::pidfd_open(pid, PidfdFlags::empty()).map(Self)
    }

    /// Sends CONT, unless the process has ended.
    pub(crate) fn resume(&self) {
        let _ = rustix::process::pidfd_send_signal(&self.0, Signal::CONT);
    }

    /// Blocks until the process has ended, for at most `limit`. Returns whether it has ended.
    pub(crate) fn ends_within(&self, limit: Duration) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timespec(limit))) == Ok(1)
    }

    /// Completes when the process has ended. It never completes if the runtime cannot watch the process.
    pub(crate) async fn end(self) {
        match WatchedFd::new(self.0) {
            Ok(process) => drop(process.read(|_| Ok(())).await),
            Err(_) => std::future::pending().await,
        }
    }
}

/// A timer on the boot clock (T2).
pub(crate) struct Timer(OwnedFd);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(rustix::time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?))
    }

    /// Blocks until one of `watched` is ready, or until `at`. It may return early.
    pub(crate) fn poll<'a>(&'a self, mut watched: Vec<PollFd<'a>>, at: Option<Moment>) -> Result<usize, Errno> {
        // Zero disarms the timer, so a deadline is at least 1.
        let it_value = timespec(Duration::from_nanos(at.map_or(0, |at| at.as_nanos().max(1))));
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        rustix::time::timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once)?;
        watched.push(PollFd::new(&self.0, PollFlags::IN));
        poll(&mut watched, None)
    }
}

fn timespec(span: Duration) -> Timespec {
    Timespec { tv_sec: span.as_secs() as _, tv_nsec: span.subsec_nanos() as _ }
}
