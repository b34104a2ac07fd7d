//! What a listing shows of a process.

use std::{collections::BTreeMap, fmt};

use fencepost::claim::Claimant;
use serde::Serialize;

use crate::output::display::{self, MANUAL_RENEWAL};

#[derive(Debug, Serialize)]
pub(crate) struct Person<'a> {
    #[serde(skip)]
    claimant: &'a Claimant,
    /// The name of its host.
    host: &'a str,
    /// Its process id on that host.
    pid: u32,
    /// Its user on that host.
    user: &'a str,
    /// Its labels, by their keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<&'a str, &'a str>,
}

impl<'a> Person<'a> {
    pub(crate) fn of(claimant: &'a Claimant) -> Self {
        let shown = claimant.own_labels().filter(|(key, _)| key != MANUAL_RENEWAL.0);
        let labels = shown.map(|(key, value)| (key.as_str(), value.as_str())).collect();
        Self { claimant, host: claimant.host.as_str(), pid: claimant.pid, user: claimant.user.as_str(), labels }
    }
}

impl fmt::Display for Person<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&display::claimant(self.claimant))
    }
}
