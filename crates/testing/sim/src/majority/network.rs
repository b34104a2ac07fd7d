//! Delays, loses and duplicates messages.

use fastrand::Rng;

use super::{
    plan::{Fault, Kind, Plan},
    server::Micros,
};

/// The times at which a message arrives: none, one or two.
pub(crate) fn fate(plan: &Plan, random: &mut Rng, now: Micros, client: usize, server: usize) -> Vec<Micros> {
    if is_cut(plan, now, client, server) || random.u32(0..100) == 0 {
        return Vec::new();
    }
    let usual = random.u64(50..3_000) + slowness(plan, now, client, server);
    let mut arrivals = vec![now + usual];
    if random.u32(0..50) == 0 {
        arrivals.push(now + usual + random.u64(0..plan.ttl * 2_000)); // a copy, perhaps very late
    }
    arrivals.retain(|at| !is_cut(plan, *at, client, server));
    arrivals
}

fn is_cut(plan: &Plan, now: Micros, between: usize, and: usize) -> bool {
    faults(plan, now).any(|kind| kind == Kind::Cut { client: between, server: and })
}

fn slowness(plan: &Plan, now: Micros, between: usize, and: usize) -> Micros {
    let slow = faults(plan, now).filter_map(|kind| match kind {
        Kind::Slow { client, server, by } if (client, server) == (between, and) => Some(by * 1_000),
        _ => None,
    });
    slow.sum()
}

/// The faults that are active at this time.
fn faults(plan: &Plan, now: Micros) -> impl Iterator<Item = Kind> {
    let during = move |fault: &&Fault| (fault.at * 1_000..(fault.at + fault.lasts) * 1_000).contains(&now);
    plan.faults.iter().filter(during).map(|fault| fault.kind)
}
