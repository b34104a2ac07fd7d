//! The client behind a claim, and its labels.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{os, process::Process, secret::masked};

/// The host, process and user behind a holder or a waiter, so that people can find it.
///
/// This is only for display, apart from [`process`](Claimant::process) and [`session`](Claimant::session). Some stores
/// also use the host and the process id to pass over all waiters of a process that no longer answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claimant {
    /// The host's name.
    pub host: String,
    /// The process id.
    pub pid: u32,
    /// The user's name, or the number where no name is known.
    pub user: String,
    /// `KEY=VALUE` pairs: those that the caller attached, the [process](Claimant::process) and the
    /// [session](Claimant::session).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<(String, String)>,
}

/// The label that names the process which a claim ends with.
const PROCESS: &str = "fencepost.process";
/// The label that names the session which a claim ends with.
const SESSION: &str = "fencepost.session";
/// The label of a waiter whose process has missed an offer, and loses its places if it misses this waiter's too.
const LAST_CHANCE: &str = "fencepost.last_chance";
/// The label with the TTL of a lease that `fencepost serve` has granted to a client that renews it.
pub const SERVICE_TTL_LABEL: &str = "fencepost.ttl";
/// The label of a lease of `fencepost serve` that the service ends by its own clock, even if a client extends it in the
/// store.
pub const SERVICE_KEEPS_LABEL: &str = "fencepost.kept";

impl Claimant {
    /// Describes the current process, without any labels. A claim with this claimant can outlive the process.
    pub fn here() -> Self {
        Self { host: os::host_name(), pid: std::process::id(), user: os::user_name().to_owned(), labels: Vec::new() }
    }

    /// Marks the claim as one that ends with `process`.
    pub fn ending_with(mut self, process: &Process) -> Self {
        self.labels.push((PROCESS.to_owned(), process.as_str().to_owned()));
        self
    }

    /// The process that the claim ends with. When it has ended, a client on the same host may release the claim (O5).
    pub fn process(&self) -> Option<Process> {
        self.label(PROCESS).map(Process::from)
    }

    /// The session that the claim ends with, in a store that has no other place for it.
    pub fn session(&self) -> Option<&str> {
        self.label(SESSION)
    }

    /// Sets or removes the [session](Claimant::session). For stores.
    pub fn set_session(&mut self, session: Option<String>) {
        self.labels.retain(|(key, _)| key != SESSION);
        self.labels.extend(session.map(|session| (SESSION.to_owned(), session)));
    }

    /// Whether both have the same host and process id. The process id 0 stands for an unknown process.
    pub(crate) fn is_same_process(&self, other: &Self) -> bool {
        self.pid != 0 && self.pid == other.pid && self.host == other.host
    }

    pub(crate) fn is_this_process(&self) -> bool {
        self.pid == std::process::id() && self.host == os::host_name()
    }

    pub(crate) fn is_last_chance(&self) -> bool {
        self.label(LAST_CHANCE).is_some()
    }

    pub(crate) fn mark_as_last_chance(&mut self) {
        if !self.is_last_chance() {
            self.labels.push((LAST_CHANCE.to_owned(), "yes".to_owned()));
        }
    }

    /// A copy for display, with only the labels that the caller attached.
    pub fn without_process(&self) -> Self {
        Self { labels: self.own_labels().cloned().collect(), ..self.clone() }
    }

    /// Returns the value of the label `name`, or of the last one if there are several.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the labels that the caller attached, without those that the client or the store has added.
    pub fn own_labels(&self) -> impl Iterator<Item = &(String, String)> {
        self.labels.iter().filter(|(key, _)| ![PROCESS, SESSION, LAST_CHANCE].contains(&key.as_str()))
    }
}

impl fmt::Display for Claimant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} pid {}", self.user, self.host, self.pid)?;
        self.own_labels().try_for_each(|(key, value)| write!(f, " {}={}", masked(key), masked(value)))
    }
}
