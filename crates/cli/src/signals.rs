//! Signals as something to wait for instead of something that strikes.
//!
//! They are blocked from before the fork on and read from a descriptor, so that none is lost between two states and
//! no handler runs anywhere. The command that is run starts with the mask that this program was started with.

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

/// What is passed on to the command, or ends a wait; real-time signals besides. Left out are those that tell of a fault in this
/// process, of its own children, pipes and limits.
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

/// Signals that are held back, to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocked {
    read: SigSet,
    /// Those that this program was started with as held back.
    pub(crate) before: SigSet,
}

/// Holds back what is to be passed on, and what would stop us for touching the terminal.
///
/// What is ignored already stays so: `nohup` and a shell's background jobs mean it, and the command inherits it.
pub(crate) fn hold() -> io::Result<Blocked> {
    let passed_on = PASSED_ON.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let mut read = fork::set_of(passed_on.filter(|signal| !fork::was_ignored(*signal)));
    read.add(Signal::SIGCONT);
    // The terminal stops a whole job for one that reaches for it. This process stops when its command has.
    let mut blocked = read;
    blocked.add(Signal::SIGTTIN);
    blocked.add(Signal::SIGTTOU);
    // Only the guardian reads it; blocked from here on so that no child's end is missed.
    blocked.add(Signal::SIGCHLD);
    Ok(Blocked { read, before: blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)? })
}

/// A descriptor that tells of children that ended or stopped.
pub(crate) fn of_children() -> io::Result<SignalFd> {
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    children.thread_block()?;
    Ok(SignalFd::with_flags(&children, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?)
}

/// A descriptor that tells of signals that are held back and ask this process to end.
pub(crate) fn of_endings() -> io::Result<SignalFd> {
    let endings = SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM]);
    Ok(SignalFd::with_flags(&endings, SfdFlags::SFD_CLOEXEC)?)
}

/// Stops this process as the terminal's stop key would.
///
/// Answers `true` when it is continued, or `false` at once when the system finds that nobody could continue it.
pub(crate) fn stop_this_process() -> bool {
    let mut stop = SigSet::empty();
    stop.add(Signal::SIGTSTP);
    // Let through for a moment; nothing else of ours reads it meanwhile.
    let let_through = stop.thread_swap_mask(SigmaskHow::SIG_UNBLOCK);
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TSTP);
    if let_through.is_ok() {
        let _ = stop.thread_block();
    }
    is_pending(Signal::SIGCONT)
}

/// Whether a signal that is held back has come. It stays there to be read.
fn is_pending(signal: Signal) -> bool {
    let has_one = |signals: SignalFd| poll(&mut [PollFd::new(&signals, PollFlags::IN)], Some(&Timespec::default()));
    SignalFd::with_flags(&signal.into(), SfdFlags::SFD_CLOEXEC).is_ok_and(|signals| has_one(signals) == Ok(1))
}

/// The stream of signals that were held back.
#[derive(Debug)]
pub(crate) struct Signals(Readable);

/// A signal that came.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caught {
    pub(crate) number: i32,
    /// Whether the terminal sent it, for a key or a change of its size: to every process of the job that has it.
    pub(crate) by_key: bool,
}

/// The size of the kernel's record of one signal (signalfd(2)): first the number, at 8 who sent it (sigaction(2)).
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
                // The kernel also sends ALRM and the like, for timers, and those to one process.
                let by_key = field(8) == SI_KERNEL && OF_TERMINALS.contains(&number);
                Caught { number, by_key }
            }
            _ => std::future::pending().await,
        }
    }

    /// The next one that ends things, as it would end a program that does nothing about signals.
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

/// Completes when somebody wants this process to end. It listens from the call on, by handlers: for verbs that start many programs, which
/// would inherit blocked signals.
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

/// Dies of the interrupt key as if nothing had held it back. A shell goes on with its script unless the line that was
/// interrupted died of it; the code is 130 all the same. Answers where the signal is ignored.
pub(crate) fn die_of_interrupt() {
    let mut interrupt = SigSet::empty();
    interrupt.add(Signal::SIGINT);
    if interrupt.thread_unblock().is_ok() {
        let _ = nix::sys::signal::raise(Signal::SIGINT);
    }
}
