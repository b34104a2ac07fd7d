//! Warnings in the log, about problems that users would not notice otherwise.

use fencepost_core::{
    claim::{Patience, Release, Renewal},
    error::{Applied, ErrorKind},
};
use fencepost_servers::{ClientLog, ClusterSet, RedisServer, SentinelSet, sentinel_naming};

use super::{
    SOON, TTL, claim, cluster, eventually, eventually_async, open, queue, redlock, release, sentinel, take, within,
};

#[tokio::test]
#[ignore = "needs Redis"]
async fn each_client_warns_once_of_forbidden_messages() {
    let log = ClientLog::begin();
    let server = RedisServer::start();
    server.cli(&["ACL", "SETUSER", "locks", "on", ">s3cret", "~*", "resetchannels", "+@all"]);
    let store = open(&format!("redis://locks:s3cret@{}", server.address())).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    let first = claim("x", TTL);
    let second = claim("x", TTL);
    let turns = [queue(&store, &first).await, queue(&store, &second).await];
    assert_eq!(release(&store, &mine).await, Release::Released);
    let [turn, next] = turns;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    assert_eq!(release(&store, &first).await, Release::Released);
    within(SOON, "the next turn", next).await.unwrap().unwrap();
    assert_eq!(log.warnings("Redis does not allow this user to use messages"), 1);
    assert_eq!(log.warnings("s3cret"), 0);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn an_expiry_that_was_removed_is_restored_with_a_warning() {
    const PERSISTED: &str = "removed the expiry of the lock's key";
    let server = RedisServer::start();
    let log = ClientLog::begin();
    let store = open(&server.url()).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    server.cli(&["PERSIST", "fencepost:{x}"]);
    for _ in 0..2 {
        let renewed = store.renew(std::slice::from_ref(&mine)).await.pop().unwrap().unwrap();
        assert!(matches!(renewed, Renewal::Renewed { .. }), "{renewed:?}");
        assert_eq!(log.warnings(PERSISTED), 1, "the second renewal finds it as it should be");
    }
    assert_ne!(server.cli(&["PTTL", "fencepost:{x}"]), "-1");
}

/// The client warns if nothing limits what a master grants after it was cut off.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_master_that_grants_without_its_replicas_is_warned_of() {
    const UNBOUNDED: &str = "`min-replicas-to-write` is not set";
    let set = SentinelSet::start();
    let log = ClientLog::begin();
    take(&sentinel::open(&set.url()).await.unwrap(), "x", TTL).await;
    assert_eq!(log.warnings(UNBOUNDED), 1);
    let bounded = ["CONFIG", "SET", "min-replicas-to-write", "1", "min-replicas-max-lag", "2"];
    set.servers().iter().for_each(|server| assert_eq!(server.cli(&bounded), "OK"));
    take(&sentinel::open(&set.url()).await.unwrap(), "y", TTL).await;
    assert_eq!(log.warnings(UNBOUNDED), 1, "it is set now");

    // The setting works: the master grants nothing without a replica.
    set.sentinels().iter().for_each(RedisServer::kill);
    set.servers().iter().filter(|server| server.cli(&["ROLE"]).starts_with("slave")).for_each(RedisServer::kill);
    let store = open(&set.servers()[0].url()).await.unwrap();
    let mut refused = None;
    eventually_async(SOON * 2, "the master misses its replicas", async || {
        refused = store.claim(&claim("z", TTL), Patience::Once).await.err();
        refused.is_some()
    })
    .await;

    let error = refused.unwrap();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("NOREPLICAS") || error.to_string().contains("replicas"), "{error}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sentinels_that_are_unreachable_or_disagree_are_named() {
    let set = SentinelSet::start();
    let stranger = RedisServer::start();
    let (other, _) = sentinel_naming(stranger.address());
    let log = ClientLog::begin();
    let three = set.url();
    let four = three.replacen("://", &format!("://{},", other.address()), 1);
    take(&sentinel::open(&three).await.unwrap(), "x", TTL).await;
    assert_eq!((log.warnings("cannot listen to this sentinel"), log.warnings("disagree")), (0, 0));
    // The client sees the disagreement only if it waits for all sentinels. It stops waiting once three agree.
    set.sentinels()[2].freeze();
    let store = sentinel::open(&four).await.unwrap();
    assert_eq!(log.warnings("the sentinels disagree"), 1);
    assert_eq!(log.warnings(&format!("{} says {}", other.address(), stranger.address())), 1);
    drop(store);
    set.sentinels()[2].thaw();

    set.sentinels()[0].kill();
    let _minority = sentinel::open(&three).await.unwrap();
    let unreachable = format!("nothing listens at {}", set.sentinels()[0].address());
    eventually(SOON, "a single one is named too", || log.warnings(&unreachable) == 1).await;
    assert_eq!(log.warnings("sentinels name the master"), 0, "two of three are enough");
    set.sentinels()[1].kill();
    let _majority = sentinel::open(&three).await.unwrap();
    assert_eq!(log.warnings("only 1 of 3 sentinels name the master"), 1);
    assert!(log.warnings(&format!("nothing listens at {}", set.sentinels()[1].address())) >= 1);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn masters_of_a_cluster_that_are_unreachable_are_named() {
    const UNREACHABLE: &str = "a master of the cluster is unreachable";
    let set = ClusterSet::start();
    let log = ClientLog::begin();
    drop(cluster::open(&set.url()).await.unwrap());
    assert_eq!(log.warnings(UNREACHABLE), 0);
    let frozen = set.nodes()[0].address();
    let asked = set.nodes()[4].address();
    set.nodes()[0].freeze();
    let store = within(SOON, "a silent one holds nothing up", cluster::open(&format!("redis+cluster://{asked}"))).await;
    drop(store.unwrap());
    let named = log.warnings(UNREACHABLE) == 1 && log.warnings(&frozen.to_string()) >= 1;
    // A second is enough for its replica to take over, on a machine that lets us look later than that.
    let replaced = set.masters().any(|master| master.address() == set.nodes()[3].address());
    set.nodes()[0].thaw();
    assert!(named || replaced, "{}", log.text());
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_number_of_redlock_servers_that_makes_little_sense_and_a_minority_that_is_unreachable_are_warned_of() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
    let url = |count: usize| {
        let hosts: Vec<_> = servers[..count].iter().map(|server| server.address().to_string()).collect();
        format!("redlock://{}?{}", hosts.join(","), redlock::HEALTHY)
    };
    let log = ClientLog::begin();
    drop(redlock::open(&url(3)).await.unwrap());
    assert_eq!(log.warnings(""), 0);
    drop(redlock::open(&url(1)).await.unwrap());
    assert_eq!(log.warnings("a quorum of one server"), 1);

    drop(redlock::open(&url(2)).await.unwrap());
    assert_eq!(log.warnings("a quorum of two servers"), 1);
    drop(redlock::open(url(3).split_once('?').unwrap().0).await.unwrap());
    assert_eq!(log.warnings("restarted less than 30s ago and counts again in"), 1, "all in one line");
    servers[1].kill();
    drop(redlock::open(&url(3)).await.unwrap());
    assert_eq!(log.warnings("1 of 3 Redlock servers are unreachable"), 1);
    assert_eq!(log.warnings(&format!("nothing listens at {}", servers[1].address())), 1);
}
