//! O5: when a process has ended, others on its host need not wait for the end of its lease.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost::{Attempt, ErrorKind};
use fencepost_core::{
    claim::{Claim, Mode},
    process::Process,
};

use crate::{
    holder::Holder,
    site::{DoesNotApply, Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, eventually, expires, granted, has, is_busy, locks, ms, name, queue, sleep,
        take, waiters, within,
    },
};

pub async fn o5_a_dead_process_keeps_no_lock_from_its_host(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let locks = locks(site).await;
    let permit = Mode::Permits { count: 1, of: 1 };
    for (lock, held, wanted) in [
        ("alone", Mode::Exclusive, Mode::Exclusive),
        ("read", Mode::Shared, Mode::Exclusive),
        ("permit", permit, permit),
    ] {
        if !has(site, held) {
            continue;
        }
        let request = || locks.lock_in(lock, wanted).ttl(LONG);
        let mut holder = Holder::start_on_this_host(site).await;
        holder.acquire_as(lock, LONG, held).await;
        let waiting = tokio::spawn(request().attempt());
        eventually(SOON, "the claim is in the queue", async || waiters(locks.store(), lock).await == 1).await;
        holder.pause();
        sleep(ms(300)).await;
        assert!(!waiting.is_finished(), "{lock}: its holder is only paused");
        holder.kill();
        drop(acquired(within(SOON, "a waiter gets it", waiting).await.expect("no panic")));

        let mut holder = Holder::start_on_this_host(site).await;
        holder.acquire_as(lock, LONG, held).await;
        let try_once = async || request().wait(Duration::ZERO).attempt().await.expect("an answer");
        assert!(matches!(try_once().await, Attempt::Busy(_)), "{lock}: its holder runs");
        holder.kill();
        eventually(SOON, "a newcomer gets it", async || matches!(try_once().await, Attempt::Acquired(_))).await;
    }
    Ok(())
}

/// The dead holder has the second lock, and the request has first waited for a holder that lives.
pub async fn o5_a_request_for_several_locks_releases_a_dead_holder_of_any(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let locks = locks(site).await;
    let mut first = take(&locks, "a", LONG).await;
    let mut holder = Holder::start_on_this_host(site).await;
    holder.acquire("b", LONG).await;
    let waiting = tokio::spawn(locks.several(["a", "b"]).ttl(LONG).attempt());
    eventually(SOON, "the request waits", async || waiters(locks.store(), "a").await == 1).await;
    holder.kill();
    _ = first.release().await.expect("a release");
    drop(acquired(within(SOON, "the request gets both", waiting).await.expect("no panic")));
    Ok(())
}

/// Three processes hold a lock or wait for it, and two of them are killed, in each order.
pub async fn o5_the_next_client_holds_after_any_kill(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let locks = locks(site).await;

    for (first, second) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let lock = format!("killed {first} and {second}");
        let mut processes = Vec::new();
        for place in 0..3 {
            let mut process = Holder::start_on_this_host(site).await;
            process.start_acquiring(&lock, LONG).await;
            // A try to take the lock would compete with the process, and on Redlock split the votes.
            let has_its_place = async || {
                let listed = locks.store().inspect(Some(&name(&lock))).await.expect("the listing");
                listed.first().is_some_and(|state| state.holders.len() == 1 && state.waiters.len() == place)
            };
            eventually(SOON, "it holds or waits", has_its_place).await;
            processes.push(Some(process));
        }

        for killed in [first, second] {
            processes[killed].take().expect("it runs").kill();
        }
        let mut last = processes.into_iter().flatten().next().expect("one of three");
        within(SOON * 2, &lock, last.acquired(&lock)).await;
        assert!(is_busy(&locks, &lock).await, "{lock}: somebody else has it too");
        last.release(&lock).await;
    }

    Ok(())
}

/// The earlier waiters are bare claims and watch no process, like waiters that came while another client held the lock.
pub async fn o5_the_last_of_a_long_queue_releases_a_dead_holder(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let others = locks(site).await;
    let locks = locks(site).await;
    let mut holder = Holder::start_on_this_host(site).await;
    holder.acquire("x", LONG).await;
    let first = queue(others.store(), &claim("x", LONG)).await;
    for _ in 1..40 {
        queue(others.store(), &claim("x", LONG)).await;
    }
    let _last = tokio::spawn(locks.lock("x").ttl(LONG).attempt());
    eventually(SOON, "the claim is in the queue", async || waiters(locks.store(), "x").await == 41).await;
    holder.kill();
    within(SOON, "the first waiter gets it", first).await.expect("no panic").expect("a grant");
    Ok(())
}

/// As for a holder on another host, or one that says that its work outlives it.
pub async fn o5_a_process_out_of_sight_keeps_its_lock(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let locks = locks(site).await;
    let mut holder = Holder::start(site).await;
    holder.acquire("x", SHORT * 2).await;
    holder.kill();
    let attempt = locks.lock("x").wait(SHORT).attempt().await.expect("an answer");
    assert_matches!(attempt, Attempt::Busy(_), "nobody can know that it has ended");
    eventually(SHORT * 2 + SOON, "it ends with its lease", async || !is_busy(&locks, "x").await).await;
    Ok(())
}

/// Clones of a virtual machine have the same boot id, namespaces and processes. So the record of a live holder on one
/// clone can name a process that has ended on another, as the record of `cloned` does here.
pub async fn o5_a_holder_on_a_clone_of_this_machine_keeps_its_lock(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let here = locks(site).await;
    let clone = locks(site).await;
    let mut holder = Holder::start_on_this_host(site).await;
    holder.acquire("local", LONG).await;
    let listed = here.store().inspect(None).await.expect("a listing");
    let claimant = Arc::new(listed[0].holders[0].claimant.clone());
    granted(clone.store(), &Arc::new(Claim { claimant, ..Claim::clone(&claim("cloned", LONG)) })).await;
    holder.kill();
    let _taken_over = acquired(here.lock("local").wait(SOON).attempt().await);
    for wait in [Duration::ZERO, SHORT] {
        let attempt = here.lock("cloned").wait(wait).attempt().await.expect("an answer");
        assert_matches!(attempt, Attempt::Busy(_), "nothing proves that its holder ran here");
    }
    Ok(())
}

/// Other clients would release the lock when this process ends, while the processes that inherited it still rely on it.
pub async fn o5_a_lock_that_ends_with_its_process_cannot_be_left_to_others(site: &dyn Site) -> Verdict {
    ends_can_be_seen(site)?;
    let locks = locks(site).await;
    let error = take(&locks, "x", LONG).await.detach().await.expect_err("it names this process");
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
    eventually(SOON, "it is released", async || !is_busy(&locks, "x").await).await;
    let locks = locks.without_takeover();
    take(&locks, "x", SHORT).await.detach().await.expect("it can be left now");
    assert!(is_busy(&locks, "x").await);
    Ok(())
}

fn ends_can_be_seen(site: &dyn Site) -> Verdict {
    expires(site)?;
    site.apart()?;
    Process::this().is_some().then_some(()).ok_or(DoesNotApply("the system does not show whether a process has ended"))
}
