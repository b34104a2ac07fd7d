//! Runs that their own host has stopped, and the number of the next attempt.
//!
//! # Design
//!
//! **A stop raises the number that the work sees, and not the stored attempt.** So attempt 1 means that no work has
//! begun, and a deployment still uses up no attempt. Rejected: storing the higher number, which older hosts would
//! compare with their limit.

use fencepost_core::{clock::wall_unix_ms, error::Error};

use super::{End, Entry, TickLog};
use crate::{cell::Cell, grant_id::GrantId};

/// Further stops use up attempts, so that a job that restarts its own host ends. A rolling deployment can stop a tick
/// once on each host.
const MAX_STOPS: u32 = 100;

/// Which run of a tick an attempt is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AttemptNumber {
    /// Among the attempts that count, from 1.
    pub(crate) counted: u32,
    /// How many stopped runs before it did not count.
    pub(crate) stops: u32,
    /// Whether somebody has asked for this run by hand.
    pub(crate) is_rerun: bool,
}

impl AttemptNumber {
    pub(crate) const FIRST: Self = Self { counted: 1, stops: 0, is_rerun: false };

    pub(crate) fn after(previous: Option<&Entry>) -> Self {
        let Some(previous) = previous else { return Self::FIRST };
        // In older entries, a stopped run looks like one that never started, so its work may have begun.
        let may_be_stopped = previous.is_given_back() && previous.attempts > Some(1);
        let stops = previous.stops.unwrap_or(may_be_stopped.into());
        Self { counted: previous.used_attempts() + 1, stops, is_rerun: false }
    }

    /// The number that the work sees, for a job with this limit.
    pub(crate) fn shown(self, attempts: u32) -> u32 {
        self.counted.saturating_add(self.stops).min(attempts)
    }
}

impl TickLog {
    /// Marks the attempt under `grant` as stopped, unless it has ended.
    pub(crate) async fn stop(cell: &Cell<Self>, grant: GrantId) -> Result<(), Error> {
        let at_unix_ms = wall_unix_ms(cell.clock());
        let mut stop = |tick_log: &mut Self| {
            let running = tick_log.ticks.iter_mut().find(|entry| entry.grant == grant && entry.end.is_none());
            let Some(entry) = running else { return false };

            let stops = entry.stops.unwrap_or(0);
            let given_back = stops < MAX_STOPS;
            entry.stops = Some(stops + u32::from(given_back));
            entry.end = Some(End { succeeded: false, at_unix_ms, given_back });
            true
        };
        Self::edit(cell, &mut stop).await.map(drop)
    }
}
