//! A change of a lock, as `watch` prints it.

use std::fmt;

use fencepost::{
    LockName,
    clock::{self, BootClock},
    watch,
};
use serde::Serialize;

use crate::{listing::view::Party, output::display};

/// One change.
#[derive(Debug, Serialize)]
pub(crate) struct Change<'a> {
    /// When `watch` saw the change, in milliseconds since 1970.
    at_unix_ms: u64,
    /// `held`, `freed`, `waiting`, or `left` for a waiter that left the queue.
    event: &'static str,
    /// The name of the lock.
    name: &'a str,
    #[serde(flatten)]
    party: Party<'a>,
}

impl<'a> Change<'a> {
    pub(crate) fn of((name, change): (&'a LockName, watch::Change<'a>)) -> Self {
        let (event, party) = match change {
            watch::Change::Freed(holder) => ("freed", Party::holding(holder)),
            watch::Change::Left(waiter) => ("left", Party::waiting(waiter)),
            watch::Change::Held(holder) => ("held", Party::holding(holder)),
            watch::Change::Waiting(waiter) => ("waiting", Party::waiting(waiter)),
        };
        Self { at_unix_ms: clock::wall_unix_ms(&BootClock), event, name: name.as_str(), party }
    }
}

impl fmt::Display for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", display::instant(self.at_unix_ms), self.name, self.event, self.party.who)
    }
}
