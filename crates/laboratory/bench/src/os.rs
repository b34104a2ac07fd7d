//! All that differs between operating systems: file events.

#[cfg(target_os = "linux")]
mod linux;

use std::path::PathBuf;

use crate::baseline::Measured;

/// The bare hand-over in a directory, where the system reports that a file was closed.
#[cfg(target_os = "linux")]
pub(crate) fn hand_over(file: impl Fn(&str) -> PathBuf + 'static) -> Option<Measured> {
    Some(linux::measured(file))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn hand_over(_file: impl Fn(&str) -> PathBuf) -> Option<Measured> {
    None
}
