//! A call may leave a tick only for a reason that the other calls confirm. Otherwise the tick is lost.
//!
//! Clients report before they act, so these counts are upper bounds: a slow or dead client causes no false alarm.

use std::collections::{BTreeMap, BTreeSet};

use crate::observation::TickFact;

/// What may have happened to the ticks so far, by job and tick.
#[derive(Default)]
pub(super) struct Ticks {
    attempts: BTreeMap<(String, u64), u32>,
    successes: BTreeSet<(String, u64)>,
}

impl Ticks {
    /// Notes a fact. If it shows a lost tick, returns how.
    pub(super) fn note(&mut self, fact: TickFact) -> Option<String> {
        match fact {
            TickFact::Claiming { job, tick } => *self.attempts.entry((job, tick)).or_default() += 1,
            TickFact::Declined { job, tick } => {
                self.attempts.entry((job, tick)).and_modify(|count| *count = count.saturating_sub(1));
            }
            TickFact::Succeeding { job, tick } => drop(self.successes.insert((job, tick))),
            TickFact::SkippedAsDone { job, tick } => {
                return (!self.successes.contains(&(job.clone(), tick)))
                    .then(|| format!("left the tick {tick} of {job} as done, but no run has succeeded"));
            }
            TickFact::SkippedAsSpent { job, tick, attempts } => {
                let begun = self.attempts.get(&(job.clone(), tick)).copied().unwrap_or_default();
                return (begun < attempts)
                    .then(|| format!("left the tick {tick} of {job} after {begun} of {attempts} attempts"));
            }
            TickFact::SkippedAsOld { job, tick } => {
                let mut later = self.attempts.range((job.clone(), tick + 1)..=(job.clone(), u64::MAX));
                return later
                    .all(|(_, begun)| *begun == 0)
                    .then(|| format!("left the tick {tick} of {job} as old, but no later one has begun"));
            }
        }

        None
    }
}
