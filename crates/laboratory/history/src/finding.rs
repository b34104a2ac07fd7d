//! The results of a check.

use serde::Serialize;

/// The kind of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The store granted a lock that it surely held for another.
    DoubleGrant,
    /// Two clients believed at once that they held one lock.
    BeliefOverlap,
    /// A client believed for longer than the store had promised.
    BeliefBeyondLease,
    /// A later grant has a lower fence.
    FenceBackwards,
    /// Two grants have one fence.
    FenceTwice,
    /// A resource accepted a late operation after a newer holder had used it.
    StaleAccepted,
    /// A resource accepted a late operation before any newer holder had used it. The newer one then saw the change, so
    /// this does no harm.
    LateAccepted,
    /// A resource rejected a late operation: the fence did its work.
    StaleRefused,
    /// A resource rejected the newest holder.
    RightfulRefused,
    /// A resource accepted a fence lower than one that it had accepted before.
    EffectBackwards,
    /// A write was based on an old version, so an update is lost.
    LostUpdate,
    /// A client used the resource without ever having the lock.
    NeverGranted,
    /// An answer cannot be true.
    DishonestAnswer,
    /// More later clients got the lock before a waiter than the limit allows.
    Bypassed,
    /// A dead holder's lock was granted again later than the limit allows.
    SlowRecovery,
}

/// Something that went wrong, or nearly did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind.
    pub kind: Kind,
    /// The time at which the history shows the problem.
    pub at: u64,
    /// The lines of the history that prove it. The last one is the event at that time.
    pub lines: Vec<u32>,
    /// A description for people.
    pub said: String,
}

/// Figures about a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Measures {
    /// The number of grants.
    pub grants: u64,
    /// Operations at resources, accepted or refused.
    pub operations: u64,
    /// The most later clients that got the lock before one waiter.
    pub most_bypassed: u64,
    /// The longest time in which a client waited for a lock and no living client believed that it held it.
    pub longest_idle: u64,
    /// The longest time from a holder's death to the next grant of its lock.
    pub slowest_recovery: Option<u64>,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Answers without a request. The line with the request is missing or broken.
    pub orphans: u64,
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// The findings, in the order of their times.
    pub list: Vec<Finding>,
    /// The figures about the history.
    pub measures: Measures,
}

impl Findings {
    /// Whether there is a finding of this kind.
    pub fn has(&self, kind: Kind) -> bool {
        self.list.iter().any(|finding| finding.kind == kind)
    }

    /// The findings of this kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Finding> {
        self.list.iter().filter(move |finding| finding.kind == kind)
    }

    /// Whether the resource's data may be wrong, because a client wrote without the right to do so.
    pub fn harm(&self) -> bool {
        [Kind::StaleAccepted, Kind::EffectBackwards, Kind::LostUpdate, Kind::NeverGranted]
            .into_iter()
            .any(|kind| self.has(kind))
    }

    /// Whether a client was late: it used the resource, or believed, after another had got the lock.
    pub fn overlap(&self) -> bool {
        self.harm()
            || [Kind::BeliefOverlap, Kind::StaleRefused, Kind::LateAccepted].into_iter().any(|kind| self.has(kind))
    }
}
