//! When a job's next run is due, and which tick it has missed.
//!
//! Normally that is the first tick after the last run. But a missed tick stays due while a later one is running, and
//! across a pause or a change of schedule, so that none of these ends its alarm.

use super::{Job, MAX_RUNS, Outcome, Run, tick_log::USUAL_SKEW_MS};

/// When a run is due, and after which time it is overdue.
#[derive(Clone, Copy)]
pub(super) struct Due {
    pub(super) unix_ms: u64,
    pub(super) overdue_unix_ms: u64,
}

impl Job {
    /// For `fencepost pause-job` and `resume-job`: the latest tick, if the job was loaded then and has not run since.
    #[doc(hidden)]
    pub fn tick_without_run(&self, now_unix_ms: u64) -> Option<u64> {
        let since = self.runs.first().map(Run::began).max(self.awaited_since())?;
        self.parsed_schedule()?.latest_tick(now_unix_ms).filter(|tick| *tick > since)
    }

    /// The tick for which no run has started in time, also if a run that hangs is the reason. During a pause, it is the
    /// one from before the pause.
    pub(super) fn missed_tick(&self, now_unix_ms: u64) -> Option<u64> {
        match self.pause.as_ref().filter(|pause| now_unix_ms < pause.until_unix_ms) {
            Some(pause) => pause.missed_unix_ms,
            None => {
                let overdue = self.due(now_unix_ms).filter(|due| now_unix_ms > due.overdue_unix_ms);
                // A failed run may still be retried, and an earlier missed tick must count again during that attempt.
                overdue.or_else(|| self.missed_before_latest_run(now_unix_ms)).map(|due| due.unix_ms)
            }
        }
    }

    pub(super) fn due(&self, now_unix_ms: u64) -> Option<Due> {
        // A run that has started may still fail, so its start ends no alarm.
        let is_running = self.runs.first().is_some_and(|run| run.outcome == Outcome::Running);
        let missed = if is_running { self.missed_before_latest_run(now_unix_ms) } else { None };
        let due = missed.or_else(|| self.due_after_last_run(now_unix_ms));
        due.filter(|due| !self.leaves_to_successor(due.unix_ms))
    }

    /// A tick that had no run before the latest one, unless that one has succeeded.
    fn missed_before_latest_run(&self, now_unix_ms: u64) -> Option<Due> {
        let tick = self.runs.first().filter(|run| run.outcome != Outcome::Succeeded)?.tick_unix_ms?;
        let is_current = |run: &&Run| run.outcome == Outcome::Running || run.tick_unix_ms == Some(tick);
        let (current, earlier) = self.runs.split_at(self.runs.iter().take_while(is_current).count());
        // In a full record, the run before these may have been dropped.
        let first = current.last().filter(|_| current.len() < MAX_RUNS)?;

        // `run --schedule` changes the schedule by its run, and the earlier ticks of that schedule were never due.
        let schedule = self.parsed_schedule()?;
        let is_unchanged = |(expression, zone): &(String, String)| schedule.agrees_with(expression, zone, tick);
        let is_loaded = self.loaded.as_ref().is_some_and(|loaded| loaded.is(&schedule, tick));
        if !is_loaded && !self.previous_schedule.as_ref().is_some_and(is_unchanged) {
            return None;
        }

        // Work out what was due before the current runs, and whether that was overdue when the first of them started.
        let due = Job { runs: earlier.to_vec(), ..self.clone() }.due_after_last_run(now_unix_ms);
        due.filter(|due| Some(due.unix_ms) < first.tick_unix_ms && due.overdue_unix_ms < first.started_unix_ms)
    }

    fn due_after_last_run(&self, now: u64) -> Option<Due> {
        if self.runs.is_empty() && self.awaited_since().is_none() {
            return None;
        }
        // A time far in the future comes from a wrong clock, which must not silence the check until then.
        let horizon = now.saturating_add(USUAL_SKEW_MS);
        let mut runs = self.runs.iter().filter(|run| run.started_unix_ms <= horizon);
        let last_run = runs.clone().next();
        let last_start = last_run.map_or(0, Run::began);
        if let Some(schedule) = self.parsed_schedule() {
            if let Some(tick) = self.stored_missed_tick(last_start, now) {
                return Some(Due { unix_ms: tick, overdue_unix_ms: tick });
            }
            let loaded_at = self.awaited_since().filter(|since| *since <= horizon).unwrap_or(0);
            let paused_until = self.pause.as_ref().map_or(0, |pause| pause.until_unix_ms);
            let delay = |tick| self.allowed_delay_ms.unwrap_or_else(|| schedule.usual_delay_ms(tick));
            let tick = match last_start.max(loaded_at).max(paused_until) {
                // All runs come from a wrong clock, so take the latest tick that is overdue.
                0 if last_run.is_none() => {
                    schedule.latest_tick(now.saturating_sub(delay(schedule.latest_tick(now)?).saturating_add(1)))?
                }
                since => schedule.next_tick(since)?,
            };
            return Some(Due { unix_ms: tick, overdue_unix_ms: tick.saturating_add(delay(tick)) });
        }
        let period = self.period_ms?;
        if last_run.is_none() {
            return Some(Due { unix_ms: now, overdue_unix_ms: 0 }); // only a wrong clock has said when it last ran
        }
        // A manual run does the work, but begins no period.
        let period_began = runs.find(|run| !run.is_untimed).map_or(last_start, Run::began);
        let overdue_unix_ms = last_start.saturating_add(period).saturating_add(period / 2);
        Some(Due { unix_ms: period_began.saturating_add(period), overdue_unix_ms })
    }

    /// A tick after `last_start` that was missed before a pause or a change of schedule. `None` during a pause.
    fn stored_missed_tick(&self, last_start: u64, now: u64) -> Option<u64> {
        if self.pause.as_ref().is_some_and(|pause| now < pause.until_unix_ms) {
            return None;
        }
        let before_pause = self.pause.as_ref().and_then(|pause| pause.missed_unix_ms);
        [before_pause, self.missed_before_change()].into_iter().flatten().find(|tick| *tick > last_start)
    }
}
