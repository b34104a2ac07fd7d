//! Writes messages and logs without waiting for a reader that hangs.
//!
//! The thread that writes a message also renews leases and handles signals, so it must not block on a full pipe.
//!
//! # Design
//!
//! **A line that finds no room is dropped, and counted.** Rejected: a thread that writes from a queue. It must drop lines too, and
//! the fork of the guardian allows no other thread. The price: a write can still block if the command fills the pipe right after the
//! look for room. Then the guardian ends the command with the lease.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

/// For how long the first line waits for room. The next ones do not wait until the reader is back.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };

/// How many lines were dropped since the last one that was written.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// A pipe that has room takes this many bytes at once, and does not mix them with those of other processes.
const PIPE_BUF: usize = 4096;

/// Stderr for whole lines, each in one call of `write_all`.
pub(crate) struct Lossy;

impl Write for Lossy {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        let patience = if DROPPED.load(Relaxed) == 0 { PATIENCE } else { Timespec::default() };
        if let Ok(0) | Err(Errno::INTR) = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&patience)) {
            DROPPED.fetch_add(1, Relaxed);
            return Ok(line.len());
        }
        if tell_dropped() { self.write(line) } else { stderr.write(&line[..line.len().min(PIPE_BUF)]) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Says how many lines were dropped. Answers whether there were any.
pub(crate) fn tell_dropped() -> bool {
    let lines = DROPPED.swap(0, Relaxed);
    if lines > 0 {
        let notice = format!("fencepost: warning: nobody read stderr for a while; lines dropped: {lines}\n");
        let _ = io::stderr().write_all(notice.as_bytes()); // stderr may be closed
    }
    lines > 0
}
