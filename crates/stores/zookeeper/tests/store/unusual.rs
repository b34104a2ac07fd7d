//! Servers with unusual settings.

use fencepost_core::error::{Applied, ErrorKind, Retry};
use fencepost_servers::free_address;
use tempfile::TempDir;

use super::*;

/// A quorum of one server. A standalone server would have neither a `myid` nor local sessions.
pub(super) fn quorum_of_one(id: u8, settings: &[&str]) -> (ZooKeeperServer, TempDir) {
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("myid"), id.to_string()).unwrap();
    let [quorum, election] = [free_address().port(), free_address().port()];
    let mut lines: Vec<_> = settings.iter().map(|line| (*line).to_owned()).collect();
    lines.push(format!("dataDir={}", data.path().display())); // the last line with a name counts
    lines.push("standaloneEnabled=false\ninitLimit=50\nsyncLimit=20".to_owned());
    lines.push(format!("server.{id}=127.0.0.1:{quorum}:{election}"));
    (ZooKeeperServer::start_with(&lines), data)
}

/// A session's ID begins with the server's ID.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_server_with_the_highest_number() {
    let (server, _data) = quorum_of_one(255, &[]);
    let a = open(&server.url()).await.unwrap();
    let b = open(&server.url()).await.unwrap();
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.unwrap();
    within(SOON, "the turn", b.turn(&waiter)).await.unwrap();
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn c4_local_sessions_hold_no_locks_and_the_error_says_so() {
    let (server, _data) = quorum_of_one(1, &["localSessionsEnabled=true"]);
    let store = open(&server.url()).await.unwrap();
    for patience in [Patience::Once, Patience::Queue] {
        let error = store.claim(&claim("x", LONG), patience).await.expect_err("an ephemeral node");
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No), "{error}");
        assert_eq!(error.retry(), Retry::AfterChange, "nobody waits for it to pass");
        assert!(error.to_string().contains("EphemeralOnLocalSession (-120)"), "{error}");
        assert!(error.advice().unwrap().contains("localSessionsUpgradingEnabled=true"), "{error}");
    }
    let (server, _data) = quorum_of_one(1, &["localSessionsEnabled=true", "localSessionsUpgradingEnabled=true"]);
    let store = open(&server.url()).await.unwrap();
    granted(&store, &claim("x", LONG)).await;
}
