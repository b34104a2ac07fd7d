//! Removing the files of unused names.

use std::{fs, time::Duration};

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Holding, Mode, Release, Want},
    limits::Ttl,
    pruning::{Pruned, Pruning},
};

use super::{Scene, claim, fence, granted, queued};

async fn prune(scene: &Scene) -> Pruned {
    let pruning = Pruning::new(Duration::ZERO);
    scene.store().prune(&pruning).await.unwrap();
    pruning.progress()
}

fn visible_files(scene: &Scene, below: &str) -> Vec<String> {
    let names = fs::read_dir(scene.file(below)).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| !name.starts_with('.')).collect()
}

#[tokio::test]
async fn nothing_of_an_unused_name_stays_but_a_foreign_file_does() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, &"long".repeat(100)).await;
    let mut reader = claim("read");
    reader.holding = Holding::one(Want { name: reader.name().clone(), mode: Mode::Shared }, *reader.owner());
    granted(&store, &reader).await;
    _ = store.release(&reader.holding).await.unwrap();
    fs::create_dir(scene.file("read.queue")).unwrap();
    fs::write(scene.file("read.queue/00000000000000000001"), "of a dead waiter").unwrap();
    fs::write(scene.file("foreign.lock"), "not ours").unwrap();
    let cell = Change::write(reader.name().clone(), Expected::Absent, *b"1").unwrap();
    store.cells().unwrap().change(&cell.expiring(Ttl::new(Duration::from_millis(300)).unwrap())).await.unwrap();

    assert_eq!(prune(&scene).await.locks, 2);
    assert_eq!(visible_files(&scene, ""), ["foreign.lock"]);
    assert!(visible_files(&scene, ".cells").is_empty());
}

#[tokio::test]
async fn a_lock_that_is_used_between_the_two_checks_stays() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "held").await;
    fence(&store, "released").await;
    let holder = claim("held");
    let meanwhile = async {
        granted(&store, &holder).await;
        fence(&store, "released").await;
    };
    assert_eq!(tokio::join!(biased; prune(&scene), meanwhile).0.locks, 0);
    assert_eq!(store.release(&holder.holding).await.unwrap(), Release::Released);
}

#[tokio::test]
async fn w3_a_free_lock_with_a_waiter_stays() {
    let scene = Scene::new();
    let store = scene.store();
    let holder = claim("x");
    granted(&store, &holder).await;
    queued(&store, "x").await;
    _ = store.release(&holder.holding).await.unwrap();
    assert_eq!(prune(&scene).await.locks, 0);
}

#[tokio::test]
async fn f4_a_file_above_a_restored_range_file_stays() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "first").await;
    let backup = fs::read(scene.file(".floor")).unwrap();
    let last = fence(&store, "x").await;
    fs::write(scene.file(".floor"), backup).unwrap();
    prune(&scene).await;
    assert!(fence(&store, "x").await > last);
}
