//! Descriptors that the runtime watches for input.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use tokio::net::unix::pipe::Receiver;

/// A descriptor in non-blocking mode, watched by the runtime.
///
/// Tokio's `Receiver` for pipes can watch any descriptor that supports polling: a socket, a signal descriptor, a
/// process. Tokio's own type for that purpose, `AsyncFd`, needs `unsafe`.
#[derive(Debug)]
pub(crate) struct WatchedFd(Receiver);

impl WatchedFd {
    /// Begins to watch, inside a runtime.
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        Receiver::from_owned_fd_unchecked(descriptor).map(Self)
    }

    /// Calls `read` each time the descriptor is readable, and returns the first result other than `WouldBlock`. Cancel
    /// safe.
    pub(crate) async fn read<T>(&self, mut read: impl FnMut(BorrowedFd<'_>) -> io::Result<T>) -> io::Result<T> {
        loop {
            self.0.readable().await?;
            match self.0.try_io(|| read(self.0.as_fd())) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                answer => return answer,
            }
        }
    }
}

impl AsFd for WatchedFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
