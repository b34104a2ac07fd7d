//! W1 to W3: how a waiter wakes, how many do, and in which order.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost_core::{
    capabilities::{FreedOnDeath, Order},
    claim::{Claimed, Mode, Patience, Renewal},
    clock::{Moment, wall_unix_ms},
    error::Retry,
    mutex::Mutex,
    store::Store,
};
use tokio::task::JoinSet;

use crate::{
    crowd::{self, Crowd},
    holder::Holder,
    site::{DoesNotApply, Site, Tampering, Verdict},
    steps::{
        Doomed, LONG, MissedWakeUps, SHORT, SOON, acquired, claim, claim_as, clock, eventually, expires, granted, has,
        locks, ms, name, now, polls, queue, queued, release, renewed, sleep, soon_after_expiry, start_waiting, store,
        take, waiters, within,
    },
};

/// The release falls between the failed try and the wait.
/// Source: <https://github.com/redisson/redisson/issues/1763>.
pub async fn w1_a_release_before_the_wait_is_not_missed(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;
    let holder = claim("x", LONG);
    let waiter = claim("x", LONG);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.expect("a release");
    within(SOON, "a lost wake-up does not cost a TTL", b.turn(&waiter)).await.expect("a grant");
    Ok(())
}

/// The clients are new, so their first waits begin while they still subscribe.
pub async fn w1_no_wake_up_is_missed_without_a_fault(site: &dyn Site) -> Verdict {
    let missed = MissedWakeUps::default();
    let mut stores = Vec::new();
    for _ in 0..4 {
        stores.push(store(site).await);
    }

    let mut workers = JoinSet::new();
    for store in &stores {
        missed.watch(store);
        let store = store.clone();
        workers.spawn(async move {
            for _ in 0..10 {
                let wanted = claim("x", LONG);
                if let Claimed::Queued(_) = store.claim(&wanted, Patience::Queue).await.expect("an answer") {
                    store.turn(&wanted).await.expect("a grant");
                }
                sleep(ms(2)).await;
                _ = release(&store, &wanted).await;
            }
        });
    }

    workers.join_all().await;
    assert_eq!(missed.count().await, 0);
    Ok(())
}

/// Source: <https://github.com/redisson/redisson/issues/3891>, <https://github.com/redisson/redisson/issues/5762>.
pub async fn w1_a_cut_message_connection_costs_little(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let held = take(&a, "x", LONG).await;
    let waiting = start_waiting(&b, "x", LONG).await;
    site.tamper(Tampering::CutMessages).await?;
    drop(held);
    drop(acquired(within(SOON, "the hand-over finds another way", waiting).await.expect("no panic")));
    Ok(())
}

/// A thread with a runtime of its own is the first to use the client, and ends.
pub async fn w1_a_waiter_wakes_after_the_runtime_of_an_earlier_call_has_ended(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let doomed = Doomed::new();
    let held = take(&a, "x", LONG).await;
    let _never = doomed.run(start_waiting(&b, "x", LONG)).await;
    doomed.die();
    eventually(SOON, "it has left", async || waiters(a.store(), "x").await == 0).await;
    let waiting = start_waiting(&b, "x", LONG).await;
    drop(held);
    drop(acquired(within(SOON, "the hand-over", waiting).await.expect("no panic")));
    Ok(())
}

pub async fn w1_a_waiter_wakes_when_the_holder_dies(site: &dyn Site) -> Verdict {
    site.apart()?;
    let locks = locks(site).await;
    for (lock, mode) in [("alone", ALONE), ("read", Mode::Shared)] {
        if !has(site, mode) {
            continue;
        }
        let mut holder = Holder::start(site).await;
        holder.acquire_as(lock, SHORT, mode).await;
        let waiting = start_waiting(&locks, lock, LONG).await;
        holder.kill();
        let bound = match site.capabilities().freed_on_death {
            FreedOnDeath::AtOnce => SOON,
            FreedOnDeath::AfterTtl | FreedOnDeath::AfterSession => soon_after_expiry(site),
        };
        drop(acquired(within(bound, "a dead holder's lock passes on", waiting).await.expect("no panic")));
    }
    Ok(())
}

