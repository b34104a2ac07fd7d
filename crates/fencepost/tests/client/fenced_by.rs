//! Locks whose fences come from another store: the draw is a second step, and the lease is looked at after it.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost::{Acquired, ErrorKind, LockName, Locks, clock::ManualClock, fence::FencedBy};

use crate::{
    faults::{Call, Fate, Faulty},
    open,
};

/// Fences from a store on which each change of a cell takes a while.
async fn slow(name: &str, takes: Duration) -> FencedBy {
    let clock = ManualClock::default();
    let passing = clock.clone();
    let space = format!("{name}-sure");
    let issuer = Faulty::new(&space, Arc::new(clock.clone()), move |call| {
        if let Call::Change(_) = call {
            passing.advance(takes);
        }
        Fate::Answered
    });
    let issuer = issuer.await.locks(Arc::new(clock.clone()));
    let fast = Locks::builder(&format!("memory:{name}-fast")).clock(Arc::new(clock)).open().await.unwrap();
    fast.for_efficiency().fenced_by(&issuer).unwrap()
}

#[tokio::test]
async fn each_grant_draws_a_higher_fence_and_only_its_own_locks() {
    let fast = Locks::open("memory:hybrid-fast").await.unwrap().for_efficiency();
    let locks = fast.fenced_by(&open("hybrid-sure").await).unwrap();
    let mut last = 0;
    for _ in 0..5 {
        let Acquired(mut lease) = locks.lock("x").attempt().await.unwrap() else { panic!("it is free") };
        assert!(lease.fence().get() > last);
        last = lease.fence().get();
        let busy = locks.lock("x").wait(Duration::ZERO).attempt().await.unwrap();
        assert!(!matches!(busy, Acquired(_)));
        _ = lease.release().await.unwrap();
    }
    // Broken by force, as a failover would: the next one draws a higher one.
    let Acquired(first) = locks.lock("x").attempt().await.unwrap() else { panic!("it is free") };
    fast.store().force(&LockName::new("x").unwrap(), None).await.unwrap();
    let Acquired(second) = locks.lock("x").attempt().await.unwrap() else { panic!("it was taken from the first") };
    assert!(second.fence() > first.fence());
}

#[tokio::test]
async fn a_lease_that_ended_before_its_fence_was_drawn_is_none() {
    let in_time = slow("in-time", Duration::from_millis(10)).await;
    assert_matches!(in_time.lock("x").attempt().await.unwrap(), Acquired(_));
    let too_late = slow("too-late", Duration::from_secs(31)).await;
    let error = too_late.lock("x").attempt().await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Lost(_)), "{error}");
}
