//! Clients that move from one store to another, in four steps.

use std::{assert_matches, net::SocketAddr, sync::Arc, time::Duration};

use fencepost::{
    Acquired, Busy, Correctness, Error, ErrorKind, LockName, Locks, Ttl,
    capabilities::Capabilities,
    claim::{Claim, Claimant, Forced, Holding, Patience, Release},
    clock::{BootClock, ManualClock, sleep},
    error::Applied,
    lock::Owner,
    store::{Store, layer::StoreLayer},
};
use fencepost_servers::{Condition, Network, RedisServer};

use crate::{held, open};

/// The URLs of the four steps, between two spaces of this name.
fn steps(name: &str) -> [String; 4] {
    let old = format!("memory:{name}-old");
    let new = format!("memory:{name}-new");
    [old.clone(), format!("{old}?moving_to={new}"), format!("{new}?moving_from={old}"), new]
}

async fn at(url: &str) -> Locks<Correctness> {
    Locks::open(url).await.unwrap().fenced().unwrap()
}

#[tokio::test]
#[ignore = "timed"]
async fn clients_of_neighbouring_steps_exclude_each_other() {
    let urls = steps("neighbours");
    for (one, other) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 2), (3, 3)] {
        let holder = at(&urls[one]).await;
        let waiter = at(&urls[other]).await;
        let mut lease = held(holder.lock("x").attempt().await.unwrap());
        let attempt = waiter.lock("x").wait(Duration::ZERO).attempt().await.unwrap();
        assert!(matches!(attempt, Busy(_)), "steps {one} and {other}: {attempt:?}");
        let waiting = tokio::spawn(waiter.lock("x").attempt());
        sleep(&BootClock, Duration::from_millis(20)).await;
        assert!(!waiting.is_finished(), "steps {one} and {other}");
        assert_eq!(lease.release().await.unwrap(), Release::Released);
        let mut next = held(waiting.await.unwrap().unwrap());
        assert!(next.fence() > lease.fence(), "steps {one} and {other}: {} after {}", next.fence(), lease.fence());
        assert_eq!(next.release().await.unwrap(), Release::Released);
        assert!(holder.store().inspect(None).await.unwrap().is_empty(), "nothing is left");
    }
}

#[tokio::test]
#[ignore = "timed"]
async fn clients_of_two_steps_do_not_wait_for_each_other() {
    let urls = steps("circle");
    for _ in 0..20 {
        let mut holder = held(at(&urls[1]).await.lock("x").attempt().await.unwrap());
        let waiters = [at(&urls[1]).await, at(&urls[2]).await];
        let waiting =
            waiters.map(|locks| tokio::spawn(async move { drop(held(locks.lock("x").attempt().await.unwrap())) }));
        sleep(&BootClock, Duration::from_millis(5)).await;
        _ = holder.release().await.unwrap();
        for waiter in waiting {
            tokio::time::timeout(Duration::from_secs(5), waiter).await.expect("each gets its turn").unwrap();
        }
    }
}

#[tokio::test]
async fn f1_fences_rise_through_all_steps_and_for_locks_that_nobody_took_meanwhile() {
    let urls = steps("fences");
    let old = at(&urls[0]).await;
    let mut last = None;
    let mut seldom = None;
    for _ in 0..50 {
        seldom = Some(held(old.lock("seldom").attempt().await.unwrap()).fence());
    }

    // Step 2 goes on after the first client of step 3. The rest is the order of the steps.
    for step in [0, 1, 0, 1, 2, 1, 2, 1, 3, 2, 3] {
        let fence = Some(held(at(&urls[step]).await.lock("often").attempt().await.unwrap()).fence());
        assert!(fence > last, "step {step}: {fence:?} after {last:?}");
        last = fence;
    }
    assert!(Some(held(at(&urls[3]).await.lock("seldom").attempt().await.unwrap()).fence()) > seldom);

    // And back again.
    let back = steps("fences").map(|url| url.replace("-old", "-x").replace("-new", "-old").replace("-x", "-new"));
    for step in [0, 1, 0, 1, 2, 1, 3] {
        let fence = Some(held(at(&back[step]).await.lock("often").attempt().await.unwrap()).fence());
        assert!(fence > last, "back, step {step}: {fence:?} after {last:?}");
        last = fence;
    }
}

