//! The operating system's processes, signals and terminal. Everything that differs between Linux and other POSIX
//! systems is in `linux`, which describes the items, and in `portable`, which has the same ones.
//!
//! # Design
//!
//! **The portable form uses nothing that only macOS has.** So the tests run it on Linux. Rejected: kqueue, which cannot
//! follow descendants either.
//!
//! **`--cfg fencepost_portable` selects that form on Linux.** Rejected: a Cargo feature, by which `--all-features` or
//! any dependent crate could weaken a user's program.

pub(crate) mod fork;
pub(crate) mod signals;
pub(crate) mod terminal;
pub(crate) mod watched_fd;

use rustix::{
    io::Errno,
    process::{Pid, Resource, WaitOptions, WaitStatus, getrlimit, setrlimit},
};

#[cfg(all(target_os = "linux", not(fencepost_portable)))]
mod linux;
#[cfg(all(target_os = "linux", not(fencepost_portable)))]
pub(crate) use linux::*;

#[cfg(not(all(target_os = "linux", not(fencepost_portable))))]
mod portable;
#[cfg(not(all(target_os = "linux", not(fencepost_portable))))]
pub(crate) use portable::*;

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caught {
    pub(crate) number: i32,
    /// Whether the terminal sent the signal, for a key or a change of its size. It sends those to every process of the
    /// foreground job.
    pub(crate) by_key: bool,
}

/// The result of a check for changes of children.
pub(crate) enum Change {
    /// This child ended or stopped.
    Of(Pid, WaitStatus),
    /// Nothing new.
    Nothing,
    /// No process is left.
    NoneLeft,
}

/// The anonymous pipes of a process, by their inode numbers.
#[derive(Default)]
pub(crate) struct Pipes {
    pub(crate) stdin: Option<u64>,
    /// Those whose writing end it has.
    pub(crate) written: Vec<u64>,
}

/// The exit code as a shell shows it: 128+n after signal n.
pub(crate) fn exit_code(end: WaitStatus) -> u8 {
    let code = end.terminating_signal().map(|signal| 128 + signal).or(end.exit_status());
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// The next change of a child, without waiting for one.
pub(crate) fn next_change() -> Change {
    match rustix::process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
        Ok(Some((pid, status))) => Change::Of(pid, status),
        Err(Errno::CHILD) => Change::NoneLeft,
        Ok(None) | Err(_) => Change::Nothing,
    }
}

/// The process group of a process. `None` if the process is gone, or if the group has no number in this pid namespace.
pub(crate) fn group_of(process: Pid) -> Option<Pid> {
    // The kernel returns 0 for such a group, which rustix cannot represent.
    let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))).ok()?;
    Pid::from_raw(group.as_raw())
}

/// Whether the process has not detached from the session of this one. `None` if it is gone.
pub(crate) fn is_in_our_session(process: Pid) -> Option<bool> {
    // The number is 0 if the session began in another pid namespace, which rustix cannot represent.
    let session = nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid())));
    (session != Err(nix::Error::ESRCH)).then(|| session.is_err() || session == nix::unistd::getsid(None))
}

/// Whether the process is in the same control groups as this one, and thus in the same unit of systemd. On a system
/// without them, that is always true.
pub(crate) fn is_in_our_unit(process: Pid) -> bool {
    let groups_of = |name: &str| std::fs::read(format!("/proc/{name}/cgroup")).ok();
    groups_of(&process.as_raw_pid().to_string()) == groups_of("self")
}

/// For [`tree::Tree::signal_all`]: accepts every process group.
pub(crate) fn any_group(_group: Option<Pid>) -> bool {
    true
}

/// Raises the limit of open files. Many systems let a process open only 1024 unless it asks for more.
pub(crate) fn allow_many_files() {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS has no hard limit, yet can refuse more than its `OPEN_MAX`.
    limit.current = limit.maximum.or(limit.current.map(|current| current.max(10_240)));
    // If this fails, the process can only do less at once.
    let _ = setrlimit(Resource::Nofile, limit);
}
