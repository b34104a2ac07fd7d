//! Measures for how long nobody gets a lock after each fault.
//!
//! # Design
//!
//! **The library's clients keep taking one lock with a long TTL.** With the TTL of the other locks, a grant that nobody
//! releases would expire so soon that it would look like a slow hand-over.
//!
//! **Only calm time counts:** ticks in which neither the store nor one of these clients has a fault. During its fault,
//! a client may hold the lock. A machine that stands still makes no ticks, and so causes no false alarm.

use std::time::Duration;

use fencepost_workload::{Broken, Fact, Observation, Violation, nanos};
use serde::Serialize;

/// The lock that shows stalls.
pub(super) const PROBE: &str = "probe";
pub(super) const PROBE_TTL: Duration = Duration::from_secs(60);
/// The time between two ticks.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// The longest stall that passes, as stated in `docs/guides/storms.md`.
const LONGEST_STALL: Duration = Duration::from_secs(15);
/// A stall belongs to a fault if it begins this soon after it. Delayed requests and dead waiters take effect late.
const AFTERMATH: Duration = Duration::from_secs(5);

/// The longest stall after one fault.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Stall {
    /// The fault, in words.
    pub after: String,
    /// For how many milliseconds without a fault nobody got the lock.
    pub ms: u64,
}

/// A fault of the store, or of a client that takes the lock [`PROBE`].
#[derive(Debug)]
pub(super) struct Disturbance {
    pub(super) fault: String,
    pub(super) from: u64,
    pub(super) until: u64,
    /// The lock of a killed client can stay until its TTL ends.
    pub(super) is_kill: bool,
}

/// What happened in a storm, apart from the clients' observations.
#[derive(Debug, Default)]
pub(super) struct Course {
    pub(super) disturbances: Vec<Disturbance>,
    /// The times of the ticks, in order.
    pub(super) ticks: Vec<u64>,
}

/// The time between two grants of the lock [`PROBE`].
struct Gap {
    from: u64,
    until: u64,
    calm: Duration,
}

impl Course {
    /// The stall after each fault, and a violation for each stall above the bound. From `unreliable_since` on, the
    /// store may have lost a release.
    pub(super) fn judge(
        &self,
        observations: &[Observation],
        unreliable_since: Option<u64>,
    ) -> (Vec<Stall>, Vec<Violation>) {
        let gaps = self.gaps(observations);
        let stalls = self.disturbances.iter().map(|disturbance| {
            let longest = gaps.iter().filter(|gap| gap.follows(disturbance)).map(|gap| gap.calm).max();
            Stall { after: disturbance.fault.clone(), ms: nanos(longest.unwrap_or_default()) / 1_000_000 }
        });

        let violations = gaps.iter().filter(|gap| gap.calm > LONGEST_STALL).filter_map(|gap| {
            let causes = || self.disturbances.iter().filter(|disturbance| gap.follows(disturbance));
            let may_expire =
                unreliable_since.is_some_and(|since| since <= gap.until) || causes().any(|cause| cause.is_kill);
            let bound = if may_expire { PROBE_TTL + LONGEST_STALL } else { LONGEST_STALL };
            let cause = causes().min_by_key(|cause| cause.from.abs_diff(gap.from));
            let after = cause.map_or("no fault", |cause| &cause.fault);
            let message =
                format!("nobody got the lock {PROBE} for {:.1?} after {after}; the bound is {bound:?}", gap.calm);
            (gap.calm > bound).then(|| Violation::new(Broken::Recovery, gap.until, message))
        });
        (stalls.collect(), violations.collect())
    }

    fn gaps(&self, observations: &[Observation]) -> Vec<Gap> {
        let is_calm = |tick: &u64| !self.disturbances.iter().any(|fault| (fault.from..=fault.until).contains(tick));
        let calm_ticks: Vec<u64> = self.ticks.iter().copied().filter(is_calm).collect();
        let calm_before = |at| calm_ticks.partition_point(|tick| *tick < at);
        let grants = observations.iter().filter_map(|observation| match &observation.fact {
            Fact::Granted { lock, .. } if lock == PROBE => Some(observation.at),
            _ => None,
        });
        let gaps = grants.clone().zip(grants.skip(1)).map(|(from, until)| {
            let ticks = u32::try_from(calm_before(until) - calm_before(from)).unwrap_or(u32::MAX);
            Gap { from, until, calm: TICK * ticks }
        });
        gaps.collect()
    }
}

impl Gap {
    fn follows(&self, disturbance: &Disturbance) -> bool {
        disturbance.from <= self.until && self.from <= disturbance.until + nanos(AFTERMATH)
    }
}

#[cfg(test)]
mod tests {
    use fencepost_history::Holding;

    use super::*;

    fn at(seconds: u64) -> u64 {
        nanos(Duration::from_secs(seconds))
    }

    /// One fault from second 10 to 20, on a machine that ticks all the time.
    fn course(is_kill: bool) -> Course {
        let fault = Disturbance { fault: "fault 1".to_owned(), from: at(10), until: at(20), is_kill };
        Course { disturbances: vec![fault], ticks: (0..at(200)).step_by(50_000_000).map(|tick| tick + 1).collect() }
    }

    /// The stall in seconds and the number of violations, if the first grant after second 10 is at second `next`.
    fn judged(course: &Course, next: u64, unreliable_since: Option<u64>) -> (u64, usize) {
        let grants = [9, 10, next, next + 1].map(|second| {
            let lock = PROBE.to_owned();
            let fact = Fact::Granted { lock, holding: Holding::Alone, asked: 0, fence: None, slots: Vec::new() };
            Observation { at: at(second), by: "lib1.0".to_owned(), fact }
        });
        let (stalls, violations) = course.judge(&grants, unreliable_since);
        assert!(violations.iter().all(|violation| violation.message.contains("after fault 1")), "{violations:?}");
        (stalls[0].ms / 1000, violations.len())
    }

    #[test]
    fn a_stall_counts_from_the_end_of_its_fault_and_fails_above_the_bound() {
        assert_eq!(judged(&course(false), 35, None), (15, 0));
        assert_eq!(judged(&course(false), 36, None), (16, 1));
    }

    #[test]
    fn a_kill_or_a_lost_release_may_cost_the_ttl_and_no_more() {
        assert_eq!(judged(&course(true), 95, None), (75, 0));
        assert_eq!(judged(&course(false), 95, Some(at(10))), (75, 0));
        assert_eq!(judged(&course(true), 96, None), (76, 1));
    }

    #[test]
    fn a_machine_that_stands_still_causes_no_stall() {
        let mut course = course(false);
        course.ticks.retain(|tick| !(at(22)..at(90)).contains(tick));
        assert_eq!(judged(&course, 91, None), (3, 0));
    }
}
