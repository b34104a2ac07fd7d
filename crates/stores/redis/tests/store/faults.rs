//! A server that restarts, loses data, freezes, or contains foreign keys.

use std::{
    assert_matches,
    sync::{Arc, Mutex},
    time::Duration,
};

use fencepost_core::{
    claim::{Claimed, Forced, Patience, Release, Renewal},
    clock::{BootClock, Clock},
    error::{Applied, ErrorKind, Retry},
    store::Store,
};
use fencepost_servers::{Condition, Network, RedisServer};
use futures_util::future::join_all;
use tokio::net::{TcpListener, TcpStream};

use super::{SOON, TTL, answered, claim, client, ms, name, open, queue, redlock, release, take, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_queue_that_the_server_forgot_is_built_again() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mine = take(&store, "x", TTL).await;
    let turns = [queue(&store, &claim("x", TTL)).await, queue(&store, &claim("x", TTL)).await];
    server.cli(&["DEL", "fencepost:{x}:queue", "fencepost:{x}:waiters"]);
    assert_eq!(release(&store, &mine).await, Release::Released);
    super::eventually(SOON, "one has its turn", || turns.iter().any(|turn| turn.is_finished())).await;
    turns.iter().for_each(|turn| turn.abort());
}

/// The client cannot repeat these two, since it does not know whether the server has seen the first copy.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn force_and_resize_work_after_the_server_has_closed_an_idle_connection() {
    let server = RedisServer::start();
    let store = client(&server).await;
    take(&store, "x", TTL).await;
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    assert_matches!(store.force(&name("x"), None).await.unwrap(), Forced::Broken(Some(_)));
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    assert_eq!(store.resize(&name("y"), 2).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn an_idle_connection_has_a_keep_alive_timer() {
    let server = RedisServer::start();
    let _store = client(&server).await;
    let port = format!(":{:04X}", server.address().port());
    // The kernel's columns: number, local address, remote address, state, queues, timer. Timer 2 is that of the
    // keep-alive.
    let is_kept_alive = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[2].ends_with(&port) && fields[3] == "01" && fields[5].starts_with("02:")
    };
    let is_set = || std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(is_kept_alive);
    super::eventually(SOON, "the kernel has the timer", is_set).await;
}

