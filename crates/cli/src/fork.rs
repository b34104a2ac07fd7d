//! What only bare system calls can do: the one early fork, and what a command is started with besides its arguments. The
//! only `unsafe` of the project is in this file.
//!
//! The guardian and the keeper must be there before anything can go wrong, cost next to nothing, and outlive the
//! process that started them; a second `exec` of this program would double the start-up time.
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
use rustix::process::{Pid, PidfdFlags};

/// Which of the two processes goes on here.
pub(crate) enum Side {
    /// The one that called, with a descriptor of the new one.
    Parent(OwnedFd),
    /// The new one.
    Child,
}

/// Makes a second process of this one.
///
/// # Errors
/// When there are no processes to be had, or this one has other threads already.
pub(crate) fn fork() -> io::Result<Side> {
    let tasks = std::fs::read_dir("/proc/self/task").map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("/proc is not mounted here; mount it"),
        _ => error,
    })?;
    let threads = tasks.count();
    if threads != 1 {
        return Err(io::Error::other(format!("{threads} threads run already; a fork would copy only one of them")));
    }
    // SAFETY: what makes `fork` unsafe is other threads, whose locks would stay locked for ever in the new process.
    // There are none: the count above was one, and only the one thread there is could have started another since.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => {
            let child = Pid::from_raw(child.as_raw()).ok_or_else(|| io::Error::other("a process without a number"))?;
            Ok(Side::Parent(rustix::process::pidfd_open(child, PidfdFlags::empty())?))
        }
        ForkResult::Child => Ok(Side::Child),
    }
}

/// Makes the kernel tell of children that end. Their exit codes are lost where that is ignored.
pub(crate) fn hear_of_children() -> io::Result<()> {
    // SAFETY: what makes `signal` unsafe is the handler that it installs; the default is none.
    unsafe { nix::sys::signal::signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(())
}

/// Has the kernel clear away every child that ends. As process 1 of a container, this program gets the orphans of all others.
pub(crate) fn forget_children() -> io::Result<()> {
    // SAFETY: as above; to ignore a signal installs no handler either.
    unsafe { nix::sys::signal::signal(Signal::SIGCHLD, SigHandler::SigIgn) }?;
    Ok(())
}

/// Lets go of the pipes and files beyond stderr that this program was started with. Their numbers then lead to `null`.
pub(crate) fn replace_inherited_descriptors(null: &OwnedFd) {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    for number in open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok()) {
        // SAFETY: this program opens every descriptor with `CLOEXEC`, so no value of it owns one without that flag. The number
        // stays in use, and `fcntl` fails for one that is not.
        unsafe {
            if number > 2 && libc::fcntl(number, libc::F_GETFD) == 0 {
                libc::dup2(null.as_raw_fd(), number);
            }
        }
    }
}

/// The signals that were ignored when this program was started, one bit each.
static IGNORED: AtomicU64 = AtomicU64::new(0);

/// Runs before `main`: by then the language's runtime has changed what happens on SIGPIPE.
// SAFETY: the C library calls each entry of this section once, before `main`; the arguments that it passes are not used.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = note_ignored;

extern "C" fn note_ignored() {
    let is_ignored = |signal: &i32| {
        let mut found = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: without a new action the call only writes the present one, to where there is room for it. All zeros is
        // a value of that type, should the call fail.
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

fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// A set of signals by their numbers, real-time signals included.
pub(crate) fn set_of(signals: impl IntoIterator<Item = i32>) -> SigSet {
    let mut set = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigemptyset` makes a set of the memory that it gets; `sigaddset` leaves one as it is when it knows no such
    // signal.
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
    let real_time = (libc::SIGRTMIN()..=libc::SIGRTMAX()).contains(&number);
    // SAFETY: these are the signals that the C library leaves to programs.
    let real_time = real_time.then(|| unsafe { rustix::process::Signal::from_raw_unchecked(number) });
    rustix::process::Signal::from_named_raw(number).or(real_time)
}

/// Starts the command with the signals as this program found them: `mask` held back, and ignored what was ignored. The standard
/// library would reset both SIGPIPE and the mask.
pub(crate) fn start_with_signals_as_found(command: &mut Command, mask: SigSet) {
    let ignored = [Signal::SIGPIPE, Signal::SIGCHLD].map(|signal| (signal, was_ignored(signal as i32)));
    let restore = move || {
        for (signal, _) in ignored.iter().filter(|(_, ignored)| *ignored) {
            // SAFETY: what makes `signal` unsafe is the handler that it installs; to ignore a signal installs none.
            unsafe { nix::sys::signal::signal(*signal, SigHandler::SigIgn) }?;
        }
        mask.thread_set_mask().map_err(io::Error::from)
    };
    // SAFETY: between fork and exec only what is safe inside a signal handler may be called; `sigaction` and
    // `pthread_sigmask` on values of the closure's own are, and they neither allocate nor take a lock.
    unsafe { command.pre_exec(restore) };
}

/// Has the kernel kill the command when this process dies, should both processes above it be killed at once.
///
/// The kernel counts the death of the *thread* that starts the command: call this in a process with one thread. It
/// forgets the wish when the command changes its user or group, or gains rights by its file (prctl(2)), and does not extend it
/// to the command's children.
pub(crate) fn end_with_this_process(command: &mut Command) {
    let this_process = rustix::process::getpid();
    let end_with_it = move || {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        // It may have died before that call, and then nothing would ever be sent.
        if rustix::process::getppid() == Some(this_process) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: between fork and exec only what is safe inside a signal handler may be called; these are two bare system
    // calls on values of the closure's own, which neither allocate nor take a lock, and so are the errors made of numbers.
    unsafe { command.pre_exec(end_with_it) };
}
