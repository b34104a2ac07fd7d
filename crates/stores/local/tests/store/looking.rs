//! A client that only looks changes nothing, and needs no permission to.

use std::{assert_matches, collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claim, Claimed, Holding, Mode, Patience, Want},
    clock::{self, BootClock},
    name::LockName,
    owner::Owner,
};

use super::{Scene, claim, granted, open, queued, within};

fn name(name: &str) -> LockName {
    LockName::new(name).unwrap()
}

/// Every file below a directory, with its inode and ctime, which show any write or touch.
fn everything(directory: &Path) -> BTreeMap<String, (u64, i64, i64)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let (path, seen) = entry.map(|entry| (entry.path(), entry.metadata().unwrap())).unwrap();
        all.insert(path.display().to_string(), (seen.ino(), seen.ctime(), seen.ctime_nsec()));
        if seen.is_dir() {
            all.extend(everything(&path));
        }
    }
    all
}

#[tokio::test]
async fn reading_a_missing_directory_does_not_create_it() {
    let scene = Scene::new();
    let missing = scene.directory.path().join("typo");
    let store = open(&missing).unwrap();
    assert_eq!(store.inspect(None).await.unwrap(), []);
    assert_eq!(store.inspect(Some(&name("x"))).await.unwrap(), []);
    assert_eq!(store.cells().unwrap().read(&name("cell")).await.unwrap(), None);

    let key = name("cell");
    tokio::select! {
        changed = store.cells().unwrap().changed(&key, None) => panic!("{changed:?}"),
        () = clock::sleep(&BootClock, Duration::from_millis(300)) => {}
    }
    assert!(!missing.exists());

    // The store sees what other clients create there later.
    let watched = store.cells().unwrap().changed(&key, None);
    let other = open(&missing).unwrap();
    let change = Change::write(key.clone(), Expected::Absent, *b"1").unwrap();
    let (changed, written) = tokio::join!(within(watched), other.cells().unwrap().change(&change));
    changed.unwrap();
    written.unwrap();
    granted(&other, &claim("x")).await;
    assert_eq!(store.inspect(None).await.unwrap().len(), 1);
}

#[tokio::test]
async fn files_of_dead_owners_are_neither_listed_nor_removed() {
    let scene = Scene::new();
    let store = scene.store();
    let dies = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let waiter = queued(&dies, "x").await;
    let want = Want { name: name("shared"), mode: Mode::Shared };
    let reader = Claim { holding: Holding::one(want, Owner::random().unwrap()), ..claim("shared") };
    assert_matches!(dies.claim(&reader, Patience::Once).await.unwrap(), Claimed::Granted(_));
    // Recreates the files as killed processes leave them: present, but not locked.
    let ticket = scene.file("x.queue").join(format!("{:020}", 1));
    let seat = scene.file("shared.seats").join(reader.owner().to_string());
    let left = [&ticket, &seat].map(|path| fs::read(path).unwrap());
    for gone in [&waiter, &reader] {
        _ = dies.release(&gone.holding).await.unwrap();
    }
    fs::create_dir_all(scene.file("x.queue")).unwrap();
    [&ticket, &seat].into_iter().zip(left).for_each(|(path, left)| fs::write(path, left).unwrap());

    let before = everything(scene.directory.path());
    let states = open(scene.directory.path()).unwrap().inspect(None).await.unwrap();
    let seen: Vec<_> =
        states.iter().map(|state| (state.name.as_str(), state.holders.len(), state.waiters.len())).collect();
    assert_eq!(seen, [("x", 1, 0)]);
    assert_eq!(everything(scene.directory.path()), before);
}

/// Programs that remove old files must not take the range file. Most grants do not write it, but claims fail without
/// it.
#[tokio::test]
async fn f4_a_directory_in_use_never_looks_abandoned() {
    let scene = Scene::new();
    granted(&scene.store(), &claim("x")).await;
    let range_file = scene.file(".floor");
    let age = || fs::metadata(&range_file).unwrap().modified().unwrap().elapsed().unwrap();
    let old = fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH).set_accessed(std::time::UNIX_EPOCH);
    fs::File::open(&range_file).unwrap().set_times(old).unwrap();
    assert!(age() > Duration::from_secs(3600));
    granted(&scene.store(), &claim("x")).await;
    assert!(age() < Duration::from_secs(3600));
}

/// A newcomer has made and marked the file, and its first taker has not written yet.
#[tokio::test]
async fn a_held_file_without_a_record_is_not_damaged() {
    let scene = Scene::new();
    let store = scene.store();
    fs::create_dir_all(scene.file("")).unwrap();
    let file = fs::File::create(scene.file("x.lock")).unwrap();
    file.set_len(4097).unwrap();
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    assert_eq!(store.inspect(None).await.unwrap(), []);
}
