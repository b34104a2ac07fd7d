//! Decides when a new schedule counts if it comes from a client of the HTTP service.
//!
//! Such a client's timer asks for its next tick with the same request as a person who only previews a schedule. To tell
//! them apart, the job's record notes how long the series of requests for each new schedule has lasted.
//!
//! # Design
//!
//! **Another schedule counts only while somebody keeps asking about it.** Until that schedule's first run, the service
//! tells its client to ask again soon. A timer does so, and a preview does not. Rejected: relying on the field
//! `timer`, which is optional; believing the last request, which lets a preview silence an alarm.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Job, loaded::Loaded};
use crate::calendar::Schedule;

/// The pause between two requests grows from this time, so that a repeated preview counts only for moments.
const MIN_PAUSE_MS: u64 = 1000;
const MAX_PAUSE_MS: u64 = 60_000;
/// How much later than after two pauses a request may arrive.
const SLACK_MS: u64 = 3000;
/// How long a client must keep asking before its schedule counts. Two requests never last that long, so a person who
/// repeats a preview changes nothing.
const MIN_SERIES_MS: u64 = 2 * MIN_PAUSE_MS + SLACK_MS + 1;
/// A rollout has two schedules, and previews must not make the record grow.
const MAX_ASKED: usize = 4;

/// A schedule that a client has asked about, and that differs from the job's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asked {
    loaded: Loaded,
    /// The first and the last of the latest series of requests.
    first_unix_ms: u64,
    last_unix_ms: u64,
    /// Whether this series or an earlier one has lasted long enough to prove that a timer has the schedule.
    is_confirmed: bool,
}

impl Job {
    /// When a client with this schedule has to ask again, so that the schedule keeps counting.
    pub(crate) fn ask_again_after(&self, schedule: &Schedule, now_unix_ms: u64) -> Option<Duration> {
        let asked = self.asked.iter().find(|asked| asked.loaded.is(schedule, now_unix_ms))?;
        self.must_keep_asking(schedule, now_unix_ms).then(|| Duration::from_millis(asked.pause_ms()))
    }

    /// Whether the record would expect other ticks than those of `schedule` if its client fell silent.
    pub(super) fn must_keep_asking(&self, schedule: &Schedule, now_unix_ms: u64) -> bool {
        let mut unasked = Job { asked: Vec::new(), ..self.clone() };
        unasked.choose_schedule(now_unix_ms);
        // After a rollback, even the job's own schedule needs requests, or the withdrawn one could raise an alarm.
        let is_rival = |asked: &Asked| self.awaits_run(asked) && !asked.loaded.is(schedule, now_unix_ms);
        unasked.has_other_timing(schedule, now_unix_ms) || self.asked.iter().any(is_rival)
    }

    /// Notes a request. `change` is what the record says if this schedule is new.
    pub(super) fn ask(&mut self, schedule: &Schedule, change: Loaded, now_unix_ms: u64) {
        let mut others = std::mem::take(&mut self.asked);
        others.retain(|asked| asked.is_still_asked_at(now_unix_ms) || self.awaits_run(asked));
        let known = others.extract_if(.., |asked| asked.loaded.is(schedule, now_unix_ms)).next();

        let first =
            Asked { loaded: change, first_unix_ms: now_unix_ms, last_unix_ms: now_unix_ms, is_confirmed: false };
        let mut asked = match known {
            Some(known) if known.is_still_asked_at(now_unix_ms) => Asked { last_unix_ms: now_unix_ms, ..known },
            // The client was cut off, but its schedule is as old as before.
            Some(known) => Asked { loaded: known.loaded, is_confirmed: true, ..first },
            None => first,
        };
        asked.is_confirmed |= asked.is_long_series();

        others.sort_by_key(|other| !other.is_confirmed);
        self.asked = [asked].into_iter().chain(others).take(MAX_ASKED).collect();
    }

    /// The schedules that a timer has had since the last run.
    pub(super) fn confirmed_schedules(&self) -> impl Iterator<Item = &Loaded> {
        self.asked.iter().filter(|asked| self.awaits_run(asked)).map(|asked| &asked.loaded)
    }

    /// The schedule that decides instead of the job's own, if any. Among those that timers are still asking about, it
    /// is the one that is due last.
    pub(super) fn asked_schedule(&self, now_unix_ms: u64) -> Option<Loaded> {
        let last_start = self.last_scheduled_start();
        let next_tick = |loaded: &&Loaded| loaded.next_tick(last_start);
        let live = self.asked.iter().filter(|asked| asked.is_long_series() && asked.is_still_asked_at(now_unix_ms));
        if let Some(loaded) = live.map(|asked| &asked.loaded).max_by_key(next_tick) {
            return Some(loaded.clone());
        }

        // A timer that has fallen silent can bring the alarm forward, but never put it off.
        let own_tick = self.parsed_schedule()?.next_tick(last_start.max(self.awaited_since().unwrap_or(0)));
        self.confirmed_schedules().min_by_key(next_tick).filter(|loaded| next_tick(loaded) < own_tick).cloned()
    }

    /// Whether a timer has asked about this schedule since the last scheduled run, and since the loaded one changed.
    fn awaits_run(&self, asked: &Asked) -> bool {
        let changed = self.loaded.as_ref().map_or(0, |loaded| loaded.since_unix_ms);
        asked.is_confirmed && asked.last_unix_ms > self.last_scheduled_start().max(changed)
    }
}

impl Asked {
    fn is_long_series(&self) -> bool {
        self.series_ms() >= MIN_SERIES_MS
    }

    /// Whether the last request is recent. One far in the future comes from a wrong clock, so it does not count either.
    fn is_still_asked_at(&self, unix_ms: u64) -> bool {
        unix_ms.abs_diff(self.last_unix_ms) <= 2 * self.pause_ms() + SLACK_MS
    }

    fn pause_ms(&self) -> u64 {
        (self.series_ms() / 2).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS)
    }

    fn series_ms(&self) -> u64 {
        self.last_unix_ms.saturating_sub(self.first_unix_ms)
    }
}
