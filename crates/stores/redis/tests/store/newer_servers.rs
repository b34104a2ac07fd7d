//! Where Redis 8 and Valkey 9 differ from older servers. Debian has no such server, so each test runs itself again on
//! the servers that the variable `NEWER_REDIS` names.

use std::{env, process::Command};

use fencepost_core::error::ErrorKind;
use fencepost_servers::RedisServer;

use super::open;

const INNER_RUN: &str = "FENCEPOST_TEST_ON_NEWER_REDIS";

/// The beginnings of the names of the tests in which newer servers differ.
const DIFFERENT: [&str; 9] = [
    "cluster::moving_slots",
    "cluster::r1_renewals_alone",
    "full::c2_a_full_server_refuses",
    "cluster::c4_the_wrong_scheme",
    "opening::c4_what_the_url",
    "redlock::c4_a_server_twice",
    "sentinel::c4_what_is_wrong",
    "permissions::c3_a_user_limited",
    "warnings::an_expiry",
];

#[test]
#[ignore = "needs Redis 8, Valkey 9"]
fn newer_servers_pass_the_tests_in_which_they_differ() {
    run_on_newer_servers(&DIFFERENT);
}

/// Runs the calling test on the newer servers. Returns `false` within such a run.
fn ran_on_newer_servers() -> bool {
    let is_outer = env::var_os(INNER_RUN).is_none();
    if is_outer {
        run_on_newer_servers(&[std::thread::current().name().unwrap()]);
    }
    is_outer
}

fn run_on_newer_servers(names: &[&str]) {
    let folders = env::var_os("NEWER_REDIS").expect("NEWER_REDIS names the folders of Redis 8.4 and Valkey 9");
    for folder in env::split_paths(&folders) {
        let path = format!("{}:{}", folder.display(), env::var("PATH").unwrap());
        let mut tests = Command::new(env::current_exe().unwrap());
        let ended =
            tests.arg("--include-ignored").args(names).env(INNER_RUN, "yes").env("PATH", path).output().unwrap();
        let stdout = String::from_utf8_lossy(&ended.stdout);
        assert!(ended.status.success(), "{}: {stdout}", folder.display());
        names.iter().for_each(|name| assert!(stdout.contains(&format!("test {name}")), "no test begins with {name}"));
    }
}

/// Only Valkey knows this command, since version 9.
pub(super) fn is_valkey_9(server: &RedisServer) -> bool {
    !server.cli(&["COMMAND", "INFO", "delifeq"]).is_empty()
}

mod on_a_newer_server {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs Redis 8, Valkey 9"]
    async fn c4_a_database_that_the_acl_does_not_allow_is_named() {
        if ran_on_newer_servers() {
            return;
        }
        let server = RedisServer::start();
        if !is_valkey_9(&server) {
            return; // Redis has no such rule
        }
        assert_eq!(server.cli(&["ACL", "SETUSER", "locks", "on", ">s3cret", "~*", "&*", "+@all", "db=1"]), "OK");
        let url = |database| format!("redis://locks:s3cret@{}/{database}", server.address());
        let error = open(&url(2)).await.unwrap_err();
        assert!(error.kind() == ErrorKind::PermissionDenied && error.to_string().contains("`db=`"), "{error}");
        let findings = open(&url(0)).await.unwrap().diagnose().await.unwrap();
        assert!(findings.iter().any(|finding| finding.to_string().contains("`db=`")), "{findings:?}");
    }
}
