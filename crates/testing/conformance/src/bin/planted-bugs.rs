//! The earlier name of `scripts/planted-bugs`.

use std::{io, os::unix::process::CommandExt, process::Command};

fn main() -> io::Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scripts/planted-bugs");
    Err(Command::new(script).args(std::env::args_os().skip(1)).exec())
}
