//! Searches for a plan with a breach, and shortens it.

use super::{
    plan::{Assumptions, Plan},
    world::{self, Breach},
};

/// A plan with a breach, and the number of seeds that the search tried.
#[derive(Clone, Debug)]
pub struct Found {
    /// The plan as it was drawn.
    pub plan: Plan,
    /// The number of seeds that the search tried.
    pub tried: u64,
}

/// Tries `budget` seeds from `first` on, and returns the first plan with a breach of `wanted`.
pub fn search(first: u64, budget: u64, assumptions: Assumptions, wanted: &[Breach]) -> Option<Found> {
    (0..budget).find_map(|tried| {
        let plan = Plan::of(first + tried, assumptions);
        breaks(&plan, wanted).then_some(Found { plan, tried: tried + 1 })
    })
}

fn breaks(plan: &Plan, wanted: &[Breach]) -> bool {
    world::run(plan).breach.is_some_and(|breach| wanted.contains(&breach))
}

/// The number of world seeds to try for each shorter plan. Removing a fault changes all later events of the run.
const WORLD_SEEDS: u64 = 12;

/// Removes every fault that the breach does not need, with these delays or with others.
pub fn shrink(found: &Found, wanted: &[Breach]) -> Plan {
    let mut plan = found.plan.clone();
    let mut number = 0;
    while number < plan.faults.len() {
        let world_seeds = (0..WORLD_SEEDS).map(|step| plan.world_seed.wrapping_add(step));
        let breaking = world_seeds.map(|seed| plan.without_fault(number, seed)).find(|plan| breaks(plan, wanted));
        match breaking {
            // Start again, since a fault that the longer plan needed may now be unnecessary.
            Some(shorter) => (plan, number) = (shorter, 0),
            None => number += 1,
        }
    }
    plan
}

/// The most events to print.
const LINES: usize = 40;

/// Describes the plan for people, with the events from shortly before the breach on.
pub fn describe(plan: &Plan) -> String {
    let story = world::trace(plan).story;
    // Begins at the last grant before those that collide.
    let grants: Vec<_> = story.iter().enumerate().filter(|(_, line)| line.ends_with(" holds")).collect();
    let from = grants.len().checked_sub(2).map_or(0, |last| grants[last].0.saturating_sub(12));
    let from = from.max(story.len().saturating_sub(LINES));
    format!("{plan}\n{}\n", story[from..].join("\n"))
}
