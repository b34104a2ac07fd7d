//! Database servers refuse to run as root. So root runs them, and their tools, as the user `nobody`.

use std::{
    ffi::OsStr,
    os::unix::{fs::chown, process::CommandExt},
    path::Path,
    process::Command,
};

use rustix::process::geteuid;

/// The user and group `nobody` of every Linux.
const NOBODY: u32 = 65534;

pub(crate) fn unprivileged_program(path: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(path);
    command.current_dir("/").env("LC_ALL", "C");
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Makes the user that runs such servers the owner of a directory.
pub(crate) fn give_away(directory: &Path) {
    if geteuid().is_root() {
        chown(directory, Some(NOBODY), Some(NOBODY)).expect("the directory is ours");
    }
}

/// Runs a program to its end, and returns its output.
pub(crate) fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?} must be installed: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
