//! The directory that has a user's locks while no store is set.
//!
//! # Design
//!
//! **Only `HOME` decides where it is.** A shell profile can set `XDG_STATE_HOME`, which cron and systemd then lack, so
//! following that variable would give one user two sets of locks. A directory that exists below it is an error.
//! Rejected: ignoring that directory, whose locks may be held and whose fences would begin again.

use std::{
    env,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use fencepost_core::invisible;

use crate::output::exit::{self, Ending};

/// The URL of the default directory.
pub(super) fn url() -> Result<String, Ending> {
    if let Some(other) = other_url() {
        return Err(Ending::coded("unsupported", exit::UNSUPPORTED).saying(format!(
            "there are locks below XDG_STATE_HOME, but the default store is ~/.local/state/fencepost, since cron and \
             systemd do not get that variable; to keep using them, set FENCEPOST_STORE={other} for every caller"
        )));
    }
    if let Some(end) = env::var_os("HOME").and_then(|home| invisible::end_of(&home.to_string_lossy())) {
        let message = format!("HOME {end}, so other processes would use a different default store; remove it");
        return Err(Ending::usage(message));
    }
    below_home().map(|directory| url_of(&directory)).ok_or_else(|| {
        Ending::usage(
            "there is no default store, because HOME is not set; name a store with --store or FENCEPOST_STORE",
        )
    })
}

/// The URL that a user with only one host can name.
pub(super) fn url_to_suggest() -> String {
    other_url().or_else(|| url().ok()).unwrap_or_else(|| "file:/PATH".into())
}

/// The URL of a second directory with locks, below `XDG_STATE_HOME`.
fn other_url() -> Option<String> {
    let other = absolute_path_in("XDG_STATE_HOME")?.join("fencepost");
    let default = below_home().and_then(|default| default.canonicalize().ok());
    (Some(other.canonicalize().ok()?) != default).then(|| url_of(&other))
}

fn below_home() -> Option<PathBuf> {
    Some(absolute_path_in("HOME")?.join(".local/state/fencepost"))
}

fn absolute_path_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

fn url_of(directory: &Path) -> String {
    const KEPT: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
    // Remove double slashes, because a URL's path that begins with `//` names a host.
    let directory: PathBuf = directory.components().collect();
    format!("file:{}", percent_encoding::percent_encode(directory.as_os_str().as_bytes(), KEPT))
}
