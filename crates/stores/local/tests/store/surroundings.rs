//! A kernel that has no watches left, a full disk, and a directory that turns read-only.

use std::{fs, path::Path, process::Command, time::Duration};

use fencepost_core::{
    claim::{Claimed, LossReason, Patience, Release},
    clock::{self, BootClock},
    error::{Applied, ErrorKind},
    store::LossReporter,
};

use super::{
    Scene, claim,
    elsewhere::{in_namespaces, task},
    entries, fence, granted, open, queued, refused, within,
};

/// Both of the kernel's limits: no inotify instance at all, and an instance without a watch.
#[tokio::test]
#[ignore = "needs user namespaces"]
async fn l4_w1_holders_are_notified_and_waiters_woken_where_there_are_no_file_events() {
    if let Some((_, directory)) = task() {
        return without_file_events(&directory).await;
    }
    for limit in ["max_inotify_instances", "max_inotify_watches"] {
        let scene = Scene::new();
        in_namespaces(
            "surroundings::l4_w1_holders_are_notified_and_waiters_woken_where_there_are_no_file_events",
            limit,
            &format!("echo 0 >/proc/sys/user/{limit}"),
            scene.directory.path(),
        );
    }
}

/// The watch of the directory uses up the only watch.
#[tokio::test]
#[ignore = "needs user namespaces"]
async fn l4_a_reader_is_notified_although_no_watch_is_left_for_its_seat() {
    const TEST: &str = "surroundings::l4_a_reader_is_notified_although_no_watch_is_left_for_its_seat";
    let Some((_, directory)) = task() else {
        return in_namespaces(
            TEST,
            "read",
            "echo 1 >/proc/sys/user/max_inotify_watches",
            Scene::new().directory.path(),
        );
    };
    let store = open(&directory).unwrap();
    let held = crate::shared::reader();
    let (reporter, mut losses) = LossReporter::channel();
    store.report_losses(reporter);
    granted(&store, &held).await;
    clock::sleep(&BootClock, Duration::from_millis(300)).await;
    _ = open(&directory).unwrap().release(&held.holding).await.unwrap();
    assert_eq!(within(losses.recv()).await, Some((*held.owner(), LossReason::Deleted)));
}

async fn without_file_events(directory: &Path) {
    let instance = rustix::fs::inotify::init(rustix::fs::inotify::CreateFlags::CLOEXEC);
    let watch = instance.and_then(|i| rustix::fs::inotify::add_watch(i, "/", rustix::fs::inotify::WatchFlags::ATTRIB));
    watch.expect_err("there are file events here, so that this would show nothing");
    let store = open(directory).unwrap();
    let other = open(directory).unwrap();
    let (reporter, mut losses) = LossReporter::channel();
    store.report_losses(reporter);

    let held = claim("x");
    let grant = granted(&store, &held).await;
    let waiters = [queued(&other, "x").await, queued(&other, "x").await];
    // Waits until the check of all files, which follows the start of a watch, is over.
    clock::sleep(&BootClock, Duration::from_millis(300)).await;
    other.force(held.name(), grant.fence).await.unwrap();
    assert_eq!(within(losses.recv()).await, Some((*held.owner(), LossReason::Deleted)));

    // The break wakes the first waiter, and its release wakes the second.
    let turns = waiters.map(|waiter| {
        let other = other.clone();
        tokio::spawn(async move {
            other.turn(&waiter).await.unwrap();
            other.release(&waiter.holding).await.unwrap()
        })
    });

    for turn in turns {
        assert_eq!(within(turn).await.unwrap(), Release::Released);
    }
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn c4_a_full_disk_refuses_new_locks_and_keeps_the_old_ones() {
    if let Some((_, directory)) = task() {
        return on_a_small_disk(&directory).await;
    }
    let scene = Scene::new();
    in_namespaces(
        "surroundings::c4_a_full_disk_refuses_new_locks_and_keeps_the_old_ones",
        "fill",
        "mount -t tmpfs -o size=256k none \"$1\"",
        scene.directory.path(),
    );
}

async fn on_a_small_disk(directory: &Path) {
    let store = open(directory).unwrap();
    let other = open(directory).unwrap();
    let last = fence(&store, "old").await;
    let held = claim("held");
    granted(&store, &held).await;

    let error = loop {
        match store.claim(&claim(&format!("new-{}", entries(directory).len())), Patience::Once).await {
            Ok(Claimed::Granted(_)) => fs::write(directory.join(entries(directory).len().to_string()), [1; 4096]).ok(),
            Ok(other) => panic!("{other:?}"),
            Err(error) => break error,
        };
    };
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert!(error.to_string().contains("free space on the disk"), "{error}");
    // Locks whose files already exist keep working.
    assert!(fence(&other, "old").await > last);
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);

    let held = claim("held");
    granted(&store, &held).await;
    // A ticket needs disk space, and a failed one leaves nothing behind.
    let error = other.claim(&claim("held"), Patience::Queue).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
    assert_eq!(store.inspect(None).await.unwrap().iter().map(|state| state.waiters.len()).sum::<usize>(), 0);
    // A reader's seat needs disk space too. After the failed downgrade, the writer is still listed as the holder.
    store.downgrade(&held).await.unwrap_err();
    assert_eq!(other.inspect(Some(held.name())).await.unwrap()[0].holders.len(), 1);

    // With free space, queues and new locks work again.
    for entry in entries(directory).iter().filter(|entry| entry.parse::<u32>().is_ok()) {
        fs::remove_file(directory.join(entry)).unwrap();
    }
    let waiter = queued(&other, "held").await;
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
    within(other.turn(&waiter)).await.unwrap();
    fence(&store, "refused").await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn c4_a_directory_that_turns_read_only_is_named_at_once() {
    if let Some((_, directory)) = task() {
        return on_a_disk_that_turns_read_only(&directory).await;
    }
    let scene = Scene::new();
    in_namespaces(
        "surroundings::c4_a_directory_that_turns_read_only_is_named_at_once",
        "remount",
        "mount -t tmpfs none \"$1\"",
        scene.directory.path(),
    );
}

async fn on_a_disk_that_turns_read_only(directory: &Path) {
    // Without the source, `mount` repeats the old options. They name a user that this namespace does not know.
    let remount = |how| Command::new("mount").args(["-o", how, "none"]).arg(directory).status().unwrap().success();
    let store = open(directory).unwrap();
    let last = fence(&open(directory).unwrap(), "x").await;
    assert!(remount("remount,ro"));
    for name in ["x", "new"] {
        let error = refused(&store, name).await;
        assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
        assert!(error.to_string().contains("mount it with `rw`"), "{error}");
    }
    let newcomer = open(directory).unwrap();
    assert_eq!(refused(&newcomer, "x").await.kind(), ErrorKind::PermissionDenied);
    assert_eq!(newcomer.inspect(None).await.unwrap(), [], "looking needs no permission to write");
    assert!(remount("remount,rw"));
    assert!(fence(&store, "x").await > last);
}

#[tokio::test]
async fn c4_a_dangling_link_in_the_place_of_a_queue_is_refused() {
    let scene = Scene::new();
    let store = super::open(scene.directory.path()).unwrap();
    granted(&store, &claim("x")).await;
    std::os::unix::fs::symlink("nowhere", scene.directory.path().join("fencepost/x.queue")).unwrap();
    let error = store.claim(&claim("x"), Patience::Queue).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
}
