//! The output of the servers, in a file beside their data, to find out why something went wrong.

use std::{fs, io, path::Path, process::Command};

const FILE: &str = "server.log";

/// How much of the end of a log is read, in bytes.
const READ: usize = 256 * 1024;

/// Appends the server's stdout and stderr to the log in this directory.
pub(crate) fn keep(server: &mut Command, directory: &Path) -> io::Result<()> {
    let log = fs::File::options().create(true).append(true).open(directory.join(FILE))?;
    server.stdout(log.try_clone()?).stderr(log);
    Ok(())
}

/// The end of the log; empty if the server wrote nothing.
pub(crate) fn read(directory: &Path) -> String {
    let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
    String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(READ)..]).into_owned()
}
