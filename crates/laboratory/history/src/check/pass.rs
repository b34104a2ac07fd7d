//! What all checks share: the history, the limits, and the findings so far.

use std::collections::BTreeMap;

use crate::{
    finding::{Finding, Kind, Measures},
    history::{History, Name},
    holds::Hold,
    timeline::Timeline,
};

/// The limits for a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// How many nanoseconds too early a lease may expire in a store. Stores count in milliseconds, and clocks differ in
    /// speed. 2 ms by default.
    pub tolerance: u64,
    /// How many later clients may get the lock before a waiter. With `None`, the checker only measures the number.
    pub most_bypassed: Option<u64>,
    /// The time limit from a holder's death until its lock is free, in nanoseconds. With `None`, the checker only
    /// measures the time.
    pub slowest_recovery: Option<u64>,
}

impl Default for Options {
    fn default() -> Self {
        Self { tolerance: 2_000_000, most_bypassed: None, slowest_recovery: None }
    }
}

/// The state of one run of the checker.
pub(super) struct Pass<'a> {
    pub(super) history: &'a History,
    pub(super) timeline: &'a Timeline,
    pub(super) options: &'a Options,
    /// Each lock's holds, as indices into [`Timeline::holds`]. They are in the order of their grants, so a higher index
    /// means a newer hold.
    pub(super) holds_by_lock: BTreeMap<Name, Vec<usize>>,
    pub(super) findings: Vec<Finding>,
    pub(super) measures: Measures,
}

impl<'a> Pass<'a> {
    pub(super) fn found(&mut self, kind: Kind, at: u64, lines: &[u32], message: String) {
        self.findings.push(Finding { kind, at, lines: lines.to_vec(), said: message });
    }

    pub(super) fn text(&self, name: Name) -> &'a str {
        self.history.text(name)
    }

    /// Describes a hold for a finding.
    pub(super) fn describe(&self, hold: &Hold) -> String {
        match hold.fence {
            Some(fence) => format!("{} (grant {}, fence {fence})", self.text(hold.by), self.text(hold.grant)),
            None => format!("{} (grant {})", self.text(hold.by), self.text(hold.grant)),
        }
    }
}

/// Formats a time as milliseconds since the history's first event.
pub(super) fn ms(history: &History, at: u64) -> String {
    let first = history.events().first().map_or(0, |first| first.event.at);
    span(at.saturating_sub(first))
}

/// Formats a duration.
pub(super) fn span(nanos: u64) -> String {
    format!("{}.{:03} ms", nanos / 1_000_000, nanos / 1000 % 1000)
}