#[tokio::test]
async fn f1_each_client_of_step_3_renews_the_mark_also_after_a_listing() {
    let urls = steps("mark");
    let clock = ManualClock::new();
    let days = |days: u64| Duration::from_secs(days * 86_400);
    let fence_in = async |step: usize| {
        let locks = Locks::builder(&urls[step]).clock(Arc::new(clock.clone())).open().await.unwrap().fenced().unwrap();
        locks.store().inspect(None).await.unwrap();
        let mut lease = held(locks.lock("x").attempt().await.unwrap());
        _ = lease.release().await.unwrap();
        lease.fence()
    };
    fence_in(2).await;
    clock.advance(days(20));
    let last = fence_in(2).await;
    clock.advance(days(20));
    assert!(fence_in(1).await > last);
}

#[tokio::test]
async fn f3_readers_have_the_fence_of_the_last_writer() {
    for (step, url) in steps("readers").iter().enumerate() {
        let locks = at(url).await;
        let writer = held(locks.lock("x").attempt().await.unwrap()).fence();
        let Acquired(reader) = locks.read_write("x").read().attempt().await.unwrap() else { panic!("it is free") };
        assert_eq!(reader.fence(), Some(writer), "step {step}");
        drop(reader);
        locks.close().await;
    }
}

#[tokio::test]
#[ignore = "timed"]
async fn l4_a_lock_that_is_lost_in_one_store_is_lost() {
    let urls = steps("loss");
    for (url, breaks_in) in [(&urls[1], &urls[0]), (&urls[1], &urls[3]), (&urls[2], &urls[0]), (&urls[2], &urls[3])] {
        let lease = held(at(url).await.lock("x").attempt().await.unwrap());
        let name = LockName::new("x").unwrap();
        assert_matches!(at(breaks_in).await.store().force(&name, None).await.unwrap(), Forced::Broken(_));
        tokio::time::timeout(Duration::from_secs(5), lease.lost()).await.expect("the holder hears of the loss");
        drop(lease); // the lock comes free in the other store
        let next = at(url).await.lock("x").wait(Duration::from_secs(5)).attempt().await.unwrap();
        drop(held(next));
    }
}

/// A layer with texts of its own.
#[derive(Debug)]
struct Renamed(Arc<dyn Store>, Capabilities);

impl StoreLayer for Renamed {
    fn inner(&self) -> &dyn Store {
        &*self.0
    }

    fn capabilities(&self) -> &Capabilities {
        &self.1
    }
}

fn renamed(store: Arc<dyn Store>) -> Renamed {
    let capabilities = Capabilities { store: "ours", scope: "anywhere", ..store.capabilities().clone() };
    Renamed(store, capabilities)
}

#[tokio::test]
async fn l3_the_other_store_keeps_a_lost_lock_until_the_work_has_ended() {
    for ending in ["release", "close", "deadline"] {
        let urls = steps(&format!("kept-until-{ending}"));
        let clock = ManualClock::new();
        let [neighbour, new] = [at(&urls[0]).await, at(&urls[3]).await];
        let builder = Locks::builder(&urls[1]).clock(Arc::new(clock.clone())).layer(renamed);
        let locks = builder.open().await.unwrap().fenced().unwrap();
        let mut lease = held(locks.lock("x").attempt().await.unwrap());
        new.store().force(lease.name(), None).await.unwrap();
        lease.lost().await;

        let attempt = neighbour.lock("x").wait(Duration::from_millis(100)).attempt().await.unwrap();
        assert!(matches!(attempt, Busy(_)), "{attempt:?}");
        match ending {
            "release" => assert_eq!(lease.release().await.unwrap(), Release::AlreadyExpired),
            "close" => locks.close().await,
            _ => clock.advance(Ttl::DEFAULT.get()),
        }
        drop(held(neighbour.lock("x").wait(Duration::from_secs(5)).attempt().await.unwrap()));
    }
}

#[tokio::test]
#[ignore = "timed"]
async fn a_waiter_keeps_its_turn_in_the_old_store_for_longer_than_its_ttl() {
    let urls = steps("turn");
    let ttl = Duration::from_millis(300);
    let mut holder = held(at(&urls[3]).await.lock("x").attempt().await.unwrap());
    let waiting = tokio::spawn(at(&urls[2]).await.lock("x").ttl(ttl).attempt());
    sleep(&BootClock, ttl * 3).await;
    let old = at(&urls[0]).await.store().inspect(None).await.unwrap();
    assert_eq!(old.len(), 1, "{old:?}");
    let both = at(&urls[2]).await.store().inspect(None).await.unwrap();
    assert_eq!((both[0].holders.len(), both[0].waiters.len()), (1, 1), "{both:?}");
    _ = holder.release().await.unwrap();
    let lease = held(waiting.await.unwrap().unwrap());
    assert!(lease.remaining().unwrap() > Duration::ZERO);
}

