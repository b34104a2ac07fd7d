//! O1 to O4: the owner of a grant, and what other clients can do to the grant.

use std::{assert_matches, sync::Arc};

use fencepost::ErrorKind;
use fencepost_core::{
    claim::{Claim, Claimed, Forced, Holding, LossReason, Patience, Release, Renewal},
    error::Applied,
};
use fencepost_servers::Condition;

use crate::{
    site::{Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, answered, claim, drop_after_steps, eventually, expires, granted, is_busy, locks,
        locks_at, ms, name, nothing_left, queued, release, renewed, store, take, within,
    },
};

/// Two tasks that share a client still exclude each other.
/// Source: redis-py asyncio; <https://github.com/NoneGG/aredis/issues/119>.
pub async fn o1_tasks_of_one_client_exclude_each_other(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let mut a = take(&locks, "x", LONG).await;
    assert!(is_busy(&locks, "x").await);
    locks.store().force(&name("x"), None).await.expect("an administrator's answer");
    let b = acquired(locks.lock("x").ttl(LONG).wait(SOON).attempt().await);
    let late = a.release().await.expect("an answer");
    assert_eq!(late, Release::HeldByOther);
    b.check().expect("a late release of one task must not touch another's grant");
    assert!(is_busy(&locks, "x").await);
    Ok(())
}

/// The client releases a lost lease in the background, while its caller does the same.
pub async fn o3_two_releases_of_a_lost_lease_both_say_so(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let lease = take(&locks, "x", SOON).await;
    locks.store().force(&name("x"), None).await.expect("an administrator's answer");
    lease.lost().await;
    let holding = Holding::exclusive(name("x"), *lease.owner());
    let (one, other) = tokio::join!(locks.store().release(&holding), locks.store().release(&holding));
    assert_eq!([one, other].map(|answer| answer.expect("an answer")), [Release::AlreadyExpired; 2]);
    Ok(())
}

/// Source: <https://github.com/redisson/redisson/issues/4869>; <https://github.com/redis/redis-py/issues/3532>;
/// <https://github.com/laravel/framework/issues/26213>.
pub async fn o2_a_stale_release_changes_nothing(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;
    let stale = claim("x", LONG);
    let holder = claim("x", LONG);
    granted(&a, &stale).await;
    assert_matches!(b.force(&name("x"), None).await, Ok(Forced::Broken(_)));
    granted(&b, &holder).await;
    assert_eq!(a.release(&stale.holding).await.expect("an answer"), Release::HeldByOther);
    let third = claim("x", LONG);
    assert_matches!(a.claim(&third, Patience::Once).await, Ok(Claimed::Busy(_)), "the other keeps it");
    assert_eq!(b.release(&holder.holding).await.expect("an answer"), Release::Released);
    Ok(())
}

