//! A handler sets a flag for its signal, and writes to a socket that wakes the reader.

use std::{
    io,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use nix::sys::signal::{SigSet, Signal};
use signal_hook::low_level::{emulate_default_handler, pipe};

use super::tree;
use crate::os::{Caught, fork, terminal::Terminal};

/// Each watched signal, and whether it is pending.
static WATCHED: OnceLock<Vec<(Signal, Arc<AtomicBool>)>> = OnceLock::new();

const OF_TERMINALS: [Signal; 4] = [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTSTP, Signal::SIGWINCH];

pub(crate) fn beyond_posix() -> impl Iterator<Item = i32> {
    std::iter::empty()
}

pub(crate) fn watch(signals: &SigSet) -> io::Result<OwnedFd> {
    let flags = signals.iter().map(|signal| (signal, Arc::default())).collect();
    WATCHED.set(flags).map_err(|_| io::Error::other("this process watches signals already"))?;
    let (reader, writer) = UnixStream::pair()?;
    reader.set_nonblocking(true)?;
    writer.set_nonblocking(true)?;
    for (signal, is_pending) in watched() {
        signal_hook::flag::register(*signal as i32, Arc::clone(is_pending))?;
        pipe::register(*signal as i32, writer.try_clone()?)?;
    }
    signals.thread_unblock()?;
    Ok(reader.into())
}

pub(crate) fn take(watch: BorrowedFd<'_>) -> io::Result<Caught> {
    while let Ok(1..) = rustix::io::read(watch, &mut [0; 64]) {}
    let (signal, _) =
        watched().find(|(_, is_pending)| is_pending.swap(false, SeqCst)).ok_or(io::ErrorKind::WouldBlock)?;
    // POSIX does not report whether the terminal has sent a signal. For the foreground job, that is the likely sender.
    let by_key =
        OF_TERMINALS.contains(signal) && Terminal::of_this_session().is_some_and(|terminal| terminal.is_ours());
    Ok(Caught { number: *signal as i32, by_key })
}

pub(crate) fn is_pending(signals: &SigSet) -> bool {
    watched().any(|(signal, is_pending)| signals.contains(*signal) && is_pending.load(SeqCst))
}

/// TSTP has a handler, so this uses STOP. The kernel obeys that even if nobody could continue this process.
pub(crate) fn stop_this_process() -> bool {
    !fork::was_ignored(Signal::SIGTSTP as i32)
        && !tree::is_job_orphaned()
        && nix::sys::signal::raise(Signal::SIGSTOP).is_ok()
}

pub(crate) fn die_of_interrupt() {
    if !fork::was_ignored(Signal::SIGINT as i32) {
        let _ = emulate_default_handler(Signal::SIGINT as i32);
    }
}

fn watched() -> impl Iterator<Item = &'static (Signal, Arc<AtomicBool>)> {
    WATCHED.get().into_iter().flatten()
}
