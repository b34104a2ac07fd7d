//! Fences from the server's clock. The rules that hold for every store with fences are in the conformance suite.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    claim::{Claim, Claimed, Forced, Patience, Release},
    clock::{BootClock, wall_unix_ms},
    error::ErrorKind,
    fence::{
        Fence,
        clock::{TICK_US, Tag, issued_at, tag_of, tick_of},
    },
    store::Store,
};
use fencepost_servers::{RedisServer, Reply, WallClock};

use super::{SOON, TTL, claim, client, eventually, name, queue, redlock, release, take, within};

const KEY: &str = "fencepost:{x}:fence";

/// A client with fences.
pub(super) async fn fenced(server: &RedisServer) -> Arc<dyn Store> {
    fenced_at(&server.url()).await
}

pub(super) async fn fenced_at(url: &str) -> Arc<dyn Store> {
    let separator = if url.contains('?') { '&' } else { '?' };
    super::open(&format!("{url}{separator}fence=clock")).await.unwrap()
}

pub(super) async fn granted(store: &dyn Store, claim: &Claim) -> Fence {
    match store.claim(claim, Patience::Once).await.unwrap() {
        Claimed::Granted(grant) => grant.fence.expect("a fence with each grant"),
        other => panic!("it should be free: {other:?}"),
    }
}

