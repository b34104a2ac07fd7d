//! Decides by which schedule a job is due, while hosts disagree about it or before its first run.
//!
//! A job's record can hold three kinds of schedule. Each scheduled run overwrites the *stored* one, `Job::schedule`. A
//! timer that starts writes the *loaded* one, and clients of the service leave *asked* ones (see `asked.rs`). Whoever
//! reads the record calls [`Job::choose_schedule`] to pick among them.
//!
//! # Design
//!
//! **The schedule that was loaded last decides, even if another one has run since.** An old host often makes its last
//! run after all new ones have started. Rejected: a heartbeat of each host, which would cost requests all day.

use std::time::Duration;

use fencepost_core::{clock::wall_unix_ms, error::Error, name::LockName};
use serde::{Deserialize, Serialize};

use super::{Job, Jobs, recording::millis, tick_log::USUAL_SKEW_MS};
use crate::calendar::Schedule;

/// For how long after a change old hosts may still run a job. A later run shows that the change was withdrawn.
pub(super) const ROLLOUT_MS: u64 = 3_600_000;
/// A job with a shorter interval often has a tick within the restart that changes its schedule. That is worth no alarm.
const RARE_MS: u64 = 3_600_000;

/// The schedule that a timer has loaded last. Older records have only the first three fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loaded {
    schedule: String,
    time_zone: String,
    pub(super) since_unix_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    change: Option<Change>,
}

/// The loaded schedule has replaced another one, so its earlier ticks were not due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    allowed_delay_ms: Option<u64>,
    /// A tick of the old schedule that had no run.
    missed_unix_ms: Option<u64>,
}

impl Jobs {
    /// Records that a timer has this job, and returns the record. `started_unix_ms` is `None` for a client of the
    /// service, which may be no timer at all. Fails if this host [refuses](Self::check_zone) the job.
    pub(crate) async fn note_loaded(
        &self,
        name: &LockName,
        schedule: &Schedule,
        allowed_delay: Option<Duration>,
        started_unix_ms: Option<u64>,
    ) -> Result<Job, Error> {
        let cell = self.record::<Job>(name)?;
        let mut found = cell.fetch().await?;
        loop {
            let mut job = found.value.clone().unwrap_or_else(|| Job::new(name));
            self.check_zone(&job, schedule, wall_unix_ms(&*self.client.clock)).await?;
            match started_unix_ms {
                Some(started) => self.load(name, &mut job, schedule, allowed_delay, started).await?,
                None => self.ask(name, &mut job, schedule, allowed_delay).await?,
            }
            if found.value.as_ref() == Some(&job) {
                return Ok(job);
            }

            self.register(name).await?;
            match cell.write(&found, &job).await? {
                Ok(_) => return Ok(job),
                Err(newer) => found = newer,
            }
        }
    }

    /// Notes the schedule of one of Fencepost's own timers, which counts at once.
    async fn load(
        &self,
        name: &LockName,
        job: &mut Job,
        schedule: &Schedule,
        allowed_delay: Option<Duration>,
        started_unix_ms: u64,
    ) -> Result<(), Error> {
        let now = wall_unix_ms(&*self.client.clock);
        let other = job.loaded.as_ref().filter(|known| !known.is(schedule, now));
        if other.is_some_and(|known| (started_unix_ms + 1..=now).contains(&known.since_unix_ms)) {
            return Ok(()); // a newer host has changed the schedule
        }

        if other.is_some() || job.has_other_timing(schedule, now) {
            self.add_from_tick_log(name, job).await?; // a tick within a pause was not missed
            job.reschedule(schedule, allowed_delay, now);
        } else if job.is_new() {
            job.set_schedule(schedule, allowed_delay);
        }
        job.loaded.get_or_insert_with(|| Loaded::new(schedule, now));
        job.loaded_before = None;
        job.end_refusal(schedule, started_unix_ms);
        Ok(())
    }

    /// Notes the schedule of a client of the service, which counts at once only for a new job.
    async fn ask(
        &self,
        name: &LockName,
        job: &mut Job,
        schedule: &Schedule,
        allowed_delay: Option<Duration>,
    ) -> Result<(), Error> {
        let now = wall_unix_ms(&*self.client.clock);
        if job.must_keep_asking(schedule, now) {
            let mut present = job.clone();
            self.add_from_tick_log(name, &mut present).await?; // a tick within a pause was not missed
            present.choose_schedule(now);
            job.ask(schedule, present.change_to(schedule, allowed_delay, now), now);
        } else if job.is_new() {
            job.set_schedule(schedule, allowed_delay);
            job.loaded.get_or_insert_with(|| Loaded::new(schedule, now));
        }
        Ok(())
    }
}

impl Job {
    /// Whether a timer had the job with this schedule before the tick.
    pub(crate) fn was_loaded_before(&self, schedule: &Schedule, tick_unix_ms: u64) -> bool {
        let mut known = self.loaded.iter().chain(self.confirmed_schedules());
        known.any(|loaded| loaded.since_unix_ms < tick_unix_ms && loaded.is(schedule, tick_unix_ms))
    }

    /// When a timer loaded the job, if that was new or had another schedule before.
    pub(super) fn awaited_since(&self) -> Option<u64> {
        self.loaded
            .as_ref()
            .filter(|loaded| loaded.change.is_some() || self.is_new())
            .map(|loaded| loaded.since_unix_ms)
    }

    /// A tick that had no run when the schedule changed.
    pub(super) fn missed_before_change(&self) -> Option<u64> {
        self.loaded.as_ref()?.change.as_ref()?.missed_unix_ms
    }

