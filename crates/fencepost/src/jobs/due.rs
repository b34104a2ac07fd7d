//! When a job's next run is due, and which tick it has missed.

use super::{Job, MAX_RUNS, Outcome, Run, tick_log::USUAL_SKEW_MS};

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
                let overdue = self.due(now_unix_ms).filter(|(_, overdue)| now_unix_ms > *overdue);
                // A failed run may still be retried, and an earlier missed tick must count again during that attempt.
                overdue.or_else(|| self.missed_before_latest_run(now_unix_ms)).map(|(due, _)| due)
            }
        }
    }

    /// When the next run is due, and from when on it is overdue.
    pub(super) fn due(&self, now_unix_ms: u64) -> Option<(u64, u64)> {
        // A run that has started may still fail, so its start ends no alarm.
        let is_running = self.runs.first().is_some_and(|run| run.outcome == Outcome::Running);
        let missed = if is_running { self.missed_before_latest_run(now_unix_ms) } else { None };
        let due = missed.or_else(|| self.due_after_last_run(now_unix_ms));
        due.filter(|(due, _)| !self.leaves_to_successor(*due))
    }

    /// A tick that had no run before the latest one, unless that one has succeeded.
    fn missed_before_latest_run(&self, now_unix_ms: u64) -> Option<(u64, u64)> {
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

        let due = Job { runs: earlier.to_vec(), ..self.clone() }.due_after_last_run(now_unix_ms);
        due.filter(|(due, overdue)| Some(*due) < first.tick_unix_ms && *overdue < first.started_unix_ms)
    }

    /// When the first run after the last one is due, and from when on it is overdue.
    fn due_after_last_run(&self, now: u64) -> Option<(u64, u64)> {
        if self.runs.is_empty() && self.awaited_since().is_none() {
            return None;
        }
        // A time far in the future comes from a wrong clock, which must not silence the check until then.
        let horizon = now.saturating_add(USUAL_SKEW_MS);
        let mut runs = self.runs.iter().filter(|run| run.started_unix_ms <= horizon);
        let last = runs.clone().next().map_or(0, Run::began);
        if let Some(schedule) = self.parsed_schedule() {
            let loaded = self.awaited_since().filter(|since| *since <= horizon);
            let paused = self.pause.as_ref().map(|pause| pause.until_unix_ms);
            let since = last.max(loaded.unwrap_or(0));
            let ended_pause = self.pause.as_ref().filter(|pause| pause.until_unix_ms <= now);
            let before_change = self.missed_before_change().filter(|_| paused <= Some(now));
            let missed = [ended_pause.and_then(|pause| pause.missed_unix_ms), before_change];
            if let Some(tick) = missed.into_iter().flatten().find(|tick| *tick > last) {
                return Some((tick, tick));
            }

            let due = schedule.next_tick(since.max(paused.unwrap_or(0)))?;
            let grace = self.allowed_delay_ms.unwrap_or_else(|| schedule.usual_delay_ms(due));
            return Some((due, due.saturating_add(grace)));
        }
        let period = self.period_ms?;
        // A manual run does the work, but begins no period.
        let period_began = runs.find(|run| !run.is_untimed).map_or(last, Run::began);
        Some((period_began.saturating_add(period), last.saturating_add(period).saturating_add(period / 2)))
    }
}
