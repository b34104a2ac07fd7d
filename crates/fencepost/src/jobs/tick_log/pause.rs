//! How the tick log stores a pause.
//!
//! # Design
//!
//! **A pause is an entry without an attempt, whose tick is the end of the pause.** Every host reads the log before a
//! run anyway. Older logs can have several copies of that entry, in any place. Rejected: holding the job's lock, which
//! must wait for a running job, ends with its process on some stores, and starts the missed tick at its end.

use fencepost_core::{claim::Claimant, error::one_line};
use serde::{Deserialize, Serialize};

use super::{Dropped, Entry, Rerun, TickLog};
use crate::grant_id::GrantId;

/// The attempt of an entry that is a pause. Runs count from 1.
const NO_ATTEMPT: u32 = 0;
/// The label with the reason.
const REASON: &str = "reason";
/// The label with a tick that was missed before the pause.
const MISSED: &str = "missed";
/// The label with the job from which the pause was copied.
const INHERITED: &str = "inherited";
/// The label with the client for which the service has set the pause.
const CLIENT: &str = "client";
/// The label that says who has ended the pause early.
const RESUMED: &str = "resumed";

/// A pause, during which all hosts skip a job's ticks. Created by [`Jobs::pause`](crate::jobs::Jobs::pause).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pause {
    /// The process that paused the job. If that is the HTTP service, its label `client` says who asked for it.
    pub by: Claimant,
    /// The reason, if one was given.
    pub reason: Option<String>,
    /// When the pause ends, in milliseconds since 1970.
    pub until_unix_ms: u64,
    /// The job that was originally paused, if `fencepost cron` took this job for an edited version of that one and
    /// copied its pause.
    pub inherited_from: Option<String>,
    /// The tick for which the job was overdue at the start. That counts again after the end.
    pub(crate) missed_unix_ms: Option<u64>,
    /// Who has ended it early.
    pub(crate) resumed_by: Option<String>,
}

impl Pause {
    /// The value of [`by`](Self::by) for a process that acts for `client`, or else for itself.
    pub(crate) fn author(process: &Claimant, client: Option<&str>) -> Claimant {
        let labels = Vec::from_iter(client.map(|client| (CLIENT.to_owned(), one_line(client))));
        Claimant { labels, ..process.clone() }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    ticks: Vec<Entry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dropped: Option<Dropped>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rerun: Option<Rerun>,
}

impl TickLog {
    /// The last pause, which may be over.
    pub(crate) fn pause(&self) -> Option<Pause> {
        let Entry { by, tick_unix_ms, .. } = self.pause.as_ref()?;
        let reason = by.label(REASON).map(str::to_owned);
        Some(Pause {
            by: Pause::author(by, by.label(CLIENT)),
            reason,
            until_unix_ms: *tick_unix_ms,
            inherited_from: by.label(INHERITED).map(str::to_owned),
            missed_unix_ms: by.label(MISSED).and_then(|tick| tick.parse().ok()),
            resumed_by: by.label(RESUMED).map(str::to_owned),
        })
    }

    pub(crate) fn set_pause(&mut self, pause: &Pause, schedule: &str, time_zone: &str) {
        let labels = [
            (CLIENT, pause.by.label(CLIENT).map(str::to_owned)),
            (REASON, pause.reason.clone()),
            (MISSED, pause.missed_unix_ms.map(|tick| tick.to_string())),
            (INHERITED, pause.inherited_from.clone()),
        ];
        let labels = labels.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        self.pause = Some(Entry {
            tick_unix_ms: between_ticks(pause.until_unix_ms),
            attempt: NO_ATTEMPT,
            attempts: None,
            stops: None,
            schedule: schedule.to_owned(),
            time_zone: time_zone.to_owned(),
            by: Claimant { labels, ..pause.by.clone() },
            grant: GrantId::of_process(&pause.by),
            end: None,
            serial: None,
        });
    }

    /// Returns whether the job was paused. The ticks up to now stay skipped.
    pub(crate) fn end_pause(&mut self, now_unix_ms: u64) -> bool {
        let Some(pause) = self.pause.as_mut().filter(|pause| pause.tick_unix_ms > now_unix_ms) else { return false };
        pause.tick_unix_ms = between_ticks(now_unix_ms);
        true
    }

    /// Like [`end_pause`](Self::end_pause), and records who has asked for it.
    pub(crate) fn resume(&mut self, now_unix_ms: u64, by: &str) -> bool {
        let was_paused = self.end_pause(now_unix_ms);
        if let Some(pause) = self.pause.as_mut().filter(|_| was_paused) {
            pause.by.labels.retain(|(name, _)| name != RESUMED);
            pause.by.labels.push((RESUMED.to_owned(), one_line(by)));
        }
        was_paused
    }
}

/// Ticks are whole seconds, and the entry of a pause must not look like an attempt at one.
fn between_ticks(unix_ms: u64) -> u64 {
    unix_ms.saturating_sub(unix_ms.is_multiple_of(1000).into())
}

impl From<Stored> for TickLog {
    fn from(stored: Stored) -> Self {
        let (mut pauses, ticks): (Vec<_>, _) = stored.ticks.into_iter().partition(|entry| entry.attempt == NO_ATTEMPT);
        Self { ticks, pause: pauses.pop(), dropped: stored.dropped, rerun: stored.rerun }
    }
}

impl From<TickLog> for Stored {
    fn from(TickLog { mut ticks, pause, dropped, rerun }: TickLog) -> Self {
        ticks.extend(pause);
        Self { ticks, dropped, rerun }
    }
}
