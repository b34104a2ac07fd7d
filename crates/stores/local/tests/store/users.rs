//! A directory that users who do not trust each other share.

use std::{
    assert_matches, fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Claim, Claimed, Forced, Holding, Mode, Patience, Want},
    error::Error,
    fence::Fence,
    name::LockName,
    owner::Owner,
    store::Store,
};

use super::{
    Scene, claim,
    elsewhere::{Helper, User, report, task},
    entries, fence, granted, open, queued, within,
};

/// Accounts that own nothing here.
const SOMEBODY: User = User { uid: 61_001, gid: 61_000, umask: "022" };
const SOMEBODY_ELSE: User = User { uid: 61_002, gid: 61_000, umask: "077" };
const A_THIRD: User = User { uid: 61_003, gid: 61_000, umask: "002" };

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Copies this executable to a place where every user can run it.
fn executable_for_all(scene: &Scene) -> PathBuf {
    set_mode(scene.directory.path(), 0o1777);
    let executable = scene.directory.path().join("test");
    // `cp` makes the copy. If this process did, a child of another test could inherit the open file, and nobody could
    // run it meanwhile.
    assert!(Command::new("cp").arg(std::env::current_exe().unwrap()).arg(&executable).status().unwrap().success());
    set_mode(&executable, 0o755);
    executable
}

/// A directory as an administrator makes it: `install -d -m MODE -o OWNER -g GROUP`.
fn installed(scene: &Scene, mode: u32, owner: Option<u32>) -> PathBuf {
    let locks = scene.directory.path().join("locks");
    fs::create_dir(&locks).unwrap();
    std::os::unix::fs::chown(&locks, owner, Some(SOMEBODY.gid)).unwrap();
    set_mode(&locks, mode);
    locks
}

