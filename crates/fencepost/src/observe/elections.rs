//! The gauges from which Prometheus tells a steady leader from none, and from one that flaps.
//!
//! # Design
//!
//! **A gauge holds the time of the last win.** Prometheus counts its changes, also across restarts of the process.
//! Rejected: a counter of terms, which stays at 1 in a program that crashes once per term.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{
    clock::{Clock, wall_unix_ms},
    mutex::Mutex,
    name::LockName,
};

use super::series::{Counted, Series};

/// A recorder keeps each series for ever, so a program with ids in the names of its elections must not add more.
const MAX_ELECTIONS: usize = 1000;

const LEADING: &str = "fencepost_election_leading";

/// The elections that one client reports.
#[derive(Debug, Default)]
pub(crate) struct Elections {
    is_on: AtomicBool,
    names: Mutex<HashSet<LockName>>,
    has_warned: AtomicBool,
}

/// The gauges of one election.
#[derive(Debug)]
pub(crate) struct Candidacy(Series);

/// Counts this process as the leader until it is dropped.
#[derive(Debug)]
pub(crate) struct Leading {
    _counted: Counted,
}

impl Elections {
    pub(crate) fn turn_on(&self) {
        self.is_on.store(true, Relaxed);
    }

    pub(crate) fn turn_off(&self) {
        self.is_on.store(false, Relaxed);
    }

    /// Reports this process as a candidate. `None` if the election has no gauges.
    pub(crate) fn enter(&self, name: &LockName) -> Option<Candidacy> {
        if !self.is_on.load(Relaxed) {
            return None;
        }

        let mut names = self.names.lock();
        if names.len() >= MAX_ELECTIONS && !names.contains(name) {
            if !self.has_warned.swap(true, Relaxed) {
                tracing::warn!(
                    "this client has taken part in {MAX_ELECTIONS} elections, so further ones have no metrics and raise \
                     no alerts; use locks for names that contain ids"
                );
            }
            return None;
        }
        names.insert(name.clone());
        drop(names);

        let series = Series::of_election(name);
        series.register_gauge(LEADING);
        Some(Candidacy(series))
    }
}

impl Candidacy {
    pub(crate) fn win(&self, clock: &dyn Clock) -> Leading {
        let now = Duration::from_millis(wall_unix_ms(clock));
        self.0.set("fencepost_election_won_timestamp_seconds", now.as_secs_f64());
        Leading { _counted: self.0.count_in(LEADING) }
    }
}