#[tokio::test]
async fn a_lock_is_listed_and_broken_as_one() {
    let urls = steps("broken");
    let name = LockName::new("x").unwrap();

    for url in [&urls[1], &urls[2]] {
        let lease = held(at(url).await.lock("x").attempt().await.unwrap());
        let other = at(url).await;
        let listed = other.store().inspect(None).await.unwrap();
        assert_eq!((listed.len(), listed[0].holders.len()), (1, 1), "{listed:?}");
        assert_eq!(listed[0].holders[0].fence, Some(lease.fence()));
        let refused = other.store().force(&name, Some(fencepost::Fence::new(999).unwrap())).await.unwrap();
        assert_eq!(refused, Forced::OtherFence(Some(lease.fence())));
        let broken = other.store().force(&name, Some(lease.fence())).await.unwrap();
        assert!(matches!(broken, Forced::Broken(_)), "{broken:?}");

        // At once in both, also if the holder is dead.
        let next = held(other.lock("x").wait(Duration::ZERO).attempt().await.unwrap());
        let broken = other.store().force(&name, None).await.unwrap();
        assert!(matches!(&broken, Forced::Broken(Some(holder)) if holder.fence == Some(next.fence())), "{broken:?}");
        drop(lease);
        other.close().await;
    }
}

#[tokio::test]
async fn what_two_stores_cannot_do_together_is_refused() {
    let urls = steps("refused");
    let locks = at(&urls[1]).await;
    let refused = |error: Error| {
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("two stores") || error.to_string().contains("pair"), "{error}");
    };
    refused(locks.semaphore("s", 3).permits(1).attempt().await.unwrap_err());
    refused(locks.election("e").unwrap_err());
    let Acquired(several) = locks.several(["a", "b"]).attempt().await.unwrap() else { panic!("they are free") };
    assert_eq!(several.leases().len(), 2, "one after the other");

    for same in [
        "memory:one?moving_to=memory:one",
        "file:/one?moving_to=file:/one/",
        "redlock://a,b,c?moving_to=redlock://a,b,c,d,e",
        "redis://a?moving_to=redlock://a,b,c",
        "redis://a:6379/0?moving_to=redlock://a,b,c",
        "redis://a?db=1&moving_to=redlock://a,b,c/1",
    ] {
        let error = Locks::open(same).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
    drop(open("refused-old").await);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn c2_a_release_that_reaches_one_store_is_applied_in_part() {
    let old = fencepost_servers::RedisServer::start();
    let locks = Locks::open(&format!("{}?moving_to=memory:half", old.url())).await.unwrap().for_efficiency();
    let lease = locks.lock("x").attempt().await.unwrap().acquired().unwrap();
    old.kill();
    locks.store().inspect(None).await.unwrap_err(); // from now on, the client sends nothing there
    let holding = Holding::exclusive(lease.name().clone(), *lease.owner());
    assert_eq!(locks.store().release(&holding).await.unwrap_err().applied(), Applied::Unknown);
}

#[tokio::test]
#[ignore = "timed"]
async fn a_waiter_that_loses_the_old_lock_gives_up_its_place_in_the_new_store() {
    let directory = tempfile::tempdir().unwrap();
    let old = "memory:losing-old";
    let new = format!("file:{}", directory.path().display());
    let both = at(&format!("{new}?moving_from={old}")).await;
    let moved = at(&new).await;
    let mut holder = held(moved.lock("x").attempt().await.unwrap());
    let waits = || {
        let request = both.lock("x").ttl(Duration::from_millis(900));
        tokio::spawn(async move { drop(held(request.attempt().await.unwrap())) })
    };
    let waiters = [waits(), waits()];
    while moved.store().inspect(None).await.unwrap()[0].waiters.is_empty() {
        sleep(&BootClock, Duration::from_millis(5)).await;
    }

    at(old).await.store().force(&LockName::new("x").unwrap(), None).await.unwrap();
    sleep(&BootClock, Duration::from_millis(500)).await; // until the first one has tried to renew
    _ = holder.release().await.unwrap();
    for waiter in waiters {
        tokio::time::timeout(Duration::from_secs(10), waiter).await.expect("each gets its turn").unwrap();
    }
}

/// The waiter gets the lock in the new store, and then cannot leave its mark in the old one.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_waiter_that_is_cut_off_from_the_old_store_keeps_no_lock_in_the_new_one() {
    let redis = RedisServer::start();
    let directory = tempfile::tempdir().unwrap();
    let network = Network::before(redis.address()).await.unwrap();
    let new = format!("file:{}", directory.path().display());
    let waits = |old: SocketAddr| {
        let url = format!("{new}?moving_from=redis://{old}?fence=clock");
        tokio::spawn(async move {
            drop(held(at(&url).await.lock("x").ttl(Duration::from_secs(2)).attempt().await.unwrap()))
        })
    };

    let moved = at(&new).await;
    let mut holder = held(moved.lock("x").attempt().await.unwrap());
    let cut_off = waits(network.address);
    while moved.store().inspect(None).await.unwrap()[0].waiters.is_empty() {
        sleep(&BootClock, Duration::from_millis(5)).await;
    }

    let next = waits(redis.address());
    sleep(&BootClock, Duration::from_millis(100)).await; // until the first one waits for nothing but the new store
    network.set(Condition::Cut);
    _ = holder.release().await.unwrap();
    tokio::time::timeout(Duration::from_secs(10), next).await.expect("the next one gets both locks").unwrap();
    network.set(Condition::Fair);
    tokio::time::timeout(Duration::from_secs(10), cut_off).await.expect("each gets its turn").unwrap();
}

