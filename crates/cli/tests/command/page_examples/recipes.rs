//! Takes the manual's recipes from their pages, and checks that each keeps its promise under the trouble that it is
//! written for: a second process, a signal, a failure or a repeat.

mod builds;
mod databases;
mod scripts;

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use fencepost_servers::manual::example;

use crate::world::{World, finish};

/// The line of code on the page that contains `text`.
fn line_with(page: &str, text: &str) -> String {
    example(page, text).lines().find(|line| line.contains(text)).unwrap().to_owned()
}

/// Creates a program that the recipe expects the reader to have.
fn install(world: &World, name: &str, script: &str) {
    // A file that this process had open for writing can fail to start, since the forks of other tests inherit the
    // descriptor.
    let mut write = world.program("sh", &["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0""#, name, script]);
    finish(write.current_dir(world.directory.path())).with_code(0);
    fs::set_permissions(world.directory.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
}

/// Bash in the test's directory. It inherits only `PATH`, so Terraform finds no settings or credentials of the user.
fn shell(world: &World, script: &str) -> Command {
    let home = world.directory.path();
    let ours = Path::new(env!("CARGO_BIN_EXE_fencepost")).parent().unwrap();
    let path = format!("{}:{}:{}", home.display(), ours.display(), std::env::var("PATH").unwrap());
    let mut command = world.program("bash", &["-e", "-c", script]);
    command
        .env_clear()
        .env("FENCEPOST_CONFIG", "/dev/null")
        .env("PATH", path)
        .env("HOME", home)
        .env("FENCEPOST_STORE", &world.store)
        .current_dir(home);
    command
}
