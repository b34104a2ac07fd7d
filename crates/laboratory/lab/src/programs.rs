//! Finds installed programs.

use std::path::PathBuf;

use fencepost_servers::installed;

use crate::stop::Stop;

/// Looks for a program. If it is missing, the verdict is NOT-RUN and names the package.
pub(crate) fn needs(program: &str, package: &str) -> Result<(), Stop> {
    let missing = || Stop::Missing(format!("{program} is not installed: install the package {package}"));
    installed(program).map(drop).ok_or_else(missing)
}

/// All executables of this name on the path, in its order.
pub(crate) fn all_found(executable: &str) -> impl Iterator<Item = PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let files = std::env::split_paths(&path).map(|folder| folder.join(executable));
    files.filter(|file| file.is_file()).collect::<Vec<_>>().into_iter()
}