/// The head of the queue is killed, then the holder releases.
/// Source: <https://github.com/redisson/redisson/issues/1104>, <https://github.com/redisson/redisson/issues/3004>;
/// <https://github.com/etcd-io/etcd/issues/19597>.
pub async fn w1_a_dead_waiter_is_passed_over(site: &dyn Site) -> Verdict {
    site.apart()?;
    let mut dead = Holder::start(site).await;
    let a = locks(site).await;
    let b = locks(site).await;
    let held = take(&a, "x", LONG).await;
    // If a waiter's place depends on its session, a dead waiter keeps its place until the session expires.
    let ttl = if site.capabilities().freed_on_death == FreedOnDeath::AfterSession { SHORT } else { LONG };
    dead.start_acquiring("x", ttl).await;
    eventually(SOON, "it waits", async || waiters(a.store(), "x").await == 1).await;
    let next = start_waiting(&b, "x", LONG).await;
    dead.kill();
    drop(held);
    drop(acquired(within(SOON * 2, "the next live waiter has it", next).await.expect("no panic")));
    Ok(())
}

/// The client that releases has the next waiter, and sends itself no message.
pub async fn w1_a_dead_waiter_is_passed_over_for_one_of_the_releasing_client(site: &dyn Site) -> Verdict {
    let alive = store(site).await;
    let doomed = Doomed::new();
    let holder = claim("x", LONG);
    granted(&alive, &holder).await;
    let dying = doomed.run(store(site)).await;
    let _never = doomed.run(queue(&dying, &claim("x", SHORT))).await;
    let turn = queue(&alive, &claim("x", LONG)).await;
    doomed.die();
    drop(dying);
    tokio::time::sleep(site.expiry_lag()).await; // the client has stopped asking for the time
    _ = release(&alive, &holder).await;
    within(SOON * 2, "the next live waiter has it", turn).await.expect("no panic").expect("a grant");
    Ok(())
}

/// The holder and the first waiter die. The next waiter gets the lock when their leases are over.
pub async fn w1_a_free_lock_goes_to_its_waiter_whoever_died(site: &dyn Site) -> Verdict {
    for (held, wanted) in [(ALONE, ALONE), (ALONE, Mode::Shared), (Mode::Shared, ALONE), (PERMIT, PERMIT)] {
        if !has(site, held) || !has(site, wanted) {
            continue;
        }
        let lock = format!("{wanted:?} behind {held:?}");
        let alive = store(site).await;
        let doomed = Doomed::new();
        let dying = doomed.run(store(site)).await;
        let first = if held == Mode::Shared { ALONE } else { held };
        doomed.run(granted(&dying, &claim_as(&lock, SHORT, held))).await;
        let _never = doomed.run(queue(&dying, &claim_as(&lock, SHORT, first))).await;
        let turn = queue(&alive, &claim_as(&lock, LONG, wanted)).await;
        doomed.die();
        drop(dying);
        within((SHORT + site.expiry_lag()) * 2 + SOON, &lock, turn).await.expect("no panic").expect("a grant");
    }
    Ok(())
}

/// No release comes that would serve the queue.
pub async fn w1_a_dead_writer_keeps_no_reader_from_the_other_readers(site: &dyn Site) -> Verdict {
    site.apart()?;
    has(site, Mode::Shared).then_some(()).ok_or(DoesNotApply("the store has no shared locks"))?;
    let alive = store(site).await;
    let doomed = Doomed::new();
    granted(&alive, &claim_as("x", LONG, Mode::Shared)).await;
    let dying = doomed.run(store(site)).await;
    let _never = doomed.run(queue(&dying, &claim("x", SHORT))).await;
    let turn = queue(&alive, &claim_as("x", LONG, Mode::Shared)).await;
    doomed.die();
    drop(dying);
    within(LONG * 3 / 4, "the reader joins the other", turn).await.expect("no panic").expect("a grant");
    Ok(())
}

/// A client that had to wait holds since the grant, not since it came.
pub async fn a_lock_is_held_since_the_grant(site: &dyn Site) -> Verdict {
    let a = store(site).await;
    let b = store(site).await;

    for (lock, mode) in [("alone", ALONE), ("read", Mode::Shared), ("permit", PERMIT)] {
        if !has(site, mode) {
            continue;
        }

        let first = if mode == Mode::Shared { ALONE } else { mode };
        let holder = claim_as(lock, LONG, first);
        let waiter = claim_as(lock, LONG, mode);
        granted(&a, &holder).await;
        let turn = queue(&b, &waiter).await;
        let came = wall_unix_ms(&*clock());
        sleep(ms(50)).await;
        _ = release(&a, &holder).await;
        within(SOON, "the turn comes", turn).await.expect("no panic").expect("a grant");

        let since = async || {
            let shown = a.inspect(Some(&name(lock))).await.expect("the listing").remove(0);
            shown.holders[0].since_unix_ms.expect("it is recorded")
        };
        eventually(SOON, "it is shown", async || since().await > came + 25).await;
        if mode == ALONE && site.capabilities().shared {
            sleep(ms(50)).await;
            let held = wall_unix_ms(&*clock());
            b.downgrade(&waiter).await.expect("an answer");
            assert!(since().await < held, "a downgrade is no grant");
        }
    }

    Ok(())
}

