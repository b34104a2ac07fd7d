//! Waiters and holders in a cluster while a master is silent, or the client cannot connect to it.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimed, Patience, Renewal},
    clock::{BootClock, ManualClock, sleep},
    error::ErrorKind,
    limits::Ttl,
};
use fencepost_servers::{ClusterSet, RedisServer};
use futures_util::future::join_all;

use super::{
    SOON, claim,
    cluster::{name_elsewhere, open},
    eventually, eventually_async, is_renewed, ms, queue, queued, release, renewed, take, within,
};

const TTL: Duration = Duration::from_secs(60);
const FAILOVER: Duration = Duration::from_secs(20);

fn subscriptions(master: &RedisServer) -> usize {
    master.cli(&["PUBSUB", "SHARDCHANNELS", "fencepost:*"]).lines().count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_subscribes_at_the_successor_of_a_silent_master() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=1500ms&connect_timeout=2s", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let waiter = claim("x", TTL);
    let holder = take(&store, "x", TTL).await;
    queued(&store, &waiter).await;
    set.settle();
    let old = set.master_of(slot);
    let new = set.replica_of(slot);
    old.freeze();
    eventually(FAILOVER, "the replica takes over", || new.cli(&["ROLE"]).starts_with("master")).await;
    eventually(FAILOVER, "the waiter listens there", || subscriptions(new) == 1).await;
    let waits = async || matches!(store.claim(&waiter, Patience::Queue).await, Ok(Claimed::Queued(_)));
    eventually_async(FAILOVER, "the waiter has its place there", waits).await;
    _ = release(&store, &holder).await;
    within(SOON, "the turn", store.turn(&waiter)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_finds_the_successor_that_comes_after_its_connection_has_ended() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=500ms&connect_timeout=1s", set.url())).await.unwrap();
    take(&open(&set.url()).await.unwrap(), "x", TTL).await;
    queued(&store, &claim("x", TTL)).await;
    set.settle();
    let old = set.master_of(set.slot_of("x"));
    let new = set.replica_of(set.slot_of("x"));
    assert_eq!(new.cli(&["CONFIG", "SET", "cluster-replica-no-failover", "yes"]), "OK");
    old.freeze();
    sleep(&BootClock, ms(6000)).await; // until the client has given up its connection for messages
    assert_eq!(new.cli(&["CLUSTER", "FAILOVER", "TAKEOVER"]), "OK");
    eventually(FAILOVER, "the waiter listens there", || subscriptions(new) == 1).await;
}

/// Only a heartbeat passes on a lock whose lease has ended.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_heartbeats_to_a_silent_master_delay_none_to_another() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=30s&connect_timeout=30s", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let mut waiters = Vec::new();
    let silent = set.master_of(slot);
    let elsewhere = name_elsewhere(&set, slot);
    let address = silent.address();
    let names = (0..).map(|number| format!("lock{number}"));
    for name in names.filter(|name| set.master_of(set.slot_of(name)).address() == address).take(70) {
        take(&store, &name, TTL).await;
        waiters.push(claim(&name, TTL));
        queued(&store, &waiters[waiters.len() - 1]).await;
    }
    let holder = take(&store, elsewhere, TTL).await;
    let turn = queue(&store, &claim(elsewhere, TTL)).await;
    silent.cli(&["CLIENT", "PAUSE", "30000", "WRITE"]);
    renewed(&store, &Arc::new(Claim { ttl: Ttl::new(ms(3500)).unwrap(), ..(*holder).clone() })).await.unwrap();
    within(ms(3500) + SOON, "the turn at the other master", turn).await.unwrap().unwrap();

    // The heartbeats that wait in line are sent after their waiters have left.
    let leaving = tokio::time::timeout(ms(1500), join_all(waiters.iter().map(|waiter| release(&store, waiter))));
    leaving.await.unwrap_err();
    silent.cli(&["CLIENT", "UNPAUSE"]);
    sleep(&BootClock, ms(500)).await;
    eventually(SOON, "no subscription stays", || subscriptions(silent) == 0).await;
}