    /// Replaces the stored schedule, which each run writes too, by the one that decides what is due.
    pub(super) fn choose_schedule(&mut self, now_unix_ms: u64) {
        self.choose_loaded_schedule(now_unix_ms);
        if let Some(asked) = self.asked_schedule(now_unix_ms) {
            self.adopt(&asked);
            self.loaded = Some(asked);
        }
    }

    /// Prefers the loaded schedule to a different stored one, unless that has run after the rollout should have ended.
    fn choose_loaded_schedule(&mut self, now_unix_ms: u64) {
        let Some((stored, mut loaded)) = self.parsed_schedule().zip(self.loaded.clone()) else { return };
        if loaded.since_unix_ms > now_unix_ms + USUAL_SKEW_MS {
            return; // it comes from a wrong clock
        }

        let last_start = self.last_scheduled_start();
        if !loaded.is(&stored, now_unix_ms) {
            if last_start <= loaded.since_unix_ms {
                // Older records lack the `Change`, so work that out now.
                loaded.change.get_or_insert_with(|| Change {
                    allowed_delay_ms: self.allowed_delay_ms,
                    missed_unix_ms: self.missed_tick(loaded.since_unix_ms),
                });
                self.loaded = Some(loaded.clone());
            }
            if loaded.change.is_some() && loaded.is_rolling_out_at(last_start) {
                self.adopt(&loaded);
            }
        }

        // If the record cannot tell which of two changes is the newer one, the schedule that is due later decides.
        let since = last_start.max(loaded.since_unix_ms);
        if let Some(before) = self.loaded_before.clone().filter(|before| before.is_rolling_out_at(last_start))
            && before.next_tick(since) > self.parsed_schedule().and_then(|schedule| schedule.next_tick(since))
        {
            self.adopt(&before);
        }
    }

    /// Records a change to `schedule`. If another host of the same rollout has done so, its earlier entry stays.
    fn reschedule(&mut self, schedule: &Schedule, allowed_delay: Option<Duration>, now_unix_ms: u64) {
        self.choose_schedule(now_unix_ms);
        let last_start = self.last_scheduled_start();
        let is_known = |known: &Loaded| {
            known.is(schedule, now_unix_ms) && known.change.is_some() && known.is_rolling_out_at(last_start)
        };
        if !self.loaded.as_ref().is_some_and(is_known) {
            self.loaded = Some(self.change_to(schedule, allowed_delay, now_unix_ms));
        }
        self.set_schedule(schedule, allowed_delay);
    }

    fn change_to(&self, schedule: &Schedule, allowed_delay: Option<Duration>, now_unix_ms: u64) -> Loaded {
        let missed_unix_ms = self.missed_tick(now_unix_ms).or_else(|| self.open_rare_tick(now_unix_ms));
        let change = Change { allowed_delay_ms: allowed_delay.map(millis), missed_unix_ms };
        Loaded { change: Some(change), ..Loaded::new(schedule, now_unix_ms) }
    }

    /// A tick that is due and still within its allowed delay. No host with the new schedule catches up on it.
    fn open_rare_tick(&self, now_unix_ms: u64) -> Option<u64> {
        let due = self.health(now_unix_ms).next_due_unix_ms.filter(|due| *due <= now_unix_ms)?;
        (self.parsed_schedule()?.next_tick(due)? >= due + RARE_MS).then_some(due)
    }

    fn adopt(&mut self, loaded: &Loaded) {
        self.period_ms = None;
        self.schedule = Some(loaded.schedule.clone());
        self.time_zone = Some(loaded.time_zone.clone());
        if let Some(change) = &loaded.change {
            self.allowed_delay_ms = change.allowed_delay_ms;
        }
    }

    pub(super) fn has_other_timing(&self, schedule: &Schedule, now_unix_ms: u64) -> bool {
        match self.schedule.as_ref().zip(self.time_zone.as_ref()) {
            Some((expression, time_zone)) => !schedule.agrees_with(expression, time_zone, now_unix_ms),
            None => self.period_ms.is_some(),
        }
    }

    /// When the last run for a tick started. If manual runs have pushed it out of the record, the oldest stands for it.
    pub(super) fn last_scheduled_start(&self) -> u64 {
        let last = self.runs.iter().find(|run| run.tick_unix_ms.is_some() && !run.is_rerun).or(self.runs.last());
        last.map_or(0, |run| run.started_unix_ms)
    }

    /// Whether the job has run neither on a schedule nor with a period.
    fn is_new(&self) -> bool {
        self.period_ms.is_none() && self.runs.iter().all(|run| run.tick_unix_ms.is_none())
    }
}

impl Loaded {
    fn new(schedule: &Schedule, since_unix_ms: u64) -> Self {
        Self {
            schedule: schedule.expression().into(),
            time_zone: schedule.time_zone().into(),
            since_unix_ms,
            change: None,
        }
    }

    /// Its first tick after this time, and after it was loaded.
    pub(super) fn next_tick(&self, unix_ms: u64) -> Option<u64> {
        Schedule::lenient(&self.schedule, &self.time_zone).ok()?.next_tick(unix_ms.max(self.since_unix_ms))
    }

    pub(super) fn is(&self, schedule: &Schedule, now_unix_ms: u64) -> bool {
        schedule.agrees_with(&self.schedule, &self.time_zone, now_unix_ms)
    }

    fn is_rolling_out_at(&self, unix_ms: u64) -> bool {
        unix_ms.saturating_sub(self.since_unix_ms) < ROLLOUT_MS
    }
}