const ALONE: Mode = Mode::Exclusive;
const PERMIT: Mode = Mode::Permits { count: 1, of: 1 };

/// A waiter that is handed the lock and does not confirm it holds nothing.
pub async fn w1_a_waiter_that_forgot_its_turn_is_passed_over(site: &dyn Site) -> Verdict {
    expires(site)?;
    let store = store(site).await;
    let holder = claim("x", LONG);
    let forgetful = claim("x", LONG);
    let next = claim("x", LONG);
    granted(&store, &holder).await;
    queued(&store, &forgetful).await;
    queued(&store, &next).await;
    _ = store.release(&holder.holding).await.expect("a release");
    within(SOON * 3, "the next live waiter has it", store.turn(&next)).await.expect("a grant");
    let late = renewed(&store, &forgetful).await.expect("an answer");
    assert!(matches!(late, Renewal::Lost(_)), "{late:?}");
    Ok(())
}

pub async fn w2_one_release_wakes_one_waiter(site: &dyn Site) -> Verdict {
    let a = locks(site).await;
    let b = locks(site).await;
    let c = locks(site).await;
    let held = take(&a, "x", LONG).await;
    let mut waiting = JoinSet::new();
    for number in 0..20 {
        let request = if number % 2 == 0 { b.lock("x") } else { c.lock("x") };
        waiting.spawn(request.ttl(LONG).attempt());
    }

    eventually(SOON * 5, "all wait", async || waiters(a.store(), "x").await == 20).await;
    drop(held);
    while !waiting.is_empty() {
        let next = within(SOON, "each release wakes a waiter", waiting.join_next()).await.expect("one is left");
        let lease = acquired(next.expect("no panic"));
        tokio::time::sleep(ms(5)).await;
        assert!(waiting.try_join_next().is_none(), "one release woke two");
        drop(lease);
    }
    Ok(())
}

pub async fn w2_waiters_share_one_connection(site: &dyn Site) -> Verdict {
    let server = site.server()?;
    let a = locks(site).await;
    let b = locks(site).await;
    let mut held = Vec::new();
    for number in 0..50 {
        held.push(take(&a, &format!("{number}"), LONG).await);
    }

    let mut waiting = JoinSet::new();
    for number in 0..50 {
        waiting.spawn(b.lock(format!("{number}")).ttl(LONG).attempt());
    }

    eventually(SOON * 5, "all wait", async || {
        let states = b.store().inspect(None).await.expect("the listing");
        states.iter().map(|state| state.waiters.len()).sum::<usize>() == 50
    })
    .await;
    let connections = server.connections();
    // Each client has one for commands and one for messages, or a pool if it reads each lock with its own request.
    let limit = if polls(site) { 32 } else { 4 };
    assert!(connections <= limit, "two clients have {connections} connections");

    drop(held);
    within(LONG / 2, "all are served before a lease could expire", waiting.join_all())
        .await
        .into_iter()
        .for_each(|outcome| drop(acquired(outcome)));
    Ok(())
}

/// Five hundred tasks of four processes on twenty names: nobody starves, nobody overlaps, no connection fails.
/// Source: <https://github.com/go-redsync/redsync/issues/102>;
/// <https://github.com/madelson/DistributedLock/issues/263>.
pub async fn w2_a_crowd_is_served(site: &dyn Site) -> Verdict {
    let arena = tempfile::tempdir().expect("a directory");
    let crowd =
        Crowd { tasks: 125 * site.crowd() / 100, names: 20, millis: 4000, turns: 5, arena: arena.path().to_owned() };
    let mut processes = JoinSet::new();
    // Nobody begins before all are ready.
    let ready = std::sync::Arc::new(tokio::sync::Barrier::new(4));

    for _ in 0..4 {
        let crowd = crowd.clone();
        let ready = ready.clone();
        if site.apart().is_ok() {
            let mut holder = Holder::start(site).await;
            processes.spawn(async move {
                ready.wait().await;
                holder.crowd(crowd).await
            });
        } else {
            let locks = locks(site).await;
            processes.spawn(async move {
                ready.wait().await;
                crowd::serve(&locks, &crowd).await
            });
        }
    }

    for errors in within(Duration::from_secs(60), "the crowd ends", processes.join_all()).await {
        assert!(errors.is_empty(), "{errors:?}");
    }
    Ok(())
}

