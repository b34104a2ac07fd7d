//! R1 and R2: which leases the client renews.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use fencepost::{Acquired, Locks};
use fencepost_core::{
    claim::{Claim, Claimant, Holding, LossReason, Renewal},
    limits::Ttl,
};
use futures_util::FutureExt;

use crate::{
    site::{DoesNotApply, Site, Tampering, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, eventually, expires, is_busy, locks, ms, name, nothing_left, reason_of_loss,
        renewed, sleep, soon_after_expiry, take, waiters, within,
    },
};

pub async fn r1_a_lease_outlives_its_ttl(site: &dyn Site) -> Verdict {
    expires(site)?;
    let a = locks(site).await;
    let b = locks(site).await;
    let default = acquired(a.lock("default").attempt().await);
    let left = default.remaining().expect("a deadline");
    assert!(left > ms(25_000) && left <= ms(30_000), "thirty seconds unless said otherwise: {left:?}");
    let lease = take(&a, "x", SHORT).await;
    sleep(SHORT * 2).await;
    lease.check().expect("renewed");
    assert!(is_busy(&b, "x").await);
    Ok(())
}

/// As the other futures of `buffer_unordered` stand still while the body of its loop runs.
pub async fn r1_futures_that_nobody_polls_cost_no_lease(site: &dyn Site) -> Verdict {
    expires(site)?;
    let a = locks(site).await;
    let b = locks(site).await;
    let ttl = SHORT * 2;
    let lease = take(&a, "x", ttl).await;
    let renewed_manually = take(&a, "y", ttl).await;
    let mut waiting = Vec::new();

    for polls in 1..=4 {
        let lock = format!("awaited/{polls}");
        let held = take(&b, &lock, LONG).await;
        let mut waiter = Box::pin(a.lock(&lock).ttl(ttl).attempt());
        tokio::select! {
            _ = &mut waiter => panic!("it is held"),
            () = eventually(SOON, "it waits", async || waiters(b.store(), &lock).await == 1) => {}
        }
        waiting.push((polls, held, waiter));
    }

    for (polls, held, waiter) in &mut waiting {
        _ = held.release().await.expect("a release");
        poll(waiter, *polls).await;
    }
    let mut claims: Vec<_> =
        (0..40).map(|number| Box::pin(a.lock(format!("free/{number}")).ttl(ttl).attempt())).collect();
    for claim in &mut claims {
        poll(claim, 1).await;
    }

    let mut renewal = Box::pin(renewed_manually.renew());
    poll(&mut renewal, 1).await;
    sleep(ttl + ms(500)).await;
    lease.check().expect("renewed");
    // Nor do they keep the others out (W1).
    for lock in (1..=4).map(|polls| format!("awaited/{polls}")).chain(["free/0".to_owned()]) {
        drop(acquired(b.lock(lock).wait(SOON * 10).attempt().await));
    }
    Ok(())
}

/// Polls a future so many times, unless it ends or nothing wakes it.
async fn poll(future: &mut (impl Future + Unpin), mut times: u32) {
    let polling = poll_fn(|context| {
        times -= 1;
        if future.poll_unpin(context).is_ready() || times == 0 { Poll::Ready(()) } else { Poll::Pending }
    });
    let _ = tokio::time::timeout(ms(200), polling).await;
}

/// The client keeps them for two TTLs. If each lease is an open file, the rule takes only as many as a process may open
/// by default. Source: <https://github.com/redisson/redisson/issues/6303>,
/// <https://github.com/redisson/redisson/issues/6962>, <https://github.com/redisson/redisson/issues/6483>.
pub async fn r1_ten_thousand_leases_are_kept(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let (ttl, batches) = if expires(site).is_ok() { (ms(20_000), site.crowd()) } else { (ms(200), 5) };
    let mut leases = Vec::new();
    for batch in 0..batches {
        let takers: Vec<_> = (0..100)
            .map(|number| tokio::spawn(locks.lock(format!("{batch}/{number}")).ttl(ttl).wait(LONG).attempt()))
            .collect();
        for taker in takers {
            leases.push(acquired(taker.await.expect("no panic")));
        }
    }
    sleep(ttl * 2).await;
    let lost: Vec<_> = leases.iter().filter_map(|lease| lease.check().err()).collect();
    assert!(lost.is_empty(), "{} of {} lost: {}", lost.len(), leases.len(), lost[0]);
    locks.close().await;
    Ok(())
}

