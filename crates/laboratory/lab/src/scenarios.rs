//! The scenarios, in a file for each kind of danger.

mod advisory_locks;
mod clocks;
mod crowds;
mod failovers;
mod holders;
mod leaders;
mod networks;
mod redlock;
mod servers;
mod steps;

use crate::scenario::Scenario;

/// All scenarios, in the order of the matrix.
pub const ALL: &[&dyn Scenario] = &[
    &crowds::CONTENTION,
    &crowds::READERS_AND_WRITERS,
    &crowds::PERMITS,
    &holders::HOLDER_KILLED,
    &holders::KILLED_BESIDE_OTHERS,
    &holders::HOLDER_VANISHES,
    &holders::KLEPPMANN_PAUSE,
    &holders::MACHINE_SUSPENDED,
    &holders::PAUSED_HOLDER_KEEPS_IT,
    &networks::WRITE_IN_FLIGHT,
    &holders::DELETE_ANOTHERS_LOCK,
    &networks::LATE_REPLY,
    &networks::LOST_REPLY,
    &networks::DUPLICATE_REQUEST,
    &networks::LOST_RENEWAL_REPLIES,
    &networks::CUT_OFF,
    &servers::SERVER_FROZEN,
    &servers::SERVER_WAKES,
    &servers::STORE_IS_FULL,
    &clocks::SERVER_CLOCK_JUMPS,
    &clocks::SERVER_CLOCK_GOES_BACK,
    &clocks::SERVER_CLOCKS_DISAGREE,
    &clocks::CLIENT_CLOCK_JUMPS,
    &clocks::CLIENT_CLOCK_DRIFTS,
    &servers::RESTART,
    &servers::RESTART_WITHOUT_DATA,
    &servers::SNAPSHOT_RESTORED,
    &failovers::PLANNED_FAILOVER,
    &failovers::CRASH_BEFORE_REPLICATION,
    &failovers::ANSWERED_BY_THE_OTHER,
    &failovers::DEPOSED_MASTER,
    &failovers::COUNTER_GOES_BACK,
    &leaders::LEADER_DIES,
    &leaders::LEADER_FROZEN,
    &leaders::LEADERS_DISK_IS_SLOW,
    &leaders::LEADER_IN_A_MINORITY,
    &failovers::SYNCHRONOUS_STANDBY,
    &failovers::CANCELLED_COMMIT,
    &advisory_locks::POOL_SHARES_A_SESSION,
    &advisory_locks::LOCK_ON_A_STANDBY,
    &redlock::REDLOCK_CLOCK_JUMP,
    &redlock::REDLOCK_NODE_FORGETS,
    &redlock::REDLOCK_RESTART_GUARD,
];

/// The scenario of this name.
///
/// # Errors
/// The names that are nearest to it.
pub fn named(name: &str) -> Result<&'static dyn Scenario, Vec<&'static str>> {
    let found = ALL.iter().find(|scenario| scenario.about().name == name);
    found.copied().ok_or_else(|| nearest(name, ALL.iter().map(|scenario| scenario.about().name)))
}

/// The up to three names that are most like `name`.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut ranked: Vec<(usize, &str)> = known
        .map(|known| {
            (if known.contains(name) || name.contains(known) { 0 } else { strsim::levenshtein(name, known) }, known)
        })
        .collect();
    ranked.sort_unstable();
    let close = |(distance, known): &(usize, &str)| *distance <= known.len() / 2;
    ranked.into_iter().filter(close).take(3).map(|(_, known)| known).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{expected::NotPlayed, subject::subjects};

    #[test]
    fn each_cell_has_a_verdict_or_a_reason() {
        for (scenario, subject) in ALL.iter().flat_map(|scenario| subjects().into_iter().map(move |on| (scenario, on)))
        {
            let expectation = scenario.expects(subject);
            let why = match expectation {
                Ok(expected) => Some(expected.because),
                Err(NotPlayed::Because(why)) => Some(why),
                Err(NotPlayed::Apart) => subject.apart(),
            };
            assert!(why.is_some_and(|why| !why.is_empty()), "{} on {subject}: no reason", scenario.about().name);
        }
    }

    #[test]
    fn an_unknown_scenario_names_the_nearest() {
        let nearest = |name| named(name).map(|scenario| scenario.about().name).unwrap_err();
        assert_eq!(nearest("klepmann-pause")[0], "kleppmann-pause");
        assert_eq!(nearest("killed"), ["holder-killed", "killed-beside-others"]);
        assert!(nearest("zzzzzzzzzzzzzzzzzzzzzzz").is_empty());
        assert!(named("contention").is_ok());
    }

    #[test]
    fn each_name_is_there_once_and_each_scenario_says_what_it_does() {
        let mut names: Vec<_> = ALL.iter().map(|scenario| scenario.about().name).collect();
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
        for about in ALL.iter().map(|scenario| scenario.about()) {
            assert!(!about.steps.is_empty() && !about.why.is_empty() && !about.source.is_empty(), "{about:?}");
        }
    }
}
