//! A directory that is removed, or restored from a backup, with `fence=clock`.

use std::{fs, path::Path, process::Command, sync::Arc};

use fencepost_core::store::Store;

use super::{Scene, claim, fence, granted, open};

fn by_clock(directory: &Path) -> Arc<dyn Store> {
    crate::open_with(directory, "?fence=clock").unwrap()
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().unwrap().success());
}

/// The holder keeps its fence, and the next holder must get a higher one.
#[tokio::test]
async fn f1_fences_by_the_clock_rise_over_a_removed_or_restored_directory() {
    let scene = Scene::new();
    let backup = tempfile::tempdir().unwrap();
    let locks = scene.directory.path();
    assert_eq!(fence(&open(locks).unwrap(), "x").await, 1, "a lock that was used without the option before");
    fence(&by_clock(locks), "x").await;
    copy(locks, backup.path());

    let mut last = 0;
    for round in ["removed", "restored", "restored again"] {
        let a = by_clock(locks);
        let holder = claim("x");
        for _ in 0..9 {
            fence(&a, "x").await;
        }

        let held = granted(&a, &holder).await.fence.unwrap().get();
        assert!(held > last, "{round}");
        fs::remove_dir_all(locks.join("fencepost")).unwrap();
        if round != "removed" {
            copy(backup.path(), locks);
        }
        last = fence(&by_clock(locks), "x").await;
        assert!(last > held, "{round}: fence {last} after {held}");
    }
}

/// The files are the same and only their content is old, as after `cp` or `rsync --inplace`.
#[tokio::test]
async fn f1_fences_by_the_clock_rise_over_a_backup_that_is_written_into_the_same_files() {
    let scene = Scene::new();
    let backup = tempfile::tempdir().unwrap();
    let locks = scene.directory.path();
    fence(&open(locks).unwrap(), "x").await; // without the option, so that the lock has a range of fences left
    copy(locks, backup.path());
    let store = by_clock(locks);
    let mut last = 0;
    for _ in 0..3 {
        let before = fence(&store, "x").await;
        copy(backup.path(), locks);
        last = fence(&store, "x").await;
        assert!(last > before, "fence {last} after {before}");
    }
    assert!(last < 1 << 53, "a double keeps it");
}

/// Not every client of a directory has the option.
#[tokio::test]
async fn f1_clients_with_and_without_the_clock_share_a_lock() {
    let scene = Scene::new();
    let locks = scene.directory.path();
    let clients = [open(locks).unwrap(), by_clock(locks), open(locks).unwrap(), by_clock(locks)];
    let mut last = 0;
    for round in 0..50 {
        let next = fence(&clients[round % 4], "x").await;
        assert!(next > last, "fence {next} after {last} in round {round}");
        last = next;
        if round % 10 == 9 {
            fs::remove_file(scene.file("x.lock")).unwrap();
        }
    }
}
