//! Clients remove old files by themselves.

use std::{fs, time::UNIX_EPOCH};

use fencepost_core::cells::{Change, Expected};

use super::*;

fn count(scene: &Scene, below: &str, prefix: &str) -> usize {
    entries(&scene.file(below)).iter().filter(|name| name.starts_with(prefix)).count()
}

fn backdate(scene: &Scene, name: &str) {
    fs::File::open(scene.file(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
}

fn without_cleanup(scene: &Scene) -> Arc<dyn Store> {
    crate::open_with(scene.directory.path(), "?cleanup=no").unwrap()
}

fn cell(name: &str) -> Change {
    Change::write(LockName::new(name).unwrap(), Expected::Absent, *b"1").unwrap()
}

async fn leftovers(store: &Arc<dyn Store>) -> String {
    store.diagnose().await.unwrap().into_iter().find(|finding| finding.check == "leftovers").unwrap().found
}

#[tokio::test]
async fn f4_short_clients_remove_old_files_and_nothing_else() {
    let scene = Scene::new();
    let keeper = without_cleanup(&scene);
    let mut last = 0;
    for number in 0..300 {
        last = fence(&keeper, &format!("old-{number}")).await;
        backdate(&scene, &format!("old-{number}.lock"));
    }
    fence(&keeper, "young").await;
    let holder = claim("held");
    granted(&keeper, &holder).await;
    backdate(&scene, "held.lock");
    keeper.cells().unwrap().change(&cell("lasting")).await.unwrap();
    keeper
        .cells()
        .unwrap()
        .change(&cell("unexpired").expiring(Ttl::new(Duration::from_secs(3600)).unwrap()))
        .await
        .unwrap();
    keeper.cells().unwrap().change(&cell("old").expiring(Ttl::new(Ttl::MIN).unwrap())).await.unwrap();
    clock::sleep(&BootClock, 2 * Ttl::MIN).await;

    for _ in 0..200 {
        let store = without_cleanup(&scene);
        fence(&store, "young").await;
        store.close().await;
    }
    let found = leftovers(&keeper).await;
    assert_eq!(
        found,
        "300 of 302 locks are unused for 30 days, and 1 of 3 cells have expired; `cleanup=no` keeps them"
    );

    for clients in 0.. {
        assert!(clients < 5000, "{}", leftovers(&keeper).await);
        let store = scene.store();
        fence(&store, "young").await;
        store.close().await;
        if count(&scene, "", "old") + count(&scene, ".cells", "old") == 0 {
            break;
        }
        clock::sleep(&BootClock, Duration::from_millis(10)).await;
    }
    assert!(leftovers(&keeper).await.starts_with("0 of 2 locks are unused for 30 days, and 0 of 2 cells"));
    assert_eq!(keeper.release(&holder.holding).await.unwrap(), Release::Released);
    assert!(fence(&keeper, "old-299").await > last);
}

#[tokio::test]
async fn expired_cells_level_off_under_a_stream_of_new_keys() {
    let scene = Scene { directory: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap() };
    let store = scene.store();
    let mut counts = Vec::new();
    for round in 0..12 {
        for number in 0..200 {
            let change = cell(&format!("key-{round}-{number}")).expiring(Ttl::new(Ttl::MIN).unwrap());
            store.cells().unwrap().change(&change).await.unwrap();
        }
        clock::sleep(&BootClock, Ttl::MIN).await;
        counts.push(count(&scene, ".cells", "key"));
    }
    assert!(counts[6..].iter().min() < Some(&800), "{counts:?}");
}
