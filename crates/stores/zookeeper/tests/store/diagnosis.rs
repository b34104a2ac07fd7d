//! `fencepost doctor` on servers with wrong settings, and on a healthy one.

use fencepost_core::diagnosis::{Finding, Severity};

use fencepost_servers::ZooKeeperEnsemble;

use super::{says, unusual::quorum_of_one, *};

async fn findings(url: &str) -> Vec<Finding> {
    open(url).await.unwrap().diagnose().await.unwrap()
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn a_single_server_and_missing_permissions_are_reported_and_nothing_is_made() {
    let place = Place::new();
    let found = findings(&place.url()).await;
    says(&found, "servers", Severity::Risk, "run three servers");
    says(&found, "session-timeout", Severity::Ok, "30s");
    says(&found, "version", Severity::Ok, "3.");
    says(&found, "leftovers", Severity::Ok, "0 cells");
    let other = ZooKeeperServer::start();
    let with_another = findings(&format!("zookeeper://{},{}", place.server.address(), other.address())).await;
    says(&with_another, "servers", Severity::Efficiency, "form one cluster");
    says(&found, "rights", Severity::Ok, "may create");
    assert!(place.admin.children(&place.chroot).is_empty());
    place.admin.log_in("app:pass");
    let private = format!("{}/private", place.chroot);
    place.admin.create_private(&private).unwrap();
    let found = findings(&format!("{}{private}", place.server.url())).await;
    says(&found, "rights", Severity::Unusable, "does not allow this client to create nodes");
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn long_sessions_are_reported() {
    let (server, _data) = quorum_of_one(1, &["minSessionTimeout=40000", "maxSessionTimeout=60000"]);
    let found = findings(&server.url()).await;
    says(&found, "session-timeout", Severity::Risk, "40s instead of 30s: the lock of a dead holder comes free later");
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn short_sessions_local_sessions_and_observers_are_reported() {
    let lines = ["localSessionsEnabled=true", "maxSessionTimeout=20000", "server.7=127.0.0.1:1:2:observer"];
    let (server, _data) = quorum_of_one(1, &lines);
    let found = findings(&server.url()).await;
    says(&found, "session-timeout", Severity::Risk, "20s instead of 30s: holders lose their locks");
    says(&found, "rights", Severity::Unusable, "localSessionsUpgradingEnabled=true");
    says(&found, "servers", Severity::Risk, "and 1 observers");
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn an_ensemble_before_3_9_4_is_good_for_efficiency_only() {
    let ensemble = ZooKeeperEnsemble::start(3).await;
    let found = findings(&ensemble.url()).await;
    let version = &found.iter().find(|finding| finding.check == "version").unwrap().found;
    let number: Vec<u32> = version.split(['.', ' ']).take(3).map(|part| part.parse().unwrap()).collect();
    // Debian 12 has 3.8.0, and Debian 13 has 3.9.3.
    says(&found, "version", if number < vec![3, 9, 4] { Severity::Efficiency } else { Severity::Ok }, "3.");
}
