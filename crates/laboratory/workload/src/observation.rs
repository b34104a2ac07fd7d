//! What clients report.

use std::time::Duration;

use fencepost::claim::Release;
use fencepost_history::Holding;
use serde::{Deserialize, Serialize};

/// One report. All times are nanoseconds on the clock that the clients share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Observation {
    /// When it was observed.
    pub at: u64,
    /// `CLIENT.TASK`, or only the client.
    pub by: String,
    /// What was observed.
    #[serde(flatten)]
    pub fact: Fact,
}

/// A task holds each lock at most once at a time, so a fact about a lock belongs to the task's last grant of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "fact", rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Fact {
    /// A request that began at `asked` was granted. The lease may have ended since.
    Granted { lock: String, holding: Holding, asked: u64, fence: Option<u64>, slots: Vec<u32> },
    /// The lease lasted at this time, and the store has promised it until `until`.
    Held { lock: String, until: Option<u64> },
    /// The writer is about to become a reader. If that fails, the client releases the lock.
    Downgrading { lock: String },
    /// The task is about to release or drop the lease.
    Releasing { lock: String },
    /// The release found the lease in the store.
    Released { lock: String },
    /// The library reported a loss to the task, at this time or before.
    Lost { lock: String, why: String },
    /// The key has this value, and must never have another: the result of `once`, or the writer of a cell's version.
    Decided { key: String, value: String },
    /// A party is about to arrive at a latch or a barrier.
    Arriving { key: String },
    /// The latch or barrier opened. It needs this many parties to do so.
    Passed { key: String, parties: u32 },
    /// A task reports on a tick of a scheduled job.
    Tick(TickFact),
    /// An operation failed in a way that a fault or a slow machine explains.
    Failed { why: String },
    /// Something happened that no fault explains, such as a panic.
    Malfunction { why: String },
    /// The client has started, or has carried out an order.
    Done,
}

/// A fact about a tick of a scheduled job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum TickFact {
    /// The task is about to claim an attempt at a tick of a scheduled job.
    Claiming { job: String, tick: u64 },
    /// That claim has got no attempt.
    Declined { job: String, tick: u64 },
    /// The task is about to store the success of its attempt.
    Succeeding { job: String, tick: u64 },
    /// The claim returned that the tick has succeeded.
    SkippedAsDone { job: String, tick: u64 },
    /// The claim returned that the tick has had all its attempts.
    SkippedAsSpent { job: String, tick: u64, attempts: u32 },
    /// The claim returned that a later tick has begun.
    SkippedAsOld { job: String, tick: u64 },
}

impl Observation {
    /// The name of the client, without the task.
    pub fn client(&self) -> &str {
        self.by.split_once('.').map_or(&self.by, |(client, _)| client)
    }
}

/// A span in the unit of observations.
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The fact that the result of a release shows.
pub(crate) fn released(lock: String, answer: Release) -> Fact {
    match answer {
        Release::Released => Fact::Released { lock },
        other => Fact::Lost { lock, why: format!("the release returned {other:?}") },
    }
}
