//! Waits whose event never comes, and waits that must not block other tasks.

use std::{assert_matches, fs, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claimed, Patience},
    clock::{self, BootClock, Clock},
    error::{Applied, ErrorKind},
};
use rustix::fs::{FlockOperation, Mode, OFlags, flock};

use super::{Scene, claim, fence, granted, queued, refused, within};

/// A check of a ticket locks it for a moment. Suppose two clients check a dead waiter's ticket at once, and the first
/// is killed before it removes the ticket. The second has then seen a live ticket, and no event corrects that.
#[tokio::test]
async fn w1_a_waiter_behind_another_gets_its_turn_without_an_event() {
    let scene = Scene::new();
    let store = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let first = queued(&store, "x").await;
    let second = queued(&store, "x").await;
    let ticket = scene.file("x.queue").join(format!("{:020}", 1));
    let dead = fs::read(&ticket).unwrap();
    _ = store.release(&first.holding).await.unwrap();
    fs::write(&ticket, dead).unwrap();

    // Closing a file that was opened for reading wakes no waiter.
    let looked_at = rustix::fs::open(&ticket, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).unwrap();
    flock(&looked_at, FlockOperation::NonBlockingLockExclusive).unwrap();
    let turn = tokio::spawn({
        let store = Arc::clone(&store);
        let second = second.clone();
        async move { store.turn(&second).await }
    });

    clock::sleep(&BootClock, Duration::from_millis(100)).await;
    drop(looked_at);
    _ = store.release(&held.holding).await.unwrap();
    within(turn).await.unwrap().unwrap();
}

/// A holder whose forked child still has the descriptor unlocks without an event.
#[tokio::test]
async fn w1_the_first_waiter_gets_its_turn_without_an_event() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "x").await;
    let silent = rustix::fs::open(scene.file("x.lock"), OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
    flock(&silent, FlockOperation::NonBlockingLockExclusive).unwrap();
    let waiter = queued(&store, "x").await;
    let turn = tokio::spawn({
        let store = Arc::clone(&store);
        let waiter = waiter.clone();
        async move { store.turn(&waiter).await }
    });
    clock::sleep(&BootClock, Duration::from_millis(100)).await;
    flock(&silent, FlockOperation::Unlock).unwrap();
    within(turn).await.unwrap().unwrap();
}

/// Both tasks run on one thread.
#[tokio::test]
async fn a_locked_range_file_blocks_no_other_task() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "x").await;
    let range_file = rustix::fs::open(scene.file(".floor"), OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
    flock(&range_file, FlockOperation::NonBlockingLockExclusive).unwrap();
    let new = claim("new");
    let (grant, ()) = tokio::join!(granted(&store, &new), async {
        clock::sleep(&BootClock, Duration::from_millis(50)).await;
        drop(range_file);
    });
    assert!(grant.fence.is_some());
}

#[tokio::test]
async fn c2_a_range_file_that_stays_locked_is_named() {
    let scene = Scene::new();
    let store = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let range_file = rustix::fs::open(scene.file(".floor"), OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
    flock(&range_file, FlockOperation::NonBlockingLockExclusive).unwrap();
    let before = BootClock.now();
    let error = within(refused(&store, "new")).await;
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("find the process that has the file open"), "{error}");
    assert!(BootClock.now().since(before) > Duration::from_secs(1), "others have it for an fsync");
    // A lock that already has a range does not need the range file.
    _ = store.release(&held.holding).await.unwrap();
    fence(&store, "x").await;
}

#[tokio::test]
async fn c2_an_error_of_a_waiter_does_not_hide_behind_its_place() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    granted(&store, &claim("x")).await;
    let waiter = queued(&other, "x").await;
    fs::remove_file(scene.file("x.lock")).unwrap();
    let range_file = rustix::fs::open(scene.file(".floor"), OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
    flock(&range_file, FlockOperation::NonBlockingLockExclusive).unwrap();
    within(other.turn(&waiter)).await.unwrap_err();
    within(other.claim(&waiter, fencepost_core::claim::Patience::Queue)).await.unwrap_err();
}

/// Clears the mark like a client that is killed before it checks the queue again.
#[tokio::test]
async fn w3_the_first_waiter_marks_the_lock_again() {
    let scene = Scene::new();
    let store = scene.store();
    granted(&store, &claim("x")).await;
    let length = || fs::metadata(scene.file("x.lock")).unwrap().len();
    let unmarked = length();
    let waiter = queued(&store, "x").await;
    let marked = length();
    assert_ne!(unmarked, marked);
    fs::OpenOptions::new().write(true).open(scene.file("x.lock")).unwrap().set_len(unmarked).unwrap();
    tokio::time::timeout(Duration::from_millis(100), store.turn(&waiter)).await.unwrap_err();
    assert_eq!(length(), marked);
}

/// The paused client takes the new ticket for a dead waiter's, and has it locked for the check.
#[tokio::test]
async fn a_client_that_is_paused_while_it_checks_a_new_ticket_blocks_nobody() {
    let scene = Scene::new();
    let store = scene.store();
    let waiter = claim("x");
    granted(&store, &claim("x")).await;
    fs::create_dir(scene.file("x.queue")).unwrap();
    let looked_at = fs::File::create(scene.file("x.queue").join(format!(".new-{}", waiter.owner()))).unwrap();
    flock(&looked_at, FlockOperation::NonBlockingLockExclusive).unwrap();
    assert_matches!(store.claim(&waiter, Patience::Queue).await, Ok(Claimed::Queued(_)));
}

#[tokio::test]
async fn o2_a_waiter_whose_ticket_was_removed_leaves_the_next_one_with_its_number() {
    let scene = Scene::new();
    let store = scene.store();
    granted(&store, &claim("x")).await;
    let first = queued(&store, "x").await;
    fs::remove_dir_all(scene.file("x.queue")).unwrap();
    queued(&store, "x").await;
    _ = store.release(&first.holding).await.unwrap();
    assert_eq!(store.inspect(None).await.unwrap()[0].waiters.len(), 1);
}
