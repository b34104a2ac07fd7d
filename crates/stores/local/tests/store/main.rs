//! The directory store against the promises of the contract, within one process.
#![allow(missing_docs, clippy::unwrap_used)]

mod cleanup;
mod diagnosis;
mod elsewhere;
mod idle;
mod killed;
mod long_queue;
mod looking;
mod pruning;
mod released;
mod restored;
mod shared;
mod surroundings;
mod users;
mod waiting;

use std::{
    assert_matches, fs,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Grant, Holding, LossReason, Patience, Release},
    clock::{self, BootClock},
    error::{Error, ErrorKind},
    limits::Ttl,
    name::{LockName, Namespace},
    owner::Owner,
    scheme::Opening,
    store::{LossReporter, Store},
    url::StoreUrl,
};
use fencepost_local::SCHEME;
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(10);

struct Scene {
    directory: TempDir,
}

impl Scene {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    fn store(&self) -> Arc<dyn Store> {
        open(self.directory.path()).unwrap()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join("fencepost").join(name)
    }
}

fn open(directory: &Path) -> Result<Arc<dyn Store>, Error> {
    open_with(directory, "")
}

fn open_with(directory: &Path, options: &str) -> Result<Arc<dyn Store>, Error> {
    let url = StoreUrl::parse(&format!("file:{}{options}", directory.display()))?;
    let opening = Opening { url, namespace: Namespace::default(), clock: BootClock::shared() };
    futures_util::FutureExt::now_or_never((SCHEME.open)(opening)).expect("opening a directory never waits")
}

fn claim(name: &str) -> Claim {
    let holding = Holding::exclusive(LockName::new(name).unwrap(), Owner::random().unwrap());
    Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::new(Claimant::here()) }
}

async fn granted(store: &Arc<dyn Store>, claim: &Claim) -> Grant {
    match store.claim(claim, Patience::Once).await.unwrap() {
        Claimed::Granted(grant) => grant,
        other => panic!("{other:?}"),
    }
}

async fn fence(store: &Arc<dyn Store>, name: &str) -> u64 {
    let claim = claim(name);
    let fence = granted(store, &claim).await.fence.unwrap().get();
    assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
    fence
}

