//! A master behind sentinels: which sentinels the client believes, and what a failover does to holders and waiters.

use std::{assert_matches, time::Duration};

use fencepost_core::{
    claim::{Claimed, LossReason, Patience, Release, Renewal},
    error::{Applied, ErrorKind},
    store::LossReporter,
};
use fencepost_servers::{Condition, Network, RedisServer, SERVICE, SentinelSet, sentinel_naming};
use futures_util::future::join_all;

use super::{SOON, answered, claim, eventually, ms, open as open_single, queue, release, renewed, take, within};

/// Longer than a failover takes on a loaded machine.
const TTL: Duration = Duration::from_secs(60);
const FAILOVER: Duration = Duration::from_secs(20);

pub(super) use super::open;

async fn refused(url: &str, kind: ErrorKind, message: &str) {
    let error = within(SOON * 2, "the refusal", open(url)).await.unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(message), "{error}");
}

/// The old master is healthy, and grants locks until the sentinels reconfigure it, after some ten seconds. A client
/// that stays with it gets locks that are already lost.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_planned_failover_is_followed_at_once() {
    let set = SentinelSet::start();
    let store = open(&set.url()).await.unwrap();
    let mine = take(&store, "before", TTL).await;
    let waiter = claim("before", TTL);
    let turn = queue(&store, &waiter).await;
    set.settle();
    let old = set.master().address();
    set.fail_over();

    let clients = || set.master().cli(&["CLIENT", "LIST"]);
    eventually(SOON, "commands and messages go to the new master", || {
        let mine: Vec<_> = clients().lines().filter(|line| !line.contains("sentinel-")).map(str::to_owned).collect();
        mine.iter().any(|line| line.contains(" sub=1")) && mine.iter().any(|line| line.contains("cmd=eval"))
    })
    .await;
    let deposed = set.servers().iter().find(|server| server.address() == old).unwrap();
    assert!(deposed.cli(&["ROLE"]).starts_with("master"), "the test needs an old master that is not reconfigured yet");

    let after = take(&store, "after", TTL).await;
    assert!(set.master().cli(&["GET", "fencepost:{after}"]).contains(&after.owner().to_string()));
    assert_eq!(deposed.cli(&["GET", "fencepost:{after}"]), "");
    assert_eq!(release(&store, &mine).await, Release::Released);
    within(SOON, "the waiter's turn", turn).await.unwrap().unwrap();
}

/// The write is lost for certain, since the replicas take no writes while the master is killed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l4_a_grant_that_the_new_master_never_saw_is_in_doubt_at_once() {
    let set = SentinelSet::start();
    let store = open(&set.url()).await.unwrap();
    let (reporter, _losses) = LossReporter::channel();
    store.report_losses(reporter.clone());
    take(&store, "first", TTL).await; // so that it listens
    eventually(SOON, "it listens", || !set.master().cli(&["PUBSUB", "CHANNELS", "fencepost:*"]).is_empty()).await;
    set.settle();
    set.replicas().for_each(|replica| drop(replica.cli(&["CLIENT", "PAUSE", "3000", "WRITE"])));

    let mine = take(&store, "x", TTL).await;
    let old = set.master();
    let address = old.address();
    old.kill();
    set.servers()
        .iter()
        .filter(|s| s.address() != address)
        .for_each(|replica| drop(replica.cli(&["CLIENT", "UNPAUSE"])));
    set.await_other_master(address);
    within(FAILOVER, "every grant is in doubt", reporter.doubted()).await;
    let renewal = within(SOON, "an answer", store.renew(std::slice::from_ref(&mine))).await.pop().unwrap().unwrap();
    assert_eq!(renewal, Renewal::Lost(LossReason::Deleted), "a renewal never creates");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_sentinel_of_the_minority_is_not_believed() {
    let set = SentinelSet::start();
    let old = set.master().address();
    set.fail_over();
    // This sentinel has missed the failover, and the server that it names still calls itself a master.
    let (_stale, url) = sentinel_naming(old);
    let all =
        set.url().replacen("://", &format!("://{},", &url["redis+sentinel://".len()..url.find("/locks").unwrap()]), 1);
    let store = open(&all).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    assert!(set.master().cli(&["GET", "fencepost:{x}"]).contains(&mine.owner().to_string()));
}

