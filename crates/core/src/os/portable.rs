//! Other systems than Linux: alarms use a condition variable, and no process can prove the end of another.

use std::{ffi::OsString, fs, io, path::Path};

use crate::{clock::Moment, process::Life};

/// No kernel timer counts a suspend here.
pub(crate) enum Timer {}

impl Timer {
    pub(crate) fn new() -> Option<Self> {
        None
    }

    pub(crate) fn arm(&self, _at: Moment) {
        match *self {}
    }

    pub(crate) fn wait(&self) -> bool {
        match *self {}
    }
}

pub(crate) fn clock_shift() -> Option<i64> {
    None
}

pub(crate) fn describe_process() -> Option<String> {
    None
}

pub(crate) fn life(_pid: u32, _start: &str) -> Life {
    Life::Unknown
}

/// Reads up to `most` names of a directory from `position` on, and returns them with the position to continue from.
/// Position zero is the start, and is returned again at the end. A position is a count here, so the call has to read
/// past all earlier names.
///
/// # Errors
/// If the directory cannot be read.
pub fn names_from(directory: &Path, position: u64, most: usize) -> io::Result<(Vec<OsString>, u64)> {
    let entries = fs::read_dir(directory)?.skip(usize::try_from(position).unwrap_or(usize::MAX)).take(most);
    let names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    let next = if names.len() == most { position + most as u64 } else { 0 };
    Ok((names, next))
}
