//! A lock by majority is safe within its assumptions, and the search finds violations beyond them.
//!
//! The variable `FENCEPOST_GAMES` runs that many times as many worlds, and `FENCEPOST_SEED` is the seed of the first
//! one.

use fencepost_sim::{Assumptions, Breach, Kind, Plan, search, world};

/// The most seeds that a search may try. Each test needs far fewer.
const BUDGET: u64 = 20_000;

const ANY: &[Breach] = &[Breach::TwoBelieve, Breach::LateWrite];

/// Asserts that no run under these assumptions has such a breach, and that most runs have many grants.
fn holds(assumptions: Assumptions, wanted: &[Breach]) {
    let worlds = 30 * std::env::var("FENCEPOST_GAMES").map_or(1, |games| games.parse::<u64>().expect("a number"));
    let mut grants = 0;
    let mut renewals = 0;
    let first = std::env::var("FENCEPOST_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    for seed in first..first + worlds {
        let plan = Plan::of(seed, assumptions);
        let outcome = world::run(&plan);
        assert!(!outcome.breach.is_some_and(|breach| wanted.contains(&breach)), "{}", search::describe(&plan));
        grants += outcome.grants;
        renewals += outcome.renewals;
    }
    assert!(
        grants > 5 * worlds && renewals > worlds,
        "only {grants} grants and {renewals} renewals: nothing was tested"
    );
}

/// The most faults that a shrunk plan may have. Its output is then short enough to read.
const SHORT: usize = 6;

/// Asserts that the search finds the breach, and soon finds a plan that shrinks to a few faults.
fn is_found(assumptions: Assumptions, wanted: &[Breach]) -> Plan {
    let mut first = 0;
    for _ in 0..30 {
        let found = search::search(first, BUDGET, assumptions, wanted).expect("the counter-example is within reach");
        let plan = search::shrink(&found, wanted);
        if plan.faults.len() <= SHORT {
            println!("after {} seeds:\n{}", found.tried, search::describe(&plan));
            return plan;
        }
        first += found.tried;
    }
    panic!("no story can be told in {SHORT} faults");
}

#[test]
fn within_the_assumptions_no_two_believe_and_no_write_is_late() {
    holds(Assumptions::default(), ANY);
}

#[test]
fn the_restart_guard_tolerates_servers_that_forget() {
    holds(Assumptions { guarded: true, ..Default::default() }, ANY);
}

/// The search found this run. A request of a lost round arrived late, and its record was renewed and counted. The
/// request to retract that round arrived later still.
#[test]
fn a_late_retraction_does_not_remove_a_renewed_record() {
    let plan = Plan::of(10_981, Assumptions { guarded: true, ..Default::default() });
    assert!(world::run(&plan).breach.is_none(), "{}", search::describe(&plan));
}

#[test]
fn a_paused_writer_is_no_second_believer() {
    holds(Assumptions { writers_pause: true, ..Default::default() }, &[Breach::TwoBelieve]);
}

#[test]
fn a_clock_that_jumps_is_found() {
    let plan = is_found(Assumptions { clocks_jump: true, ..Default::default() }, &[Breach::TwoBelieve]);
    assert!(plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Jump { .. })));
}

#[test]
fn a_server_that_forgets_is_found() {
    let plan = is_found(Assumptions { servers_forget: true, ..Default::default() }, &[Breach::TwoBelieve]);
    assert!(plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Forget { .. })));
}

#[test]
fn clocks_that_differ_by_more_than_the_drift_are_found() {
    is_found(Assumptions { clocks_drift: true, ..Default::default() }, &[Breach::TwoBelieve]);
}

#[test]
fn a_paused_writer_is_found() {
    let plan = is_found(Assumptions { writers_pause: true, ..Default::default() }, &[Breach::LateWrite]);
    assert!(plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Pause { .. })));
}

/// The seed alone repeats a run.
#[test]
fn a_seed_is_a_world() {
    for seed in 0..5 {
        let plan = Plan::of(seed, Assumptions { clocks_jump: true, ..Default::default() });
        assert_eq!(plan, Plan::of(seed, Assumptions { clocks_jump: true, ..Default::default() }));
        assert_eq!(world::trace(&plan).story, world::trace(&plan).story);
    }
}
