//! Readers and permits: their seats, and who is notified when a seat ends.

use std::{assert_matches, fs};

use fencepost_core::claim::{Mode, Renewal, Want};

use super::*;

fn claim_as(name: &str, mode: Mode) -> Claim {
    let holding = Holding::one(Want { name: LockName::new(name).unwrap(), mode }, Owner::random().unwrap());
    Claim { holding, ..claim(name) }
}

pub(crate) fn reader() -> Claim {
    claim_as("x", Mode::Shared)
}

fn permits(count: u32, of: u32) -> Claim {
    claim_as("s", Mode::Permits { count, of })
}

async fn waits(store: &Arc<dyn Store>, claim: &Claim) {
    assert_matches!(store.claim(claim, Patience::Queue).await.unwrap(), Claimed::Queued(_));
}

async fn is_busy(store: &Arc<dyn Store>, claim: &Claim) -> bool {
    matches!(store.claim(claim, Patience::Once).await.unwrap(), Claimed::Busy(_))
}

/// As in `fencepost run`: the guardian has the descriptor, and the process that took the lock has ended.
#[tokio::test]
async fn a_copied_descriptor_keeps_the_seat_after_the_store_is_dropped() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    let held = reader();
    let two = permits(2, 3);
    granted(&store, &held).await;
    granted(&store, &two).await;
    let descriptors = [&held, &two].map(|claim| store.descriptor(&claim.holding).unwrap().unwrap());
    drop(store);
    let writer = claim("x");
    waits(&other, &writer).await;
    assert!(is_busy(&other, &permits(2, 3)).await);
    let waiter = permits(3, 3);
    waits(&other, &waiter).await;
    drop(descriptors);
    within(other.turn(&writer)).await.unwrap();
    assert_eq!(&*within(other.turn(&waiter)).await.unwrap().slots, [0, 1, 2]);
}

#[tokio::test]
async fn a_release_frees_the_seat_although_children_have_the_descriptor() {
    let scene = Scene::new();
    let store = scene.store();
    let held = reader();
    granted(&store, &held).await;
    let descriptor = store.descriptor(&held.holding).unwrap().unwrap();
    let mut child = Command::new("sleep").arg("60").stdin(Stdio::from(descriptor)).spawn().unwrap();
    let writer = claim("x");
    waits(&store, &writer).await;

    let turn = tokio::spawn({
        let store = Arc::clone(&store);
        let writer = writer.clone();
        async move { store.turn(&writer).await }
    });
    clock::sleep(&BootClock, Duration::from_millis(50)).await; // the writer watches by now
    _ = store.release(&held.holding).await.unwrap();
    within(turn).await.unwrap().unwrap();
    child.kill().ok();
    child.wait().unwrap();
}

/// Covers the removal of the lock's file, of the seat and of all seats, and a release by another client.
#[tokio::test]
async fn l4_a_holder_learns_at_once_that_its_seat_was_removed() {
    type Removal = fn(&Scene, &Claim);
    let removals: [Removal; 4] = [
        |scene, _| fs::remove_file(scene.file("x.lock")).unwrap(),
        |scene, held| fs::remove_file(scene.file("x.seats").join(held.owner().to_string())).unwrap(),
        |scene, _| fs::remove_dir_all(scene.file("x.seats")).unwrap(),
        |scene, held| {
            let store = scene.store();
            let holding = held.holding.clone();
            let released = std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                runtime.block_on(async { store.release(&holding).await.unwrap() })
            });
            assert_eq!(released.join().unwrap(), Release::Released);
        },
    ];

    for (number, removal) in removals.into_iter().enumerate() {
        let scene = Scene::new();
        let store = scene.store();
        let (reporter, mut losses) = LossReporter::channel();
        store.report_losses(reporter);

        let held = reader();
        let after = reader();
        granted(&store, &held).await;
        clock::sleep(&BootClock, Duration::from_millis(100)).await; // a hold that lasts is watched
        removal(&scene, &held);
        assert_eq!(within(losses.recv()).await, Some((*held.owner(), LossReason::Deleted)), "removal {number}");
        assert!(matches!(store.downgrade(&held).await.unwrap(), Renewal::Lost(_)), "removal {number}");
        granted(&store, &after).await;
        assert_ne!(store.release(&held.holding).await.unwrap(), Release::Released, "removal {number}");

        let writer = claim("x");
        assert!(is_busy(&store, &writer).await, "the other reader is still there");
        assert_eq!(store.release(&after.holding).await.unwrap(), Release::Released);
        granted(&store, &writer).await;
    }
}

/// The next client that looks removes the seat of a killed process.
#[tokio::test]
async fn a_seat_of_a_dead_owner_does_not_count() {
    let scene = Scene::new();
    let store = scene.store();
    granted(&store, &reader()).await; // dropping the store leaves the seat's file
    drop(store);
    let store = scene.store();
    fs::write(scene.file("x.seats").join("ab".repeat(20)), "{").unwrap();
    granted(&store, &claim("x")).await;
    assert_eq!(entries(&scene.file("x.seats")), Vec::<String>::new());
}

