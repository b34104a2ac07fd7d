//! `fencepost completions`: the completion script for a shell.

use clap::Command;
use clap_complete::Shell;

use crate::output::{exit::Ending, stdout};

/// Prints the script for the command line that `program` defines.
pub(crate) fn completions(mut program: Command, shell: Shell) -> Ending {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut program, "fencepost", &mut text);
    stdout::print(&String::from_utf8_lossy(&text))
}
