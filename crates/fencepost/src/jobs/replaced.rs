//! Jobs that go on under another name, since somebody has edited a crontab's line.
//!
//! [`Jobs::replace`] marks the old job with the name of its *successor*, and copies any pause to that successor. After
//! a rollback, [`Jobs::restore`] removes the mark.
//!
//! # Design
//!
//! **The old record gets a mark, and keeps its runs.** Its later ticks are not due, and a success of its successor ends
//! its alarms. Rejected: forgetting it, which deletes the history, and which an old host's next run undoes.
//!
//! **A job that still runs long after its replacement counts again.** Another crontab has it too, or a rollout has
//! stopped halfway. Rejected: a list of the hosts that have each job, which needs their heartbeats.

use fencepost_core::{
    clock::wall_unix_ms,
    error::{Error, ErrorKind},
    name::LockName,
};
use serde::{Deserialize, Serialize};

use super::{Job, Jobs, MAX_JOBS, Pause, Run, TickLog, loaded::ROLLOUT_MS};
use crate::cell::Edit;

/// Through how many further edits a reader looks for a success.
const MAX_SUCCESSORS: usize = 20;

/// The mark in the record of a replaced job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replaced {
    by: String,
    at_unix_ms: u64,
    /// The end of the pause that the successor has got.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paused_until_unix_ms: Option<u64>,
    /// From the records of its successors: the end of their last success.
    #[serde(skip)]
    succeeded_unix_ms: Option<u64>,
}

impl Jobs {
    /// For `fencepost cron`: `new` has taken the place of `old` at this time, and gets its pause. Each host can repeat
    /// the call.
    #[doc(hidden)]
    pub async fn replace(&self, old: &LockName, new: &LockName, at_unix_ms: u64) -> Result<(), Error> {
        let job = self.get(old.as_str()).await?;
        let Some((schedule, time_zone)) = job.schedule.as_ref().zip(job.time_zone.as_ref()) else { return Ok(()) };

        // Each pause is copied only once, or a host that reloads late would undo a `resume-job` of the successor.
        let copied_until = job.replaced.as_ref().and_then(|mark| mark.paused_until_unix_ms);
        let pause =
            job.pause.filter(|pause| pause.until_unix_ms > at_unix_ms && Some(pause.until_unix_ms) != copied_until);
        if let Some(pause) = &pause {
            let pause = Pause { inherited_from: Some(old.to_string()), missed_unix_ms: None, ..pause.clone() };
            let mut copy = |tick_log: &mut TickLog| extend_pause(tick_log, &pause, schedule, time_zone);
            TickLog::edit(&TickLog::cell(&self.client, new)?, &mut copy).await?;
        }

        // Otherwise monitoring would report that the store has lost the job.
        self.note_forgotten(old).await?;
        let paused_until_unix_ms = pause.map(|pause| pause.until_unix_ms).or(copied_until);
        self.mark(
            old,
            Some(Replaced { by: new.to_string(), at_unix_ms, paused_until_unix_ms, succeeded_unix_ms: None }),
        )
        .await
    }

    /// For `fencepost cron`: gives up the place of a retired job in a list that is more than half full, since an edit of
    /// each line would otherwise leave no room for the successors. Returns whether it has done so.
    #[doc(hidden)]
    pub async fn make_room(&self, old: &LockName) -> Result<bool, Error> {
        let is_crowded = self.names()?.read().await?.is_some_and(|names| names.len() > MAX_JOBS / 2);
        if is_crowded && self.get(old.as_str()).await?.is_retired(wall_unix_ms(&*self.client.clock)) {
            return self.unlist(old).await;
        }
        Ok(false)
    }

    /// For `fencepost cron`: the pause that the successor of `old` has inherited, while it lasts.
    ///
    /// In older records, a copied pause lacks its origin, so this call adds that.
    #[doc(hidden)]
    pub async fn inherited_pause(&self, old: &Job) -> Result<Option<Pause>, Error> {
        let now = wall_unix_ms(&*self.client.clock);
        let Some(mark) = old.replaced.as_ref().filter(|mark| mark.paused_until_unix_ms > Some(now)) else {
            return Ok(None);
        };

        let mut inherited = None;
        let mut note_origin = |tick_log: &mut TickLog| {
            inherited = tick_log.pause().filter(|pause| Some(pause.until_unix_ms) == mark.paused_until_unix_ms);
            let unnoted = inherited.as_mut().filter(|pause| pause.inherited_from.is_none());
            let Some((pause, (schedule, time_zone))) = unnoted.zip(old.schedule.as_ref().zip(old.time_zone.as_ref()))
            else {
                return false;
            };
            pause.inherited_from = Some(old.name.clone());
            tick_log.set_pause(pause, schedule, time_zone);
            true
        };
        TickLog::edit(&TickLog::cell(&self.client, &LockName::new(&mark.by)?)?, &mut note_origin).await?;
        Ok(inherited)
    }

