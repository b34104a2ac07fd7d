//! Writes to stderr, whose reader may hang.
//!
//! The thread that writes a message also renews leases and handles signals, so it must not block on a full pipe.
//!
//! # Design
//!
//! **The writer drops and counts a line that finds no room.** Rejected: a thread that writes from a queue. It must drop
//! lines too, and the fork of the guardian allows no other thread. The price: a write can still block if the command
//! fills the pipe right after the check for room. Then the guardian ends the command before the lease ends.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    pipe::PIPE_BUF,
};

use crate::{os::signals, output::log_line};

/// How long a line waits for room. After a line was dropped, the next ones do not wait until the reader is back.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
const CHECK_SIGNALS_EVERY: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// How many lines were dropped since the last one that was written.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Stderr for whole lines, each in one call of `write_all`.
#[derive(Clone, Copy)]
pub(crate) enum Stderr {
    /// Waits a moment for the reader.
    WhileWorking,
    /// Waits for the reader until a signal asks this process to end. No lock may depend on the process any more.
    AtTheEnd,
}

impl Stderr {
    fn has_room(self) -> bool {
        let stderr = io::stderr();
        let within = |limit: Timespec| {
            // After any other error of `poll`, the write reports what is wrong.
            !matches!(poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&limit)), Ok(0) | Err(Errno::INTR))
        };
        match self {
            Self::WhileWorking if DROPPED.load(Relaxed) > 0 => within(Timespec::default()),
            Self::WhileWorking => within(PATIENCE),
            Self::AtTheEnd => {
                while !signals::is_end_pending() && !within(CHECK_SIGNALS_EVERY) {}
                !signals::is_end_pending() || within(Timespec::default())
            }
        }
    }
}

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        while self.has_room() {
            let written = match DROPPED.swap(0, Relaxed) {
                // A pipe that has room takes this much at once, and does not mix it with the output of others.
                0 => stderr.write(&line[..line.len().min(PIPE_BUF)]),
                lines => {
                    let notice = format!("warning: nobody read stderr for a while; lines dropped: {lines}");
                    let notice = log_line::format(tracing::Level::WARN, None, &notice) + "\n";
                    let _ = stderr.write_all(notice.as_bytes()); // the line matters more
                    continue;
                }
            };

            // Programs such as ssh make a pipe non-blocking for all that share it.
            if !written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return written;
            }
        }

        DROPPED.fetch_add(1, Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