/// The next writer already waits, so it would get the lock in any gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_writer_gets_the_lock_during_a_downgrade() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let done = Arc::new(std::sync::atomic::AtomicBool::new(false));

    let tries = tokio::spawn({
        let done = Arc::clone(&done);
        async move {
            let mut tries = 0;
            while !done.load(std::sync::atomic::Ordering::Relaxed) {
                assert!(is_busy(&other, &claim("x")).await, "a writer beside a reader");
                tries += 1;
                tokio::task::yield_now().await;
            }
            tries
        }
    });

    clock::sleep(&BootClock, Duration::from_millis(20)).await;
    assert_matches!(store.downgrade(&held).await.unwrap(), Renewal::Renewed { .. });
    clock::sleep(&BootClock, Duration::from_millis(20)).await;
    done.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(tries.await.unwrap() > 1);
}

/// The seat's owner learns of the loss. Until it releases the lock, its seat still looks alive.
#[tokio::test]
async fn a_seat_at_a_removed_file_blocks_nobody() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    let held = permits(3, 3);
    let beside = permits(3, 3);
    let writer = claim_as("s", Mode::Exclusive);
    granted(&store, &held).await;
    fs::remove_file(scene.file("s.lock")).unwrap();
    assert_eq!(&*granted(&other, &beside).await.slots, [0, 1, 2]);
    _ = other.release(&beside.holding).await.unwrap();
    granted(&other, &writer).await;
}

/// All readers compete for the lock on the seats, and none of them may give up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_readers_at_once_are_all_admitted() {
    let scene = Scene::new();
    let stores = [scene.store(), scene.store()];
    let mut coming = tokio::task::JoinSet::new();
    for number in 0..300 {
        let store = Arc::clone(&stores[number % 2]);
        coming.spawn(async move { granted(&store, &reader()).await });
    }
    assert_eq!(within(coming.join_all()).await.len(), 300);
    assert_eq!(stores[0].inspect(None).await.unwrap()[0].holders.len(), 300);
}

/// A reader that has waited does not keep the lock's file open, so a file system like ext4 gives its inode to the next
/// file.
#[tokio::test]
async fn l4_a_reader_learns_that_the_file_of_its_lock_was_replaced() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    let writer = claim("x");
    let reader = reader();
    granted(&other, &writer).await;
    waits(&store, &reader).await;
    _ = other.release(&writer.holding).await.unwrap();
    within(store.turn(&reader)).await.unwrap();
    std::thread::sleep(Duration::from_millis(20)); // birth times have a coarse resolution
    fs::remove_file(scene.file("x.lock")).unwrap();
    granted(&other, &claim("x")).await;
    assert_eq!(store.release(&reader.holding).await.unwrap(), Release::HeldByOther);
}

/// A close of the lock's file wakes waiters, so the reader must not close it again and again.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn w1_a_reader_that_waits_does_not_wake_itself() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    let scene = Scene::new();
    let store = scene.store();
    let reader = reader();
    granted(&store, &claim("x")).await;
    waits(&store, &reader).await;
    let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&events, scene.file("x.lock"), WatchFlags::OPEN | WatchFlags::CLOSE_WRITE).unwrap();
    tokio::time::timeout(Duration::from_millis(300), store.turn(&reader)).await.unwrap_err();
    let count = rustix::io::read(&events, &mut [0; 4096]).unwrap() / 16;
    assert!(count <= 4, "it has opened or closed the file {count} times");
}

/// The first waiter does not take its turn, as if it were stopped.
#[tokio::test]
async fn w3_a_reader_behind_a_writer_that_gave_way_passes_nobody() {
    let scene = Scene::new();
    let store = scene.store();
    let holder = claim("x");
    let first = claim("x");
    let writer = claim("x");
    let last = reader();
    granted(&store, &holder).await;
    waits(&store, &first).await;
    _ = store.release(&holder.holding).await.unwrap();
    waits(&store, &writer).await;
    waits(&store, &last).await;
    let leaving = async {
        clock::sleep(&BootClock, Duration::from_millis(50)).await;
        _ = store.release(&writer.holding).await.unwrap();
    };
    let (turn, ()) = tokio::join!(tokio::time::timeout(Duration::from_millis(400), store.turn(&last)), leaving);
    assert!(turn.is_err(), "{turn:?}");
}

#[tokio::test]
async fn f1_raised_fences_hold_for_a_semaphore_that_is_in_use() {
    let scene = Scene::new();
    let store = scene.store();
    let held = permits(1, 2);
    let above = fencepost_core::fence::Fence::new(1 << 40).unwrap();
    granted(&store, &held).await;
    store.raise_fences(above).await.unwrap();
    assert!(granted(&store, &permits(1, 2)).await.fence > Some(above));
    assert_eq!(store.release(&held.holding).await.unwrap(), Release::Released);
}

