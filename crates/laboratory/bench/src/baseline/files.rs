//! The file operations that the baselines of a directory share.

use std::{path::Path, time::Duration};

use fencepost::{Error, ErrorKind, error::Operation};
use rustix::{
    fd::OwnedFd,
    fs::{Mode, OFlags, open},
    io::Errno,
};

/// The time that a thread needs to block in `flock` after it was asked to wait.
pub(crate) const FALLS_ASLEEP: Duration = Duration::from_micros(300);

pub(crate) fn opened(path: &Path) -> Result<OwnedFd, Errno> {
    open(path, OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
}

pub(crate) fn failed(errno: Errno) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Run, "the bare system calls failed").caused_by(errno)
}
