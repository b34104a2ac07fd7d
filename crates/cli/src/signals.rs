//! Turns signals into events that the program waits for.
//!
//! The program blocks the signals before the fork, and reads them from a descriptor. So it loses no signal between two states, and no
//! handler runs. The command starts with the signal mask that this program inherited.

use std::io;

use nix::{
    libc,
    sys::{
        signal::{SigSet, SigmaskHow, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{fork, readable::Readable};

/// The signals that this process forwards to the command, or that end a wait. Real-time signals count too.
/// The list omits signals about this process's own faults, children, pipes and limits.
const PASSED_ON: [i32; 14] = [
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
    libc::SIGPWR,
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
/// An ignored signal stays ignored: `nohup` and a shell's background jobs ignore signals on purpose, and the command inherits that.
pub(crate) fn hold() -> io::Result<Blocked> {
    let passed_on = PASSED_ON.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let mut read = fork::set_of(passed_on.filter(|signal| !fork::was_ignored(*signal)));
    read.add(Signal::SIGCONT);
    // The terminal stops a whole background job if one of its processes uses the terminal. This process stops only after its command.
    let mut blocked = read;
    blocked.add(Signal::SIGTTIN);
    blocked.add(Signal::SIGTTOU);
    // Only the guardian reads SIGCHLD. Block it now, so that the guardian misses no child's end.
    blocked.add(Signal::SIGCHLD);
    Ok(Blocked { read, before: blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)? })
}

/// A descriptor that becomes readable when a child ends or stops.
pub(crate) fn of_children() -> io::Result<SignalFd> {
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    children.thread_block()?;
    Ok(SignalFd::with_flags(&children, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?)
}

/// A descriptor that becomes readable when a blocked signal asks this process to end.
pub(crate) fn of_endings() -> io::Result<SignalFd> {
    let endings = SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM]);
    Ok(SignalFd::with_flags(&endings, SfdFlags::SFD_CLOEXEC)?)
}

/// Stops this process as the terminal's stop key would.
///
/// Returns `true` after a CONT. Returns `false` at once if the kernel finds that no process could continue this one.
pub(crate) fn stop_this_process() -> bool {
    let mut stop = SigSet::empty();
    stop.add(Signal::SIGTSTP);
    // Unblock TSTP for a moment. No other code of this process reads it meanwhile.
    let let_through = stop.thread_swap_mask(SigmaskHow::SIG_UNBLOCK);
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TSTP);
    if let_through.is_ok() {
        let _ = stop.thread_block();
    }
    is_pending(Signal::SIGCONT)
}

/// Whether a blocked signal has arrived. The signal stays pending, so that a later read gets it.
fn is_pending(signal: Signal) -> bool {
    let has_one = |signals: SignalFd| poll(&mut [PollFd::new(&signals, PollFlags::IN)], Some(&Timespec::default()));
    SignalFd::with_flags(&signal.into(), SfdFlags::SFD_CLOEXEC).is_ok_and(|signals| has_one(signals) == Ok(1))
}

/// The stream of blocked signals.
#[derive(Debug)]
pub(crate) struct Signals(Readable);

/// A signal that came.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caught {
    pub(crate) number: i32,
    /// Whether the terminal sent the signal, for a key or a change of its size. It sends those to every process of the foreground job.
    pub(crate) by_key: bool,
}

/// The size of the kernel's record of one signal (signalfd(2)). The number is at offset 0, and the origin at offset 8 (sigaction(2)).
const RECORD: usize = 128;
const SI_KERNEL: i32 = 0x80;
const OF_TERMINALS: [i32; 5] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP, libc::SIGWINCH];

impl Signals {
    /// Begins to read them, inside a runtime.
    pub(crate) fn of(held: Blocked) -> io::Result<Self> {
        let descriptor = SignalFd::with_flags(&held.read, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Readable::new(descriptor.into()).map(Self)
    }

    /// The next one. Cancel safe.
    pub(crate) async fn next(&self) -> Caught {
        let mut record = [0; RECORD];
        match self.0.read(|signals| Ok(rustix::io::read(signals, &mut record)?)).await {
            Ok(RECORD) => {
                let field =
                    |at: usize| i32::from_ne_bytes([record[at], record[at + 1], record[at + 2], record[at + 3]]);
                let number = field(0);
                // The kernel also sends timer signals such as ALRM, but only to one process.
                let by_key = field(8) == SI_KERNEL && OF_TERMINALS.contains(&number);
                Caught { number, by_key }
            }
            _ => std::future::pending().await,
        }
    }

    /// The next signal that would end a program without signal handlers.
    pub(crate) async fn next_end(&self) -> Caught {
        loop {
            let caught = self.next().await;
            match caught.number {
                libc::SIGTSTP => _ = stop_this_process(),
                libc::SIGCONT | libc::SIGURG | libc::SIGWINCH => {}
                _ => return caught,
            }
        }
    }
}

/// Completes when a signal asks this process to end. It installs handlers at the call, and blocks no signal.
/// Verbs that start many programs use it, since those programs would inherit blocked signals.
#[cfg(feature = "bench")]
pub(crate) fn interrupted() -> impl Future<Output = Caught> {
    use std::task::Poll;

    use tokio::signal::unix::signal;
    let ending =
        [libc::SIGINT, libc::SIGTERM].into_iter().chain((!fork::was_ignored(libc::SIGHUP)).then_some(libc::SIGHUP));
    let mut heard: Vec<_> = ending.filter_map(|number| Some((number, signal(number.into()).ok()?))).collect();
    std::future::poll_fn(move |context| {
        let came =
            heard.iter_mut().find_map(|(number, signal)| signal.poll_recv(context).is_ready().then_some(*number));
        came.map_or(Poll::Pending, |number| Poll::Ready(Caught { number, by_key: number == libc::SIGINT }))
    })
}

/// Ends this process by an unblocked SIGINT. After the interrupt key, a shell stops its script only if the program died of the signal.
/// The exit code is 130 either way. The function returns if this process ignores SIGINT.
pub(crate) fn die_of_interrupt() {
    let mut interrupt = SigSet::empty();
    interrupt.add(Signal::SIGINT);
    if interrupt.thread_unblock().is_ok() {
        let _ = nix::sys::signal::raise(Signal::SIGINT);
    }
}
