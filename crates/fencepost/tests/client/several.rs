use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use fencepost::{
    Correctness, ErrorKind, LockName, Locks,
    claim::LossReason,
    clock::{BootClock, Clock, Moment},
    store::BoxFuture,
};

use crate::{
    faults::{Call, Fate, Faulty},
    held, open,
};

/// A client whose store takes at most so many locks in one step.
async fn with_at_most(most: usize, space: &str) -> Locks<Correctness> {
    let store = Faulty::new(space, BootClock::shared(), move |call| match call {
        Call::Claim(claim) if claim.holding.wants().len() > most => Fate::Refused(ErrorKind::Unsupported),
        _ => Fate::Answered,
    });
    store.await.locks(BootClock::shared())
}

/// Otherwise the request would return a set of locks of which one is lost already.
#[tokio::test]
async fn l1_waiting_for_the_rest_ends_when_what_is_held_is_lost() {
    let locks = with_at_most(1, "several").await;
    let admin = open("several").await;
    let _busy = held(admin.lock("b").attempt().await.unwrap());
    let waiting = tokio::spawn(locks.several(["a", "b"]).attempt());
    let waiters = async || admin.store().inspect(None).await.unwrap().iter().flat_map(|lock| &lock.waiters).count();
    while waiters().await == 0 {
        tokio::task::yield_now().await;
    }
    admin.store().force(&LockName::new("a").unwrap(), None).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("it waits no longer");
    let error = ended.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost(LossReason::Deleted));
    assert!(error.to_string().contains(r#"waited for the lock "b""#), "{error}");
    while waiters().await > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn more_than_the_store_takes_in_one_step_are_taken_one_after_the_other() {
    let locks = with_at_most(2, "two-at-most").await;
    for (names, leases) in [(&["a", "b"][..], 1), (&["a", "b", "c"], 3)] {
        let attempt = locks.several(names).wait(Duration::ZERO).attempt().await.unwrap();
        let mut several = attempt.acquired().expect("all are free");
        assert_eq!(several.leases().len(), leases);
        _ = several.release().await.unwrap();
    }
    let _busy = held(locks.lock("c").attempt().await.unwrap());
    let attempt = locks.several(["a", "b", "c"]).wait(Duration::ZERO).attempt().await.unwrap();
    assert!(attempt.acquired().is_none(), "all or nothing");
}

/// Counts the alarms that a client sets.
#[derive(Debug, Default)]
struct CountingClock(AtomicUsize);

impl Clock for CountingClock {
    fn now(&self) -> Moment {
        BootClock.now()
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        self.0.fetch_add(1, Relaxed);
        BootClock.sleep_until(until)
    }

    fn wall(&self) -> SystemTime {
        BootClock.wall()
    }
}

#[tokio::test]
async fn locks_that_are_taken_one_by_one_are_each_watched_once() {
    const MANY: usize = 200;
    let clock = Arc::new(CountingClock::default());
    let store = Faulty::new("one-by-one", clock.clone(), |call| match call {
        Call::Claim(claim) if claim.holding.wants().len() > 1 => Fate::Refused(ErrorKind::Unsupported),
        _ => Fate::Answered,
    });
    let locks = store.await.locks(clock.clone());
    let several = locks.several((0..MANY).map(|number| number.to_string())).await.unwrap();
    assert_eq!(several.leases().len(), MANY);
    assert!(clock.0.load(Relaxed) < 5 * MANY, "{clock:?}");
}
