//! The tick log, the stored state of a scheduled job: which ticks have begun, how often, and how they ended.
//!
//! # Design
//!
//! **The tick log names ticks, and never expires.** So no clock of a store takes part, however coarse it is. Rejected:
//! a cell for each tick, which must expire; the job's history, whose writes may fail without stopping the work.
//!
//! **It keeps the ticks that have begun last, and the highest one.** So a host whose clock is a year ahead uses up only
//! the ticks that it runs, and the others see it. Rejected: keeping the highest ticks, which would stop the job for
//! that year.
//!
//! **`forget` keeps the ticks of the past.** Otherwise a host that waits or comes late would run the latest one again.
//! Rejected: refusing while the lock is held, which misses the host that comes late.

mod dropped;
mod pause;
mod rerun;
mod skipped;
mod stops;

use std::{cmp::Reverse, sync::Arc};

use fencepost_core::{
    claim::{Claimant, LossReason},
    clock::{instant, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    future::boxed,
    name::LockName,
    store::BoxFuture,
};
use serde::{Deserialize, Serialize};

use self::{dropped::Dropped, pause::Stored};
pub use self::{
    pause::Pause,
    skipped::{SkipReason, Skipped},
};
pub(crate) use self::{rerun::Rerun, stops::AttemptNumber};
use crate::{
    calendar::Schedule,
    cell::{Cell, Edit},
    client::Client,
    grant_id::GrantId,
};

/// The maximum number of [attempts](crate::scheduler::Scheduled::attempts) at one tick.
pub const MAX_ATTEMPTS: u32 = 100;
const KEPT_TICKS: usize = 8;
/// By how much a tick may lie in the future without a warning, in milliseconds.
pub(super) const USUAL_SKEW_MS: u64 = 60_000;

/// Some ticks that have begun, in falling order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(crate) struct TickLog {
    ticks: Vec<Entry>,
    /// The last pause, as an entry whose tick is the time at which the pause ends.
    pause: Option<Entry>,
    /// `None` if an older host has written the log last.
    dropped: Option<Dropped>,
    /// The last request of `fencepost rerun-job`.
    rerun: Option<Rerun>,
}

/// The last attempt at a tick.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) tick_unix_ms: u64,
    pub(crate) attempt: u32,
    /// The job's limit on that host. Older entries lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attempts: Option<u32>,
    /// How many stopped runs of the tick did not count. Older entries and those of a job with one attempt lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stops: Option<u32>,
    pub(crate) schedule: String,
    pub(crate) time_zone: String,
    pub(crate) by: Claimant,
    pub(crate) grant: GrantId,
    pub(crate) end: Option<End>,
    /// Rises with each attempt that begins, whatever its tick is. Older entries lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) serial: Option<u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct End {
    succeeded: bool,
    pub(crate) at_unix_ms: u64,
    /// The work never started or its host has stopped it, so the attempt does not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    given_back: bool,
}

impl TickLog {
    pub(crate) fn cell<T>(client: &Arc<Client>, name: &LockName) -> Result<Cell<T>, Error> {
        Cell::new(client.clone(), "ticks", name)
    }