#[tokio::test]
async fn breaking_a_lock_ends_the_readers_of_both_steps() {
    let urls = steps("broken-readers");
    let mut readers = Vec::new();
    for url in &urls[..2] {
        readers.push(at(url).await.read_write("x").read().attempt().await.unwrap());
    }
    let both = at(&urls[1]).await;
    let broken = both.store().force(&LockName::new("x").unwrap(), None).await.unwrap();
    assert!(matches!(broken, Forced::Broken(_)), "{broken:?}");
    assert_eq!(both.store().inspect(None).await.unwrap(), []);
}

/// The client has the lock in the old store meanwhile, and must not take its own earlier try for another holder.
#[tokio::test]
#[ignore = "needs Redis"]
async fn c2_a_silent_new_store_is_not_a_busy_lock() {
    let redis = RedisServer::start();
    let url = format!("memory:silent-new?moving_to={}?timeout=200ms", redis.url());
    let locks = Locks::open(&url).await.unwrap().for_efficiency();
    redis.freeze();
    let attempt = locks.lock("x").wait(Duration::from_secs(2)).attempt().await;
    assert_eq!(attempt.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_grant_that_the_next_step_can_pass_is_not_listed_with_its_owner_token() {
    let urls = steps("passed");
    let name = LockName::new("x").unwrap();

    for (moving, neighbour) in [(1, 0), (2, 3)] {
        let moving = at(&urls[moving]).await;
        let neighbour = at(&urls[neighbour]).await;
        // Without a lease, whose watchdog would release the other half.
        let owner = Owner::random().unwrap();
        let holding = Holding::exclusive(name.clone(), owner);
        let claim = Claim { holding, ttl: Ttl::DEFAULT, claimant: Claimant::here().into() };
        moving.store().claim(&claim, Patience::Once).await.unwrap();

        let is_listed = async || {
            let states = moving.store().inspect(Some(&name)).await.unwrap();
            states[0].holders.iter().any(|holder| holder.owner == Some(owner))
        };
        assert!(is_listed().await);
        neighbour.store().force(&name, None).await.unwrap();
        assert!(!is_listed().await);
        _ = moving.store().release(&claim.holding).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn f1_fences_rise_over_a_move_from_redlock() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
    let old = format!("redlock://{hosts}?fence=clock&restart_guard=0&node_timeout=5s");
    let mut fences = Vec::new();
    for url in [old.clone(), format!("{old}&moving_to=memory:after-redlock"), "memory:after-redlock".to_owned()] {
        let locks = Locks::open(&url).await.unwrap().for_efficiency();
        let mut lease = locks.lock("x").attempt().await.unwrap().acquired().unwrap();
        fences.push(lease.issued_fence());
        _ = lease.release().await.unwrap();
    }
    assert!(fences[0].is_some() && fences[2] > fences[0], "{fences:?}");
}

#[tokio::test]
async fn o3_a_release_counts_though_the_holder_was_quicker_in_the_other_store() {
    let urls = steps("quicker");
    for (moving, other) in [(1, 3), (2, 0)] {
        let moving = at(&urls[moving]).await;
        let other = at(&urls[other]).await;
        let holding = Holding::exclusive(LockName::new("x").unwrap(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::DEFAULT, claimant: Claimant::here().into() };
        moving.store().claim(&claim, Patience::Once).await.unwrap();
        _ = other.store().release(&claim.holding).await.unwrap();
        assert_eq!(moving.store().release(&claim.holding).await.unwrap(), Release::Released);
    }
}
