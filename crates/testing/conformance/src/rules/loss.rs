//! L1 to L4: how a holder learns of a loss.

use std::{assert_matches, time::Duration};

use fencepost::{Attempt, ErrorKind};
use fencepost_core::claim::{Holding, LossReason, Mode};
use fencepost_servers::Condition;

use crate::{
    clocks::JumpingClock,
    holder::Holder,
    site::{Site, Tampering, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, clock, eventually, expires, granted, has, is_busy, locks, locks_at,
        locks_on, ms, name, nothing_left, now, queue, reason_of_loss, sleep, soon_after_expiry, start_waiting, store,
        take, within,
    },
};

pub async fn l1_the_holder_is_told_at_its_deadline(site: &dyn Site) -> Verdict {
    expires(site)?;
    let locks = locks(site).await;
    let lease = acquired(locks.lock("x").ttl(SHORT).manual_renewal().attempt().await);
    let deadline = lease.deadline().expect("a deadline");
    assert_eq!(reason_of_loss(&lease, SHORT + SOON).await, LossReason::Expired);
    let told = now();
    assert!(told >= deadline && told.since(deadline) < ms(500), "told {:?} late", told.since(deadline));
    let kind = lease.check().expect_err("it is over").kind();
    assert_eq!((kind, lease.remaining()), (ErrorKind::Lost(LossReason::Expired), Some(Duration::ZERO)));
    Ok(())
}

/// A process that was stopped for longer than its TTL knows at its first look, however it holds. Where locks do not
/// expire, it still holds and nobody else got in. Source: <https://github.com/swarthy/redis-semaphore/issues/9>,
/// <https://github.com/swarthy/redis-semaphore/issues/24>; <https://github.com/lukas-krecan/ShedLock/issues/132>.
pub async fn l1_a_paused_holder_finds_out_at_its_first_look(site: &dyn Site) -> Verdict {
    site.apart()?;
    let permits = |count| Mode::Permits { count, of: 3 };
    let locks = locks(site).await;
    let mut paused = Vec::new();
    for (name, mode, next) in [
        ("alone", Mode::Exclusive, Mode::Exclusive),
        ("reader", Mode::Shared, Mode::Exclusive),
        ("permits", permits(2), permits(3)),
    ] {
        if has(site, mode) {
            let mut holder = Holder::start(site).await;
            holder.acquire_as(name, SHORT, mode).await;
            holder.pause();
            paused.push((name, holder, locks.lock_in(name, next).ttl(LONG)));
        }
    }

    for (name, mut holder, next) in paused {
        if site.capabilities().expires {
            let next = within(soon_after_expiry(site), "the lock passes on", next.attempt()).await;
            acquired(next).check().expect("it is ours now");
            assert_eq!(holder.look_after_resuming(name).await, Some("Expired".to_owned()), "{name}");
            assert_eq!(holder.lost(name).await, "Expired", "{name}");
        } else {
            let busy = next.wait(SHORT).attempt().await.expect("an answer");
            assert!(matches!(busy, Attempt::Busy(_)), "{name}: a stopped process still holds");
            assert_eq!(holder.look_after_resuming(name).await, None, "{name}");
        }
    }
    Ok(())
}

/// Source: <https://github.com/samcook/RedLock.net/issues/93>; <https://github.com/swarthy/redis-semaphore/issues/175>.
pub async fn l1_a_deleted_record_is_a_loss(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let ttl = ms(3000);
    let lease = take(&locks, "x", ttl).await;
    site.tamper(Tampering::Delete(&name("x"))).await?;
    let before = now();
    assert_eq!(reason_of_loss(&lease, ttl + SOON).await, LossReason::Deleted);
    assert!(now().since(before) < ttl, "it is told before the deadline");
    nothing_left(site, SOON).await;
    sleep(ttl / 2).await;
    nothing_left(site, Duration::ZERO).await;
    Ok(())
}

pub async fn l1_a_forced_lock_is_lost_to_its_holder(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let admin = locks(site).await;
    let ttl = ms(3000);
    let lease = take(&a, "x", ttl).await;
    let waiting = start_waiting(&admin, "x", LONG).await;
    admin.store().force(&name("x"), None).await.expect("an administrator's answer");
    let reason = reason_of_loss(&lease, ttl).await;
    assert!(matches!(reason, LossReason::Deleted | LossReason::TakenOver), "{reason:?}");
    let next = acquired(within(SOON, "waiters keep their places", waiting).await.expect("no panic"));
    next.check().expect("the cleaning up of the one that lost must not touch the next");
    assert!(is_busy(&a, "x").await);
    Ok(())
}

pub async fn l1_closing_gives_back_and_tells(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let lease = take(&a, "x", LONG).await;
    let foreign = take(&b, "y", LONG).await;
    let waiting = start_waiting(&a, "y", LONG).await;
    within(SOON + SOON, "closing is bounded", a.close()).await;
    assert_eq!(reason_of_loss(&lease, SOON).await, LossReason::Closed);
    let outcome = within(SOON, "a waiting acquire ends", waiting).await.expect("no panic");
    assert!(!matches!(outcome, Ok(Attempt::Acquired(_))));
    let refused = a.lock("z").attempt().await.expect_err("the client was closed");
    assert_eq!(refused.kind(), ErrorKind::Closed);
    drop((lease, foreign));
    nothing_left(site, SOON).await;
    Ok(())
}

