//! W1 and W3 when a client with many waiters falls silent: it delays the others once, and not once for each waiter.

use std::time::Duration;

use fencepost_core::{
    capabilities::{FreedOnDeath, Order},
    claim::Mode,
};

use crate::{
    holder::Holder,
    site::{DoesNotApply, Site, Verdict},
    steps::{
        LONG, SHORT, SOON, claim, claim_as, eventually, expires, granted, has, ms, queue, queued, release, sleep,
        store, waiters, within,
    },
};

/// An exclusive lock and a semaphore keep their offers in different places.
const MODES: [(&str, Mode); 2] = [("alone", Mode::Exclusive), ("permit", Mode::Permits { count: 1, of: 1 })];

pub async fn w1_the_waiters_of_a_killed_client_are_passed_over_together(site: &dyn Site) -> Verdict {
    site.apart()?;
    for (lock, mode) in MODES.into_iter().filter(|(_, mode)| has(site, *mode)) {
        let process = Holder::start(site).await;
        pass_over(site, lock, mode, process, Holder::kill).await;
    }
    Ok(())
}

/// Its connections stay open, so only its missed offers tell. When it runs again, each of its waiters gets the lock.
pub async fn w1_the_waiters_of_a_frozen_client_are_passed_over_together(site: &dyn Site) -> Verdict {
    site.apart()?;
    expires(site)?;
    for (lock, mode) in MODES.into_iter().filter(|(_, mode)| has(site, *mode)) {
        let freeze = |process: Holder| {
            process.pause();
            process
        };
        let mut process = pass_over(site, lock, mode, Holder::start(site).await, freeze).await;
        process.resume();
        for _ in 0..2 * half_of_the_crowd(site) {
            process.acquired(lock).await;
            process.release(lock).await;
        }
    }
    Ok(())
}

/// Queues the waiters of `process` before and between two live ones, silences it, and serves those two in their order.
async fn pass_over<T>(
    site: &dyn Site,
    lock: &str,
    mode: Mode,
    mut process: Holder,
    silence: impl FnOnce(Holder) -> T,
) -> T {
    // Where a place lasts as long as its session, the client delays the others by that session's TTL.
    let has_sessions = site.capabilities().freed_on_death == FreedOnDeath::AfterSession;
    let (ttl, session) = if has_sessions { (SHORT * 2, SHORT * 2) } else { (LONG, Duration::ZERO) };
    let first = store(site).await;
    let mut holder = (first.clone(), claim_as(lock, LONG, mode));
    granted(&first, &holder.1).await;

    let mut live = Vec::new();
    for round in 1..=2 {
        for _ in 0..half_of_the_crowd(site) {
            process.start_acquiring_as(lock, ttl, mode).await;
        }
        let queued = round * half_of_the_crowd(site) + live.len();
        eventually(LONG / 2, "the crowd waits", async || waiters(&first, lock).await == queued).await;
        let (client, claim) = (store(site).await, claim_as(lock, LONG, mode));
        let turn = queue(&client, &claim).await;
        live.push(((client, claim), turn));
        sleep(ms(2)).await; // Redlock cannot order two clients' arrivals within one millisecond
    }

    let silent = silence(process);
    // Two offers at most, and the time that a busy machine adds.
    let mut limit = session + (Duration::from_secs(1) + site.expiry_lag()) * 2 + SOON;
    for (next, turn) in live {
        _ = release(&holder.0, &holder.1).await;
        within(limit, "the next live waiter has it", turn).await.expect("no panic").expect("a grant");
        holder = next;
        limit = SOON + site.expiry_lag(); // the silent client's other waiters get no offers
    }
    _ = release(&holder.0, &holder.1).await;
    silent
}

fn half_of_the_crowd(site: &dyn Site) -> usize {
    site.crowd().max(10) as usize
}

/// One future that nobody polls must not make its client look dead.
pub async fn w3_a_forgotten_turn_costs_the_other_waiters_of_its_client_no_place(site: &dyn Site) -> Verdict {
    expires(site)?;
    if site.capabilities().order == Order::None {
        return Err(DoesNotApply("the store promises no order"));
    }

    let (forgetful, other) = (store(site).await, store(site).await);
    let mut holder = (&other, claim("x", LONG));
    granted(&other, &holder.1).await;
    queued(&forgetful, &claim("x", LONG)).await;
    let mut live = Vec::new();
    for client in [&forgetful, &other, &forgetful, &other] {
        sleep(ms(2)).await; // as above
        let claim = claim("x", LONG);
        let turn = queue(client, &claim).await;
        live.push(((client, claim), turn));
    }

    for (next, turn) in live {
        _ = release(holder.0, &holder.1).await;
        within(SOON * 3, "the next in the queue has it", turn).await.expect("no panic").expect("a grant");
        holder = next;
        sleep(ms(700)).await; // longer than a store waits for the client's answer
    }
    Ok(())
}
