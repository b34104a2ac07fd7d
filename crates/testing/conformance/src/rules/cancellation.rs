//! C1: a dropped future leaves nothing behind.

use std::{future::pending, sync::Arc, time::Duration};

use fencepost_core::store::Store;
use fencepost_servers::Condition;
use futures_util::{FutureExt, future::FusedFuture};
use tokio::task::JoinSet;

use crate::{
    site::{Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, drop_after_steps, eventually, granted, is_busy, locks, locks_at, ms,
        nothing_held, nothing_left, queued, sleep, start_waiting, store, take, waiters, within,
    },
};

/// The rule drops an acquire at each of its await points, before and after the reply has come. The TTL is too long to
/// hide a leak.
/// Source: <https://github.com/redisson/redisson/issues/2714>, <https://github.com/redisson/redisson/issues/4368>,
/// <https://github.com/redisson/redisson/issues/7272>; <https://github.com/launchbadge/sqlx/issues/4198>.
pub async fn c1_dropped_acquires_leave_nothing(site: &dyn Site) -> Verdict {
    let warm = locks(site).await;
    let other = locks(site).await;
    let mut clients = Vec::new();

    // A new client has no session and no connection for messages yet.
    for (is_new, is_held) in [(false, false), (false, true), (true, false), (true, true)] {
        for steps in 1.. {
            // Each round has its own lock, so no claim waits for what an earlier one has left.
            let lock = format!("{is_new}/{is_held}/{steps}");
            let _held = if is_held { Some(take(&other, &lock, LONG).await) } else { None };
            let locks = if is_new { locks(site).await } else { warm.clone() };
            clients.push(locks.clone()); // a client that ends would release everything
            let acquire = async { drop(acquired(locks.lock(&lock).ttl(LONG).attempt().await)) };
            if !is_dropped_after(steps, acquire, other.store(), &lock).await {
                break;
            }
        }
    }

    nothing_left(site, SHORT * 2 + SOON).await;
    sleep(SHORT / 2).await;
    nothing_left(site, Duration::ZERO).await;
    Ok(())
}

/// Drops the claim of a lock after so many steps. Returns `false` if it has fewer: it ends, or sleeps in the queue.
async fn is_dropped_after(steps: u32, claim: impl Future<Output = ()>, observer: &Arc<dyn Store>, lock: &str) -> bool {
    // A task of its own watches the queue, since each wake-up of this task counts as a step.
    let mut asleep = JoinSet::new();
    let observer = observer.clone();
    let lock = lock.to_owned();
    asleep.spawn(async move {
        while waiters(&observer, &lock).await == 0 {
            sleep(ms(20)).await;
        }
        sleep(ms(200)).await; // for the replies that are on their way
    });
    tokio::select! {
        biased;
        watched = asleep.join_next() => watched.transpose().map(|_| false).expect("no panic"),
        ended = drop_after_steps(claim, steps) => ended.is_none(),
    }
}

pub async fn c1_a_cancelled_waiter_leaves_the_queue(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let c = locks(site).await;
    let held = take(&a, "x", LONG).await;
    let cancelled = start_waiting(&b, "x", LONG).await;
    let next = start_waiting(&c, "x", LONG).await;
    cancelled.abort();
    eventually(SOON, "one waiter is left", async || waiters(a.store(), "x").await == 1).await;
    drop(held);
    drop(acquired(within(SOON, "the next one has it", next).await.expect("no panic")));
    nothing_left(site, SOON).await;
    Ok(())
}

/// Bare calls of the store, dropped in the middle: the connection serves the next call.
pub async fn c1_a_dropped_claim_poisons_nothing(site: &dyn Site) -> Verdict {
    let store = store(site).await;
    let holder = claim("x", LONG);
    granted(&store, &holder).await;

    for steps in 1..=12 {
        let dropped = claim("x", LONG);
        let wait = async {
            queued(&store, &dropped).await;
            store.turn(&dropped).await
        };
        // A claim that sleeps in the queue takes no further step.
        let _ = tokio::time::timeout(ms(100), drop_after_steps(wait, steps)).await;
        _ = store.release(&dropped.holding).await.expect("the next call is answered");
        let other = claim(&format!("other/{steps}"), LONG);
        granted(&store, &other).await;
        _ = store.release(&other.holding).await.expect("the next call is answered");
    }

    // A request that was under way when its future was dropped may have been applied after the release.
    let waiter = claim("x", LONG);
    queued(&store, &waiter).await;
    _ = store.release(&holder.holding).await.expect("a release");
    within(SOON + SOON, "dead claims are passed over", store.turn(&waiter)).await.expect("a grant");
    Ok(())
}

/// The limit also causes no error, and the client does not get the lock later.
/// Source: <https://github.com/symfony/symfony/issues/45505>; <https://issues.apache.org/jira/browse/CURATOR-202>.
pub async fn c1_a_waiting_limit_leaves_no_waiter(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let held = take(&a, "x", LONG).await;
    for _ in 0..5 {
        // A store that needs longer than this for its first answer counts as unreachable.
        let outcome = b.lock("x").wait(ms(1000)).attempt().await.expect("an answer");
        assert!(outcome.acquired().is_none());
    }
    eventually(SOON, "nobody waits", async || waiters(a.store(), "x").await == 0).await;
    drop(held);
    eventually(SOON, "it is free", async || !is_busy(&b, "x").await).await;
    nothing_left(site, SOON).await;
    Ok(())
}

/// A connection delays a request and breaks. The client goes on over a new one, and ends its claim before the old
/// request arrives.
pub async fn c1_a_late_claim_of_a_live_client_is_released(site: &dyn Site) -> Verdict {
    let network = site.network()?;
    let mut clients = Vec::new();

    // Some stores read before they write, so their second request is the one that takes the lock.
    for (lock, timely_replies, is_cancelled) in [("retried", 0, false), ("cancelled", 0, true), ("written", 1, true)] {
        let locks = locks_at(site, &site.disturbed_url()?).await;
        _ = take(&locks, lock, LONG).await.release().await.expect("an answer");
        let delay = async {
            for _ in 0..timely_replies {
                network.next_reply().await;
            }
            network.set(Condition::SlowRequests(SOON));
            sleep(ms(200)).await;
            network.set(Condition::Fair);
        };

        let mut acquire = Box::pin(locks.lock(lock).ttl(LONG).wait(LONG).attempt().fuse());
        tokio::select! {
            biased;
            () = delay => {}
            () = async { drop((&mut acquire).await); pending().await } => {}
        }

        network.hang_up();
        if !is_cancelled && !acquire.is_terminated() {
            drop(acquired(acquire.await));
        }
        clients.push(locks);
    }

    sleep(SOON + ms(500)).await;
    nothing_held(site, LONG / 3).await;
    Ok(())
}
