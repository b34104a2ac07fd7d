//! The promises that the judge checks, and the faults that exempt a store from them.

use serde::Serialize;

/// A broken promise.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Violation {
    /// The promise that was broken.
    pub broken: Broken,
    /// The time of the violation, on the clock of the history.
    pub at: u64,
    /// The lock, if it is about one.
    pub lock: Option<String>,
    /// What happened.
    pub message: String,
}

/// The promises that are checked, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Broken {
    /// Holders that exclude each other never hold at the same time.
    Exclusion,
    /// Fences rise, and a ledger that checks them loses no update.
    Fences,
    /// Cells, `once`, periods, ticks, latches and barriers give all clients one answer.
    Agreement,
    /// A lease is not lost before its deadline.
    Lease,
    /// No client panics, ends, or finds a damaged record.
    Health,
    /// After the faults, each client gets each lock, and nothing is left.
    Recovery,
    /// A client without faults renews, releases and wakes in time. Only virtual time can show this.
    Progress,
}

impl Violation {
    /// A violation that is about no single lock.
    pub fn new(broken: Broken, at: u64, message: String) -> Self {
        Self { broken, at, lock: None, message }
    }
}

/// The promises that the store need not keep, because of the faults that were made.
#[derive(Clone, Debug, Default)]
pub struct Exemptions {
    /// The times in which the store may end leases early.
    pub revocations: Vec<Revocation>,
    /// From this time on, the store may have lost writes. It still promises that the fences of writers rise.
    pub unreliable_since: Option<u64>,
    /// A lock ends with its connection, and the holder learns of it later. Only the release proves that it lasted.
    pub sessions: bool,
}

/// A time in which the store may end leases early.
#[derive(Clone, Debug)]
pub struct Revocation {
    /// The affected client, or `None` for all clients.
    pub client: Option<String>,
    /// Its beginning.
    pub from: u64,
    /// Its end.
    pub until: u64,
}
