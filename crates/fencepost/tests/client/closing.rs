//! A client that closes lets running work finish, and never frees a lock under it.

use std::{future::pending, time::Duration};

use fencepost::{Correctness, Error, ErrorKind, Locks, claim::LossReason, clock::ManualClock};
use tokio::{sync::oneshot, task::JoinHandle};

use crate::{faults::settle, open_on};

const SECOND: Duration = Duration::from_secs(1);

async fn pass(clock: &ManualClock, seconds: u32) {
    for _ in 0..seconds {
        settle().await;
        clock.advance(SECOND);
    }
    settle().await;
}

async fn is_held(observer: &Locks<Correctness>) -> bool {
    observer.store().inspect(None).await.unwrap().iter().any(|lock| !lock.holders.is_empty())
}

fn close(locks: &Locks<Correctness>) -> JoinHandle<()> {
    let locks = locks.clone();
    tokio::spawn(async move { locks.close().await })
}

#[tokio::test]
async fn running_work_finishes_under_its_lock_and_new_work_is_refused() {
    let clock = ManualClock::new();
    let [locks, observer] = [open_on("closing-waits", &clock).await, open_on("closing-waits", &clock).await];
    let (finish, finished) = oneshot::channel::<()>();
    let work = locks.lock("a").ttl(6 * SECOND).run(async |_| {
        finished.await.unwrap();
        locks.cell::<u32>("progress")?.read().await
    });
    let closing = async {
        settle().await;
        locks.close().await; // in the same task as the work
    };
    let meanwhile = async {
        pass(&clock, 9).await;
        assert!(is_held(&observer).await, "it is renewed beyond its TTL");
        assert_eq!(locks.lock("b").await.unwrap_err().kind(), ErrorKind::Closed);
        finish.send(()).unwrap();
    };
    assert_eq!(tokio::join!(work, closing, meanwhile).0.unwrap(), None);
    assert!(!is_held(&observer).await);
}

#[tokio::test]
async fn work_that_takes_too_long_keeps_its_lock_until_it_ends_or_the_lease_expires() {
    for (store, ends) in [("memory", true), ("memory", false), ("file", true)] {
        let (clock, directory) = (ManualClock::new(), tempfile::tempdir().unwrap());
        let url = format!("{store}:{}", directory.path().display());
        let open = async || Locks::builder(&url).clock(std::sync::Arc::new(clock.clone())).open().await.unwrap();
        let [locks, observer] = [open().await.fenced().unwrap(), open().await.fenced().unwrap()];
        let lease = locks.lock("a").await.unwrap();
        let closing = close(&locks);
        pass(&clock, 9).await;
        lease.check().unwrap();
        pass(&clock, 3).await;
        closing.await.unwrap();
        assert_eq!(lease.check().unwrap_err().kind(), ErrorKind::Lost(LossReason::Closed));
        assert!(is_held(&observer).await, "{store}");

        match ends {
            true => drop(lease),
            false => pass(&clock, 30).await,
        }
        drop(tokio::time::timeout(20 * SECOND, observer.lock("a")).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn work_that_checks_a_watcher_in_another_thread_keeps_the_callers_lease() {
    let clock = ManualClock::new();
    let [locks, observer] = [open_on("closing-watcher", &clock).await, open_on("closing-watcher", &clock).await];
    let lease = locks.lock("a").await.unwrap();
    let watcher = lease.watcher();
    std::thread::spawn(move || watcher.check().unwrap()).join().unwrap();
    let meanwhile = async {
        pass(&clock, 1).await;
        assert!(is_held(&observer).await);
        drop(lease);
    };
    tokio::join!(locks.close(), meanwhile);
    assert!(!is_held(&observer).await);
}

#[tokio::test]
async fn the_callers_own_lease_and_a_leader_do_not_delay_it() {
    let clock = ManualClock::new();
    let [locks, observer] = [open_on("closing-own", &clock).await, open_on("closing-own", &clock).await];
    let campaign = locks.election("leader").unwrap().campaign("here");
    let leader = tokio::spawn(campaign.run(async |_| pending::<Result<(), Error>>().await));
    let _own = locks.lock("own").await.unwrap();
    let passed_on = tokio::spawn(locks.lock("passed-on").into_future()).await.unwrap().unwrap();
    passed_on.check().unwrap();
    settle().await;
    tokio::time::timeout(20 * SECOND, locks.close()).await.expect("the client's clock stands still");
    assert_eq!(leader.await.unwrap().unwrap_err().kind(), ErrorKind::Lost(LossReason::Closed));
    assert!(!is_held(&observer).await);
}
