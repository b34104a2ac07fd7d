use std::{assert_matches, time::Duration};

use fencepost::{
    Acquired, Attempt, ErrorKind, LeaseWatcher, LockName,
    blocking::Locks,
    claim::{LossReason, Release},
    clock::{BootClock, Clock},
};

#[test]
#[ignore = "timed"]
fn a_lock_is_taken_and_released_without_async() {
    let locks = Locks::open("memory:blocking").unwrap().fenced().unwrap();
    let Acquired(mut lease) = locks.attempt(locks.lock("a")).unwrap() else { panic!("free") };
    assert_eq!(lease.lost_within(Duration::from_millis(1)), None);
    assert_matches!(locks.attempt(locks.lock("a").wait(Duration::ZERO)).unwrap(), Attempt::Busy(_));
    assert_eq!(lease.release().unwrap(), Release::Released);
    let Acquired(lease) = locks.attempt(locks.lock("a")).unwrap() else { panic!("free again") };
    drop(lease);
    let patient = locks.lock("a").wait(Duration::from_secs(5));
    assert_matches!(locks.attempt(patient).unwrap(), Acquired(_), "a dropped lease is given back");
    locks.close();
}

#[test]
fn c2_a_blocking_guard_holds_the_lock_or_is_an_error() {
    let locks = Locks::open("memory:blocking-guard").unwrap().fenced().unwrap();
    let mut lease = locks.take(locks.lock("a")).unwrap();
    assert_eq!(locks.take(locks.lock("a").wait(Duration::ZERO)).unwrap_err().kind(), ErrorKind::Busy);
    let both = || locks.several(["a", "b"]).wait(Duration::ZERO);
    assert_eq!(locks.wait(both()).unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(lease.release().unwrap(), Release::Released);
    locks.wait(both()).unwrap().check().unwrap();
}

#[test]
fn every_kind_of_request_can_be_waited_for() {
    let locks = Locks::open("memory:blocking-kinds").unwrap().fenced().unwrap();
    let mut permits = locks.wait(locks.semaphore("pool", 2).permits(2).attempt()).unwrap().acquired().unwrap();
    let impatient = locks.semaphore("pool", 2).permits(1).wait(Duration::ZERO);
    assert_matches!(locks.wait(impatient.attempt()).unwrap(), Attempt::Busy(_));
    assert_eq!(locks.wait(permits.release()).unwrap(), Release::Released);
    let leadership =
        locks.wait(locks.election("leader").unwrap().campaign("here").attempt()).unwrap().acquired().unwrap();
    assert_eq!(locks.wait(leadership.resign()).unwrap(), Release::Released);
}

#[test]
fn l1_loss_is_reported_to_a_blocked_thread() {
    let locks = Locks::open("memory:blocking-loss").unwrap().fenced().unwrap();
    let Acquired(lease) = locks.attempt(locks.lock("a")).unwrap() else { panic!("free") };
    let store = locks.store().clone();
    let admin = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(store.force(&LockName::new("a").unwrap(), None)).unwrap();
    });
    assert_eq!(lease.lost_within(Duration::from_secs(10)), Some(LossReason::Deleted));
    admin.join().unwrap();
}

#[test]
#[ignore = "timed"]
fn l1_another_thread_learns_of_a_loss_and_of_a_release() {
    let locks = Locks::open("memory:blocking-watcher").unwrap().fenced().unwrap();
    let watch = |watcher: LeaseWatcher| {
        let locks = locks.clone();
        std::thread::spawn(move || locks.wait(watcher.lost()))
    };
    let Acquired(mut lease) = locks.attempt(locks.lock("a")).unwrap() else { panic!("free") };
    let watcher = lease.watcher();
    let watching = watch(lease.watcher());
    assert!(watcher.check().is_ok() && watcher.remaining() > Some(Duration::ZERO));
    assert_eq!(lease.release().unwrap(), Release::Released);
    assert_eq!(watching.join().unwrap(), LossReason::Closed);
    assert_eq!(watcher.check().unwrap_err().kind(), ErrorKind::Lost(LossReason::Closed));
    assert_eq!(watcher.remaining(), Some(Duration::ZERO));

    let Acquired(lease) = locks.attempt(locks.lock("a").max_hold(Duration::from_millis(20))).unwrap() else {
        panic!("free again")
    };
    assert_eq!(watch(lease.watcher()).join().unwrap(), LossReason::HeldTooLong);
    let Acquired(lease) = locks.attempt(locks.lock("b")).unwrap() else { panic!("free") };
    let watching = watch(lease.watcher());
    drop(lease);
    assert_eq!(watching.join().unwrap(), LossReason::Closed);
}

/// Runs this test in a process of its own, since a call of another test would drive the runtime. In that process, it
/// answers `false`.
fn has_passed_alone() -> bool {
    if std::env::var_os("FENCEPOST_TEST_ALONE").is_some() {
        return false;
    }
    let name = std::thread::current().name().unwrap().to_owned();
    let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
    let ended = alone.args(["--exact", &name]).env("FENCEPOST_TEST_ALONE", "yes").output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stdout));
    true
}

#[test]
fn a_task_on_the_handle_runs_without_any_other_call() {
    if has_passed_alone() {
        return;
    }
    let (ran, has_run) = std::sync::mpsc::channel();
    fencepost::blocking::handle().unwrap().spawn(async move { ran.send(()) });
    has_run.recv_timeout(Duration::from_secs(10)).unwrap();
}

#[test]
#[ignore = "timed"]
fn r1_calls_that_end_at_once_do_not_stop_the_renewals() {
    if has_passed_alone() {
        return;
    }
    let locks = Locks::open("memory:blocking-busy").unwrap().fenced().unwrap();
    let Acquired(lease) = locks.attempt(locks.lock("a").ttl(Duration::from_secs(1))).unwrap() else { panic!("free") };
    let until = BootClock.now().after(Duration::from_millis(2500));
    while BootClock.now() < until {
        assert_eq!(lease.lost_within(Duration::ZERO), None);
    }

    // The same if two threads overlap, so that one of them is always in a call. The first calls last, as on a busy
    // machine.
    let meeting = std::sync::Barrier::new(2);
    let call = |steps, millis| {
        locks.wait(async {
            for _ in 0..steps {
                std::thread::sleep(Duration::from_millis(millis));
                meeting.wait();
            }
        });
    };
    std::thread::scope(|threads| {
        for (first, last) in [(1, 2), (2, 1)] {
            threads.spawn(move || {
                call(first, 50);
                (0..150).for_each(|_| call(2, 5));
                call(last, 0);
            });
        }
    });
    assert_eq!(lease.lost_within(Duration::ZERO), None);
}