async fn queued(store: &Arc<dyn Store>, name: &str) -> Claim {
    let claim = claim(name);
    match store.claim(&claim, Patience::Queue).await.unwrap() {
        Claimed::Queued(_) => claim,
        other => panic!("{other:?}"),
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::select! {
        value = future => value,
        () = clock::sleep(&BootClock, SOON) => panic!("not within {SOON:?}"),
    }
}

async fn refused(store: &Arc<dyn Store>, name: &str) -> Error {
    store.claim(&claim(name), Patience::Once).await.unwrap_err()
}

fn entries(path: &Path) -> Vec<String> {
    fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test]
async fn f4_a_removed_file_starts_above_every_fence() {
    let scene = Scene::new();
    let store = scene.store();
    let mut last = 0;
    for round in 0..5 {
        for _ in 0..round {
            let next = fence(&store, "x").await;
            assert!(next > last);
            last = next;
        }
        fs::remove_file(scene.file("x.lock")).ok();
        fence(&store, "other").await;
        let next = fence(&scene.store(), "x").await;
        assert!(next > last);
        last = next;
    }
}

#[tokio::test]
async fn f4_a_damaged_counter_is_refused_and_removing_it_repairs() {
    let scene = Scene::new();
    let store = scene.store();
    let last = fence(&store, "x").await;
    let file = fs::File::options().write(true).open(scene.file("x.lock")).unwrap();
    file.write_all_at(&[0xff], 1024 + 9).unwrap();
    let error = refused(&store, "x").await;
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(error.to_string().contains("delete the file"), "{error}");
    file.set_len(700).unwrap();
    assert_eq!(refused(&store, "x").await.kind(), ErrorKind::Corrupt);
    fs::remove_file(scene.file("x.lock")).unwrap();
    assert!(fence(&store, "x").await > last);
}

#[tokio::test]
async fn f4_a_file_restored_from_a_copy_does_not_take_the_fence_back() {
    let scene = Scene::new();
    let store = scene.store();
    fence(&store, "x").await;
    fs::copy(scene.file("x.lock"), scene.file("backup")).unwrap();
    let last = fence(&store, "x").await;
    fs::rename(scene.file("backup"), scene.file("x.lock")).unwrap();
    let restored = fence(&store, "x").await;
    assert!(restored > last);
    assert_eq!(fence(&store, "x").await, restored + 1);
}

#[tokio::test]
async fn f4_a_missing_range_file_is_refused() {
    let scene = Scene::new();
    fence(&scene.store(), "x").await;
    fs::remove_file(scene.file(".floor")).unwrap();
    assert_eq!(refused(&scene.store(), "x").await.kind(), ErrorKind::Corrupt);
}

#[tokio::test]
async fn l4_the_holder_is_notified_of_a_removal_and_release_says_so() {
    let scene = Scene::new();
    let store = scene.store();
    let (reporter, mut losses) = LossReporter::channel();
    store.report_losses(reporter);
    // The first removal comes before the directory is watched, the second after.
    for pause in [0, 100] {
        let held = claim("x");
        let grant = granted(&store, &held).await;
        clock::sleep(&BootClock, Duration::from_millis(pause)).await;
        fs::remove_file(scene.file("x.lock")).unwrap();
        assert_eq!(within(losses.recv()).await, Some((*held.owner(), LossReason::Deleted)));
        let other = claim("x");
        assert!(granted(&store, &other).await.fence > grant.fence);
        assert_eq!(store.release(&held.holding).await.unwrap(), Release::HeldByOther);
        assert_eq!(store.release(&other.holding).await.unwrap(), Release::Released);
    }
}

/// No event reports that the path now leads to another directory. The next client gets the lock there at once, with
/// another fence.
#[tokio::test]
async fn l4_the_holder_is_notified_when_the_path_leads_elsewhere() {
    fn switch_the_link(above: &Path) {
        fs::remove_file(above.join("current")).unwrap();
        std::os::unix::fs::symlink(above, above.join("current")).unwrap();
    }
    fn rename_what_it_leads_to(above: &Path) {
        fs::rename(above.join("release"), above.join("old")).unwrap();
    }

    for lead_elsewhere in [switch_the_link, rename_what_it_leads_to] {
        let above = tempfile::tempdir().unwrap();
        fs::create_dir(above.path().join("release")).unwrap();
        std::os::unix::fs::symlink(above.path().join("release"), above.path().join("current")).unwrap();
        let store = open(&above.path().join("current/locks")).unwrap();
        let (reporter, mut losses) = LossReporter::channel();
        store.report_losses(reporter);
        let held = claim("x");
        granted(&store, &held).await;
        clock::sleep(&BootClock, Duration::from_millis(100)).await; // the directory is watched by now
        lead_elsewhere(above.path());
        assert_eq!(within(losses.recv()).await, Some((*held.owner(), LossReason::Deleted)));
    }
}

#[tokio::test]
async fn w3_a_newcomer_gives_way_to_waiters() {
    let scene = Scene::new();
    let store = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let waiter = queued(&store, "x").await;
    _ = store.release(&held.holding).await.unwrap();
    let answer = store.claim(&claim("x"), Patience::Once).await.unwrap();
    assert!(matches!(answer, Claimed::Busy(ref busy) if busy.ahead == Some(1)), "{answer:?}");
    within(store.turn(&waiter)).await.unwrap();
    _ = store.release(&waiter.holding).await.unwrap();
    fence(&store, "x").await;
    assert!(!scene.file("x.queue").exists());
}

#[tokio::test]
async fn w3_a_dead_ticket_is_passed_over() {
    let scene = Scene::new();
    let store = scene.store();
    let dying = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let first = queued(&dying, "x").await;
    let second = queued(&store, "x").await;
    // Recreates the ticket as a killed process leaves it: present, but not locked.
    let ticket = scene.file("x.queue").join(format!("{:020}", 1));
    let left = fs::read(&ticket).unwrap();
    _ = dying.release(&first.holding).await.unwrap();
    fs::write(&ticket, left).unwrap();
    _ = store.release(&held.holding).await.unwrap();
    within(store.turn(&second)).await.unwrap();
    assert!(!ticket.exists());
}

/// A client that lists the waiters locks each ticket for a moment, so the ticket looks alive.
#[tokio::test]
async fn w1_a_dead_ticket_that_somebody_looks_at_is_passed_over() {
    let scene = Scene::new();
    let store = scene.store();
    let dying = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let first = queued(&dying, "x").await;
    let second = queued(&store, "x").await;
    let ticket = scene.file("x.queue").join(format!("{:020}", 1));
    let left = fs::read(&ticket).unwrap();
    _ = dying.release(&first.holding).await.unwrap();
    fs::write(&ticket, left).unwrap();
    let looks = fs::File::open(&ticket).unwrap();
    rustix::fs::flock(&looks, rustix::fs::FlockOperation::LockShared).unwrap();
    _ = store.release(&held.holding).await.unwrap();
    within(store.turn(&second)).await.unwrap();
}

#[tokio::test]
async fn a_release_frees_the_lock_although_children_have_the_descriptor() {
    let scene = Scene::new();
    let store = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let mut plain = Command::new("sleep").arg("60").spawn().unwrap();
    let descriptor = store.descriptor(&held.holding).unwrap().unwrap();
    let mut given = Command::new("sleep").arg("60").stdin(Stdio::from(descriptor)).spawn().unwrap();
    let waiter = queued(&store, "x").await;
    _ = store.release(&held.holding).await.unwrap();
    // A release unlocks, also if other processes have the descriptor.
    within(store.turn(&waiter)).await.unwrap();
    _ = store.release(&waiter.holding).await.unwrap();
    for child in [&mut plain, &mut given] {
        child.kill().ok();
        child.wait().unwrap();
    }
}

#[tokio::test]
async fn a_given_descriptor_keeps_the_lock_after_the_store_is_gone() {
    let scene = Scene::new();
    let store = scene.store();
    let held = claim("x");
    granted(&store, &held).await;
    let descriptor = store.descriptor(&held.holding).unwrap().unwrap();
    drop(store);
    let other = scene.store();
    assert_matches!(other.claim(&claim("x"), Patience::Once).await.unwrap(), Claimed::Busy(_));
    let waiter = queued(&other, "x").await;
    drop(descriptor);
    within(other.turn(&waiter)).await.unwrap();
}

#[tokio::test]
async fn c4_a_path_that_cannot_be_a_store_is_refused_at_once() {
    let scene = Scene::new();
    let file = scene.directory.path().join("file");
    fs::write(&file, "").unwrap();

    let open = |url: String| {
        let url = StoreUrl::parse(&url).unwrap();
        (SCHEME.open)(Opening { url, namespace: Namespace::default(), clock: BootClock::shared() })
    };
    let error = open(format!("file:{}", file.display())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
    let error = open(format!("file:{}/below", file.display())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");

    let error = open("file:relative".to_owned()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    let store = scene.store();
    fence(&store, "a lock").await;
    fs::write(scene.file("x.lock"), "x".repeat(5000)).unwrap();
    assert_eq!(refused(&store, "x").await.kind(), ErrorKind::Corrupt);
    fs::create_dir(scene.file("y.lock")).unwrap();
    assert_eq!(refused(&store, "y").await.kind(), ErrorKind::ForeignValue);
    std::os::unix::fs::symlink("/etc/passwd", scene.file("z.lock")).unwrap();
    assert_eq!(refused(&store, "z").await.kind(), ErrorKind::ForeignValue);
}

#[tokio::test]
async fn a_directory_is_private_unless_it_was_made_for_several_users() {
    let scene = Scene::new();
    let below = scene.directory.path().join("a/b");
    let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    fence(&open(&below).unwrap(), "x").await;
    assert_eq!(mode(below.clone()), 0o700);
    assert_eq!(mode(below.join("fencepost/x.lock")), 0o600);
    let shared = scene.directory.path().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o2770)).unwrap();
    fence(&open(&shared).unwrap(), "x").await;
    assert_eq!(mode(shared.join("fencepost")), 0o2770);
    assert_eq!(mode(shared.join("fencepost/x.lock")), 0o660);
    assert_eq!(mode(shared.join("fencepost/.floor")), 0o660);
}
