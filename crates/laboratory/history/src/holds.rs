//! Holds: the time in which a client believed that it held a lock, and the time for which the store had promised it.
//!
//! # Design
//!
//! **A downgrade counts from its request.** From then on the store may admit readers, but no writer until the hold
//! ends. The client regards itself as a reader, whatever the answer will be. So the checker finds a reader that came
//! too early, and a writer that came in a gap. A read after the request counts as a reader's. A write still counts as a
//! writer's: if it is in flight when a reader comes, it has the same fence as that reader, so no resource can reject
//! it. Rejected: two grants in a row, where a gap would be no finding; counting from the answer, since a reader may
//! come before it.

use crate::{
    event::{Answer, Holding, Verb},
    history::Name,
};

/// Later than every time.
pub(crate) const NEVER: u64 = u64::MAX;

/// One grant, from its request to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The lock.
    pub lock: Name,
    /// The grant.
    pub grant: Name,
    /// The client.
    pub by: Name,
    /// The mode in which it was granted.
    pub holding: Holding,
    /// When a writer asked to become a reader. From then on it holds the lock as a reader at least.
    pub reader_since: Option<u64>,
    /// The slots of its permits, if the history has them.
    pub slots: Option<Box<[u32]>>,
    /// The line with the answer that granted it.
    pub line: u32,
    /// The time of the request.
    pub asked: u64,
    /// When the answer came.
    pub granted: u64,
    /// Its fence.
    pub fence: Option<u64>,
    /// Before this, the store may not grant the lock to another client. The TTL counts from before the last request
    /// with an answer, and a release ends it when the client asks for it.
    pub sure_until: u64,
    /// The same time if releases are ignored.
    pub promised_until: u64,
    /// The latest moment until which the store may still hold it.
    pub possible_until: u64,
    /// The client believes that it holds the lock until this time.
    pub believed_until: u64,
    /// The client has stopped believing, and later answers do not change that.
    pub(crate) closed: bool,
    /// The line with the request.
    pub(crate) asked_line: u32,
    /// The time from which the TTL of the newest answer counts.
    pub(crate) counted_from: u64,
}

/// The manner of a hold: exclusive, shared or with permits. It decides which other holds it excludes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner<'a> {
    Alone,
    Shared,
    /// With these slots, if the history has them. Another check looks at the number of permits.
    Permits(&'a [u32]),
}

impl Manner<'_> {
    /// Whether the two may not be held at once.
    pub(crate) fn excludes(self, other: Manner<'_>) -> bool {
        match (self, other) {
            (Manner::Shared, Manner::Shared) => false,
            (Manner::Permits(one), Manner::Permits(two)) => one.iter().any(|slot| two.contains(slot)),
            _ => true,
        }
    }
}

impl Hold {
    /// The manner in which it was granted.
    pub(crate) fn manner(&self) -> Manner<'_> {
        match self.holding {
            Holding::Alone => Manner::Alone,
            Holding::Shared => Manner::Shared,
            Holding::Permits { .. } => Manner::Permits(self.slots.as_deref().unwrap_or_default()),
        }
    }

    /// The weakest manner in which it can have been held at this time after its grant.
    pub(crate) fn manner_at(&self, at: u64) -> Manner<'_> {
        if self.reader_since.is_some_and(|since| since <= at) { Manner::Shared } else { self.manner() }
    }

    /// The manner of an operation. A write after a downgrade still counts as a writer's, so it excludes the readers
    /// that came since.
    pub(crate) fn manner_of(&self, operation: &Operation) -> Manner<'_> {
        if operation.change.is_some() { self.manner() } else { self.manner_at(operation.at) }
    }

    /// Each manner of the hold, with the time until which it lasts. A downgraded writer is a reader until `end`.
    pub(crate) fn stretches(&self, end: u64) -> impl Iterator<Item = (Manner<'_>, u64)> {
        let granted = (self.manner(), self.reader_since.map_or(end, |since| since.min(end)));
        std::iter::once(granted).chain(self.reader_since.map(|_| (Manner::Shared, end)))
    }

    /// Whether the grant came before the event at this time and line.
    pub(crate) fn is_granted_before(&self, at: u64, line: u32) -> bool {
        (self.granted, self.line) < (at, line)
    }

    /// Whether the client had finally stopped believing by this time.
    pub(crate) fn is_closed_at(&self, at: u64) -> bool {
        self.closed && self.believed_until <= at
    }

    /// Until when the store surely holds it, if it may expire early by `tolerance`. A release is not early.
    pub(crate) fn sure_within(&self, tolerance: u64) -> u64 {
        self.sure_until.min(self.promised_until.saturating_sub(tolerance))
    }
}

/// A time in which a client believed that it held a lock, and the store had not promised it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The index of the hold.
    pub(crate) hold: usize,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// An attempt to take a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The lock.
    pub lock: Name,
    /// The client.
    pub by: Name,
    /// The time of the request.
    pub asked: u64,
    /// When the answer came, or the history ended.
    pub ended: u64,
    /// The line with the answer, or with the request if there is no answer.
    pub line: u32,
    /// The outcome.
    pub outcome: Outcome,
}

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Granted. This is the index of the hold in [`Timeline::holds`](crate::Timeline::holds).
    Granted(usize),
    /// Another client held the lock.
    Busy,
    /// It failed and nothing was applied.
    Failed,
    /// The client does not know whether the store applied the request.
    Unknown,
}

/// A request about an earlier grant: a check, a release, or a renewal after the grant's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FollowUp {
    pub(crate) grant: Name,
    pub(crate) verb: Verb,
    pub(crate) asked: u64,
    pub(crate) asked_line: u32,
    pub(crate) answered: u64,
    pub(crate) answer: Answer,
    pub(crate) line: u32,
}

/// A read or a write at a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) at: u64,
    pub(crate) line: u32,
    pub(crate) resource: Name,
    pub(crate) grant: Name,
    /// Whether a client had requested that grant by then.
    pub(crate) requested: bool,
    pub(crate) fence: Option<u64>,
    pub(crate) taken: bool,
    /// For a write: the version it was built on, and the one it makes.
    pub(crate) change: Option<(u64, u64)>,
}

/// An observer's reading of the holder from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub(crate) lock: Name,
    pub(crate) grant: Option<Name>,
    pub(crate) asked: u64,
    pub(crate) at: u64,
    pub(crate) line: u32,
}
