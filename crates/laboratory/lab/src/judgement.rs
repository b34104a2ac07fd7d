//! Judges a history, by one rule for all stores and all subcommands.
//!
//! # Design
//!
//! **A history carries all that its verdict depends on.** A scenario writes its terms into it as notes. Rejected:
//! passing the subject to the judge, since `lab run` and `lab check` then disagree about one history.
//!
//! **The state of the data is a fact beside the verdict.** Rejected: a milder verdict for a double grant that the
//! resource has survived, which hides what the store did.

use std::{fmt, time::Duration};

use fencepost_history::{Event, Findings, History, Kind, Options, What, check};
use serde::Serialize;

use crate::{time::IDLE_LIMIT, verdict::Verdict};

const IDLE_LIMIT_NOTE: &str = "idle limit in ms: ";
const RENEWS_UNSEEN_NOTE: &str = "the clients do not record their renewals";

/// What a history shows.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Judgement {
    /// What the checker found.
    #[serde(flatten)]
    pub findings: Findings,
    /// The verdict.
    pub verdict: Verdict,
    /// What became of the lock, and of the data.
    #[serde(flatten)]
    pub safety: Safety,
}

/// Two separate facts about a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Safety {
    /// Whether a client still held or used a lock after another had got it.
    pub two_holders: bool,
    /// Whether the data stayed right. `None` if no client used a resource, or none had to keep two holders apart.
    pub data_intact: Option<bool>,
    /// A rejected holder leaves the data intact, so without this the summary would sound harmless.
    #[serde(skip)]
    rightful_holder_rejected: bool,
}

impl Judgement {
    /// Judges `history`. Without `idle_limit`, that of its scenario counts, or else [`IDLE_LIMIT`].
    pub fn of(history: &History, options: &Options, idle_limit: Option<Duration>) -> Self {
        let mut findings = check(history, options);
        if notes(history).any(|note| note == RENEWS_UNSEEN_NOTE) && !findings.overlap() {
            // On a slow machine, such a client outlasts its only recorded TTL. Findings with a second line stay, since
            // they come from the store.
            findings.list.retain(|finding| finding.kind != Kind::BeliefBeyondLease || finding.lines.len() > 1);
        }
        let noted = notes(history).find_map(|note| note.strip_prefix(IDLE_LIMIT_NOTE)?.parse().ok());
        let idle_limit = idle_limit.or(noted.map(Duration::from_millis)).unwrap_or(IDLE_LIMIT);
        let verdict = Verdict::of_history(history, &findings, idle_limit.as_nanos().try_into().unwrap_or(u64::MAX));
        Self { verdict, safety: Safety::of(&findings), findings }
    }
}

impl Safety {
    /// Reads both facts from the findings of a history.
    pub fn of(findings: &Findings) -> Self {
        use Kind::{BeliefOverlap, DoubleGrant, LateAccepted, RightfulRefused, StaleAccepted, StaleRefused};
        let has = |kinds: &[Kind]| kinds.iter().any(|kind| findings.has(*kind));
        let two_holders = has(&[DoubleGrant, BeliefOverlap, StaleAccepted, StaleRefused, LateAccepted]);
        let is_tested =
            if two_holders { has(&[StaleRefused, RightfulRefused]) } else { findings.measures.operations > 0 };
        let data_intact = if findings.harm() { Some(false) } else { is_tested.then_some(true) };
        Self { two_holders, data_intact, rightful_holder_rejected: findings.has(RightfulRefused) }
    }
}

impl fmt::Display for Safety {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holders = if self.two_holders { "two holders" } else { "no second holder" };
        let data = match self.data_intact {
            Some(true) => "the data stayed right",
            Some(false) => "the data was damaged",
            None => "the data was not tested",
        };
        if self.rightful_holder_rejected {
            write!(f, "{holders}; the resource rejected the rightful holder, who could not do its work; {data}")
        } else {
            write!(f, "{holders}; {data}")
        }
    }
}

/// Records the idle limit of a scenario.
pub(crate) fn note_idle_limit(events: &mut Vec<Event>, limit: Duration) {
    note(events, format!("{IDLE_LIMIT_NOTE}{}", limit.as_millis()));
}

/// Records that the history has only the first TTL of each lease.
pub(crate) fn note_unseen_renewals(events: &mut Vec<Event>) {
    note(events, RENEWS_UNSEEN_NOTE.to_owned());
}

/// The note gets the time of the last event, since a later end would prolong the open holds and waits.
fn note(events: &mut Vec<Event>, text: String) {
    if let Some(at) = events.last().map(|last| last.at) {
        events.push(Event { at, by: "lab".to_owned(), what: What::Note { text } });
    }
}

fn notes(history: &History) -> impl Iterator<Item = &str> {
    history.events().iter().filter_map(|recorded| match recorded.event.what {
        What::Note { text } => Some(history.text(text)),
        _ => None,
    })
}
