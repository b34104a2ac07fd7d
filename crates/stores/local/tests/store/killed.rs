//! Processes that are killed at arbitrary points.

use std::{
    assert_matches,
    collections::HashSet,
    fs::{self, File},
    io::Write,
    path::Path,
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Claimed, Holding, Mode, Patience, Want},
    clock::{self, BootClock, Clock},
    name::LockName,
    owner::Owner,
};

use super::{
    Scene, claim,
    elsewhere::{Helper, in_namespaces, report, task},
    open, within,
};

const TAKERS: usize = 3;
const KILLS: usize = 60;

/// Only the holder writes the log, so the log has the order of the grants, except around a manual removal.
#[tokio::test]
async fn f1_fences_rise_over_kills_at_any_point() {
    const TEST: &str = "killed::f1_fences_rise_over_kills_at_any_point";
    if let Some((name, directory)) = task() {
        return take_again_and_again(&name, &directory).await;
    }

    let scene = Scene::new();
    let directory = scene.directory.path();
    let executable = std::env::current_exe().unwrap();
    let start = |lock: &str| Helper::start(&executable, None, TEST, lock, directory);
    let mut takers: Vec<_> = (0..TAKERS).map(|_| start("x")).collect();
    let mut removals = 0;

    for kill in 0..KILLS {
        // Half of the kills do not wait for a grant, so they can hit the creation of the directory or its files.
        let taker = &mut takers[kill % TAKERS];
        if kill % 2 == 0 {
            taker.await_line("once");
        }
        clock::sleep(&BootClock, Duration::from_micros(731 * (kill as u64 % 13))).await;
        taker.kill();
        if kill % 7 == 0 {
            removals += usize::from(fs::remove_file(scene.file("x.lock")).is_ok()); // the file may not exist yet
        }
        *taker = start("x");
    }

    for taker in &mut takers {
        taker.await_line("once");
        taker.kill();
    }
    let log = fs::read_to_string(directory.join("x.log")).unwrap();
    // Skips lines that a kill has cut short.
    let fences: Vec<u64> = log.lines().filter_map(|line| line.strip_suffix('.')?.parse().ok()).collect();
    assert!(fences.len() > KILLS / 2, "{}", fences.len());
    let distinct: HashSet<_> = fences.iter().collect();
    assert_eq!(distinct.len(), fences.len(), "a fence was issued twice");

    // A holder that checked its lock just before a manual removal may write just after it. Only such lines come late.
    let late = fences.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(late <= removals, "{late} lines came late after {removals} removals");
    // The tickets and other files of the dead processes block nobody.
    super::fence(&scene.store(), "x").await;
}

async fn take_again_and_again(name: &str, directory: &Path) {
    let store = open(directory).unwrap();
    let mut log = File::options().append(true).create(true).open(directory.join(format!("{name}.log"))).unwrap();
    for round in 0..u64::MAX {
        let claim = claim(name);
        let grant = match store.claim(&claim, Patience::Queue).await.unwrap() {
            Claimed::Granted(grant) => grant,
            _ => store.turn(&claim).await.unwrap(),
        };

        // A manual removal takes the lock from its holder, which must not write then.
        if store.renew(&[claim.clone().into()]).await[0].is_err() {
            let line = format!("{}.\n", grant.fence.unwrap().get());
            log.write_all(line.as_bytes()).unwrap();
        }
        _ = store.release(&claim.holding).await.unwrap();
        if round == 0 {
            report("once");
        }
    }
}

/// Well below the five seconds after which waiters behind others check without an event.
const AT_ONCE: Duration = Duration::from_secs(3);

/// Covers each kind of holder. A leader holds the lock of its election exclusively.
#[tokio::test]
#[ignore = "needs user namespaces"]
async fn w1_a_dead_holders_lock_passes_on_at_once_with_and_without_file_events() {
    const TEST: &str = "killed::w1_a_dead_holders_lock_passes_on_at_once_with_and_without_file_events";
    let scene = Scene::new();

    match task() {
        None => {
            outlive(TEST, scene.directory.path()).await;
            let script = "echo 0 >/proc/sys/user/max_inotify_instances";
            in_namespaces(TEST, "outlive", script, Scene::new().directory.path());
        }
        Some((task, directory)) if task == "outlive" => outlive(TEST, &directory).await,
        Some((how, directory)) => {
            let store = open(&directory).unwrap();
            let claim = wanted(&how);
            match store.claim(&claim, Patience::Queue).await.unwrap() {
                Claimed::Granted(_) => report("holds"),
                _ => report("waits"),
            }
            std::future::pending::<()>().await;
        }
    }
}

fn wanted(how: &str) -> Claim {
    let mode = match how {
        "alone" => Mode::Exclusive,
        "shared" => Mode::Shared,
        _ => Mode::Permits { count: 2, of: 2 },
    };
    let want = Want { name: LockName::new("x").unwrap(), mode };
    Claim { holding: Holding::one(want, Owner::random().unwrap()), ..claim("x") }
}

/// Kills a holder and a waiter while a third client waits behind them.
async fn outlive(test: &str, directory: &Path) {
    let executable = std::env::current_exe().unwrap();
    for (held, next) in [("alone", "alone"), ("alone", "shared"), ("shared", "alone"), ("permits", "permits")] {
        let directory = directory.join(format!("{held}-{next}"));
        let mut holds = Helper::start(&executable, None, test, held, &directory);
        holds.await_line("holds");
        let mut waits = Helper::start(&executable, None, test, next, &directory);
        waits.await_line("waits");
        let store = open(&directory).unwrap();
        let claim = wanted(next);
        assert_matches!(store.claim(&claim, Patience::Queue).await.unwrap(), Claimed::Queued(_));

        let ours = store.clone();
        let turning = claim.clone();
        let turn = tokio::spawn(async move { ours.turn(&turning).await });
        waits.kill();
        holds.kill();
        let died = BootClock.now();
        within(turn).await.unwrap().unwrap();
        let took = BootClock.now().since(died);
        assert!(took < AT_ONCE, "{next} behind {held}: {took:?}");
        _ = store.release(&claim.holding).await.unwrap();
    }
}
