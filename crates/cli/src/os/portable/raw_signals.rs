//! A handler sets a flag for its signal, and writes to a socket that wakes the reader.

use std::{
    io,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use nix::sys::signal::{SigSet, Signal};
use signal_hook::{
    SigId,
    low_level::{emulate_default_handler, pipe, unregister},
};

use super::tree;
use crate::os::{Caught, fork, terminal::Terminal};

struct Watched {
    signal: Signal,
    is_pending: Arc<AtomicBool>,
    actions: [SigId; 2],
}

static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

const OF_TERMINALS: [Signal; 4] = [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTSTP, Signal::SIGWINCH];

pub(crate) fn beyond_posix() -> impl Iterator<Item = i32> {
    std::iter::empty()
}

/// Replaces the earlier watch, such as the one that a guardian of `cron` inherits from the launcher.
pub(crate) fn watch(signals: &SigSet) -> io::Result<OwnedFd> {
    let mut watched = watched();
    for action in watched.drain(..).flat_map(|earlier| earlier.actions) {
        unregister(action);
    }

    let (reader, writer) = UnixStream::pair()?;
    reader.set_nonblocking(true)?;
    writer.set_nonblocking(true)?;
    for signal in signals {
        let is_pending = Arc::default();
        let set_flag = signal_hook::flag::register(signal as i32, Arc::clone(&is_pending))?;
        let wake_reader = pipe::register(signal as i32, writer.try_clone()?)?;
        watched.push(Watched { signal, is_pending, actions: [set_flag, wake_reader] });
    }
    signals.thread_unblock()?;
    Ok(reader.into())
}

pub(crate) fn take(watch: BorrowedFd<'_>) -> io::Result<Caught> {
    while let Ok(1..) = rustix::io::read(watch, &mut [0; 64]) {}
    let signal = watched().iter().find(|each| each.is_pending.swap(false, SeqCst)).map(|each| each.signal);
    let signal = signal.ok_or(io::ErrorKind::WouldBlock)?;
    // POSIX does not report whether the terminal has sent a signal. For the foreground job, that is the likely sender.
    let by_key =
        OF_TERMINALS.contains(&signal) && Terminal::of_this_session().is_some_and(|terminal| terminal.is_ours());
    Ok(Caught { number: signal as i32, by_key })
}

pub(crate) fn is_pending(signals: &SigSet) -> bool {
    watched().iter().any(|each| signals.contains(each.signal) && each.is_pending.load(SeqCst))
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

fn watched() -> MutexGuard<'static, Vec<Watched>> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}
