//! Windows. The resources in files rely on syncing a directory and on replacing an open file, so they refuse to work.

use std::{
    fs::{File, Metadata},
    io,
    path::Path,
};

pub(crate) fn open_or_create(_path: &Path) -> io::Result<File> {
    Err(unsupported())
}

pub(crate) fn try_lock(_file: &File) -> io::Result<bool> {
    Err(unsupported())
}

pub(crate) fn is_removed(_file: &Metadata) -> bool {
    false
}

pub(crate) fn create_new(_path: &Path, _mode: u32) -> io::Result<File> {
    Err(unsupported())
}

fn unsupported() -> io::Error {
    let message = "fenced files and rate limits in a directory are not available on Windows; use Redis or a database";
    io::Error::new(io::ErrorKind::Unsupported, message)
}