pub async fn w3_first_come_first_served(site: &dyn Site) -> Verdict {
    first_come(site)?;
    let a = locks(site).await;
    let held = take(&a, "x", LONG).await;
    let mut waiting = Vec::new();
    for _ in 0..6 {
        let client = locks(site).await;
        let task = start_waiting(&client, "x", LONG).await;
        waiting.push((client, task));
    }

    // A newcomer that tries while the lock passes on must not get in between.
    let newcomer = claim("x", LONG);
    drop(held);

    for place in 0..waiting.len() {
        let (earlier, later) = waiting.split_at_mut(place + 1);
        let turn = &mut earlier[place].1;
        let lease = acquired(within(SOON, "the next in the queue has it", turn).await.expect("no panic"));
        assert!(later.iter().all(|(_, task)| !task.is_finished()), "somebody overtook number {place}");
        let tried = a.store().claim(&newcomer, Patience::Once).await.expect("an answer");
        assert_matches!(tried, Claimed::Busy(_));
        drop(lease);
    }
    Ok(())
}

pub async fn w3_first_come_first_served_across_processes(site: &dyn Site) -> Verdict {
    first_come(site)?;
    site.apart()?;
    let a = locks(site).await;
    let held = take(&a, "x", LONG).await;
    let mut processes = Vec::new();
    for place in 1..=4 {
        let mut holder = Holder::start(site).await;
        holder.start_acquiring("x", LONG).await;
        eventually(SOON, "it waits", async || waiters(a.store(), "x").await == place).await;
        processes.push(holder);
    }

    drop(held);
    for (place, process) in processes.iter_mut().enumerate() {
        process.acquired("x").await;
        eventually(SOON, "the rest waits", async || waiters(a.store(), "x").await == 3 - place).await;
        process.release("x").await;
    }
    Ok(())
}

/// A waiter may be passed over while it cannot be reached; on a busy machine that happens to a task that is not run.
pub async fn w3_in_a_crowd_nobody_is_passed(site: &dyn Site) -> Verdict {
    first_come(site)?;
    let clients = [store(site).await, store(site).await, store(site).await, store(site).await];
    let until = now().after(ms(1500));
    let served = Arc::default();
    let mut crowd = JoinSet::new();
    for number in 0..16 {
        let client = clients[number % clients.len()].clone();
        let served = Arc::clone(&served);
        crowd.spawn(async move {
            let mut most = None;
            while now() < until {
                most = most.max(times_passed(&*client, &served).await);
            }
            most
        });
    }

    let most = within(LONG, "everybody is served", crowd.join_all()).await.into_iter().max().flatten();
    assert!(most.expect("somebody waits") <= 2, "{most:?} had the lock before one who waited already when they came");
    Ok(())
}

/// Acquires and releases the lock once. If it had to wait, it returns how many clients overtook it: they asked after it
/// had its place in the queue, and got the lock first. `served` has the time of the request for each grant.
async fn times_passed(store: &dyn Store, served: &Mutex<Vec<Moment>>) -> Option<usize> {
    let claim = claim("x", LONG);
    let asked = now();
    let mut waits = None;
    while let Claimed::Queued(_) | Claimed::Busy(_) = store.claim(&claim, Patience::Queue).await.expect("an answer") {
        waits = waits.or_else(|| Some((now(), served.lock().len())));
        match store.turn(&claim).await {
            Ok(_) => break,
            Err(error) if error.retry() == Retry::Later => {} // it keeps its place, where the store still has it
            Err(error) => panic!("{error}"),
        }
    }
    let passed = waits.map(|(since, before)| served.lock()[before..].iter().filter(|asked| **asked > since).count());
    served.lock().push(asked);
    // Hold the lock for a moment, so that other tasks can queue even on a store whose calls never yield.
    tokio::task::yield_now().await;
    _ = store.release(&claim.holding).await.expect("a release");
    passed
}

fn first_come(site: &dyn Site) -> Verdict {
    match site.capabilities().order {
        Order::FirstCome(_) => Ok(()),
        Order::None => Err(DoesNotApply("the store promises no order")),
    }
}
