//! The verdict on a run of a scenario.
//!
//! # Design
//!
//! **A scenario says whether its danger was reached.** A run without the danger is VACUOUS, a run without its server or
//! fault is NOT-RUN, and neither is a success. Rejected: pass and fail, where a fault that was never made passes.

use std::{
    collections::{HashMap, HashSet},
    fmt,
};

use fencepost_history::{Findings, History, Kind, Timeline};
use serde::{Deserialize, Serialize};

/// The outcome of a scenario on a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING-KEBAB-CASE")]
pub enum Verdict {
    /// The dangerous state was reached, and nothing was wrong.
    Ok,
    /// Safe, but for a while no client could get the lock.
    Blocked,
    /// A client acted too late, and the resource rejected its fence or was not harmed.
    OverlapFenced,
    /// Two clients acted as holders, or a client was wrong about its lease, and no fence stopped it.
    Overlap,
    /// The store granted twice, or its fences did not rise.
    DoubleGrant,
    /// The outcome is unknown.
    Unknown,
    /// The danger did not occur. This proves nothing, and never counts as success.
    Vacuous,
    /// A server, a package or a permission is missing.
    NotRun,
    /// The laboratory itself failed.
    Infrastructure,
}

impl Verdict {
    /// All verdicts.
    pub const ALL: [Verdict; 9] = [
        Verdict::Ok,
        Verdict::Blocked,
        Verdict::OverlapFenced,
        Verdict::Overlap,
        Verdict::DoubleGrant,
        Verdict::Unknown,
        Verdict::Vacuous,
        Verdict::NotRun,
        Verdict::Infrastructure,
    ];

    /// Its name in reports, its exit code and its meaning.
    fn facts(self) -> (&'static str, u8, &'static str) {
        match self {
            Verdict::Ok => ("OK", 48, "the fault took effect, and nothing went wrong"),
            Verdict::Blocked => ("BLOCKED", 43, "safe, but for a while no client could get the lock"),
            Verdict::OverlapFenced => (
                "OVERLAP-FENCED",
                42,
                "a client acted too late; the resource rejected it, or no other client had come yet",
            ),
            Verdict::Overlap => ("OVERLAP", 41, "two clients acted as holders, and nothing stopped the late one"),
            Verdict::DoubleGrant => {
                ("DOUBLE-GRANT", 40, "the store granted the lock twice, or its fences did not rise")
            }
            Verdict::Unknown => ("UNKNOWN", 44, "the outcome is unknown"),
            Verdict::Vacuous => ("VACUOUS", 45, "the fault did not take effect, so this proves nothing"),
            Verdict::NotRun => ("NOT-RUN", 46, "a server, a package or a permission is missing"),
            Verdict::Infrastructure => ("INFRASTRUCTURE", 47, "the laboratory itself failed"),
        }
    }

    /// Its name in reports.
    pub fn word(self) -> &'static str {
        self.facts().0
    }

    /// Its meaning, for reports.
    pub fn means(self) -> &'static str {
        self.facts().2
    }

    /// Its meaning for a history that belongs to no scenario.
    pub fn means_for_a_history(self) -> &'static str {
        match self {
            Verdict::Ok => "no two holders overlapped, no fence went back, and no update was lost",
            Verdict::Vacuous => "the history has no grant, so it proves nothing",
            Verdict::Unknown => "nothing was found, but a part of the history is missing or not understood",
            other => other.means(),
        }
    }

    /// The exit code of `fencepost lab run` if this verdict was not expected.
    pub fn exit_code(self) -> u8 {
        self.facts().1
    }

    /// Ranks verdicts, the worst last. A failure of the laboratory is worse than other results, but must not hide that
    /// two clients held a lock.
    pub fn gravity(self) -> impl Ord {
        (matches!(self, Verdict::OverlapFenced | Verdict::Overlap | Verdict::DoubleGrant), self)
    }

    /// Whether it is a result about the store: the fault took effect, and the outcome is known.
    pub fn tells(self) -> bool {
        !matches!(self, Verdict::Unknown | Verdict::Vacuous | Verdict::NotRun | Verdict::Infrastructure)
    }

    /// Like [`of_all`](Verdict::of_all), for a history of any number of locks: a resource that checks fences excuses
    /// only the overlaps of its own lock. A history in a later format is never OK.
    pub fn of_history(history: &History, findings: &Findings, idle_limit: u64) -> Self {
        match Verdict::of_all(findings, idle_limit) {
            Verdict::OverlapFenced if has_unfenced_overlap(history, findings) => Verdict::Overlap,
            Verdict::Ok if history.has_later_version() => Verdict::Unknown,
            verdict => verdict,
        }
    }

    /// The verdict on a history without a scenario. It is [`Vacuous`](Verdict::Vacuous) if the history has no grant and
    /// no finding, and [`Unknown`](Verdict::Unknown) if nothing is wrong but the request of an answer is missing.
    pub fn of_all(findings: &Findings, idle_limit: u64) -> Self {
        match Verdict::of(findings, idle_limit) {
            _ if findings.measures.grants == 0 && findings.list.is_empty() => Verdict::Vacuous,
            Verdict::Ok if findings.measures.orphans > 0 => Verdict::Unknown,
            verdict => verdict,
        }
    }

    /// The verdict on the findings of a scenario's history. A lock that nobody could get for `idle_limit` nanoseconds
    /// counts as blocked.
    pub fn of(findings: &Findings, idle_limit: u64) -> Self {
        let wrong = |kinds: &[Kind]| kinds.iter().any(|kind| findings.has(*kind));
        // A resource that has rejected a client checks fences, so it is not harmed.
        let unchecked = wrong(&[Kind::BeliefOverlap, Kind::BeliefBeyondLease]) && !wrong(&[Kind::StaleRefused]);
        if wrong(&[Kind::DoubleGrant, Kind::FenceBackwards, Kind::FenceTwice]) {
            Verdict::DoubleGrant
        } else if unchecked || findings.harm() || wrong(&[Kind::DishonestAnswer, Kind::RightfulRefused]) {
            Verdict::Overlap
        } else if findings.overlap() {
            Verdict::OverlapFenced
        } else if findings.measures.longest_idle >= idle_limit || wrong(&[Kind::Bypassed, Kind::SlowRecovery]) {
            Verdict::Blocked
        } else {
            Verdict::Ok
        }
    }
}

fn has_unfenced_overlap(history: &History, findings: &Findings) -> bool {
    let locks: HashMap<_, _> = Timeline::of(history).holds.iter().map(|hold| (hold.line, hold.lock)).collect();
    // The first line of these findings is that of a grant.
    let locks_with = |kind| findings.of(kind).filter_map(|finding| locks.get(finding.lines.first()?));
    let fenced: HashSet<_> = locks_with(Kind::StaleRefused).collect();
    locks_with(Kind::BeliefOverlap).chain(locks_with(Kind::BeliefBeyondLease)).any(|lock| !fenced.contains(lock))
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}
