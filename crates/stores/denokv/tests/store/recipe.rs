//! The program on the page of this store.

use std::{
    path::Path,
    process::{Command, Output},
};

use fencepost_servers::{DenoKvServer, manual};

#[test]
#[ignore = "needs Deno KV, Deno"]
fn the_recipe_rejects_an_older_fence() {
    let server = DenoKvServer::start();
    let program = manual::example("stores/denokv.md", "Deno.openKv");
    let folder = tempfile::tempdir().unwrap();
    let program = program.replace("127.0.0.1:4512", &server.address().to_string());
    std::fs::write(folder.path().join("settle.js"), program).unwrap();
    let settle = |fence: &str| run(folder.path(), fence, server.token());
    let printed = |output: &Output| String::from_utf8_lossy(&[&*output.stdout, &output.stderr].concat()).into_owned();
    // Two of them are the same number for a program that reads them as doubles.
    let first = settle("3687942733758562304");
    assert!(first.status.success() && printed(&first).contains("is settled"), "{}", printed(&first));
    let late = settle("3687942733758562303");
    assert!(!late.status.success() && printed(&late).contains("the lock has passed on"), "{}", printed(&late));
    assert!(settle("3687942733758562305").status.success());
}

fn run(folder: &Path, fence: &str, token: &str) -> Output {
    let mut deno = Command::new("deno");
    deno.args(["run", "--no-remote", "--unstable-kv", "--allow-env", "--allow-net", "settle.js"]).current_dir(folder);
    deno.env("FENCEPOST_FENCE", fence).env("DENO_KV_ACCESS_TOKEN", token).env("DENO_DIR", folder);
    deno.env("DENO_NO_UPDATE_CHECK", "1").output().unwrap()
}
