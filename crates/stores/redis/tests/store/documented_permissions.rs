//! The users that `docs/stores/redis.md` recommends can do everything, in every topology.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    claim::{Claimed, Forced, Patience, Release, Renewal},
    store::Store,
};
use fencepost_servers::{ClusterSet, RedisServer, SentinelSet, manual};

use super::{SOON, TTL, claim, cluster, eventually, eventually_async, name, redlock, sentinel, within};

pub(super) const PAGE: &str = include_str!("../../../../../docs/stores/redis.md");

/// The words of the only ACL line on the page that contains `with`.
fn documented(with: &str) -> Vec<String> {
    let line = manual::example("stores/redis.md", with).replace("NAMESPACE", "fencepost").replace("PASSWORD", "s3cret");
    line.split_whitespace().map(str::to_owned).collect()
}

fn let_in(server: &RedisServer, line: &[String], more: &str) {
    let words = line.iter().map(String::as_str).chain(more.split_whitespace()).collect::<Vec<_>>();
    assert_eq!(server.cli(&words), "OK");
}

/// Every operation once, with a waiter that a message wakes.
async fn everything(a: &dyn Store, b: &dyn Store) {
    let mine = claim("x", TTL);
    let wanted = claim("x", TTL);
    assert_matches!(a.claim(&mine, Patience::Once).await.unwrap(), Claimed::Granted(_));
    assert_matches!(b.claim(&wanted, Patience::Once).await.unwrap(), Claimed::Busy(_));
    assert_matches!(b.claim(&wanted, Patience::Queue).await.unwrap(), Claimed::Queued(_));
    let renewed = a.renew(std::slice::from_ref(&mine)).await.pop().unwrap();
    assert!(matches!(renewed, Ok(Renewal::Renewed { .. })), "{renewed:?}");
    assert_eq!(a.inspect(None).await.unwrap()[0].waiters.len(), 1);
    assert_eq!(a.release(&mine.holding).await.unwrap(), Release::Released);
    within(SOON, "the turn", b.turn(&wanted)).await.unwrap();
    assert_matches!(a.force(&name("x"), None).await.unwrap(), Forced::Broken(_));
}

/// Waits until both clients use the new master. Until a client learns of the failover, it can get grants from the
/// former one.
async fn both_have_followed(a: &dyn Store, b: &dyn Store) {
    eventually_async(SOON, "both ask the new master", async || {
        let held = claim("followed", TTL);
        let other = claim("followed", TTL);
        let granted = matches!(a.claim(&held, Patience::Once).await, Ok(Claimed::Granted(_)));
        let busy = matches!(b.claim(&other, Patience::Once).await, Ok(Claimed::Busy(_)));
        let released = [a.release(&held.holding).await, b.release(&other.holding).await];
        granted && busy && released.iter().all(Result::is_ok)
    })
    .await;
}

fn nothing_was_refused<'a>(servers: impl Iterator<Item = &'a RedisServer>) {
    servers.for_each(|server| assert_eq!(server.cli(&["ACL", "LOG"]), ""));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn redlock_needs_what_a_single_server_does() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
    servers.iter().for_each(|server| let_in(server, &documented("~NAMESPACE:*"), ""));
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("redlock://locks:s3cret@{}?{}", hosts.join(","), redlock::HEALTHY);
    let a = redlock::open(&url).await.unwrap();
    let b = redlock::open(&url).await.unwrap();
    everything(&*a, &*b).await;
    let held = claim("put back", TTL);
    assert_matches!(a.claim(&held, Patience::Once).await.unwrap(), Claimed::Granted(_));
    let keys = || servers[0].cli(&["KEYS", "*put*"]);
    eventually(SOON, "it is there", || !keys().is_empty()).await;
    servers[0].cli(&["DEL", &keys()]);
    assert_matches!(a.renew(std::slice::from_ref(&held)).await[..], [Ok(Renewal::Renewed { .. })]);
    eventually(SOON, "it is put back", || !keys().is_empty()).await;
    nothing_was_refused(servers.iter());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sentinel_needs_one_user_at_the_servers_and_one_at_the_sentinels() {
    let set = SentinelSet::start();
    set.servers().iter().for_each(|server| let_in(server, &documented("~NAMESPACE:*"), "+role"));
    set.sentinels().iter().for_each(|sentinel| let_in(sentinel, &documented("+switch-master"), ""));
    let url = set.url().replacen("://", "://locks:s3cret@", 1);
    let url = format!("{url}?sentinel_user=locks&sentinel_password=s3cret");
    let a: Arc<dyn Store> = sentinel::open(&url).await.unwrap();
    let b: Arc<dyn Store> = sentinel::open(&url).await.unwrap();
    everything(&*a, &*b).await;
    set.fail_over();
    both_have_followed(&*a, &*b).await;
    everything(&*a, &*b).await;
    nothing_was_refused(set.servers().iter().chain(set.sentinels()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn cluster_needs_a_few_commands_more() {
    let set = ClusterSet::start();
    const MORE: &str = "+cluster|slots +asking +ssubscribe +sunsubscribe +spublish";
    assert!(MORE.split(' ').all(|word| PAGE.contains(&format!("`{word}`"))), "the page names them");
    set.nodes().iter().for_each(|node| let_in(node, &documented("~NAMESPACE:*"), MORE));
    let url = set.url().replacen("://", "://locks:s3cret@", 1);
    let a = cluster::open(&url).await.unwrap();
    let b = cluster::open(&url).await.unwrap();
    everything(&*a, &*b).await;
    set.fail_over(set.slot_of("x"));
    everything(&*a, &*b).await;
    nothing_was_refused(set.nodes().iter());
}