/// A sentinel that still names `old`, one that has seen the failover to `new`, and the URL of both.
fn disagreeing(old: &RedisServer, new: &RedisServer) -> (RedisServer, RedisServer, String) {
    let stale = sentinel_naming(old.address()).0;
    let current = sentinel_naming(new.address()).0;
    // The message that a sentinel gets from the one that has made a failover.
    let host = new.address().ip();
    let port = new.address().port();
    let hello = format!("{host},{port},{},1,{SERVICE},{host},{port},1", "a".repeat(40));
    assert_eq!(current.cli(&["PUBLISH", "__sentinel__:hello", &hello]), "1");
    let url = format!("redis+sentinel://{},{}/{SERVICE}", stale.address(), current.address());
    (stale, current, url)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_client_does_not_go_back_to_a_deposed_master() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let (_stale, current, url) = disagreeing(&old, &new);
    let store = open(&url).await.unwrap();
    current.kill();
    new.kill();
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_deposed_master_does_not_stand_in_for_a_successor_that_is_unreachable() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let (_stale, _current, url) = disagreeing(&old, &new);
    // As after a second failover, of which neither sentinel has heard.
    let third = RedisServer::start();
    new.cli(&["REPLICAOF", &third.address().ip().to_string(), &third.address().port().to_string()]);
    refused(&url, ErrorKind::Unavailable, "it says that it is not").await;
    new.kill();
    refused(&url, ErrorKind::Unavailable, &new.address().to_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn the_named_server_must_confirm_that_it_is_a_master() {
    let set = SentinelSet::start();
    let replica = set.replicas().next().unwrap().address();
    let (_wrong, url) = sentinel_naming(replica);
    // A sentinel that finds a replica soon names its master by itself.
    let outcome = within(SOON * 2, "an answer", open(&url)).await;
    match outcome {
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            assert!(error.to_string().contains("says that it is not"), "{error}");
        }
        Ok(store) => drop(take(&store, "x", TTL).await),
    }
    let viewer = open_single(&format!("redis://{replica}")).await.unwrap();
    let error = viewer.claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured);
    assert!(error.to_string().contains("read-only replica"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_what_is_wrong_with_the_sentinels_is_reported_when_opening() {
    let set = SentinelSet::start();
    let url = set.url();
    let wrong_name = url.replace(SERVICE, "orders");
    refused(&wrong_name, ErrorKind::Misconfigured, "does not know the service \"orders\"").await;
    let plain = RedisServer::start();
    let not_one = format!("redis+sentinel://{}/{SERVICE}", plain.address());
    refused(&not_one, ErrorKind::Misconfigured, "is not a sentinel").await;
    let sentinel = set.sentinels()[0].address();
    let error = open_single(&format!("redis://{sentinel}")).await.unwrap_err();
    assert!(error.to_string().contains("is a Redis Sentinel, which stores no locks"), "{error}");

    set.sentinels()[0].kill();
    take(&open(&url).await.unwrap(), "with two", TTL).await;
    set.sentinels()[1].freeze();
    take(&within(SOON, "one is enough", open(&url)).await.unwrap(), "with one", TTL).await;
    set.sentinels()[1].kill();
    set.sentinels()[2].kill();
    let address = set.sentinels()[2].address();
    refused(&url, ErrorKind::Unavailable, &format!("nothing listens at {address}")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_sentinels_with_a_password() {
    let set = SentinelSet::start_with(Some("s3cret"));
    let url = set.url();
    take(&open(&format!("{url}?sentinel_password=s3cret")).await.unwrap(), "x", TTL).await;
    refused(&url, ErrorKind::PermissionDenied, "password").await;
    refused(&format!("{url}?sentinel_password=wr0ng"), ErrorKind::PermissionDenied, "password").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "s3cret\n").unwrap();
    take(&open(&format!("{url}?sentinel_password_file={}", file.path().display())).await.unwrap(), "y", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_frozen_master_is_left_as_soon_as_another_is_announced() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?timeout=60s", set.url())).await.unwrap();
    take(&store, "x", TTL).await;
    let old = set.master();
    old.freeze();
    set.await_other_master(old.address());
    // Long before a command to the frozen one has run into its limit.
    within(SOON * 4, "a grant of the new master", async {
        // A claim that went to the old master just before the announcement is cancelled, as a caller's time limit would
        // do.
        let claim_once = async || tokio::time::timeout(ms(1_000), store.claim(&claim("y", TTL), Patience::Once)).await;
        while !matches!(claim_once().await, Ok(Ok(Claimed::Granted(_)))) {}
    })
    .await;
    old.thaw();
}

fn pause_replicas(set: &SentinelSet) {
    // Pauses only writes. The sentinels would report a replica as down if it did not reply at all.
    set.replicas().for_each(|replica| assert_eq!(replica.cli(&["CLIENT", "PAUSE", "60000", "WRITE"]), "OK"));
}

fn go_on(set: &SentinelSet) {
    set.replicas().for_each(|replica| assert_eq!(replica.cli(&["CLIENT", "UNPAUSE"]), "OK"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_grant_that_too_few_replicas_have_is_undone() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?replicas=2&replicas_timeout=300ms", set.url())).await.unwrap();
    let mine = take(&store, "before", TTL).await;
    assert_matches!(store.renew(std::slice::from_ref(&mine)).await.pop().unwrap(), Ok(Renewal::Renewed { .. }));
    let waiter = claim("before", TTL);
    let turn = queue(&store, &waiter).await;

    pause_replicas(&set);
    for patience in [Patience::Once, Patience::Queue] {
        let error = store.claim(&claim("x", TTL), patience).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
        assert!(error.to_string().contains("0 of 2 replicas") && error.owner_is_spent(), "{error}");
    }
    assert_eq!(set.master().cli(&["EXISTS", "fencepost:{x}"]), "0");
    let error = store.renew(std::slice::from_ref(&mine)).await.pop().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "a renewal that the replicas lack moves no deadline: {error}");

    go_on(&set);
    set.settle();
    assert_matches!(store.renew(std::slice::from_ref(&mine)).await.pop().unwrap(), Ok(Renewal::Renewed { .. }));
    assert_eq!(release(&store, &mine).await, Release::Released);
    within(SOON, "the waiter's turn, with its copies", turn).await.unwrap().unwrap();
    let x = take(&store, "x", TTL).await;
    for server in set.servers() {
        assert!(server.cli(&["GET", "fencepost:{x}"]).contains(&x.owner().to_string()), "it is on every server");
    }
}

/// A grant that waits for replicas must not hold up the renewals of others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_waiting_for_replicas_disturbs_no_other() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?replicas=1&replicas_timeout=5s", set.url())).await.unwrap();
    let mine = take(&store, "mine", TTL).await;
    pause_replicas(&set);

    let waiting: Vec<_> = (0..4)
        .map(|number| {
            let store = store.clone();
            tokio::spawn(async move { store.claim(&claim(&format!("{number}"), TTL), Patience::Once).await })
        })
        .collect();
    eventually(SOON, "four wait", || {
        let clients = set.master().cli(&["CLIENT", "LIST"]);
        clients.lines().filter(|line| line.contains("cmd=wait")).count() == 4
    })
    .await;
    assert_eq!(within(ms(2000), "a release passes by", release(&store, &mine)).await, Release::Released);

    go_on(&set);
    for claimed in waiting {
        assert_matches!(within(SOON, "an answer", claimed).await.unwrap(), Ok(Claimed::Granted(_)));
    }
}

/// Otherwise its wait timeout ends with the old answer "busy".
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_waiter_soon_learns_that_no_replica_confirms_its_turn() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?replicas=1&replicas_timeout=1s", set.url())).await.unwrap();
    let holder = take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    renewed(&store, &holder).await.unwrap(); // so that the server knows the script
    pause_replicas(&set);
    _ = release(&store, &holder).await;
    let error = within(ms(3500), "before four tries are over", turn).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("0 of 1 replicas"), "{error}");
}

/// Without a replica, each request waits for its whole limit. Sixteen at a time, the claims need 10 s.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_a_renewal_does_not_wait_behind_claims_that_wait_for_replicas() {
    let server = RedisServer::start();
    let mine = take(&super::client(&server).await, "mine", TTL).await;
    let store = super::open(&format!("{}?replicas=1&replicas_timeout=500ms", server.url())).await.unwrap();
    let claims: Vec<_> = (0..320).map(|number| claim(&number.to_string(), TTL)).collect();
    tokio::select! {
        biased;
        _ = futures_util::future::join_all(claims.iter().map(|claim| store.claim(claim, Patience::Once))) => panic!("too quick"),
        renewal = within(SOON, "an answer", async {
            eventually(SOON, "the claims wait", || server.cli(&["CLIENT", "LIST"]).contains("cmd=wait")).await;
            super::renewed(&store, &mine).await
        }) => assert!(renewal.is_err_and(|error| error.to_string().contains("0 of 1 replicas"))),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn an_undo_that_failed_leaves_the_lock_to_its_ttl() {
    let set = SentinelSet::start();
    let permissions = "+set +wait +info +role +ping +eval +evalsha +time +get +subscribe +publish";
    let user =
        [&["ACL", "SETUSER", "bob", "on", ">pw", "~*", "&*", "-@all"][..], &permissions.split(' ').collect::<Vec<_>>()]
            .concat();
    assert_eq!(set.master().cli(&user), "OK");
    let url = set.url().replacen("://", "://bob:pw@", 1);
    let store = open(&format!("{url}?replicas=2&replicas_timeout=200ms")).await.unwrap();
    pause_replicas(&set);
    let error = store.claim(&claim("x", ms(2000)), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    assert!(error.to_string().contains("releasing the lock failed as well"), "{error}");
    let other = open(&set.url()).await.unwrap();
    let busy = other.claim(&claim("x", TTL), Patience::Once).await.unwrap();
    assert!(matches!(busy, Claimed::Busy(_)), "{busy:?}");
    eventually(SOON, "it ends by itself", || set.master().cli(&["EXISTS", "fencepost:{x}"]) == "0").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_claim_that_waits_for_replicas_outlasts_closed_connections() {
    let set = SentinelSet::start();
    let store = open_single(&format!("{}?replicas=1&replicas_timeout=5s", set.master().url())).await.unwrap();
    join_all((0..8).map(async |number| take(&store, &number.to_string(), TTL).await)).await;
    set.master().cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    take(&store, "x", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_heartbeats_that_hang_at_a_former_master_delay_none_to_the_new_one() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?timeout=60s", set.url())).await.unwrap();
    let old = set.master();
    for number in 0..70 {
        take(&store, &number.to_string(), TTL).await;
        super::queued(&store, &claim(&number.to_string(), TTL)).await;
    }
    set.settle();
    old.cli(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    tokio::time::sleep(ms(2500)).await; // a heartbeat for each lock is due
    old.freeze();
    let has_heartbeats = |server: &RedisServer| server.calls("evalsha") + server.calls("eval") >= 70;
    let others = || set.servers().iter().filter(|server| server.address() != old.address()).any(has_heartbeats);
    eventually(FAILOVER, "the new master gets them", others).await;
}

/// Sixteen requests at a time wait for replicas, so the others have waited since before the failover.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_claims_that_queued_for_a_frozen_master_delay_no_renewal_at_the_new_one() {
    let set = SentinelSet::start();
    let store = open(&format!("{}?replicas=1", set.url())).await.unwrap();
    let held = take(&store, "x", TTL).await;
    let old = set.master();
    old.freeze();
    for number in 0..500 {
        let store = store.clone();
        tokio::spawn(async move { store.claim(&claim(&number.to_string(), TTL), Patience::Once).await });
    }
    set.await_other_master(old.address());
    answered(FAILOVER * 2, "an answer of the new master", async || renewed(&store, &held).await).await;
    old.thaw();
}

/// No failover is announced, and the old master goes on granting.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_master_that_an_administrator_names_is_followed() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let (sentinel, url) = sentinel_naming(old.address());
    let store = open(&url).await.unwrap();
    take(&store, "before", TTL).await;
    eventually(SOON, "it listens", || sentinel.cli(&["CLIENT", "LIST"]).contains(" sub=2")).await;
    sentinel.cli(&["SENTINEL", "REMOVE", SERVICE]);
    sentinel.cli(&["SENTINEL", "MONITOR", SERVICE, "127.0.0.1", &new.address().port().to_string(), "3"]);
    eventually(SOON, "it asks for the role", || new.calls("role") > 0).await;
    take(&store, "after", TTL).await;
    assert_eq!(new.cli(&["EXISTS", "fencepost:{after}"]), "1");
}

/// The sentinel has named the old master, and names the new one before the client has its connection to the old.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_master_that_is_replaced_while_the_client_connects_is_left() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let network = Network::before(old.address()).await.unwrap();
    let (sentinel, url) = sentinel_naming(network.address);
    let store = open(&url).await.unwrap();
    eventually(SOON, "it listens", || sentinel.cli(&["CLIENT", "LIST"]).contains(" sub=2")).await;
    let asked = old.calls("role");
    network.set(Condition::SlowReplies(ms(600)));
    network.break_connections();

    let replace = async {
        eventually(SOON, "it connects again", || old.calls("role") > asked).await;
        sentinel.cli(&["SENTINEL", "REMOVE", SERVICE]);
        sentinel.cli(&["SENTINEL", "MONITOR", SERVICE, "127.0.0.1", &new.address().port().to_string(), "3"]);
    };
    tokio::join!(answered(SOON * 2, "it lists", async || store.inspect(None).await), replace);
    eventually(SOON, "it connects to the new master", || new.calls("role") > 0).await;
    take(&store, "after", TTL).await;
    assert_eq!(new.cli(&["EXISTS", "fencepost:{after}"]), "1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_busy_master_is_not_taken_for_a_missing_permission() {
    let master = RedisServer::start_with(&["--lua-time-limit", "10"]);
    let (_sentinel, url) = sentinel_naming(master.address());
    let _script = super::make_busy(&master).await;
    refused(&url, ErrorKind::Unavailable, "busy").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_claim_can_be_repeated_if_its_master_is_deposed_while_it_waits_for_replicas() {
    let master = RedisServer::start();
    let next = RedisServer::start();
    let store = open_single(&format!("{}?replicas=1&replicas_timeout=20s", master.url())).await.unwrap();
    let claiming = tokio::spawn(async move { store.claim(&claim("x", TTL), Patience::Once).await });
    eventually(SOON, "it waits", || master.cli(&["CLIENT", "LIST"]).contains("cmd=wait")).await;
    master.cli(&["REPLICAOF", "127.0.0.1", &next.address().port().to_string()]);
    let error = claiming.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}