/// Report: <https://github.com/brainix/pottery/issues/404>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_dead_server_is_unavailable_at_once_and_never_busy() {
    let server = RedisServer::start();
    let store = client(&server).await;
    server.kill();
    for _ in 0..5 {
        let wanted = claim("x", TTL);
        let error = within(ms(1000), "the refusal", store.claim(&wanted, Patience::Once)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.applied(), Applied::No, "{error}");
    let error = within(ms(1000), "the refusal", open(&server.url())).await.unwrap_err();
    assert!(error.to_string().contains("nothing listens at 127.0.0.1:"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_frozen_server_costs_the_limit_and_the_outcome_is_unknown() {
    let server = RedisServer::start();
    let url = format!("{}?timeout=300ms&connect_timeout=400ms", server.url());
    let store = open(&url).await.unwrap();
    server.freeze();
    let lost = claim("x", TTL);
    let sent = BootClock.now();
    let error = within(SOON, "the limit", store.claim(&lost, Patience::Once)).await.unwrap_err();
    assert!(BootClock.now().since(sent) >= ms(300));
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown));

    for _ in 0..4 {
        let error = within(ms(2000), "the limit", store.claim(&claim("y", TTL), Patience::Once)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }

    let error = within(ms(2000), "the limit", open(&url)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let error = within(ms(2000), "the limit", store.release(&lost.holding)).await.unwrap_err();
    assert_eq!((error.retry(), error.applied()), (Retry::Later, Applied::Unknown), "the client tries again: {error}");
    server.thaw();
    // The server has granted a claim whose reply nobody read. Its owner token releases it.
    _ = answered(SOON, "the server answers again", async || store.release(&lost.holding).await).await;
    take(&store, "x", TTL).await;
}

/// The client sends the command again after its connection broke. A failure of the second copy says nothing about the
/// first.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_claim_that_was_carried_out_before_the_connection_broke_is_not_called_not_applied() {
    let server = RedisServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("redis://{}", network.address)).await.unwrap();
    network.set(Condition::LostReplies);
    let wanted = claim("x", TTL);
    let claiming = tokio::spawn({
        let wanted = wanted.clone();
        async move { store.claim(&wanted, Patience::Once).await }
    });
    super::eventually(SOON, "the claim is carried out", || server.cli(&["EXISTS", "fencepost:{x}"]) == "1").await;
    network.vanish().await;
    let error = within(SOON, "the refusal", claiming).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
}

/// The repeated `SET NX` finds its own record. Then the server refuses the script that would say so.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_claim_that_finds_its_own_record_and_then_fails_is_not_called_not_applied() {
    let server = RedisServer::start();
    let network = Network::before(server.address()).await.unwrap();
    let store = open(&format!("redis://{}", network.address)).await.unwrap();
    server.cli(&["ACL", "SETUSER", "default", "-@scripting"]);
    network.set(Condition::LostReplies);
    let claiming = tokio::spawn(async move { store.claim(&claim("x", TTL), Patience::Once).await });
    super::eventually(SOON, "the claim is carried out", || server.cli(&["EXISTS", "fencepost:{x}"]) == "1").await;
    tokio::time::sleep(ms(200)).await; // until the network has lost the reply
    network.set(Condition::Fair);
    network.break_connections();
    let error = within(SOON, "the refusal", claiming).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::Unknown), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c2_a_waiter_learns_of_an_outage_after_two_seconds() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
    let quorum = redlock::open(&format!("redlock://{hosts}?{}", redlock::HEALTHY)).await.unwrap();
    let mut turns = Vec::new();
    for (store, lock) in [(&client(&servers[0]).await, "x"), (&quorum, "y")] {
        take(store, lock, TTL).await;
        turns.push(queue(store, &claim(lock, TTL)).await);
    }

    let began = BootClock.now();
    servers.iter().for_each(RedisServer::kill);
    join_all(turns.into_iter().map(async |turn| {
        let error = within(Duration::from_secs(15), "the wait ends", turn).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        let took = BootClock.now().since(began);
        assert!(took >= Duration::from_secs(2), "after {took:?}: {error}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_a_foreign_value_is_named_at_once_and_left_alone() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let claimed = take(&store, "ours", TTL).await;
    server.cli(&["SET", "fencepost:{text}", "somebody else's"]);
    server.cli(&["LPUSH", "fencepost:{list}", "a"]);
    server.cli(&["SET", "fencepost:{x:y}", "not even a name of ours"]);

    for lock in ["text", "list"] {
        let foreign = claim(lock, TTL);
        for patience in [Patience::Once, Patience::Queue] {
            let error = store.claim(&foreign, patience).await.unwrap_err();
            assert_eq!((error.kind(), error.applied()), (ErrorKind::ForeignValue, Applied::No));
        }
        assert_eq!(store.release(&foreign.holding).await.unwrap_err().kind(), ErrorKind::ForeignValue);
        assert_eq!(store.force(&name(lock), None).await.unwrap_err().kind(), ErrorKind::ForeignValue);
        assert_eq!(store.inspect(Some(&name(lock))).await.unwrap_err().kind(), ErrorKind::ForeignValue);
    }

    let listed = store.inspect(None).await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].holders[0].owner, Some(claimed.holding.owner));
    assert_eq!(server.cli(&["GET", "fencepost:{text}"]), "somebody else's");
}

/// The server serves no other client while a script runs, so checking a value must not take longer for a long one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_a_long_foreign_value_that_looks_like_ours_is_refused_without_holding_the_server_up() {
    let server = RedisServer::start();
    let store = client(&server).await;
    server.cli(&["SET", "fencepost:{x}", &format!("1-{}", "1".repeat(1_000_000))]);
    let foreign = claim("x", TTL);
    let sent = BootClock.now();
    for patience in [Patience::Once, Patience::Queue] {
        assert_eq!(store.claim(&foreign, patience).await.unwrap_err().kind(), ErrorKind::ForeignValue);
    }
    let renewed = store.renew(std::slice::from_ref(&foreign)).await.pop().unwrap();
    assert_eq!(renewed.unwrap_err().kind(), ErrorKind::ForeignValue);
    assert_eq!(store.release(&foreign.holding).await.unwrap_err().kind(), ErrorKind::ForeignValue);
    assert_eq!(store.force(&name("x"), None).await.unwrap_err().kind(), ErrorKind::ForeignValue);
    let took = BootClock.now().since(sent);
    assert!(took < ms(2000), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_a_replica_given_as_the_master_is_misconfigured() {
    let master = RedisServer::start();
    let replica = RedisServer::start();
    let before = client(&replica).await;
    replica.cli(&["REPLICAOF", "127.0.0.1", &master.address().port().to_string()]);
    let error = client(&replica).await.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No));
    assert!(error.to_string().contains("replica"), "{error}");

    // A client that knew it as a master waits for the next one, also with its releases.
    let claim = claim("x", TTL);
    // The master may have the lock that the replica lacks.
    let renewal = super::renewed(&before, &claim).await.unwrap_err();

    for error in [
        renewal,
        before.claim(&claim, Patience::Once).await.unwrap_err(),
        before.release(&claim.holding).await.unwrap_err(),
    ] {
        assert_eq!((error.retry(), error.applied()), (Retry::Later, Applied::No), "{error}");
        assert!(error.to_string().contains("was the master"), "{error}");
    }
}