/// The waiter may be at any step of its request, or may still be opening its connection for messages.
pub async fn l1_closing_reaches_a_waiter_in_whatever_moment(site: &dyn Site) -> Verdict {
    let holder = store(site).await;
    granted(&holder, &claim("x", LONG)).await;
    for round in 0..60 {
        let closing = store(site).await;
        let turn = queue(&closing, &claim("x", LONG)).await;
        sleep(Duration::from_micros(60 * round)).await;
        closing.close().await;
        let told = within(ms(900), "the waiter is told, and not as late as of an outage", turn).await;
        let error = told.expect("no panic").expect_err("another holds it");
        assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    }
    Ok(())
}

pub async fn l2_work_is_cancelled_on_loss(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let admin = locks(site).await;
    let lease = take(&a, "x", ms(3000)).await;
    assert_eq!(lease.run(async { 7 }).await.expect("held"), 7);
    let (dropped, was_dropped) = tokio::sync::oneshot::channel::<()>();
    let work = async move {
        let _until_dropped = dropped;
        std::future::pending::<()>().await;
    };
    let (outcome, ()) = tokio::join!(within(ms(3000) + SOON, "the work is cancelled", lease.run(work)), async {
        admin.store().force(&name("x"), None).await.expect("an administrator's answer");
    });
    assert_matches!(outcome.expect_err("cancelled").kind(), ErrorKind::Lost(_));
    was_dropped.await.expect_err("the work was dropped where it stood");
    lease.run(async { panic!("it begins without the lock") }).await.expect_err("lost before");
    Ok(())
}

/// A connection that is cut while a renewal is due: renewed after the reconnect, no loss reported.
/// Source: <https://github.com/redisson/redisson/issues/775>; <https://github.com/patroni/patroni/issues/3572>;
/// <https://github.com/etcd-io/etcd/issues/15922>.
pub async fn l2_an_outage_is_not_yet_loss(site: &dyn Site) -> Verdict {
    expires(site)?;
    let network = site.network()?;
    let locks = locks_at(site, &site.disturbed_url()?).await;
    let ttl = ms(6000);
    let lease = take(&locks, "x", ttl).await;
    let deadline = lease.deadline().expect("a deadline");
    sleep(ttl / 6).await;
    network.set(Condition::Cut);
    sleep(ttl / 3).await;
    lease.check().expect("an outage is not yet loss");
    assert_eq!(lease.deadline(), Some(deadline), "nothing can have been renewed");
    network.set(Condition::Fair);
    eventually(ttl, "it is renewed after the reconnect", async || lease.deadline() > Some(deadline)).await;
    clock().sleep_until(deadline).await;
    lease.check().expect("held past its first deadline");
    Ok(())
}

/// A lost lease stays lost, although the store would still renew it. The client removes its record.
pub async fn l3_a_lost_grant_is_not_renewed_and_its_record_goes(site: &dyn Site) -> Verdict {
    expires(site)?;
    let clock = JumpingClock::default();
    let locks = locks_on(site, clock.clone()).await;
    let lease = take(&locks, "x", LONG).await;
    clock.jump(LONG); // the store's own clock did not jump: there it would last for long yet
    assert_eq!(reason_of_loss(&lease, SOON).await, LossReason::Expired);
    nothing_left(site, SOON).await;
    assert!(lease.renew().await.is_err(), "no renewal after a loss");
    nothing_left(site, Duration::ZERO).await;
    Ok(())
}

/// Source: <https://github.com/redisson/redisson/issues/3194>, <https://github.com/redisson/redisson/issues/3714>.
pub async fn l3_the_name_can_be_taken_again_by_the_same_client(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let admin = locks(site).await;
    let lost = take(&a, "x", SHORT).await;
    admin.store().force(&name("x"), None).await.expect("an administrator's answer");
    reason_of_loss(&lost, SHORT + SOON).await;
    let again = acquired(a.lock("x").ttl(SHORT).wait(SOON).attempt().await);
    drop(lost);
    sleep(SHORT + SHORT / 2).await;
    again.check().expect("the new grant is renewed, and the old guard does not touch it");
    assert!(is_busy(&admin, "x").await);
    Ok(())
}

/// The holder must learn of the deletion without a renewal: with a TTL this long, none is due.
pub async fn l4_a_deletion_is_heard_without_asking(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let lease = take(&locks, "x", Duration::from_secs(3600)).await;
    if !site.capabilities().tells_deletion {
        return Err(crate::site::DoesNotApply("the store tells nobody of a deletion"));
    }
    // A release of another lock must not make the client forget this one.
    _ = locks.store().release(&Holding::exclusive(name("y"), *lease.owner())).await.expect("an answer");
    site.tamper(Tampering::Delete(&name("x"))).await?;
    assert_eq!(reason_of_loss(&lease, SOON).await, LossReason::Deleted);
    Ok(())
}

/// A record without expiry would outlive its holder for ever.
/// Source: <https://github.com/redis/redis-py/issues/818>.
pub async fn l4_a_record_made_permanent_is_found(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let ttl = ms(3000);
    let lease = take(&locks, "x", ttl).await;
    site.tamper(Tampering::MakePermanent(&name("x"))).await?;
    // The next renewal finds the permanent record, and repairs it or reports a loss. The record must not stay for ever.
    sleep(ttl / 2).await;
    drop(lease);
    nothing_left(site, ttl).await;
    let dead = take(&locks, "x", ttl).await;
    site.tamper(Tampering::MakePermanent(&name("x"))).await?;
    eventually(ttl + SOON, "the renewal deals with it", async || {
        let states = locks.store().inspect(Some(&name("x"))).await;
        let shown = states.ok().and_then(|states| states.first()?.holders.first()?.expires_in);
        dead.check().is_err() || shown.is_some_and(|left| left <= ttl)
    })
    .await;
    Ok(())
}
