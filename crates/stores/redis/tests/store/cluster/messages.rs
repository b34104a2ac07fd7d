//! The messages that tell a cluster's waiters of their turn, and the subscriptions that carry them.

use fencepost_core::claim::{Patience, Release};
use fencepost_servers::{ClusterSet, RedisServer};
use futures_util::FutureExt;

use super::{TTL, another, open};
use crate::{SOON, claim, eventually, ms, queue, queued, release, take, within};

/// Whether a client has subscribed to one of our sharded channels at this master.
fn has_listener(master: &RedisServer) -> bool {
    !master.cli(&["PUBSUB", "SHARDCHANNELS", "fencepost:*"]).is_empty()
}

/// The messages of a hand-over stay within the slot: the lock's master sends them, and counts their receivers.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_the_message_of_a_hand_over_stays_within_its_slot() {
    let set = ClusterSet::start();
    let holder = open(&set.url()).await.unwrap();
    let other = open(&set.url()).await.unwrap();
    let slot = set.slot_of("x");
    let mut mine = take(&holder, "x", TTL).await;
    set.masters().for_each(|master| drop(master.cli(&["CONFIG", "RESETSTAT"])));

    for _ in 0..5 {
        let wanted = claim("x", TTL);
        let turn = queue(&other, &wanted).await;
        assert!(has_listener(set.master_of(slot)));
        assert_eq!(release(&holder, &mine).await, Release::Released);
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        let back = claim("x", TTL);
        let turn = queue(&holder, &back).await;
        assert_eq!(release(&other, &wanted).await, Release::Released);
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        mine = back;
    }

    let calls = |command| set.masters().map(|master| master.calls(command)).sum::<u32>();
    assert!((10..=14).contains(&calls("spublish")), "one for each hand-over, and greetings: {}", calls("spublish"));
    assert!(calls("publish") <= 2, "each client's greeting");

    let listens = || set.masters().any(has_listener);
    eventually(SOON, "a client without waiters unsubscribes", || !listens()).await;
    let cancelled = claim("x", TTL);
    let mut claiming = other.claim(&cancelled, Patience::Queue);
    // Polls the claim step by step, until it has subscribed and has not read the reply.
    while !listens() && (&mut claiming).now_or_never().is_none() {
        tokio::time::sleep(ms(100)).await;
    }

    drop(claiming);
    _ = release(&other, &cancelled).await;
    eventually(SOON, "it also unsubscribes after a cancelled claim", || !listens()).await;
}

/// If the client missed the end of an unsubscription, it would hold up the master's next waiter until its timeout, and
/// then drop the connection with all its subscriptions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_subscribes_on_the_connection_that_an_earlier_one_has_left() {
    let set = ClusterSet::start();
    let holder = open(&set.url()).await.unwrap();
    let other = open(&set.url()).await.unwrap();
    let master = set.master_of(set.slot_of("x"));
    let listens = || has_listener(master);
    take(&holder, "x", TTL).await;

    let earlier = claim("x", TTL);
    queued(&other, &earlier).await;
    let connections = master.calls("hello");
    assert!(listens() && connections > 0);
    _ = release(&other, &earlier).await;
    eventually(SOON, "it unsubscribes", || !listens()).await;

    queued(&other, &claim("x", TTL)).await;
    assert!(listens());
    assert_eq!(master.calls("hello"), connections);
}

/// The subscription goes with the slot, and the waiter subscribes anew.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_gets_its_message_after_its_slot_has_moved() {
    let set = ClusterSet::start();
    let holder = open(&set.url()).await.unwrap();
    let other = open(&set.url()).await.unwrap();
    let slot = set.slot_of("x");
    let mine = take(&holder, "x", TTL).await;
    let turn = queue(&other, &claim("x", TTL)).await;
    let to = another(&set, slot);
    set.begin_moving(slot, to);
    set.move_keys(slot, to);
    set.finish_moving(slot, to);
    eventually(SOON, "it listens at the new master", || has_listener(to)).await;
    assert_eq!(release(&holder, &mine).await, Release::Released);
    within(ms(1000), "the turn, by a message", turn).await.unwrap().unwrap();
}

/// If the user may not use sharded messages, hand-overs go to every node. If it may use no messages, the client polls.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_without_sharded_messages_or_without_any() {
    let set = ClusterSet::start();
    let permissions = "+ping +info +cluster|slots +asking +time +scan +eval +evalsha +get +set +del +exists +pttl +pexpire \
                  +zadd +zrem +zrange +zrank +zcard +zscore +hget +hset +hdel +hincrby +hgetall";
    let messages = "+subscribe +publish";
    for (user, permissions) in [("plain", format!("{permissions} {messages}")), ("mute", permissions.to_owned())] {
        let head = ["ACL", "SETUSER", user, "on", ">pw", "~fencepost:*", "resetchannels", "&fencepost:*", "-@all"];
        let words = [&head[..], &permissions.split(' ').collect::<Vec<_>>()].concat();
        set.nodes().iter().for_each(|node| assert_eq!(node.cli(&words), "OK"));
        let url = set.url().replacen("://", &format!("://{user}:pw@"), 1);
        let holder = open(&url).await.unwrap();
        let other = open(&url).await.unwrap();
        let mine = take(&holder, user, TTL).await;
        let turn = queue(&other, &claim(user, TTL)).await;
        assert_eq!(release(&holder, &mine).await, Release::Released);
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        assert!(!set.masters().any(has_listener));
    }
}

/// Otherwise a firewall forgets the connection, and the waiter is out of reach without knowing it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_the_connection_of_a_subscription_is_tried_regularly() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    take(&store, "x", TTL).await;
    let _turn = queue(&store, &claim("x", TTL)).await;
    let master = set.master_of(set.slot_of("x"));
    let is_tried = |client: &str| client.contains("ssub=1") && client.contains("cmd=ping");
    eventually(SOON * 3, "a ping", || master.cli(&["CLIENT", "LIST"]).lines().any(is_tried)).await;
}
