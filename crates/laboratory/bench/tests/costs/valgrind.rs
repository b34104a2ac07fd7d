//! Users can profile their own programs with valgrind.

use std::{env, process::Command, thread};

use fencepost::Locks;

use crate::{runtime, take_and_release};

/// The test starts itself again. `crates/core/Cargo.toml` has the feature that it needs.
#[test]
#[ignore = "needs valgrind"]
fn a_program_with_the_library_runs_under_valgrind() {
    const INSIDE: &str = "FENCEPOST_TEST_UNDER_VALGRIND";
    if env::var_os(INSIDE).is_some() {
        return runtime().block_on(async {
            take_and_release(&Locks::open("memory:valgrind").await.unwrap().for_efficiency(), "free").await;
        });
    }
    let mut this_test = Command::new("valgrind");
    this_test.args(["--quiet", "--tool=none"]).arg(env::current_exe().unwrap());
    this_test.args(["--ignored", "--exact", thread::current().name().unwrap()]).env(INSIDE, "yes");
    let output = this_test.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}
