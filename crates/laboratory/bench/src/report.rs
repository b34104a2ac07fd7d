//! The results of a run, for programs and for people.

pub(crate) mod page;
mod table;

use serde::{Deserialize, Serialize};

use crate::plan::Work;

/// The version of the report's format. It rises when a field changes its meaning or is removed. New fields may come at
/// any time.
pub const SCHEMA: u32 = 1;

/// The name of a figure that only JSON has. It divides shared pages among all their users, so in a table it would seem
/// to contradict the memory of one process.
pub(crate) const SHARED_MEMORY: &str = "resident while holding, all its processes";

/// A run's figures. [`Display`](std::fmt::Display) shows them as a table.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// [`SCHEMA`].
    pub schema: u32,
    /// The store's URL without secrets.
    pub store: String,
    /// Processors of the machine.
    pub cores: usize,
    /// One for each work and size.
    pub outcomes: Vec<Outcome>,
}

/// The figures of one work of one size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Outcome {
    /// The work.
    pub work: Work,
    /// The number of tasks, waiters or leases.
    pub size: usize,
    /// The time of one operation.
    pub latency: Option<Latency>,
    /// The operations in a second.
    pub per_second: Option<f64>,
    /// The baselines of the same run.
    pub against: Vec<Against>,
    /// Further figures, which have no baseline.
    pub figures: Vec<Figure>,
    /// Notes for the reader.
    pub notes: Vec<String>,
    /// The ways of [`Work::Transfers`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<Transfer>,
}

impl Outcome {
    pub(crate) fn of(work: Work, size: usize) -> Self {
        let against = Vec::new();
        let figures = Vec::new();
        let notes = Vec::new();
        let transfers = Vec::new();
        Self { work, size, latency: None, per_second: None, against, figures, notes, transfers }
    }
}

/// Times in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The median.
    pub p50_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The number of samples.
    pub samples: u64,
}

/// A baseline, and Fencepost's ratio to it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Against {
    /// The name of the baseline.
    pub floor: String,
    /// The time of one bare operation.
    pub latency: Latency,
    /// The bare operations in a second, if they were measured.
    pub per_second: Option<f64>,
    /// Our figure divided by the baseline's, as the median over the rounds. It compares throughput for [`Work::Tasks`],
    /// otherwise time.
    pub ratio: f64,
    /// The goal for the ratio.
    pub goal: Option<Goal>,
    /// Whether the ratio meets the goal.
    pub met: Option<bool>,
}

/// A figure that has no baseline.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: f64,
    /// The unit, empty for a number.
    pub unit: &'static str,
    /// The goal for the value.
    pub goal: Option<Goal>,
    /// Whether the value meets the goal.
    pub met: Option<bool>,
}

impl Figure {
    pub(crate) fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self { name: name.into(), value, unit, goal: None, met: None }
    }

    pub(crate) fn with(self, goal: Goal) -> Self {
        Self { met: Some(goal.is_met_by(self.value)), goal: Some(goal), ..self }
    }
}

/// A way to move an amount from one account to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Way {
    /// Read both accounts and write both, without any protection. This loses transfers.
    Bare,
    /// The same under a Fencepost lock on both accounts.
    Lock,
    /// Redis: `WATCH` both, read, write in `MULTI` and `EXEC`; again after a conflict.
    Watch,
    /// Redis: read, then compare and set both by a script; again after a conflict.
    CompareAndSet,
    /// Redis: one script that compares and moves.
    Script,
    /// PostgreSQL: read, then write both on condition of their versions in one transaction; again after a conflict.
    Version,
    /// PostgreSQL: `SELECT … FOR UPDATE` of both rows, then write both, in one transaction.
    ForUpdate,
    /// PostgreSQL: one statement that moves if there is enough.
    Statement,
}

impl Way {
    /// Its name in tables.
    pub fn says(self) -> &'static str {
        match self {
            Way::Bare => "read, write, unprotected",
            Way::Lock => "Fencepost lock, read, write",
            Way::Watch => "WATCH, read, EXEC",
            Way::CompareAndSet => "read, compare and set",
            Way::Script => "one script",
            Way::Version => "read, write if unchanged",
            Way::ForUpdate => "SELECT FOR UPDATE, write",
            Way::Statement => "one statement",
        }
    }
}

/// The figures of one way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    /// Its store.
    pub store: String,
    /// The way.
    pub way: Way,
    /// The number of accounts.
    pub accounts: usize,
    /// The transfers in a second.
    pub per_second: f64,
    /// Its throughput divided by that of the lock on this store, as the median over the rounds.
    pub by_lock: f64,
    /// The time of one transfer.
    pub latency: Latency,
    /// The number of conflicts for each transfer.
    pub conflicts: f64,
    /// How far the balances differ from the expected ones. Except for [`Way::Bare`], any difference makes the run fail.
    pub lost: u64,
}

/// A bound on a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// An upper bound.
    AtMost(f64),
    /// A lower bound.
    AtLeast(f64),
}

impl Goal {
    pub(crate) fn is_met_by(self, value: f64) -> bool {
        match self {
            Goal::AtMost(most) => value <= most,
            Goal::AtLeast(least) => value >= least,
        }
    }
}