/// The umask, the sticky bit and the order of the users must not decide who can use locks, queues, seats and cells.
#[tokio::test]
#[ignore = "needs root"]
async fn c4_everybody_who_may_write_a_directory_can_use_all_of_it() {
    const TEST: &str = "users::c4_everybody_who_may_write_a_directory_can_use_all_of_it";
    if let Some((_, directory)) = task() {
        return report(&used(&directory).await.map_or_else(|error| format!("{:?}", error.kind()), |()| "used".into()));
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");

    for (mode, owner, others) in
        [(0o1777, None, "used"), (0o2770, None, "used"), (0o700, Some(61_001), "PermissionDenied")]
    {
        let scene = Scene::new();
        let executable = executable_for_all(&scene);
        let locks = installed(&scene, mode, owner);
        let start = |user| Helper::start(&executable, Some(user), TEST, "use", &locks);
        // The users run one after the other, and then at the same time.
        start(User { umask: "377", ..SOMEBODY }).await_line("used");
        start(SOMEBODY).await_line("used");

        // The file that a reader leaves if it is killed before it has set the permissions of its seat.
        let half_made = locks.join("fencepost/shared.seats/.new-0");
        fs::write(&half_made, "").unwrap();
        set_mode(&half_made, 0o600);
        start(SOMEBODY_ELSE).await_line(others);
        start(A_THIRD).await_line(others);
        let mut all = [(start(A_THIRD), others), (start(SOMEBODY), "used"), (start(SOMEBODY_ELSE), others)];
        all.iter_mut().for_each(|(helper, word)| helper.await_line(word));
    }
}

/// Uses a lock, a place in the queue, a reader's seat, and cells that other users have written.
async fn used(directory: &Path) -> Result<(), Error> {
    let store = open(directory)?;
    let other = open(directory)?;

    for round in 0..3 {
        let held = claim("x");
        if let Claimed::Queued(_) = store.claim(&held, Patience::Queue).await? {
            within(store.turn(&held)).await?;
        }

        let waiter = claim("x");
        assert_matches!(other.claim(&waiter, Patience::Queue).await?, Claimed::Queued(_));
        _ = store.release(&held.holding).await?;
        within(other.turn(&waiter)).await?;
        _ = other.release(&waiter.holding).await?;
        let want = Want { name: LockName::new("shared").unwrap(), mode: Mode::Shared };
        let reader = Claim { holding: Holding::one(want, Owner::random()?), ..claim("shared") };
        assert_matches!(store.claim(&reader, Patience::Once).await?, Claimed::Granted(_));

        _ = store.release(&reader.holding).await?;
        for number in 0..4 {
            raised(&store, &format!("{number}")).await?;
        }
        raised(&store, &format!("{}-{round}", std::process::id())).await?;
    }

    Ok(())
}

/// Counts a cell up, also if another user wrote it last.
async fn raised(store: &Arc<dyn Store>, name: &str) -> Result<(), Error> {
    let key = LockName::new(name)?;
    let mut found = store.cells().unwrap().read_to_change(&key).await?;
    loop {
        let count = found.as_ref().map_or(0, |cell| cell.value.len());
        match store
            .cells()
            .unwrap()
            .change(&Change::write(key.clone(), Expected::as_read(found.as_ref()), vec![b'1'; count + 1])?)
            .await?
        {
            Changed::Done(_) => return Ok(()),
            Changed::Conflict(now) => found = now,
        }
    }
}

/// Older cells have their creator's umask, and are in a directory with the sticky bit.
#[tokio::test]
#[ignore = "needs root"]
async fn cells_of_release_0_1_0_are_fixed_by_their_owner_or_by_the_command_that_the_error_names() {
    const TEST: &str = "users::cells_of_release_0_1_0_are_fixed_by_their_owner_or_by_the_command_that_the_error_names";
    if let Some((_, directory)) = task() {
        let outcome = raised(&open(&directory).unwrap(), "cell").await;
        return report(&outcome.map_or_else(|error| format!("refused: {error}"), |()| "raised".into()));
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");
    for (mode, cells_mode) in [(0o1777, 0o1777), (0o2770, 0o2770)] {
        let scene = Scene::new();
        let executable = executable_for_all(&scene);
        let locks = installed(&scene, mode, None);
        let start = |user| Helper::start(&executable, Some(user), TEST, "raise", &locks);
        let cells = locks.join("fencepost/.cells");
        let as_left_by_release_0_1_0 = || {
            set_mode(&cells, cells_mode);
            entries(&cells).iter().for_each(|file| set_mode(&cells.join(file), 0o600));
        };
        start(SOMEBODY).await_line("raised");
        as_left_by_release_0_1_0();
        let refused = start(SOMEBODY_ELSE).await_prefix("refused: ");
        let (_, command) = refused.split_once("run once as root: ").unwrap();
        assert!(Command::new("sh").args(["-ec", command]).status().unwrap().success(), "{command}");
        start(SOMEBODY_ELSE).await_line("raised");

        fs::remove_dir_all(&cells).unwrap();
        start(SOMEBODY).await_line("raised");
        as_left_by_release_0_1_0();
        start(SOMEBODY).await_line("raised");
        start(SOMEBODY_ELSE).await_line("raised");
    }
}

/// In a sticky directory only its own user may remove a dead waiter's ticket.
#[tokio::test]
#[ignore = "needs root"]
async fn w1_a_dead_waiter_of_another_user_blocks_nobody() {
    const TEST: &str = "users::w1_a_dead_waiter_of_another_user_blocks_nobody";
    if let Some((task, directory)) = task() {
        return wait_as_another_user(&task, &directory).await;
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");
    let scene = Scene::new();
    let executable = executable_for_all(&scene);
    let locks = installed(&scene, 0o1777, None);

    let store = open(&locks).unwrap();
    let held = claim("x");
    granted(&store, &held).await;
    let mut dies = Helper::start(&executable, Some(SOMEBODY), TEST, "wait", &locks);
    dies.await_line("queued");
    let mut waits = Helper::start(&executable, Some(SOMEBODY_ELSE), TEST, "wait", &locks);
    waits.await_line("queued");
    dies.kill();
    _ = store.release(&held.holding).await.unwrap();
    waits.await_line("granted");
    waits.kill();
    // The tickets of the two dead waiters do not block a newcomer either.
    let mut newcomer = Helper::start(&executable, Some(SOMEBODY_ELSE), TEST, "take", &locks);
    newcomer.await_line("granted");
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs root"]
async fn w1_a_dead_holder_of_another_user_does_not_keep_a_waiter_awake() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    const TEST: &str = "users::w1_a_dead_holder_of_another_user_does_not_keep_a_waiter_awake";
    let permits = |count| {
        let want = Want { name: LockName::new("x").unwrap(), mode: Mode::Permits { count, of: 2 } };
        Claim { holding: Holding::one(want, Owner::random().unwrap()), ..claim("x") }
    };
    if let Some((task, directory)) = task() {
        let mut has = capabilities(None).unwrap();
        has.effective -= CapabilitySet::FOWNER; // as root in a container
        set_capabilities(None, has).unwrap();
        let store = open(&directory).unwrap();
        let wanted = permits(task.parse().unwrap());
        if let Claimed::Queued(_) = store.claim(&wanted, Patience::Queue).await.unwrap() {
            report("queued");
            within(store.turn(&wanted)).await.unwrap();
        }
        report("granted");
        return std::future::pending().await;
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");
    for waiter in [Some(SOMEBODY_ELSE), None] {
        let scene = Scene::new();
        let executable = executable_for_all(&scene);
        let locks = installed(&scene, 0o1777, None);
        let mut dies = Helper::start(&executable, Some(SOMEBODY), TEST, "1", &locks);
        dies.await_line("granted");
        let store = open(&locks).unwrap();
        let held = permits(1);
        granted(&store, &held).await;
        dies.kill();
        let mut waits = Helper::start(&executable, waiter, TEST, "2", &locks);
        waits.await_line("queued");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let counts = fs::read_to_string(format!("/proc/{}/io", waits.pid())).unwrap();
        let reads: u32 = counts.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap();
        assert!(reads < 200, "{waiter:?}: {reads} reads");
        _ = store.release(&held.holding).await.unwrap();
        waits.await_line("granted");
    }
}

async fn wait_as_another_user(task: &str, directory: &Path) {
    let store = open(directory).unwrap();
    if task == "take" {
        within(async {
            while !matches!(store.claim(&claim("x"), Patience::Once).await.unwrap(), Claimed::Granted(_)) {
                tokio::task::yield_now().await;
            }
        })
        .await;
        return report("granted");
    }
    let waiter = queued(&store, "x").await;
    report("queued");
    within(store.turn(&waiter)).await.unwrap();
    report("granted");
    std::future::pending::<()>().await;
}

/// The user has the permissions for everything but cells.
#[tokio::test]
#[ignore = "needs root"]
async fn c4_a_user_who_may_not_make_cells_gets_permission_denied() {
    const TEST: &str = "users::c4_a_user_who_may_not_make_cells_gets_permission_denied";
    if let Some((cell, directory)) = task() {
        let outcome = raised(&open(&directory).unwrap(), &cell).await;
        return report(&outcome.map_or_else(|error| format!("{:?}", error.kind()), |()| "raised".into()));
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");
    let scene = Scene::new();
    let executable = executable_for_all(&scene);
    let locks = installed(&scene, 0o1777, None);
    let raise = |user, cell| Helper::start(&executable, Some(user), TEST, cell, &locks);
    raise(SOMEBODY, "a").await_line("raised");
    set_mode(&locks.join("fencepost/.cells"), 0o755);
    raise(SOMEBODY_ELSE, "b").await_line("PermissionDenied");
}

/// One user has used the directory, and then only the directory's mode is opened to others.
#[tokio::test]
#[ignore = "needs root"]
async fn doctor_finds_files_that_this_user_may_not_use() {
    const TEST: &str = "users::doctor_finds_files_that_this_user_may_not_use";
    if let Some((check, directory)) = task() {
        let findings = open(&directory).unwrap().diagnose().await.unwrap();
        let finding = findings.into_iter().find(|finding| finding.check == check).unwrap();
        return report(&format!("{:?}", finding.severity));
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");

    let scene = Scene::new();
    let executable = executable_for_all(&scene);
    let locks = installed(&scene, 0o700, None);
    drop(open(&locks).unwrap().claim(&claim("a"), Patience::Once).await.unwrap());

    let look = |check| Helper::start(&executable, Some(SOMEBODY), TEST, check, &locks);
    set_mode(&locks, 0o755);
    set_mode(&locks.join("fencepost"), 0o755);
    look("rights").await_line("Unusable");
    set_mode(&locks, 0o1777);
    set_mode(&locks.join("fencepost"), 0o1777);
    look("rights").await_line("Ok");
    look("files").await_line("Unusable");

    for file in fs::read_dir(locks.join("fencepost")).unwrap() {
        let path = file.unwrap().path();
        set_mode(&path, if path.is_dir() { 0o1777 } else { 0o666 });
    }
    look("files").await_line("Ok");
}

/// With the sticky bit, a user can remove only its own files.
#[tokio::test]
#[ignore = "needs root"]
async fn files_of_other_users_fail_neither_a_break_nor_a_rise_of_the_fences() {
    const TEST: &str = "users::files_of_other_users_fail_neither_a_break_nor_a_rise_of_the_fences";
    let above = Fence::new(1 << 40).unwrap();
    if let Some((_, directory)) = task() {
        let store = open(&directory).unwrap();
        assert_matches!(store.force(claim("read").name(), None).await.unwrap(), Forced::Broken(_));
        store.raise_fences(above).await.unwrap();
        return report("done");
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");

    let scene = Scene::new();
    let executable = executable_for_all(&scene);
    let locks = installed(&scene, 0o1777, None);
    let store = open(&locks).unwrap();
    fence(&store, "free").await;
    let want = Want { name: LockName::new("read").unwrap(), mode: Mode::Shared };
    granted(&store, &Claim { holding: Holding::one(want, Owner::random().unwrap()), ..claim("read") }).await;
    std::os::unix::fs::chown(locks.join("fencepost/read.lock"), Some(SOMEBODY.uid), None).unwrap();
    Helper::start(&executable, Some(SOMEBODY), TEST, "break", &locks).await_line("done");
    assert!(fence(&store, "free").await > above.get());
}

/// Hardened containers let root give a file away, but not change the mode of another user's file.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs root"]
async fn root_without_the_capability_fowner_can_use_a_directory_of_another_user() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    const TEST: &str = "users::root_without_the_capability_fowner_can_use_a_directory_of_another_user";
    if let Some((_, directory)) = task() {
        let mut has = capabilities(None).unwrap();
        has.effective -= CapabilitySet::FOWNER;
        set_capabilities(None, has).unwrap();
        used(&directory).await.unwrap();
        return report("used");
    }
    assert!(rustix::process::geteuid().is_root(), "only root can act as several users");

    let scene = Scene::new();
    let executable = executable_for_all(&scene);
    let locks = installed(&scene, 0o700, Some(SOMEBODY.uid));
    Helper::start(&executable, None, TEST, "use", &locks).await_line("used");
    Helper::start(&executable, Some(SOMEBODY), TEST, "use", &locks).await_line("used");
}