pub async fn r1_one_bad_lease_disturbs_no_other(site: &dyn Site) -> Verdict {
    expires(site)?;
    let locks = locks(site).await;
    let mut leases = Vec::new();
    for number in 0..20 {
        leases.push(take(&locks, &format!("{number}"), SHORT).await);
    }
    // One gone, one replaced by something that is no record of ours.
    site.tamper(Tampering::Delete(&name("7"))).await?;
    let foreign = site.tamper(Tampering::PlantForeign(&name("11"))).await.is_ok();
    sleep(SHORT * 2).await;
    for (number, lease) in leases.iter().enumerate() {
        let bad = number == 7 || (number == 11 && foreign);
        assert_eq!(lease.check().is_err(), bad, "lease {number}: {:?}", lease.check());
    }
    Ok(())
}

pub async fn r1_the_time_held_can_be_bounded(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let lease = acquired(locks.lock("x").ttl(LONG).max_hold(ms(400)).attempt().await);
    assert_eq!(reason_of_loss(&lease, SOON).await, LossReason::HeldTooLong);
    nothing_left(site, SOON).await;
    Ok(())
}

/// Also by a task that panics.
/// Source: <https://github.com/redisson/redisson/issues/3521>.
pub async fn r2_a_dropped_guard_is_freed(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    drop(take(&a, "x", LONG).await);
    _ = acquired(within(SOON, "it is free at once", b.lock("x").attempt()).await).release().await.expect("an answer");
    let request = a.lock("x").ttl(LONG);
    let task = tokio::spawn(async move {
        let _lease = acquired(request.attempt().await);
        std::panic::resume_unwind(Box::new("a task that fails")); // without the hook's noise in the test's output
    });
    assert!(task.await.expect_err("it panicked").is_panic());
    _ = acquired(within(SOON, "it is free at once", b.lock("x").attempt()).await).release().await.expect("an answer");
    nothing_left(site, SOON).await;
    Ok(())
}

/// At the latest after its TTL, and without a panic or a hang.
/// Source: distributed-lock-rs; <https://github.com/hexcowboy/rslock/issues/30>.
pub async fn r2_a_guard_dropped_with_its_runtime_is_freed(site: &dyn Site) -> Verdict {
    let url = site.url();
    let scheme = site.opens_by();
    let namespace = site.namespace();

    let ended = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let lease = runtime.block_on(async {
            let locks = Locks::builder(&url).scheme(scheme).namespace(namespace).open().await?.for_efficiency();
            locks.lock("x").ttl(SHORT).attempt().await
        });
        runtime.shutdown_timeout(Duration::from_millis(100));
        drop(lease); // after its runtime
        std::io::Result::Ok(())
    });

    let b = locks(site).await;
    eventually(SOON, "dropping ends", async || ended.is_finished()).await;
    ended.join().expect("no panic").expect("a runtime");
    let attempt = b.lock("x").wait(soon_after_expiry(site)).attempt().await.expect("an answer");
    assert!(matches!(attempt, Acquired(_)), "it is free after its TTL: {attempt:?}");
    Ok(())
}

/// The client that took the lock does not learn of renewals by others, and must not end the lease.
pub async fn r2_a_detached_lease_belongs_to_all_who_know_its_owner_value(site: &dyn Site) -> Verdict {
    let a = locks(site).await.without_takeover();
    let b = locks(site).await;
    if !a.capabilities().any_client_renews() {
        return Err(DoesNotApply("only the client that claimed a lock can renew it"));
    }

    let ttl = ms(2000); // etcd counts whole seconds, and this is its shortest TTL
    let lease = take(&a, "x", ttl).await;
    let claim = Arc::new(Claim {
        holding: Holding::exclusive(name("x"), *lease.owner()),
        ttl: Ttl::new(ttl).expect("a valid TTL"),
        claimant: Arc::new(Claimant::here()),
    });
    let left = lease.detach().await.expect("it is held").expect("grants expire");
    assert!(left > ttl / 2 && left <= ttl, "{left:?}");

    for _ in 0..30 {
        let answer = renewed(b.store(), &claim).await;
        assert!(matches!(answer, Ok(Renewal::Renewed { .. })), "{answer:?}");
        assert!(is_busy(&a, "x").await, "two clients hold the lock");
        sleep(ms(200)).await;
    }
    eventually(ttl + SOON, "it ends when nobody renews it", async || !is_busy(&a, "x").await).await;
    Ok(())
}
