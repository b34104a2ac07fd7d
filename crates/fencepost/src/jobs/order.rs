//! The order of a job's runs, and which of them its record keeps.

use super::{Job, MAX_RUNS, Outcome, Run};

/// The most older runs that the store keeps because they are still running. They fit into a cell, with room to spare.
const MAX_OLD_RUNS: usize = 400;
/// How long the record keeps the failure of an overlapping run that is no longer among the newest runs.
const OLD_FAILURE_MS: u64 = 24 * 3_600_000;
/// How many runs keep their stderr.
const MAX_WITH_STDERR: usize = 5;

impl Job {
    /// Adds a run, or replaces its earlier state.
    pub(super) fn add(&mut self, run: &Run, now_unix_ms: u64) {
        match self.runs.iter_mut().find(|known| known.id == run.id) {
            Some(known) => known.clone_from(run),
            None => {
                // A paused holder writes its first record after those of its successors.
                let by_fence = self.runs.iter().take_while(|known| known.follows_by_fence(run)).count();
                let by_tick = self.runs.iter().rposition(|known| known.follows_by_tick(run, now_unix_ms));
                self.runs.insert(by_fence.max(by_tick.map_or(0, |place| place + 1)), run.clone());
            }
        }

        // The end of a long run stays until the next record, so that somebody can see it.
        self.retain_old(|old| old.outcome == Outcome::Running || old.id == run.id);
        // Beyond the limit, the oldest runs stay: they are the ones that may hang.
        let excess = self.runs.len().saturating_sub(MAX_RUNS + MAX_OLD_RUNS);
        if excess > 0 {
            self.runs.drain(MAX_RUNS..MAX_RUNS + excess);
        }

        self.runs.iter_mut().filter(|run| run.stderr.is_some()).skip(MAX_WITH_STDERR).for_each(|old| old.stderr = None);
        let is_later = |last: &Run| last.follows_by_fence(run) || last.follows_by_tick(run, now_unix_ms);
        if run.outcome == Outcome::Succeeded && !self.last_success.as_ref().is_some_and(is_later) {
            self.last_success = Some(run.clone());
        }
    }

    /// Drops the runs behind the newest [`MAX_RUNS`], unless `keep` accepts them. Up to [`MAX_RUNS`] recent failures of
    /// overlapping runs stay too, because later ticks may have pushed a long run that far back before it fails.
    pub(super) fn retain_old(&mut self, keep: impl Fn(&Run) -> bool) {
        let old = self.runs.split_off(MAX_RUNS.min(self.runs.len()));
        let newest = self.runs.first().map_or(0, |run| run.started_unix_ms);
        let is_recent_failure = |run: &&Run| {
            self.overlaps(run)
                && !matches!(run.outcome, Outcome::Running | Outcome::Succeeded)
                && run.interrupted_unix_ms.unwrap_or(run.last_seen()).abs_diff(newest) < OLD_FAILURE_MS
        };
        let failures: Vec<_> = old.iter().filter(is_recent_failure).take(MAX_RUNS).map(|run| run.id).collect();
        self.runs.extend(old.into_iter().filter(|run| keep(run) || failures.contains(&run.id)));
    }
}

impl Run {
    /// Whether this run is later than `other`. Fences and clocks must agree on that, so that one wrong clock cannot
    /// hide all later runs.
    fn follows_by_fence(&self, other: &Self) -> bool {
        self.fence > other.fence && self.started_unix_ms > other.started_unix_ms
    }

    /// Whether this run has a later tick or attempt. A tick in the future comes from a wrong clock, and hides no run.
    fn follows_by_tick(&self, other: &Self, now_unix_ms: u64) -> bool {
        let Some((own, others)) = self.tick_unix_ms.zip(other.tick_unix_ms) else { return false };
        // An attempt that was given back has the number of the next one.
        let attempt = |run: &Self| (run.attempt, run.started_unix_ms);
        if own == others { attempt(self) > attempt(other) } else { own > others && own <= now_unix_ms }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Adds a success, and returns the ids of the newest run and of the last success.
    fn add(job: &mut Job, id: u32, started_unix_ms: u64, mut fields: Value) -> (u32, Option<u32>) {
        fields["by"] = json!({"host": "h", "pid": 7, "user": "u"});
        (fields["id"], fields["grant"], fields["outcome"]) = (json!(id), json!(id), json!("succeeded"));
        fields["started_unix_ms"] = json!(started_unix_ms);
        job.add(&serde_json::from_value(fields).unwrap(), started_unix_ms);
        (job.runs[0].id, job.last_success.as_ref().map(|run| run.id))
    }

    #[test]
    fn a_late_record_stands_behind_later_runs_and_a_slow_clock_does_not() {
        let job = &mut Job::default();
        add(job, 2, 200, json!({"fence": 2}));
        assert_eq!(add(job, 1, 100, json!({"fence": 1})), (2, Some(2)));
        assert_eq!(add(job, 3, 50, json!({"fence": 3})), (3, Some(3)));
    }

    #[test]
    fn a_tick_of_a_clock_that_is_ahead_hides_no_later_run() {
        let job = &mut Job::default();
        add(job, 1, 9000, json!({"tick_unix_ms": 9000, "attempt": 1}));
        assert_eq!(add(job, 2, 100, json!({"tick_unix_ms": 100, "attempt": 1})), (2, Some(2)));
    }

    #[test]
    fn only_the_newest_runs_keep_their_stderr() {
        let job = &mut Job::default();
        for id in 0..8 {
            add(job, id, id.into(), json!({"stderr": "no paper"}));
        }
        assert_eq!(
            Vec::from_iter(job.runs.iter().filter(|run| run.stderr.is_some()).map(|run| run.id)),
            [7, 6, 5, 4, 3]
        );
    }
}
