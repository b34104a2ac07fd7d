//! Writes messages and logs without waiting for a reader that hangs.
//!
//! The thread that writes a message also renews leases and handles signals, so it must not block on a full pipe.
//!
//! # Design
//!
//! **A line that finds no room is dropped, and counted.** Rejected: a thread that writes from a queue. It must drop lines too, and
//! the fork of the guardian allows no other thread.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// For how long the first line waits for room. The next ones do not wait until the reader is back.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };

/// How many lines were dropped since the last one that was written.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Stderr for whole lines, each in one call of `write`.
pub(crate) struct Lossy;

impl Write for Lossy {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        let patience = if DROPPED.load(Relaxed) == 0 { PATIENCE } else { Timespec::default() };
        if poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&patience)) == Ok(0) {
            DROPPED.fetch_add(1, Relaxed);
            return Ok(line.len());
        }
        let notice = match DROPPED.swap(0, Relaxed) {
            0 => String::new(),
            lines => format!("fencepost: warning: nobody read stderr for a while; lines dropped: {lines}\n"),
        };
        // One write, so that lines of several processes do not mix.
        stderr.write_all(&[notice.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