async fn taken_and_released(store: &dyn Store) -> Fence {
    let claim = claim("x", TTL);
    let fence = granted(store, &claim).await;
    assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
    fence
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_fence_costs_no_round_trip() {
    const LOCKS: u64 = 200;
    let server = RedisServer::start();
    let store = fenced(&server).await;
    let requests = || -> u64 {
        let Reply::Text(stats) = server.command(&["INFO", "stats"]) else { panic!("no statistics") };
        stats.lines().find_map(|line| line.strip_prefix("total_reads_processed:")?.trim().parse().ok()).unwrap()
    };
    taken_and_released(&*store).await; // loads the scripts
    let before = requests();
    for _ in 0..LOCKS {
        taken_and_released(&*store).await;
    }
    let each = (requests() - before) as f64 / LOCKS as f64;
    assert!((2.0..2.1).contains(&each), "{each} requests for one lock");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f1_a_fence_has_the_time_of_the_server_and_the_tag_of_the_claim() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    let claim = claim("x", TTL);
    let before = wall_unix_ms(&BootClock);
    let fence = granted(&*store, &claim).await;
    let issued = issued_at(fence).expect("a fence from a clock");
    assert!((before * 1000 - TICK_US..=wall_unix_ms(&BootClock) * 1000 + 1000).contains(&issued), "{issued} {before}");
    assert_eq!(tag_of(fence), Tag::of(claim.owner()).get(), "two masters can issue one tick, and not one fence");
    assert_eq!(granted(&*store, &claim).await, fence, "a repeated claim has the same answer");
    let holder = &store.inspect(None).await.unwrap()[0].holders[0];
    assert_eq!(holder.fence, Some(fence), "the server has recorded the fence of the grant");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f1_fences_rise_after_the_server_lost_everything() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    let mut last = taken_and_released(&*store).await;
    for _ in 0..20 {
        server.cli(&["FLUSHALL"]);
        let fence = taken_and_released(&*store).await;
        assert!(fence > last, "{fence} after {last}");
        last = fence;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f1_a_clock_that_is_set_back_sets_no_fence_back() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    let first = taken_and_released(&*store).await;
    // Simulates a fence that was issued before the clock was set back by an hour.
    let ahead = tick_of(first) + 3_600_000_000 / TICK_US;
    server.cli(&["SET", KEY, &format!("{ahead:014} 000007")]);
    let next = taken_and_released(&*store).await;
    assert_eq!(tick_of(next), ahead + 1);
    let left: u64 = server.cli(&["PTTL", KEY]).parse().unwrap();
    assert!(left > 2 * 3_600_000, "it is kept until the clock has passed it: {left} ms");
    assert_eq!(tick_of(taken_and_released(&*store).await), ahead + 2);
}

/// A client without the option hands the lock over without a fence. The waiter gets one when
/// it confirms that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f2_clients_with_and_without_fences_share_a_lock() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    let plain = client(&server).await;
    let mut last = taken_and_released(&*store).await;

    for _ in 0..3 {
        let holder = take(&plain, "x", TTL).await;
        let waiter = claim("x", TTL);
        let second = claim("x", TTL);
        let claimed = store.claim(&waiter, Patience::Queue).await.unwrap();
        assert!(matches!(claimed, Claimed::Queued(_)), "{claimed:?}");
        let behind = queue(&plain, &second).await;
        assert_eq!(release(&plain, &holder).await, Release::Released);

        let grant = within(SOON, "the turn", store.turn(&waiter)).await.unwrap();
        let fence = grant.fence.expect("a fence with a grant that was handed over");
        assert!(fence > last, "{fence} after {last}");
        last = fence;
        assert_eq!(plain.inspect(Some(&name("x"))).await.unwrap()[0].holders[0].fence, Some(fence));
        assert_eq!(store.release(&waiter.holding).await.unwrap(), Release::Released);
        let without = within(SOON, "the turn", behind).await.unwrap().unwrap();
        assert_eq!(without.fence, None);
        assert_eq!(release(&plain, &second).await, Release::Released);
    }
}

/// Only the last fence stays, and not for ever.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f4_what_outlives_the_lock_expires() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    taken_and_released(&*store).await;
    assert_eq!(server.cli(&["KEYS", "*"]), KEY);
    let left: u64 = server.cli(&["PTTL", KEY]).parse().unwrap();
    assert!((7_100_000..=7_200_000).contains(&left), "{left} ms");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f4_the_error_names_the_damaged_key() {
    let server = RedisServer::start();
    let store = fenced(&server).await;
    for damaged in ["damaged", "99999999999999 000005"] {
        server.cli(&["SET", KEY, damaged]);
        let error = store.claim(&claim("x", TTL), Patience::Once).await.expect_err("no fence can follow this");
        assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
        assert!(error.to_string().contains(KEY), "{error}");
    }
}

/// That includes the server whose clock is far ahead.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn f1_fences_of_a_majority_rise_and_all_servers_learn_them() {
    let clock = Arc::new(WallClock::new().unwrap());
    clock.stand_apart(3 * 3_600).unwrap();
    let servers = [RedisServer::start(), RedisServer::start(), RedisServer::start_on(&clock)];
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("redlock://{}?{}", hosts.join(","), redlock::HEALTHY);
    let open = async || redlock::open(&format!("{url}&fence=clock")).await.unwrap();
    let a = open().await;
    let b = open().await;
    let mut last = taken_and_released(&*a).await;
    for round in 0..20 {
        let fence = taken_and_released(if round % 2 == 0 { &*b } else { &*a }).await;
        assert!(fence > last, "{fence} after {last}");
        last = fence;
    }
    let text = format!("{:014} {:06}", tick_of(last), tag_of(last));
    eventually(SOON, "every server knows it", || servers.iter().all(|server| server.cli(&["GET", KEY]) == text)).await;

    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    let fence = granted(&*a, &holder).await;
    assert_matches!(b.claim(&waiter, Patience::Queue).await.unwrap(), Claimed::Queued(_));
    assert_eq!(b.inspect(None).await.unwrap()[0].holders[0].fence, Some(fence), "listings show it");
    assert!(
        matches!(b.force(&name("x"), Some(last)).await.unwrap(), Forced::OtherFence(Some(other)) if other == fence)
    );
    assert_eq!(a.release(&holder.holding).await.unwrap(), Release::Released);
    let next = within(SOON, "the turn", b.turn(&waiter)).await.unwrap().fence.expect("a fence with a grant by votes");
    assert!(next > fence, "{next} after {fence}");
}
