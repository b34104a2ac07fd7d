//! Signals stay blocked and are read from a descriptor. No handler runs.

use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
};

use nix::{
    libc,
    sys::{
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::os::Caught;

/// The size of the kernel's record of one signal (signalfd(2)). The number is at offset 0, and the origin at offset 8
/// (sigaction(2)).
const RECORD: usize = 128;
const SI_KERNEL: i32 = 0x80;
const OF_TERMINALS: [i32; 5] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP, libc::SIGWINCH];

/// The application signals that only Linux has: the real-time signals and SIGPWR.
pub(crate) fn beyond_posix() -> impl Iterator<Item = i32> {
    (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGPWR])
}

/// A descriptor that becomes readable when one of these blocked signals arrives.
pub(crate) fn watch(signals: &SigSet) -> io::Result<OwnedFd> {
    Ok(SignalFd::with_flags(signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?.into())
}

/// The next signal of a [`watch`]; `WouldBlock` if there is none.
pub(crate) fn take(watch: BorrowedFd<'_>) -> io::Result<Caught> {
    let mut record = [0; RECORD];
    rustix::io::read(watch, &mut record)?;
    let field = |at: usize| i32::from_ne_bytes([record[at], record[at + 1], record[at + 2], record[at + 3]]);
    let number = field(0);
    // The kernel also sends timer signals such as ALRM, but only to one process.
    Ok(Caught { number, by_key: field(8) == SI_KERNEL && OF_TERMINALS.contains(&number) })
}

/// Whether one of these blocked signals has arrived. It stays pending, so that a later read gets it.
pub(crate) fn is_pending(signals: &SigSet) -> bool {
    watch(signals)
        .is_ok_and(|watch| poll(&mut [PollFd::new(&watch, PollFlags::IN)], Some(&Timespec::default())) == Ok(1))
}

/// Stops this process as the terminal's stop key would.
///
/// Returns `true` after a CONT. Returns `false` at once if the kernel finds that no process could continue this one.
pub(crate) fn stop_this_process() -> bool {
    let mut stop = SigSet::empty();
    stop.add(Signal::SIGTSTP);
    // Unblock TSTP for a moment. No other code of this process reads it meanwhile.
    let let_through = stop.thread_unblock();
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TSTP);
    if let_through.is_ok() {
        let _ = stop.thread_block();
    }
    is_pending(&Signal::SIGCONT.into())
}

/// Ends this process by an unblocked SIGINT. After the interrupt key, a shell stops its script only if the program died
/// of the signal. The exit code is 130 either way. The function returns if this process ignores SIGINT.
pub(crate) fn die_of_interrupt() {
    let mut interrupt = SigSet::empty();
    interrupt.add(Signal::SIGINT);
    if interrupt.thread_unblock().is_ok() {
        let _ = nix::sys::signal::raise(Signal::SIGINT);
    }
}
