//! Turns signals into events that the program waits for.
//!
//! The program blocks the signals before the fork, and later reads them from a descriptor. So it loses no signal
//! between two states. The command starts with the signal mask that this program inherited.

use std::{io, os::fd::OwnedFd};

use nix::{
    libc,
    sys::signal::{SigSet, SigmaskHow, Signal},
};

pub(crate) use crate::os::raw_signals::{die_of_interrupt, stop_this_process};
use crate::os::{Caught, fork, raw_signals, watched_fd::WatchedFd};

/// The signals that this process forwards to the command, or that end a wait. Real-time signals count too.
/// The list omits signals about this process's own faults, children, pipes and limits.
const PASSED_ON: [i32; 13] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGTERM,
    libc::SIGTSTP,
    libc::SIGURG,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGWINCH,
    libc::SIGIO,
];

/// The signals that this process has blocked in order to read them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocked {
    read: SigSet,
    /// The signals that were blocked when this program started.
    pub(crate) before: SigSet,
}

/// Blocks the signals to forward, and those that would stop this process for using the terminal.
///
/// An ignored signal stays ignored: `nohup` and a shell's background jobs ignore signals on purpose, and the command
/// inherits that.
pub(crate) fn hold() -> io::Result<Blocked> {
    let passed_on = PASSED_ON.into_iter().chain(raw_signals::beyond_posix());
    let mut read = fork::set_of(passed_on.filter(|signal| !fork::was_ignored(*signal)));
    read.add(Signal::SIGCONT);
    // The terminal stops a whole background job if one of its processes uses the terminal. This process stops only
    // after its command.
    let mut blocked = read;
    blocked.add(Signal::SIGTTIN);
    blocked.add(Signal::SIGTTOU);
    // SIGCHLD has a descriptor of its own. Block it now, so that the guardian misses no child's end.
    blocked.add(Signal::SIGCHLD);
    Ok(Blocked { read, before: blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)? })
}

/// A descriptor that becomes readable when a child ends or stops.
pub(crate) fn of_children() -> io::Result<OwnedFd> {
    raw_signals::watch(&Signal::SIGCHLD.into())
}

/// Whether a signal that nobody has read asks this process to end.
pub(crate) fn is_end_pending() -> bool {
    raw_signals::is_pending(&SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM]))
}

/// Whether one of the blocked signals would end a program without signal handlers.
pub(crate) fn is_fatal(signal: i32) -> bool {
    !matches!(signal, libc::SIGTSTP | libc::SIGCONT | libc::SIGURG | libc::SIGWINCH)
}

/// The stream of blocked signals.
#[derive(Debug)]
pub(crate) struct Signals(Option<WatchedFd>);

impl Signals {
    /// Begins to read the blocked signals. Call it inside a runtime.
    pub(crate) fn of(held: Blocked) -> io::Result<Self> {
        WatchedFd::new(raw_signals::watch(&held.read)?).map(Some).map(Self)
    }

    /// A stream without signals, for a task that leaves them to another.
    pub(crate) fn none() -> Self {
        Self(None)
    }

    /// The next signal. Cancel safe.
    pub(crate) async fn next(&self) -> Caught {
        if let Some(signals) = &self.0
            && let Ok(caught) = signals.read(raw_signals::take).await
        {
            return caught;
        }
        std::future::pending().await
    }

    /// The signals that have arrived, also if the runtime has not noticed them yet.
    pub(crate) fn take_pending(&self) -> impl Iterator<Item = Caught> {
        std::iter::from_fn(|| raw_signals::take(std::os::fd::AsFd::as_fd(self.0.as_ref()?)).ok())
    }

    /// The next signal that would end a program without signal handlers.
    pub(crate) async fn next_end(&self) -> Caught {
        loop {
            let caught = self.next().await;
            if is_fatal(caught.number) {
                return caught;
            }
            if caught.number == libc::SIGTSTP {
                stop_this_process();
            }
        }
    }
}

/// Completes when a signal asks this process to end. It installs handlers at the call, and blocks no signal.
/// Subcommands that start many programs use it, since those programs would inherit blocked signals.
///
/// It avoids `tokio::signal`, because the Python module shares this crate's features of Tokio (see python/Cargo.toml).
#[cfg(feature = "bench")]
pub(crate) fn interrupted() -> impl Future<Output = Caught> {
    use futures_util::{StreamExt, stream::FuturesUnordered};

    let listen = |number: i32| -> io::Result<_> {
        let (reader, writer) = std::os::unix::net::UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        let reader = WatchedFd::new(reader.into())?;
        signal_hook::low_level::pipe::register(number, writer)?;
        Ok(async move { reader.read(|socket| Ok(rustix::io::read(socket, &mut [0_u8; 1])?)).await.map(|_| number) })
    };
    let ending =
        [libc::SIGINT, libc::SIGTERM].into_iter().chain((!fork::was_ignored(libc::SIGHUP)).then_some(libc::SIGHUP));
    let mut listeners: FuturesUnordered<_> = ending.filter_map(|number| listen(number).ok()).collect();

    async move {
        while let Some(heard) = listeners.next().await {
            if let Ok(number) = heard {
                return Caught { number, by_key: number == libc::SIGINT };
            }
        }
        std::future::pending().await
    }
}
