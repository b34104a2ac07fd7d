//! Lets a tick have one more run, although its attempts are used up, it is paused, or a later tick has begun.
//!
//! # Design
//!
//! **The request is a field of the tick log, and the attempt that begins uses it up in the same write.** So one request
//! never causes two runs. Older hosts ignore it, and drop it when they write the log. Rejected: lowering the count of
//! attempts, which would reopen only the latest tick, and for an unlimited time.

use serde::{Deserialize, Serialize};

use super::{Entry, SkipReason, Skipped, TickLog};
use crate::grant_id::GrantId;

/// The permission for one more run of a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rerun {
    pub(crate) tick_unix_ms: u64,
    /// The tick's last run, if the history shows it as failed. The tick log can have it as a success all the same, as
    /// when only its background work has failed.
    pub(crate) failed: Option<GrantId>,
    /// When a stored request expires. It is 0 once a run has begun, or the request was withdrawn.
    pub(crate) until_unix_ms: u64,
}

impl TickLog {
    /// Like [`admit`](Self::admit), but only a success keeps the tick from running.
    pub(crate) fn admit_rerun(&self, rerun: &Rerun) -> Result<Option<&Entry>, Skipped> {
        match self.find(rerun.tick_unix_ms) {
            Some(entry) if entry.has_succeeded() && Some(entry.grant) != rerun.failed => {
                Err(Skipped { tick_unix_ms: rerun.tick_unix_ms, reason: SkipReason::Succeeded, by: entry.by.clone() })
            }
            previous => Ok(previous),
        }
    }

    /// The tick for which a request is waiting for a host.
    pub(crate) fn requested_tick(&self, now_unix_ms: u64) -> Option<u64> {
        let rerun = self.rerun.filter(|rerun| now_unix_ms < rerun.until_unix_ms)?;
        self.admit_rerun(&rerun).is_ok().then_some(rerun.tick_unix_ms)
    }

    /// Whether the last request was for this tick, even if it has ended.
    pub(crate) fn was_requested(&self, tick_unix_ms: u64) -> bool {
        self.rerun.is_some_and(|rerun| rerun.tick_unix_ms == tick_unix_ms)
    }

    pub(crate) fn request(&mut self, rerun: Rerun) {
        self.rerun = Some(rerun);
    }

    /// Returns whether there was a request for this tick.
    pub(crate) fn end_request(&mut self, tick_unix_ms: u64) -> bool {
        let request = self.rerun.as_mut().filter(|rerun| rerun.tick_unix_ms == tick_unix_ms);
        request.map(|rerun| rerun.until_unix_ms = 0).is_some()
    }

    /// Whether one of the recent ticks lacks a success, so that somebody may ask for it.
    pub(crate) fn has_unfinished_tick(&self) -> bool {
        !self.ticks.iter().all(Entry::has_succeeded)
    }
}

impl Entry {
    fn has_succeeded(&self) -> bool {
        self.end.is_some_and(|end| end.succeeded)
    }
}