#[tokio::test]
async fn f1_raised_fences_hold_for_a_lock_whose_range_is_below_the_range_file() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "a").await;
    let above = fence(&store, "b").await;
    store.raise_fences(fencepost_core::fence::Fence::new(above).unwrap()).await.unwrap();
    assert!(fence(&store, "a").await > above);
}

#[tokio::test]
async fn a_living_seat_that_cannot_be_read_is_not_free() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    let held = reader();
    granted(&store, &held).await;
    fs::write(scene.file("x").with_extension("seats").join(held.owner().to_string()), "garbage").unwrap();
    other.claim(&claim("x"), Patience::Once).await.unwrap_err();
    other.inspect(Some(held.name())).await.unwrap_err();
    granted(&other, &claim("y")).await;
    assert_eq!(other.inspect(None).await.expect("the other locks are listed").len(), 1);
}

#[tokio::test]
async fn w1_a_waiter_notices_that_the_file_with_the_seats_is_removed() {
    let scene = Scene::new();
    let store = scene.store();
    let other = scene.store();
    granted(&store, &reader()).await;
    let writer = queued(&other, "x").await;
    let removal = async {
        clock::sleep(&BootClock, Duration::from_millis(100)).await;
        fs::remove_file(scene.file("x.lock")).unwrap();
    };
    within(async { tokio::join!(other.turn(&writer), removal) }).await.0.unwrap();
}

#[tokio::test]
async fn a_refused_lock_keeps_the_changed_limit_for_the_waiters() {
    let scene = Scene::new();
    let store = scene.store();
    let held = permits(2, 2);
    let first = permits(1, 2);
    let second = permits(1, 2);
    granted(&store, &held).await;
    waits(&store, &first).await;
    waits(&store, &second).await;
    store.resize(held.name(), 1).await.unwrap();
    _ = store.release(&held.holding).await.unwrap();
    refused(&store, "s").await;
    within(store.turn(&first)).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(200), store.turn(&second)).await.is_err());
}

/// The waiter has not made the lock's new file yet.
#[tokio::test]
async fn w3_no_newcomer_passes_the_queue_of_a_broken_lock() {
    let scene = Scene::new();
    let store = scene.store();
    let holder = claim("x");
    let waiter = claim("x");
    granted(&store, &holder).await;
    waits(&store, &waiter).await;
    store.force(holder.name(), None).await.unwrap();
    assert!(is_busy(&store, &reader()).await);
    let refused = store.claim(&claim_as("x", Mode::Permits { count: 1, of: 1 }), Patience::Once).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Mismatch);
    within(store.turn(&waiter)).await.unwrap();
}

/// A script for flock(1) empties the file like this, with `exec 9>x.lock`.
#[tokio::test]
async fn a_file_that_was_emptied_keeps_its_readers_and_permits() {
    let scene = Scene::new();
    let store = scene.store();
    let reading = reader();
    let first = permits(1, 2);
    granted(&store, &reading).await;
    granted(&store, &first).await;
    for file in ["x.lock", "s.lock"] {
        fs::write(scene.file(file), "").unwrap();
    }
    let other = scene.store();
    assert!(is_busy(&other, &claim("x")).await);
    assert_eq!(other.inspect(Some(reading.name())).await.unwrap()[0].holders[0].owner, Some(*reading.owner()));
    assert_eq!(&*granted(&other, &permits(1, 2)).await.slots, [1]);
    _ = store.release(&reading.holding).await.unwrap();
    granted(&other, &claim("x")).await;
}

#[tokio::test]
async fn the_highest_limit_is_a_limit_like_others() {
    let scene = Scene::new();
    let store = scene.store();
    for slot in 0..2 {
        assert_eq!(&*granted(&store, &permits(1, u32::MAX)).await.slots, [slot]);
    }
}

/// A client does not read its own seats, so it must tell them from another file with the same owner token.
#[tokio::test]
async fn f3_a_seat_that_another_client_has_taken_anew_counts_with_its_new_slots() {
    let scene = Scene::new();
    let (store, other) = (scene.store(), scene.store());
    let claims: Vec<_> = (0..8).map(|_| permits(1, 20)).collect();
    for claim in &claims {
        granted(&store, claim).await;
    }
    for claim in &claims {
        assert_eq!(other.release(&claim.holding).await.unwrap(), Release::Released);
        let two = Want { name: claim.name().clone(), mode: Mode::Permits { count: 2, of: 20 } };
        granted(&other, &Claim { holding: Holding::one(two, *claim.owner()), ..claim.clone() }).await;
    }
    assert_eq!(&*granted(&store, &permits(4, 20)).await.slots, [16, 17, 18, 19]);
}