    /// For `fencepost cron`: a host has loaded `name` at this time. If the job was replaced, it counts again from its
    /// next tick on.
    #[doc(hidden)]
    pub async fn restore(&self, name: &LockName, at_unix_ms: u64) -> Result<(), Error> {
        let job = self.read_intact(name).await?;
        let Some(mark) = &job.replaced else { return Ok(()) };

        if let Some(schedule) = job.valid_mark().and_then(|_| job.parsed_schedule()) {
            let successor = self.successors(&mark.by).await?.pop().map_or_else(|| mark.by.clone(), |last| last.name);
            let successors_pause = self.tick_log(&LockName::new(successor)?).await?.pause();
            // An operator may have ended or shortened the pause under the successor's name.
            let resume_at = successors_pause.map_or(at_unix_ms, |pause| pause.until_unix_ms.max(at_unix_ms));

            // The ticks since the replacement were the successor's. A pause that ends just after the latest of them
            // keeps the hosts from expecting or repeating them.
            let skipped = schedule.latest_tick(at_unix_ms).filter(|tick| *tick > mark.at_unix_ms).map(|tick| Pause {
                by: (*self.client.claimant).clone(),
                reason: None,
                until_unix_ms: tick + 1,
                inherited_from: None,
                missed_unix_ms: None,
                resumed_by: None,
            });
            let mut follow_successor = |tick_log: &mut TickLog| {
                if tick_log.pause().map(|pause| pause.until_unix_ms) == mark.paused_until_unix_ms {
                    tick_log.end_pause(resume_at);
                }
                if let Some(skipped) = skipped.as_ref().filter(|pause| tick_log.find(pause.until_unix_ms - 1).is_none())
                {
                    extend_pause(tick_log, skipped, schedule.expression(), schedule.time_zone());
                }
                true
            };
            TickLog::edit(&TickLog::cell(&self.client, name)?, &mut follow_successor).await?;
        }

        self.register(name).await?;
        self.mark(name, None).await
    }

    /// Adds the last success of its successors to a replaced job.
    pub(super) async fn follow_successors(&self, job: &mut Job) -> Result<(), Error> {
        let Some(mark) = &mut job.replaced else { return Ok(()) };
        let successors = self.successors(&mark.by).await?;
        mark.succeeded_unix_ms = successors.iter().flat_map(|job| &job.last_success).map(Run::last_seen).max();
        Ok(())
    }

    /// The job `first`, and those that have replaced it in turn.
    async fn successors(&self, first: &str) -> Result<Vec<Job>, Error> {
        let mut found = vec![self.read_intact(&LockName::new(first)?).await?];
        while found.len() < MAX_SUCCESSORS
            && let Some(next) = found.last().and_then(Job::successor)
        {
            let successor = self.read_intact(&LockName::new(next)?).await?;
            found.push(successor);
        }
        Ok(found)
    }

    /// A damaged record reads as an empty one, so that it does not affect other jobs.
    async fn read_intact(&self, name: &LockName) -> Result<Job, Error> {
        match self.read(name).await {
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(Job::new(name)),
            found => found,
        }
    }

    async fn mark(&self, name: &LockName, replaced: Option<Replaced>) -> Result<(), Error> {
        let set =
            |job: Option<Job>| job.map_or(Edit::Leave, |job| Edit::Write(Job { replaced: replaced.clone(), ..job }));
        self.record(name)?.update(set).await?.settled("the record of the job")
    }
}

impl Job {
    /// For the command: the job that has replaced this one.
    #[doc(hidden)]
    pub fn successor(&self) -> Option<&str> {
        self.valid_mark().map(|mark| mark.by.as_str())
    }

    /// For `fencepost cron`: whether it is replaced, has no problem left, and no old host runs it any more.
    #[doc(hidden)]
    pub fn is_retired(&self, now_unix_ms: u64) -> bool {
        let Some(mark) = self.valid_mark() else { return false };
        // If an old host has run a tick since the replacement, it counts as gone once it has missed the next one.
        let old_host_gone_at = || {
            let tick = self.last_tick().filter(|tick| *tick > mark.at_unix_ms)?;
            let schedule = self.parsed_schedule()?;
            schedule.next_tick(tick).map(|next| next + schedule.usual_delay_ms(next))
        };
        old_host_gone_at() < Some(now_unix_ms)
            && !self.runs.iter().any(Run::should_hold_lock)
            && self.health(now_unix_ms).problems.is_empty()
    }

    /// Whether a successor is responsible for this tick, or has succeeded after it.
    pub(super) fn leaves_to_successor(&self, tick_unix_ms: u64) -> bool {
        self.valid_mark()
            .is_some_and(|mark| tick_unix_ms > mark.at_unix_ms || mark.succeeded_unix_ms >= Some(tick_unix_ms))
    }

    /// Whether a successor has done the work of this run.
    pub(super) fn is_redone(&self, run: &Run) -> bool {
        let due_unix_ms = run.tick_unix_ms.unwrap_or(run.started_unix_ms);
        self.valid_mark().is_some_and(|mark| mark.succeeded_unix_ms >= Some(due_unix_ms))
    }

    /// Whether the job was replaced, and the time for that rollout was over at this time.
    pub(super) fn was_rolled_out_by(&self, unix_ms: u64) -> bool {
        self.valid_mark().is_some_and(|mark| unix_ms.saturating_sub(mark.at_unix_ms) > ROLLOUT_MS)
    }

    /// The mark, unless the job has still run after the rollout should have ended.
    fn valid_mark(&self) -> Option<&Replaced> {
        self.replaced.as_ref().filter(|mark| self.last_tick() <= Some(mark.at_unix_ms.saturating_add(ROLLOUT_MS)))
    }

    fn last_tick(&self) -> Option<u64> {
        self.runs.iter().find_map(|run| run.tick_unix_ms)
    }
}

/// Sets `pause`, unless the job has one that ends later. Returns whether it did.
fn extend_pause(tick_log: &mut TickLog, pause: &Pause, schedule: &str, time_zone: &str) -> bool {
    let is_longer = tick_log.pause().is_none_or(|own| own.until_unix_ms < pause.until_unix_ms);
    if is_longer {
        tick_log.set_pause(pause, schedule, time_zone);
    }
    is_longer
}