/// A violation of this rule once caused two leaders for nineteen days.
/// Source: <https://github.com/oban-bg/oban/issues/1488>.
pub async fn o2_a_stale_renewal_changes_nothing(site: &dyn Site) -> Verdict {
    expires(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let stale = claim("x", LONG);
    let holder = claim("x", SHORT);
    granted(&a, &stale).await;
    b.force(&name("x"), None).await.expect("an administrator's answer");
    let given = granted(&b, &holder).await.ttl.expect("a TTL");
    let answer = renewed(&a, &stale).await.expect("an answer");
    assert_eq!(answer, Renewal::Lost(LossReason::TakenOver));
    let states = b.inspect(Some(&name("x"))).await.expect("the listing");
    let left = states[0].holders[0].expires_in.expect("an expiry");
    assert!(left <= given, "the stale renewal extended another's grant to {left:?}");
    Ok(())
}

pub async fn o2_a_renewal_never_creates(site: &dyn Site) -> Verdict {
    expires(site)?;
    let store = store(site).await;
    let released = claim("x", LONG);
    granted(&store, &released).await;
    _ = store.release(&released.holding).await.expect("a release");
    let never_held = claim("y", LONG);
    for claim in [released, never_held] {
        let answer = renewed(&store, &claim).await.expect("an answer");
        assert!(matches!(answer, Renewal::Lost(_)), "{answer:?}");
    }
    let left = site.leftovers().await;
    assert!(left.is_empty(), "a renewal created {left:?}");
    Ok(())
}

pub async fn o2_an_owner_value_counts_only_for_its_own_lock(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let held = claim("x", LONG);
    granted(&store, &held).await;
    let mistaken = Arc::new(Claim { holding: Holding::exclusive(name("y"), *held.owner()), ..Claim::clone(&held) });
    if store.capabilities().expires {
        let answer = renewed(&store, &mistaken).await.expect("an answer");
        assert!(matches!(answer, Renewal::Lost(_)), "{answer:?}");
    }

    if store.capabilities().shared {
        let answer = store.downgrade(&mistaken).await.expect("an answer");
        assert!(matches!(answer, Renewal::Lost(_)), "{answer:?}");
    }

    if store.capabilities().any_client_renews() {
        let answer = store.detach(&mistaken).await.expect("an answer");
        assert!(matches!(answer, None | Some(Renewal::Lost(_))), "{answer:?}");
    }
    assert_eq!(store.release(&mistaken.holding).await.expect("an answer"), Release::AlreadyExpired);
    assert_eq!(store.release(&held.holding).await.expect("an answer"), Release::Released);
    Ok(())
}

/// A client resolves an unknown outcome by repeating the claim.
pub async fn o2_a_repeated_claim_answers_as_the_first(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    let first = granted(&store, &holder).await;
    let again = granted(&store, &holder).await;
    assert_eq!(first.fence, again.fence, "the same grant has the same fence");
    queued(&store, &waiter).await;
    queued(&store, &waiter).await;
    let again = store.claim(&holder, Patience::Queue).await;
    assert!(matches!(again, Ok(Claimed::Granted(_))), "the holder does not queue behind its waiter: {again:?}");
    let states = store.inspect(Some(&name("x"))).await.expect("the listing");
    assert_eq!((states[0].holders.len(), states[0].waiters.len()), (1, 1));
    assert_eq!(store.release(&holder.holding).await.expect("an answer"), Release::Released);
    within(SOON, "the turn comes", store.turn(&waiter)).await.expect("a grant");
    Ok(())
}

pub async fn o3_a_release_says_what_it_found(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    granted(&store, &holder).await;
    queued(&store, &waiter).await;
    assert_eq!(store.release(&waiter.holding).await.expect("an answer"), Release::Released, "it left the queue");
    assert_eq!(store.release(&waiter.holding).await.expect("an answer"), Release::HeldByOther);
    assert_eq!(store.release(&holder.holding).await.expect("an answer"), Release::Released);
    assert_eq!(store.release(&holder.holding).await.expect("an answer"), Release::AlreadyExpired);
    nothing_left(site, SOON).await;
    Ok(())
}

/// Each client that knows the owner token can release the lock, also in another process.
pub async fn o3_another_client_gives_back_by_the_owner_value(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;
    let held = claim("x", LONG);
    granted(&a, &held).await;
    assert_eq!(release(&b, &claim("x", LONG)).await, Release::HeldByOther, "with another owner token");
    assert_eq!(release(&b, &held).await, Release::Released);
    assert_eq!(release(&b, &held).await, Release::AlreadyExpired);
    granted(&b, &claim("x", LONG)).await;
    Ok(())
}

pub async fn o3_a_release_after_expiry_says_so(site: &dyn Site) -> Verdict {
    expires(site)?;
    let locks = locks(site).await;
    let mut lease = acquired(locks.lock("x").ttl(ms(300)).manual_renewal().attempt().await);
    assert_eq!(within(SOON, "it expires", lease.lost()).await, LossReason::Expired);
    nothing_left(site, SOON).await;
    let answer = lease.release().await.expect("an expired lease is no error");
    assert_eq!(answer, Release::AlreadyExpired);
    Ok(())
}

/// Source: <https://github.com/redis/redis-py/issues/3847>; <https://github.com/kalbasit/ncps/issues/913>.
pub async fn o3_a_cancelled_release_can_be_repeated(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    for steps in 0..8 {
        let mut lease = take(&locks, "x", LONG).await;
        drop(drop_after_steps(lease.release(), steps).await);
        let answer = lease.release().await.expect("an answer");
        assert!(matches!(answer, Release::Released | Release::AlreadyExpired), "{answer:?}");
        eventually(SOON, "the lock is free long before its TTL", async || !is_busy(&locks, "x").await).await;
    }
    Ok(())
}

pub async fn o3_a_release_without_an_answer_is_unknown(site: &dyn Site) -> Verdict {
    let network = site.network()?;
    let locks = locks_at(site, &site.disturbed_url()?).await;
    let mut lease = take(&locks, "x", LONG).await;
    network.set(Condition::LostReplies);
    let limit = fencepost::lock::RELEASE_TIMEOUT + SOON;
    let error = within(limit, "a release has a limit of its own", lease.release()).await.expect_err("no answer came");
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
    network.set(Condition::Fair);
    // A connection that swallowed replies is given up after a few of them; then the answer comes.
    let answer = answered(limit * 2, "a repeated release is answered", async || lease.release().await).await;
    assert!(matches!(answer, Release::Released | Release::AlreadyExpired), "{answer:?}");
    Ok(())
}

/// If the client repeats the release after its connection broke, it finds the lock free, or with the next holder.
/// Neither is a loss.
pub async fn o3_a_release_whose_reply_is_lost_reports_no_loss(site: &dyn Site) -> Verdict {
    let network = site.network()?;
    let other = locks(site).await;

    for lock in ["taken", "free"] {
        let ours = locks_at(site, &site.disturbed_url()?).await;
        let mut lease = take(&ours, lock, LONG).await;
        network.set(Condition::SlowReplies(ms(1000))); // some stores look before they change
        let release = answered(LONG, "the release is answered", async || lease.release().await);

        let lose_reply = async {
            let mut next = acquired(other.lock(lock).ttl(LONG).wait(SOON * 2).attempt().await);
            if lock == "free" {
                _ = next.release().await.expect("an answer");
            }
            network.set(Condition::Fair);
            network.break_connections();
            next
        };
        let (answer, _next) = tokio::join!(release, lose_reply);
        assert_eq!(answer, Release::Released, "the lock is {lock}");
    }

    Ok(())
}

/// Only a caller that knows the deadline can tell an earlier release from an expiry.
pub async fn o3_a_repeated_release_of_nothing_is_not_called_released(site: &dyn Site) -> Verdict {
    let network = site.network()?;
    let locks = locks_at(site, &site.disturbed_url()?).await;
    _ = take(&locks, "x", LONG).await.release().await.expect("an answer");
    let ended = claim("x", LONG);
    network.set(Condition::SlowReplies(ms(1000)));
    let release = answered(LONG, "the release is answered", async || locks.store().release(&ended.holding).await);
    let lose_reply = async {
        tokio::time::sleep(ms(100)).await;
        network.set(Condition::Fair);
        network.break_connections();
    };
    assert_eq!(tokio::join!(release, lose_reply).0, Release::AlreadyExpired);
    Ok(())
}

pub async fn o4_a_lock_is_not_reentrant_unless_asked(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let lease = take(&locks, "x", LONG).await;
    assert!(is_busy(&locks, "x").await, "the holder's own client is a stranger too");
    drop(lease);
    let reentrant = locks.reentrant();
    let enter = async || acquired(reentrant.lock("x").ttl(LONG).wait(SOON).attempt().await);
    let first = enter().await;
    let second = enter().await;
    assert_eq!(first.lease().owner(), second.lease().owner());
    assert_eq!(first.leave().await.expect("an answer"), Release::Released);
    assert!(is_busy(&locks, "x").await);
    assert_eq!(second.leave().await.expect("an answer"), Release::Released);
    assert!(!is_busy(&locks, "x").await);
    Ok(())
}
