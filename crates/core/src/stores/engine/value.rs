//! How a lock is stored.
//!
//! # Design
//!
//! **Each value has a revision:** the time in microseconds, or one more than the last. It puts replies in order, and
//! makes each value unique, so that an ETag which is a hash never comes back. Rejected: a counter, which starts again
//! after a deletion.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::{Error, ErrorKind, Operation},
    record::{Format, Now, Record},
};

/// The value of a lock. A back end needs it only to share its keys with another program, as on Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LockValue {
    #[serde(default)]
    v: Format,
    /// The holders, the waiters and the last fence.
    #[serde(flatten)]
    pub record: Record,
    #[serde(flatten)]
    pub(super) metadata: Metadata,
}

/// The fields that the engine stores beside a record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    pub(super) revision: u64,
    /// For each waiter, its client's *notifier*: the random number by which writes [wake](super::Write::notify) it.
    #[serde(rename = "bells", skip_serializing_if = "Vec::is_empty")]
    pub(super) notifiers: Vec<u32>,
    #[serde(rename = "churn")]
    pub(super) queue_writes: QueueWrites,
    /// How often a holder or waiter has joined or left in this [burst](super::starvation), while a reader or permit
    /// holder was overdue.
    pub(super) overtakes: u32,
    /// The tags of the last [breaks](super::breaking), the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) breaks: Vec<u64>,
    /// The `clock_skew` of the last writer. Older records lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) clock_skew_ms: Option<u64>,
}

/// The writes that changed only the queue, since the last [pause](super::starvation) or change of the holders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QueueWrites {
    pub(super) writes: u32,
    /// The time of the last such write, in milliseconds since 1970.
    pub(super) at: u64,
    /// The milliseconds that the last change of the holders added to a lease, because the server's time was uncertain.
    pub(super) slack: u64,
}

impl LockValue {
    pub(super) fn new(record: Record, metadata: Metadata) -> Self {
        Self { v: Format, record, metadata }
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] for a later format, and [`ErrorKind::ForeignValue`] for anything else.
    pub fn decode(value: &[u8]) -> Result<Self, Error> {
        decode(value)
    }

    /// The value as JSON.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Metadata {
    /// How many clients wait ahead of the client `own`; `None` if the queue does not list its notifier.
    pub(super) fn clients_ahead(&self, own: u32) -> Option<usize> {
        let place = self.notifiers.iter().position(|notifier| *notifier == own)?;
        Some(BTreeSet::from_iter(&self.notifiers[..place]).len())
    }

    /// Returns the notifier of each waiter after a change by the client `own`, and then the clients to notify: those
    /// whose waiters have left the queue, usually with an offer, and the next other client in it.
    pub(super) fn notifiers_after(&self, before: &Record, next: &Record, own: u32) -> (Vec<u32>, Vec<u32>) {
        let mut notifiers = Vec::new();
        let mut to_notify = BTreeSet::new();
        // The waiters that are still there stand in the same order, and the new ones behind them are this client's.
        let mut waiters = next.waiters.iter().peekable();
        for (waiter, notifier) in before.waiters.iter().zip(&self.notifiers) {
            match waiters.next_if(|next| next.owner == waiter.owner) {
                Some(_) => notifiers.push(*notifier),
                None => drop(to_notify.insert(*notifier)),
            }
        }
        notifiers.resize(next.waiters.len(), own);
        if !to_notify.is_empty() {
            // The next client in the queue passes the lock on if nobody confirms the offer (W1).
            to_notify.extend(notifiers.iter().find(|notifier| !to_notify.contains(notifier)));
        }
        (notifiers, to_notify.into_iter().collect())
    }
}

/// The error for a value that Fencepost has not written.
pub fn foreign() -> Error {
    Error::new(ErrorKind::ForeignValue, Operation::Claim, "its key in the store contains something foreign")
        .not_applied()
        .advise("find out who writes there, then delete the key; the fence rises all the same")
}

pub(super) fn next_revision(last: u64, now: Now) -> u64 {
    last.saturating_add(1).max(now.likely_ms() * 1000)
}

pub(super) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|_| Format::later(json).map_or_else(foreign, |later| later.error()))
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}