/// The clock stands still, so the client tries only once to connect again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w3_a_hand_over_arrives_while_the_client_has_no_connection_for_plain_messages() {
    let set = ClusterSet::start();
    let store = super::open_on(&set.url(), Arc::new(ManualClock::new())).await.unwrap();
    let holder = take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;

    let plain = |master: &RedisServer| {
        let clients = master.cli(&["CLIENT", "LIST"]);
        clients
            .lines()
            .find(|client| client.contains(" sub=1 "))?
            .strip_prefix("id=")?
            .split(' ')
            .next()
            .map(str::to_owned)
    };

    let mut masters: Vec<_> = set.masters().map(|master| (plain(master), master)).collect();
    masters.sort_by_key(|(client, _)| client.is_some());
    assert!(masters[2].0.is_some(), "the client listens");

    for (client, master) in masters {
        let client = client.unwrap_or_else(|| "999999".to_owned());
        master.try_commands(&[&["CONFIG", "SET", "maxclients", "1"], &["CLIENT", "KILL", "ID", &client]]).unwrap();
    }
    sleep(&BootClock, ms(300)).await; // until the client has noticed
    _ = release(&store, &holder).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
}

/// Each client picks a master for its messages at random.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_silent_master_keeps_no_new_client_from_the_queue_at_another() {
    let set = ClusterSet::start();
    let url = format!("{}?timeout=30s&connect_timeout=30s", set.url());
    let slot = set.slot_of("x");
    let silent = set.master_of(slot);
    let elsewhere = name_elsewhere(&set, slot);
    let polls = ["ACL", "SETUSER", "polls", "on", ">pw", "~*", "&*", "+@all", "-subscribe"];
    set.nodes().iter().for_each(|node| assert_eq!(node.cli(&polls), "OK"));
    let urls = [url.clone(), url.replace("://", "://polls:pw@")];
    let stores = join_all(urls.iter().cycle().take(16).map(async |url| open(url).await.unwrap())).await;
    take(&open(&url).await.unwrap(), elsewhere, TTL).await;
    assert_eq!(silent.cli(&["CLIENT", "PAUSE", "30000", "ALL"]), "OK"); // the cluster still counts it as alive
    let waiting = stores.iter().map(async |store| queued(store, &claim(elsewhere, TTL)).await);
    within(SOON, "all have a place", join_all(waiting)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_a_lease_that_has_moved_to_a_silent_master_costs_no_other() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=30s", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let ttl = ms(8000);
    let from = set.master_of(slot).address();
    let to = set.master_of(set.slot_of(name_elsewhere(&set, slot)));
    let mut names = (0..).map(|number| format!("lock{number}"));
    let staying = names.find(|name| set.master_of(set.slot_of(name)).address() == from).unwrap();
    let held = [take(&store, "x", ttl).await, take(&store, &staying, ttl).await];
    set.begin_moving(slot, to);
    set.move_keys(slot, to);
    assert_eq!(to.cli(&["CLIENT", "PAUSE", "30000", "ALL"]), "OK");
    let answers = store.renew(&held).await;
    assert!(answers[0].is_err() && is_renewed(&answers[1]), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_silent_master_does_not_keep_the_store_from_opening() {
    let set = ClusterSet::start();
    let master = set.master_of(set.slot_of("fencepost:probe"));
    let other = set.nodes().iter().find(|node| node.address() != master.address()).unwrap();
    master.freeze();
    within(SOON, "opening", open(&format!("redis+cluster://{}?timeout=60s", other.address()))).await.unwrap();
}

/// The watchdog waits for a third of the TTL, and then ignores all replies.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_a_silent_master_keeps_no_other_lease_from_its_renewal() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=20s", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let ttl = ms(12_000);
    let held = [take(&store, "x", ttl).await, take(&store, name_elsewhere(&set, slot), ttl).await];
    set.master_of(slot).freeze();
    let answers = within(ttl / 3, "all answers, within a third of the TTL", store.renew(&held)).await;
    assert_eq!(answers[0].as_ref().unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(matches!(answers[1], Ok(Renewal::Renewed { .. })), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_silent_master_delays_no_waiter_at_another_one() {
    let set = ClusterSet::start();
    let store = open(&format!("{}?timeout=20s", set.url())).await.unwrap();
    let slot = set.slot_of("x");
    let waiter = claim("x", TTL);
    let master = set.master_of(slot);
    let elsewhere = name_elsewhere(&set, slot);
    take(&store, "x", TTL).await;
    take(&store, elsewhere, TTL).await;
    queue(&store, &waiter).await.abort();
    _ = release(&store, &waiter).await;
    master.cli(&["CLIENT", "PAUSE", "10000", "ALL"]);
    sleep(&BootClock, ms(1500)).await; // the client unsubscribes after a second
    within(SOON, "a place in the other queue", queue(&store, &claim(elsewhere, TTL))).await.abort();
}
