//! Several locks at once: all or nothing, on every store.

use std::{assert_matches, time::Duration};

use fencepost::{Attempt, ErrorKind, lock::MAX_NAMES};
use fencepost_core::claim::{Claimed, LossReason, Mode, Patience, Release, Renewal};
use tokio::task::JoinSet;

use crate::{
    site::{DoesNotApply, Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, claim_all, eventually, granted, is_busy, locks, ms, name, nothing_left,
        now, release, renewed, store, take, waiters, within,
    },
};

/// A,B against B,A.
/// Source: <https://github.com/redisson/redisson/issues/1160>, <https://github.com/redisson/redisson/issues/4050>.
pub async fn opposite_orders_do_not_deadlock(site: &dyn Site) -> Verdict {
    let mut crowd = JoinSet::new();
    for task in 0..6 {
        let locks = locks(site).await;
        crowd.spawn(async move {
            for _ in 0..8 {
                let names = if task % 2 == 0 { ["a", "b", "c"] } else { ["c", "b", "a"] };
                let mut several = acquired(locks.several(names).ttl(LONG).attempt().await);
                several.check().expect("all are held");
                // Everybody else gets into a queue meanwhile, from either end of the names.
                tokio::time::sleep(ms(2)).await;
                assert_eq!(several.release().await.expect("a release"), Release::Released);
            }
        });
    }

    within(LONG, "no circle of waiters", crowd.join_all()).await;
    nothing_left(site, SOON).await;
    Ok(())
}

/// The holder of "a" goes on to "b", as nested locks do, and a client that takes several locks name by name.
pub async fn a_waiting_request_does_not_keep_a_holder_from_its_next_lock(site: &dyn Site) -> Verdict {
    let nested = locks(site).await;
    let other = locks(site).await;
    let outer = take(&nested, "a", LONG).await;
    let waiting = tokio::spawn(other.several(["a", "b"]).ttl(LONG).attempt());
    eventually(SOON, "the request waits", async || waiters(nested.store(), "a").await == 1).await;
    let inner = acquired(nested.lock("b").ttl(LONG).wait(SOON).attempt().await);
    drop((inner, outer));
    drop(acquired(within(SOON, "the request has its turn", waiting).await.expect("no panic")));
    nothing_left(site, SOON).await;
    Ok(())
}

pub async fn a_timeout_names_the_lock_that_is_still_busy(site: &dyn Site) -> Verdict {
    let holder = locks(site).await;
    let other = locks(site).await;
    let mut first = take(&holder, "a", LONG).await;
    let _second = take(&holder, "b", LONG).await;
    let waiting = tokio::spawn(other.several(["a", "b"]).ttl(LONG).wait(SOON).attempt());
    eventually(SOON, "the request waits", async || waiters(holder.store(), "a").await == 1).await;
    _ = first.release().await.expect("a release");
    let Ok(Attempt::Busy(busy)) = waiting.await.expect("no panic") else { panic!("b is held") };
    assert_eq!(busy.lock, Some(name("b")));
    Ok(())
}

/// As another process would, and as a client does after a lost reply.
pub async fn o2_one_step_for_several_locks_fails_as_a_whole_after_one_was_taken_over(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;
    let robbed = async |locks: [&str; 2]| {
        let all = claim_all(&locks, LONG, Mode::Exclusive);
        match a.claim(&all, Patience::Once).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return Err(DoesNotApply("the store takes one lock at a time"));
            }
            granted => assert!(matches!(granted, Ok(Claimed::Granted(_))), "{granted:?}"),
        }
        b.force(&name(locks[1]), None).await.expect("an administrator's answer");
        granted(&b, &claim(locks[1], LONG)).await;
        Ok(all)
    };
    let all = robbed(["a", "b"]).await?;
    assert_matches!(renewed(&b, &all).await, Ok(Renewal::Lost(_)));
    assert_ne!(release(&a, &all).await, Release::Released);

    let all = robbed(["c", "d"]).await?;
    assert!(!matches!(a.claim(&all, Patience::Once).await, Ok(Claimed::Granted(_))));
    granted(&b, &claim("c", LONG)).await;
    Ok(())
}

pub async fn all_or_nothing(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let mut other = take(&b, "b", LONG).await;
    for limit in [Duration::ZERO, SHORT] {
        let started = now();
        let attempt = a.several(["c", "b", "a"]).ttl(LONG).wait(limit).attempt().await.expect("an answer");
        let Attempt::Busy(busy) = attempt else { panic!("b is held") };
        assert_eq!(busy.lock, Some(name("b")), "which of them it is");
        assert!(now().since(started) < limit + SOON, "one wait timeout for all");
        for free in ["a", "c"] {
            eventually(SOON, "what was taken is given back", async || !is_busy(&b, free).await).await;
        }
    }

    _ = other.release().await.expect("a release");
    let several = acquired(a.several(["c", "b", "a"]).ttl(LONG).wait(SOON).attempt().await);
    assert_eq!(several.names().map(|name| name.as_str()).collect::<Vec<_>>(), ["a", "b", "c"]);

    for held in ["a", "b", "c"] {
        assert!(is_busy(&b, held).await);
    }
    drop(several);
    nothing_left(site, SOON).await;
    Ok(())
}

pub async fn c1_a_cancelled_request_leaves_nothing(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let mut other = take(&b, "b", LONG).await;
    for delay in [0, 1, 5, 20, 80] {
        let request = a.several(["a", "b", "c"]).ttl(LONG).attempt();
        assert!(tokio::time::timeout(ms(delay), request).await.is_err(), "b is held");
    }
    _ = other.release().await.expect("a release");
    nothing_left(site, SOON).await;
    Ok(())
}

pub async fn the_first_loss_is_the_loss_of_all(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let several = acquired(a.several(["a", "b", "c"]).ttl(LONG).attempt().await);
    b.store().force(&name("b"), None).await.expect("an answer");
    let work = several.run(std::future::pending::<()>());
    let lost = within(LONG, "the work ends", work).await.expect_err("b was broken");
    assert_eq!(lost.kind(), ErrorKind::Lost(LossReason::Deleted), "{lost}");
    assert_eq!(several.check().expect_err("lost").kind(), lost.kind());
    drop(several);
    nothing_left(site, SOON).await;
    Ok(())
}

pub async fn senseless_lists_are_refused(site: &dyn Site) -> Verdict {
    let locks = locks(site).await;
    let many: Vec<String> = (0..=MAX_NAMES).map(|number| format!("x{number}")).collect();
    let lists = [vec![], vec!["a", "b", "a"], vec!["a", ""], many.iter().map(String::as_str).collect()];
    for list in lists {
        let refused = locks.several(&list).attempt().await.expect_err("no sense in it");
        assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{refused}");
    }
    nothing_left(site, SOON).await;
    Ok(())
}
