//! Semaphores: how many permits there are, who gets them next, and which slots they are.

use std::{
    assert_matches,
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use fencepost::{Attempt, ErrorKind};
use fencepost_core::{
    claim::{Claim, Claimed, Mode, Patience, Release},
    mutex::Mutex,
};
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::{
    holder::Holder,
    site::{DoesNotApply, Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, claim_as, granted, issues_fences, locks, ms, name, nothing_left, queue,
        queued, soon_after_expiry, store, while_it_moves, within,
    },
};

fn counts(site: &dyn Site) -> Verdict {
    site.capabilities().permits.then_some(()).ok_or(DoesNotApply("the store has no permits"))
}

fn permits(count: u32, of: u32) -> Arc<Claim> {
    claim_as("s", LONG, Mode::Permits { count, of })
}

/// No more clients hold permits than the limit allows.
/// Source: <https://github.com/redisson/redisson/issues/2045>.
pub async fn the_count_never_exceeds_the_limit(site: &dyn Site) -> Verdict {
    counts(site)?;
    let inside = Arc::new(AtomicU32::new(0));
    let most = Arc::new(AtomicU32::new(0));
    let slots = Arc::new(Mutex::new(HashMap::<u32, u32>::new()));
    let turns = Arc::new(AtomicU64::new(0));
    let mut crowd = JoinSet::new();
    for task in 0..12_u32 {
        let locks = locks(site).await;
        let inside = inside.clone();
        let most = most.clone();
        let slots = slots.clone();
        let turns = turns.clone();
        crowd.spawn(async move {
            for turn in 0..8 {
                let count = 1 + (task + turn) % 2;
                let mut lease = acquired(locks.semaphore("s", 3).permits(count).ttl(LONG).attempt().await);
                assert_eq!(lease.slots().len(), count as usize);
                let now = inside.fetch_add(count, Ordering::SeqCst) + count;
                most.fetch_max(now, Ordering::SeqCst);
                enter(&slots, lease.slots(), task);
                // Long enough for the others to come in beside it, until all were once inside at the same time.
                for _ in 0..100 {
                    tokio::time::sleep(ms(1)).await;
                    if most.load(Ordering::SeqCst) >= 3 {
                        break;
                    }
                }
                leave(&slots, lease.slots());
                inside.fetch_sub(count, Ordering::SeqCst);
                _ = lease.release().await.expect("a release");
                turns.fetch_add(1, Ordering::SeqCst);
            }
        });
    }
    while_it_moves(LONG / 2, "everybody is served", || turns.load(Ordering::SeqCst), crowd.join_all()).await;
    assert_eq!(most.load(Ordering::SeqCst), 3, "all permits were used, and no more");
    nothing_left(site, SOON).await;
    return Ok(());

    fn enter(slots: &Mutex<HashMap<u32, u32>>, taken: &[u32], task: u32) {
        let mut slots = slots.lock();
        for slot in taken {
            assert!(*slot < 3, "slot {slot} of 3");
            assert_eq!(slots.insert(*slot, task), None, "slot {slot} has two holders");
        }
    }

    fn leave(slots: &Mutex<HashMap<u32, u32>>, taken: &[u32]) {
        let mut slots = slots.lock();
        for slot in taken {
            slots.remove(slot);
        }
    }
}

/// Source: <https://github.com/redisson/redisson/issues/2045>, <https://github.com/redisson/redisson/issues/4462>.
pub async fn w1_a_dead_holders_permit_comes_back(site: &dyn Site) -> Verdict {
    counts(site)?;
    site.apart()?;
    let mut dead = Holder::start(site).await;
    let locks = locks(site).await;
    dead.acquire_as("s", SHORT, Mode::Permits { count: 2, of: 3 }).await;
    let semaphore = locks.semaphore("s", 3);
    let mut one = acquired(semaphore.permits(1).ttl(LONG).attempt().await);
    let busy = semaphore.permits(1).wait(ms(0)).attempt().await.expect("an answer");
    assert_matches!(busy, Attempt::Busy(_));

    dead.kill();
    let waited =
        within(soon_after_expiry(site), "the permits come back", semaphore.permits(2).ttl(LONG).attempt()).await;
    let mut two = acquired(waited);
    let busy = semaphore.permits(1).wait(ms(0)).attempt().await.expect("an answer");
    assert_matches!(busy, Attempt::Busy(_), "and not more than there were");
    _ = one.release().await.expect("a release");
    _ = two.release().await.expect("a release");
    Ok(())
}

pub async fn w3_one_that_waits_for_two_is_not_passed(site: &dyn Site) -> Verdict {
    counts(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let holders = [permits(1, 3), permits(1, 3), permits(1, 3)];
    for holder in &holders {
        granted(&a, holder).await;
    }

    let two = permits(2, 3);
    let one = permits(1, 3);
    queued(&b, &two).await;
    queued(&a, &one).await;
    _ = a.release(&holders[0].holding).await.expect("a release");
    assert!(
        matches!(a.claim(&permits(1, 3), Patience::Once).await, Ok(Claimed::Busy(_))),
        "one is free, for the first"
    );

    _ = a.release(&holders[1].holding).await.expect("a release");
    let grant = within(SOON, "two are free", b.turn(&two)).await.expect("a grant");
    assert_eq!(grant.slots.len(), 2);
    _ = a.release(&holders[2].holding).await.expect("a release");
    within(SOON, "then the next", a.turn(&one)).await.expect("a grant");
    Ok(())
}

/// Source: <https://github.com/redisson/redisson/issues/4678>; DistributedLock leaves it undefined.
pub async fn a_differing_limit_is_refused(site: &dyn Site) -> Verdict {
    counts(site)?;
    let store = store(site).await;
    let holder = permits(1, 3);
    granted(&store, &holder).await;
    for patience in [Patience::Once, Patience::Queue] {
        let refused = store.claim(&permits(1, 4), patience).await.expect_err("another limit");
        assert_eq!(refused.kind(), ErrorKind::Mismatch, "{refused}");
        assert!(refused.advice().is_some());
    }
    granted(&store, &permits(2, 3)).await;
    Ok(())
}

pub async fn a_name_is_a_lock_or_a_semaphore(site: &dyn Site) -> Verdict {
    counts(site)?;
    let store = store(site).await;
    let semaphore = permits(1, 3);
    let lock = claim("x", LONG);
    granted(&store, &semaphore).await;
    granted(&store, &lock).await;
    let refused = store.claim(&claim("s", LONG), Patience::Queue).await.expect_err("it is a semaphore");
    assert_eq!(refused.kind(), ErrorKind::Mismatch, "{refused}");
    let refused = store.claim(&claim_as("x", LONG, Mode::Permits { count: 1, of: 3 }), Patience::Queue).await;
    assert_eq!(refused.expect_err("it is a lock").kind(), ErrorKind::Mismatch);
    assert_eq!(store.release(&semaphore.holding).await.expect("a release"), Release::Released);
    granted(&store, &claim("s", LONG)).await;
    Ok(())
}

pub async fn the_limit_is_changed_on_purpose_only(site: &dyn Site) -> Verdict {
    counts(site)?;
    let store = store(site).await;
    let holders = [permits(1, 2), permits(1, 2)];
    assert_eq!(store.resize(&name("s"), 5).await.expect("an answer"), None, "nobody uses it");
    for holder in &holders {
        granted(&store, holder).await;
    }
    assert_eq!(store.resize(&name("s"), 1).await.expect("an answer"), Some(2));
    _ = store.release(&holders[0].holding).await.expect("a release");
    assert_matches!(store.claim(&permits(1, 1), Patience::Once).await, Ok(Claimed::Busy(_)), "one of one is held");
    assert_eq!(store.resize(&name("s"), 3).await.expect("an answer"), Some(1));
    granted(&store, &permits(2, 3)).await;
    let refused = store.resize(&name("s"), 0).await.expect_err("no semaphore");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{refused}");
    Ok(())
}

/// A waiter that wants more permits than the new limit gets an error. A higher limit lets the next waiter in.
pub async fn a_change_of_the_limit_reaches_those_who_wait(site: &dyn Site) -> Verdict {
    counts(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let holder = permits(2, 2);
    let all = permits(2, 2);
    let one = permits(1, 2);
    granted(&a, &holder).await;
    let too_many = queue(&b, &all).await;
    let next = queue(&b, &one).await;
    assert_eq!(a.resize(&name("s"), 1).await.expect("an answer"), Some(2));

    let refused = within(SOON * 2, "two are more than there are", too_many).await.expect("no panic");
    refused.expect_err("two of one are not to be had");
    _ = b.release(&all.holding).await.expect("a release");
    assert_eq!(a.resize(&name("s"), 3).await.expect("an answer"), Some(1));
    let grant = within(SOON, "one is free", next).await.expect("no panic").expect("a grant");
    assert_eq!(*grant.slots, [2]);
    // The new limit outlives the clients that were present at the change.
    _ = a.release(&holder.holding).await.expect("a release");
    granted(&a, &permits(2, 3)).await;
    Ok(())
}

/// The waiter came under the old limit, and is the only client left when it gets its permit.
pub async fn a_changed_limit_outlives_a_hand_over(site: &dyn Site) -> Verdict {
    counts(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let holder = permits(2, 2);
    granted(&a, &holder).await;
    let next = queue(&b, &permits(1, 2)).await;
    assert_eq!(a.resize(&name("s"), 1).await.expect("an answer"), Some(2));
    _ = a.release(&holder.holding).await.expect("a release");
    within(SOON, "the permit is free", next).await.expect("no panic").expect("a grant");
    let refused = a.claim(&permits(1, 2), Patience::Once).await.expect_err("the limit is 1");
    assert_eq!(refused.kind(), ErrorKind::Mismatch, "{refused}");
    assert_matches!(a.claim(&permits(1, 1), Patience::Once).await, Ok(Claimed::Busy(_)));
    Ok(())
}

/// As after an outage. Its claim still names the old limit.
pub async fn w3_a_waiter_that_claims_again_after_a_change_of_the_limit_keeps_its_place(site: &dyn Site) -> Verdict {
    counts(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let holder = permits(2, 2);
    let waiter = permits(1, 2);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    a.resize(&name("s"), 1).await.expect("an answer");
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.expect("a release");
    assert_eq!(a.inspect(None).await.expect("the listing").len(), 1, "the waiter is listed before it takes its turn");
    within(SOON, "the permit is free", b.turn(&waiter)).await.expect("a grant");
    Ok(())
}

/// As when one job starts on many hosts at the same moment.
pub async fn c2_clients_that_try_once_together_are_not_busy_for_each_other(site: &dyn Site) -> Verdict {
    const ALL: u32 = 16;
    counts(site)?;
    let clients = [store(site).await, store(site).await];
    let claims: Vec<_> = (0..ALL).map(|_| permits(1, ALL)).collect();
    let tries = claims.iter().zip(clients.iter().cycle()).map(|(claim, client)| client.claim(claim, Patience::Once));
    for answer in join_all(tries).await {
        assert!(matches!(answer, Ok(Claimed::Granted(_))), "there is a permit for each: {answer:?}");
    }
    Ok(())
}

pub async fn the_number_of_permits_makes_sense(site: &dyn Site) -> Verdict {
    counts(site)?;
    let semaphore = locks(site).await.semaphore("s", 3);
    for count in [0, 4, u32::MAX] {
        let refused = semaphore.permits(count).attempt().await.expect_err("not to be had");
        assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{refused}");
    }
    nothing_left(site, SOON).await;
    Ok(())
}

pub async fn f3_each_slots_fences_rise(site: &dyn Site) -> Verdict {
    counts(site)?;
    issues_fences(site)?;
    let store = store(site).await;
    let mut seen = HashMap::new();
    for round in 0..12_u32 {
        let claim = permits(1 + round % 3, 3);
        let grant = granted(&store, &claim).await;
        for slot in grant.slots.iter() {
            let before = seen.insert(*slot, grant.fence);
            assert!(before.is_none_or(|before| before < grant.fence), "slot {slot}: {before:?}, {:?}", grant.fence);
        }
        _ = store.release(&claim.holding).await.expect("a release");
    }
    assert_eq!(seen.len(), 3);
    Ok(())
}