    /// Stores the tick log if `change` returns true, and returns that.
    pub(crate) fn edit<'a>(
        cell: &'a Cell<Self>,
        change: &'a mut (dyn FnMut(&mut Self) -> bool + Send),
    ) -> BoxFuture<'a, Result<bool, Error>> {
        boxed(async move {
            let mut has_changed = false;
            let edit = |tick_log: Option<Self>| {
                let mut tick_log = tick_log.unwrap_or_default();
                has_changed = change(&mut tick_log);
                if has_changed { Edit::Write(tick_log) } else { Edit::Leave }
            };
            cell.update(edit).await?.settled("the ticks of the job")?;
            Ok(has_changed)
        })
    }

    /// Removes a damaged tick log, or the ticks in the future that a wrong clock has used up. Keeps a tick that is
    /// running. Ends a pause, which no listing would show without the job's record.
    pub(crate) async fn forget(client: &Arc<Client>, name: &LockName) -> Result<(), Error> {
        let cell = Self::cell::<serde_json::Value>(client, name)?;
        loop {
            let found = cell.fetch().await?;
            let (Some(json), Some(version)) = (&found.value, found.seen.version()) else { return Ok(()) };
            let Ok(mut tick_log) = Self::deserialize(json) else { return cell.remove(version).await.map(drop) };
            let now = wall_unix_ms(cell.clock());
            let horizon = now + USUAL_SKEW_MS;
            let was_paused = tick_log.end_pause(now);
            if !was_paused && tick_log.ticks.iter().all(|entry| entry.tick_unix_ms <= horizon) {
                return Ok(());
            }
            let is_held = client.store.inspect(Some(name)).await?.iter().any(|lock| !lock.holders.is_empty());
            tick_log.ticks.retain(|entry| entry.tick_unix_ms <= horizon || is_held && entry.end.is_none());
            if let Some(dropped) = &mut tick_log.dropped {
                dropped.end_at(horizon);
            }
            if cell.write(&found, &serde_json::json!(tick_log)).await?.is_ok() {
                return Ok(());
            }
        }
    }

    /// Stores the end of the attempt under `grant`. A repeated call changes nothing.
    pub(crate) async fn finish(
        cell: &Cell<Self>,
        name: &LockName,
        grant: GrantId,
        succeeded: bool,
    ) -> Result<(), Error> {
        let end = End { succeeded, at_unix_ms: wall_unix_ms(cell.clock()), given_back: false };
        let mut is_accepted = false;
        let mut finish = |tick_log: &mut Self| {
            let entry = tick_log.ticks.iter_mut().find(|entry| entry.grant == grant);
            is_accepted = entry.as_ref().is_some_and(|entry| entry.end.is_none_or(|end| end.succeeded == succeeded));
            let Some(entry) = entry.filter(|entry| entry.end.is_none()) else { return false };
            entry.end = Some(end);
            true
        };

        Self::edit(cell, &mut finish).await?;
        if is_accepted {
            return Ok(());
        }

        let message =
            "this end does not count: another run has taken over, or this one has ended before or never began";
        Err(Error::new(ErrorKind::Lost(LossReason::TakenOver), Operation::Update, message).not_applied().on_lock(name))
    }

    /// Marks the attempt under `grant` as given back, unless it has ended.
    pub(crate) async fn give_back(cell: &Cell<Self>, grant: GrantId) -> Result<(), Error> {
        let end = End { succeeded: false, at_unix_ms: wall_unix_ms(cell.clock()), given_back: true };
        let mut give_back = |tick_log: &mut Self| {
            if let Some(entry) = tick_log.ticks.iter_mut().find(|entry| entry.grant == grant) {
                entry.end.get_or_insert(end);
            }
            // Write also without an entry. The claim may still be on its way, and the new version makes it fail.
            true
        };
        Self::edit(cell, &mut give_back).await.map(drop)
    }

    /// If the tick may have another run, returns its previous attempt, if any.
    pub(crate) fn admit(&self, tick_unix_ms: u64, now_unix_ms: u64, attempts: u32) -> Result<Option<&Entry>, Skipped> {
        let skip = |reason, entry: &Entry| Err(Skipped { tick_unix_ms, reason, by: entry.by.clone() });
        let previous = self.find(tick_unix_ms);
        if self.requested_tick(now_unix_ms) == Some(tick_unix_ms) {
            return Ok(previous);
        }
        if let Some(entry) = previous {
            match entry.end {
                Some(End { succeeded: true, .. }) => return skip(SkipReason::Succeeded, entry),
                Some(_) if entry.used_attempts() >= attempts => return skip(SkipReason::Failed, entry),
                None if entry.attempt >= attempts => return skip(SkipReason::Running, entry),
                _ => {}
            }
        }

        if let Some(pause) = self.pause.as_ref().filter(|pause| tick_unix_ms < pause.tick_unix_ms) {
            return skip(SkipReason::Paused, pause);
        }

        if let Some(later) = self.latest(now_unix_ms).filter(|entry| entry.tick_unix_ms > tick_unix_ms) {
            return skip(SkipReason::Superseded, later);
        }
        match self.dropped().superseding(tick_unix_ms, now_unix_ms) {
            Some(by) if previous.is_none() => Err(Skipped { tick_unix_ms, reason: SkipReason::Superseded, by }),
            _ => Ok(previous),
        }
    }

    pub(crate) fn begin(&mut self, entry: Entry) {
        self.end_request(entry.tick_unix_ms);
        let mut dropped = self.dropped();
        let serial = self.ticks.iter().filter_map(|known| known.serial).max().unwrap_or(0).saturating_add(1);
        self.ticks.retain(|known| known.tick_unix_ms != entry.tick_unix_ms);
        self.ticks.push(Entry { serial: Some(serial), ..entry });
        self.ticks.sort_by_key(|entry| Reverse(entry.tick_unix_ms));

        // The search leaves out the highest tick, and prefers the lowest among entries without a serial.
        while self.ticks.len() > KEPT_TICKS
            && let Some(place) = (1..self.ticks.len()).rev().min_by_key(|place| self.ticks[*place].serial)
        {
            dropped.add(self.ticks.remove(place));
        }
        self.dropped = Some(dropped);
    }

    /// An older host drops the lowest ticks of a full log, so any tick before them may have run.
    fn dropped(&self) -> Dropped {
        let of_older_host = || self.ticks.get(KEPT_TICKS - 1).map(Dropped::all_before);
        self.dropped.clone().or_else(of_older_host).unwrap_or_default()
    }

    /// Adds `entry` as a success, unless its tick has one or a later tick has begun. Returns whether it did.
    pub(crate) fn settle(&mut self, entry: Entry, now_unix_ms: u64) -> bool {
        let is_open = self.admit(entry.tick_unix_ms, now_unix_ms, u32::MAX).is_ok();
        if is_open {
            self.begin(Entry {
                end: Some(End { succeeded: true, at_unix_ms: now_unix_ms, given_back: false }),
                ..entry
            });
        }
        is_open
    }

    /// How many more runs the last tick that has begun may have; `None` if its limit is unknown.
    pub(super) fn attempts_left(&self, now_unix_ms: u64) -> Option<u32> {
        match self.open_tick(now_unix_ms) {
            Some(entry) => Some(entry.attempts?.saturating_sub(entry.used_attempts())),
            None => Some(0),
        }
    }

    /// Allows no further run of the last tick that has begun. Returns whether that is a change.
    pub(super) fn use_up_attempts(&mut self, now_unix_ms: u64) -> bool {
        let Some(entry) = self.open_tick(now_unix_ms).cloned() else { return false };
        // One more than any limit, since its host may still give the attempt back.
        self.begin(Entry { attempt: MAX_ATTEMPTS + 1, ..entry });
        true
    }

    /// The last tick that has begun, unless no limit would allow it another run.
    fn open_tick(&self, now_unix_ms: u64) -> Option<&Entry> {
        let latest = self.latest(now_unix_ms + USUAL_SKEW_MS)?;
        self.admit(latest.tick_unix_ms, now_unix_ms, MAX_ATTEMPTS + 1).ok()?
    }

    /// Whether the job of the attempt under `grant` may run a tick more than once.
    pub(super) fn may_repeat(&self, grant: GrantId) -> bool {
        self.ticks.iter().any(|entry| entry.grant == grant && entry.attempts.unwrap_or(entry.attempt) > 1)
    }

    /// Whether the last run before this tick had the same schedule.
    pub(crate) fn expects(&self, tick_unix_ms: u64, schedule: &Schedule) -> bool {
        self.latest(tick_unix_ms)
            .is_some_and(|last| schedule.agrees_with(&last.schedule, &last.time_zone, tick_unix_ms))
    }

    pub(super) fn highest_tick(&self) -> Option<u64> {
        self.ticks.first().map(|entry| entry.tick_unix_ms)
    }

    /// The expression and the time zone of the tick before the highest one.
    pub(super) fn previous_schedule(&self) -> Option<(String, String)> {
        self.ticks.get(1).map(|entry| (entry.schedule.clone(), entry.time_zone.clone()))
    }

    pub(crate) fn find(&self, tick_unix_ms: u64) -> Option<&Entry> {
        self.ticks.iter().find(|entry| entry.tick_unix_ms == tick_unix_ms)
    }

    /// When the attempt under `grant` ended, if it has succeeded.
    pub(crate) fn success_of(&self, grant: GrantId) -> Option<u64> {
        let end = self.ticks.iter().find(|entry| entry.grant == grant)?.end?;
        end.succeeded.then_some(end.at_unix_ms)
    }

    /// Describes another host's clock, schedule or zone rules, if they differ from this one's.
    pub(crate) fn disagreement(&self, name: &LockName, ours: &Schedule, now_unix_ms: u64) -> Option<String> {
        let highest = self.ticks.first()?;
        if highest.tick_unix_ms > now_unix_ms + USUAL_SKEW_MS {
            return Some(format!(
                "{} has begun the tick {} of {name:?}, but the time here is {}; correct the wrong clock, and if it was \
                 the other host's, run `fencepost forget-job`",
                highest.by,
                instant(highest.tick_unix_ms),
                instant(now_unix_ms)
            ));
        }

        let Entry { by, schedule, time_zone, tick_unix_ms, .. } = highest;
        if !ours.agrees_with(schedule, time_zone, now_unix_ms) {
            return Some(format!(
                "{by} ran {name:?} on the schedule {schedule:?} in {time_zone:?}, but this call has {:?} in {:?}; the \
                 job runs at the ticks of both until all hosts have the same schedule and time zone",
                ours.expression(),
                ours.time_zone()
            ));
        }

        (ours.latest_tick(*tick_unix_ms) != Some(*tick_unix_ms)).then(|| {
            format!(
                "{by} ran {name:?} for the tick {}, which this host's schedule does not have, because the hosts have \
                 different rules for the time zone {time_zone:?}, so the job can run twice; update tzdata and \
                 Fencepost on all of them",
                instant(*tick_unix_ms)
            )
        })
    }

    /// The highest tick that has begun and is not in the future.
    fn latest(&self, now_unix_ms: u64) -> Option<&Entry> {
        self.ticks.iter().find(|entry| entry.tick_unix_ms <= now_unix_ms)
    }
}

impl Entry {
    pub(crate) fn is_given_back(&self) -> bool {
        self.end.is_some_and(|end| end.given_back)
    }

    /// How many attempts at the tick count.
    pub(crate) fn used_attempts(&self) -> u32 {
        self.attempt.saturating_sub(self.is_given_back().into())
    }
}
