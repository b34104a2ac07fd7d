//! The bare system calls: the one early fork, and the signals and descriptors with which a command starts.
//! The only `unsafe` of the command is in this file.
//!
//! The guardian and the renewer must exist before anything can fail, start fast, and outlive the process that started
//! them. A second `exec` of this program would double the start-up time.
#![allow(unsafe_code)]

use std::{
    io,
    mem::MaybeUninit,
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::process::CommandExt,
    },
    process::Command,
    ptr,
    sync::atomic::{AtomicU64, Ordering},
};

use nix::{
    libc,
    sys::signal::{SigHandler, SigSet, Signal},
    unistd::ForkResult,
};
use rustix::process::Pid;

use super::Process;

/// Which of the two processes continues after a fork.
pub(crate) enum Side {
    /// The calling process, with the new process.
    Parent(Process),
    /// The new process.
    Child,
}

/// Forks this process.
///
/// # Errors
/// If the system cannot create a process, or this process already has other threads.
pub(crate) fn fork() -> io::Result<Side> {
    super::check_single_thread()?;
    // SAFETY: `fork` is unsafe only with other threads, whose locks would stay locked for ever in the new process.
    // The callers have started none. On Linux, the check above has confirmed that.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => {
            let child = Pid::from_raw(child.as_raw()).ok_or_else(|| io::Error::other("the process has no id"))?;
            Ok(Side::Parent(Process::open(child)?))
        }
        ForkResult::Child => Ok(Side::Child),
    }
}

/// Restores the default action for SIGCHLD. While a process ignores SIGCHLD, the kernel discards the exit codes of its
/// children.
pub(crate) fn hear_of_children() -> io::Result<()> {
    // SAFETY: `signal` is unsafe only if it installs a handler. The default action installs none.
    unsafe { nix::sys::signal::signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(())
}

/// Closes the pipes and files above stderr that this program inherited. Their descriptor numbers then refer to `null`.
pub(crate) fn replace_inherited_descriptors(null: &OwnedFd) {
    let open = std::fs::read_dir(super::OPEN_DESCRIPTORS).into_iter().flatten().flatten();
    for number in open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok()) {
        // SAFETY: this program opens every descriptor with `CLOEXEC`, so no Rust value owns a descriptor without that
        // flag. `dup2` keeps the number in use, and `fcntl` fails for a number that is not in use.
        unsafe {
            if number > 2 && libc::fcntl(number, libc::F_GETFD) == 0 {
                libc::dup2(null.as_raw_fd(), number);
            }
        }
    }
}

/// The signals that were ignored when this program was started, one bit each.
static IGNORED: AtomicU64 = AtomicU64::new(0);

/// Runs before `main`, since Rust's runtime changes the action for SIGPIPE before it calls `main`.
// SAFETY: the C library calls each entry of this section once, before `main`; the arguments that it passes are not
// used.
#[used]
#[cfg_attr(target_os = "macos", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_os = "macos"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = note_ignored;

extern "C" fn note_ignored() {
    let is_ignored = |signal: &i32| {
        let mut found = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: without a new action, the call only writes the current action into `found`, which has the right size.
        // If the call fails, `found` stays all zeros, which is a valid value.
        let found = unsafe {
            libc::sigaction(*signal, ptr::null(), found.as_mut_ptr());
            found.assume_init()
        };
        found.sa_sigaction == libc::SIG_IGN
    };
    let ignored = (1..=64).filter(is_ignored).fold(0, |all, signal| all | bit(signal));
    IGNORED.store(ignored, Ordering::Relaxed);
}

/// Whether this program was started with `signal` ignored: `nohup`, service managers and shells do that on purpose.
pub(crate) fn was_ignored(signal: i32) -> bool {
    IGNORED.load(Ordering::Relaxed) & bit(signal) != 0
}

/// Gives later commands the default action for SIGPIPE, also if this program was started with it ignored.
pub(crate) fn reset_sigpipe_for_commands() {
    IGNORED.fetch_and(!bit(libc::SIGPIPE), Ordering::Relaxed);
}

fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// A set of signals by their numbers, real-time signals included.
pub(crate) fn set_of(signals: impl IntoIterator<Item = i32>) -> SigSet {
    let mut set = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigemptyset` initializes the memory. `sigaddset` leaves the set unchanged for an unknown signal.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        SigSet::from_sigset_t_unchecked(set.assume_init())
    }
}

/// A signal to send, by its number.
pub(crate) fn signal_of(number: i32) -> Option<rustix::process::Signal> {
    let real_time = super::raw_signals::beyond_posix().any(|signal| signal == number);
    // SAFETY: these are the signals that the C library leaves to programs.
    let real_time = real_time.then(|| unsafe { rustix::process::Signal::from_raw_unchecked(number) });
    rustix::process::Signal::from_named_raw(number).or(real_time)
}

/// Makes the command start with the signal state that this program inherited: it blocks `mask`, and ignores the same
/// signals. The standard library would reset both SIGPIPE and the mask.
pub(crate) fn start_with_signals_as_found(command: &mut Command, mask: SigSet) {
    let ignored = [Signal::SIGPIPE, Signal::SIGCHLD].map(|signal| (signal, was_ignored(signal as i32)));
    let restore = move || {
        for (signal, _) in ignored.iter().filter(|(_, ignored)| *ignored) {
            // SAFETY: `signal` is unsafe only if it installs a handler. Ignoring a signal installs none.
            unsafe { nix::sys::signal::signal(*signal, SigHandler::SigIgn) }?;
        }
        mask.thread_set_mask().map_err(io::Error::from)
    };
    // SAFETY: between fork and exec, the closure may call only async-signal-safe functions. It calls `sigaction` and
    // `pthread_sigmask` on its own values. Both are async-signal-safe, and neither allocates or takes a lock.
    unsafe { command.pre_exec(restore) };
}

/// Makes Linux kill the command when this process dies. This covers a kill of the supervisor and the guardian at once.
///
/// The kernel reacts to the death of the *thread* that starts the command, so call this in a process with one thread.
/// The kernel clears the setting when the command changes its user or group, or gains permissions from its file
/// (prctl(2)). The command's children do not inherit the setting.
pub(crate) fn end_with_this_process(command: &mut Command) {
    let this_process = rustix::process::getpid();
    let end_with_it = move || {
        super::die_with_parent()?;
        // The parent may have died before that call. Then the kernel would never send the signal.
        if rustix::process::getppid() == Some(this_process) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: between fork and exec, the closure may call only async-signal-safe functions. It makes two bare system
    // calls on its own values, and builds errors from numbers. None of this allocates or takes a lock.
    unsafe { command.pre_exec(end_with_it) };
}
