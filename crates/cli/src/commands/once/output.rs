//! Copies the output of the command of `once` to stdout, and keeps a copy for the store.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
};

use fencepost::cell::MAX_CELL_BYTES;
use tokio::{
    sync::mpsc,
    task::{JoinError, JoinHandle},
};

use crate::{
    os::watched_fd::WatchedFd,
    output::{exit::Ending, stdout},
};

/// The most bytes of one read while the command runs.
const CHUNK: usize = 64 * 1024;

pub(super) struct Output<'a> {
    pipe: &'a WatchedFd,
    /// At most one byte more than the store can keep. That byte shows that the output is too long.
    kept: Vec<u8>,
    unprinted: mpsc::Sender<Vec<u8>>,
    printing: JoinHandle<Result<(), Ending>>,
}

impl<'a> Output<'a> {
    pub(super) fn new(pipe: &'a WatchedFd) -> Self {
        let (unprinted, chunks) = mpsc::channel(1);
        Self { pipe, kept: Vec::new(), unprinted, printing: tokio::spawn(print_each(chunks)) }
    }

    /// Passes on the command's output, as fast as the reader takes it. Ends only if the pipe fails. Cancel safe.
    pub(super) async fn copy(&mut self) -> io::Error {
        loop {
            // If this process cannot print, the command still continues, since later calls need its result.
            let room = self.unprinted.reserve().await.ok();
            let chunk = match self.pipe.read(|pipe| read(pipe, CHUNK)).await {
                Ok(chunk) => chunk,
                Err(error) => return error,
            };
            remember(&mut self.kept, &chunk);
            if let Some(room) = room {
                room.send(chunk);
            }
        }
    }

    /// Call it after the command has ended. Returns the output, and a future that completes when all output is printed.
    pub(super) fn finish(self) -> (Vec<u8>, impl Future<Output = Result<(), Ending>> + use<>) {
        let Self { pipe, mut kept, unprinted, printing } = self;
        let rest = rustix::io::ioctl_fionread(pipe).map_err(io::Error::from);
        let rest = rest.and_then(|bytes| read(pipe.as_fd(), bytes as usize)).unwrap_or_default();
        remember(&mut kept, &rest);
        // If the printing task has ended, its result has the reason.
        tokio::spawn(async move { drop(unprinted.send(rest).await) });
        (kept, async { printing.await.unwrap_or_else(failed) })
    }
}

/// Reads up to `most` bytes without waiting.
fn read(pipe: BorrowedFd<'_>, most: usize) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; most];
    match rustix::io::read(pipe, &mut chunk)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => {
            chunk.truncate(length);
            Ok(chunk)
        }
    }
}

fn remember(kept: &mut Vec<u8>, chunk: &[u8]) {
    let room = (MAX_CELL_BYTES + 1).saturating_sub(kept.len());
    kept.extend(chunk.iter().take(room));
}

async fn print_each(mut chunks: mpsc::Receiver<Vec<u8>>) -> Result<(), Ending> {
    while let Some(chunk) = chunks.recv().await {
        print_all(chunk).await?;
    }
    Ok(())
}

/// Writes to stdout on a thread of its own: a reader that is slow must not hold up the renewal of the lease.
pub(super) async fn print_all(bytes: Vec<u8>) -> Result<(), Ending> {
    tokio::task::spawn_blocking(move || stdout::write(&bytes).map(drop)).await.unwrap_or_else(failed)
}

fn failed(error: JoinError) -> Result<(), Ending> {
    Err(Ending::internal(format!("cannot write to stdout: {error}")))
}
