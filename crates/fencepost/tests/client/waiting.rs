//! The answer to a waiter at the end of its wait timeout.

use std::time::Duration;

use fencepost::{Attempt, clock::ManualClock};

use crate::{faults::settle, held, open_on};

const WAIT: Duration = Duration::from_secs(8);

/// An operator looks for the process that the message names.
#[tokio::test]
async fn a_waiter_learns_who_holds_the_lock_now_and_for_how_long_yet() {
    let clock = ManualClock::new();
    let ours = open_on("told-now", &clock).await;
    let theirs = open_on("told-now", &clock).await;
    let ask = |who: &str| theirs.lock("a").manual_renewal().ttl(Duration::from_secs(30)).label("who", who);
    let mut first = held(ask("first").attempt().await.unwrap());
    let second = tokio::spawn(ask("second").attempt());
    settle().await;

    let waiting = tokio::spawn(ours.lock("a").wait(WAIT).attempt());
    settle().await;
    clock.advance(Duration::from_secs(1));
    _ = first.release().await.unwrap();
    settle().await;
    let _second = held(second.await.unwrap().unwrap());
    for _ in 0..WAIT.as_secs() {
        clock.advance(Duration::from_secs(1));
        settle().await;
    }

    let Attempt::Busy(busy) = waiting.await.unwrap().unwrap() else { panic!("it is held") };
    let holder = busy.holder.unwrap();
    assert!(holder.claimant.own_labels().eq(&[("who".to_owned(), "second".to_owned())]));
    let left = holder.expires_in.unwrap();
    assert!(left <= Duration::from_secs(23) && left >= Duration::from_secs(20), "{left:?}");
    assert_eq!(busy.ahead, Some(0));
}

/// The tasks of one client look alike in a listing.
#[tokio::test]
async fn a_waiter_does_not_get_the_place_of_another_task_of_its_client() {
    let clock = ManualClock::new();
    let locks = open_on("told-place", &clock).await;
    let _holder = held(locks.lock("a").attempt().await.unwrap());
    let _first = tokio::spawn(locks.lock("a").attempt());
    settle().await;
    let second = tokio::spawn(locks.lock("a").wait(WAIT).attempt());
    while !second.is_finished() {
        settle().await;
        clock.advance(Duration::from_millis(100));
    }
    let Attempt::Busy(busy) = second.await.unwrap().unwrap() else { panic!("it is held") };
    assert_ne!(busy.ahead, Some(0));
}

#[tokio::test]
#[ignore = "timed"]
async fn busy_names_no_holder_that_has_left_the_lock_to_a_paused_waiter() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file:{}", directory.path().display());
    let locks = fencepost::Locks::open(&url).await.unwrap().fenced().unwrap();
    let mut holder = held(locks.lock("a").attempt().await.unwrap());
    let mut paused = Box::pin(locks.lock("a").attempt());
    tokio::time::timeout(Duration::from_millis(100), &mut paused).await.unwrap_err();
    let (last, _) = tokio::join!(locks.lock("a").wait(Duration::from_secs(1)).attempt(), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        holder.release().await
    });
    assert!(matches!(&last, Ok(fencepost::Attempt::Busy(busy)) if busy.holder.is_none()), "{last:?}");
}