/// As behind the name of a service's primary, which leads to another server after a failover.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l2_a_name_that_leads_to_the_new_master_is_followed_by_the_first_renewal() {
    follows_the_name("").await;
    follows_the_name("?replicas=1&replicas_timeout=10s").await;
}

/// As behind a name that leads to the master and to its replicas: the master counts no receiver of a message.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_whose_subscription_is_at_another_server_gets_its_turn() {
    let [master, other] = [(); 2].map(|()| RedisServer::start());
    let name = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", name.local_addr().unwrap());
    let servers = std::iter::once(master.address()).chain(std::iter::repeat(other.address()));
    tokio::spawn(async move {
        for server in servers {
            let mut client = name.accept().await.unwrap().0;
            let mut server = TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });

    let holder = client(&master).await;
    let waiter = open(&url).await.unwrap();
    let mine = take(&holder, "x", TTL).await;
    let turn = queue(&waiter, &claim("x", TTL)).await;
    super::eventually(SOON, "it listens", || !other.cli(&["PUBSUB", "CHANNELS"]).is_empty()).await;
    _ = release(&holder, &mine).await;
    within(SOON * 2, "the turn comes with a heartbeat", turn).await.unwrap().unwrap();
}

async fn follows_the_name(options: &str) {
    let [old, new] = [(); 2].map(|()| RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]));
    let name = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store_url = format!("redis://{}{options}", name.local_addr().unwrap());
    let leads_to = Arc::new(Mutex::new(old.address()));
    let there = leads_to.clone();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = name.accept().await {
            let server = *there.lock().unwrap();
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });

    let follow = |one: &RedisServer, other: &RedisServer| {
        one.cli(&["REPLICAOF", "127.0.0.1", &other.address().port().to_string()]);
    };
    follow(&new, &old);
    let store = open(&store_url).await.unwrap();
    let viewer: Arc<dyn Store> = open(&store_url).await.unwrap();
    let mine = take(&store, "x", TTL).await;
    super::eventually(SOON, "the replica has it", || new.cli(&["EXISTS", "fencepost:{x}"]) == "1").await;

    let has_subscriber = |server: &RedisServer| !server.cli(&["PUBSUB", "CHANNELS", "fencepost:*"]).is_empty();
    let _turn = queue(&store, &claim("x", TTL)).await;
    super::eventually(SOON, "the client listens", || has_subscriber(&old)).await;
    new.cli(&["REPLICAOF", "NO", "ONE"]);
    *leads_to.lock().unwrap() = new.address();
    follow(&old, &new);

    let renewed = store.renew(std::slice::from_ref(&mine)).await.pop().unwrap();
    assert!(matches!(renewed, Ok(Renewal::Renewed { .. })), "{renewed:?}");
    assert!(viewer.holder(mine.name(), mine.owner()).await.unwrap().is_some(), "a client that only reads follows too");
    super::eventually(SOON, "the client listens at the new master", || has_subscriber(&new)).await;
    assert_eq!(release(&store, &mine).await, Release::Released);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_closed_store_says_so() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mine = take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    store.close().await;
    let error = within(SOON, "the wait ends", turn).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert_eq!(store.release(&mine.holding).await.unwrap_err().kind(), ErrorKind::Closed);
    // The store's connections end, so only that of the test's own command is left.
    super::eventually(SOON, "the connections end", || server.cli(&["CLIENT", "LIST"]).lines().count() == 1).await;
    let other = client(&server).await;
    let busy = other.claim(&claim("x", TTL), Patience::Once).await.unwrap();
    assert!(matches!(busy, Claimed::Busy(_)), "{busy:?}");
}

/// In a few of a thousand rounds, the claim leaves at the very moment at which the client notices the end.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_claim_that_meets_the_end_of_its_connection_is_sent_again() {
    let server = RedisServer::start();
    let store = client(&server).await;
    for _ in 0..3000 {
        server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
        assert_eq!(release(&store, &*take(&store, "x", TTL).await).await, Release::Released);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn o3_a_connection_that_ended_while_idle_does_not_hide_a_loss() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mine = take(&client(&server).await, "x", TTL).await;
    server.cli(&["FLUSHALL"]);
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    take(&client(&server).await, "x", TTL).await;
    tokio::time::sleep(ms(500)).await; // nothing shows when the client has read the end of its connection
    assert_eq!(release(&store, &mine).await, Release::HeldByOther);
}
