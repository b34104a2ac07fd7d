//! Removing the records of unused names, see [`Store::prune`](crate::store::Store::prune).
//!
//! # Design
//!
//! **The request carries the counts.** So the caller can read them during the call, after an error, and after it has
//! dropped the call. Rejected: one call for each batch, since a directory has no cursor that outlives a call.

use std::time::Duration;

use serde::Serialize;

use crate::mutex::Mutex;

/// The options and progress of [`Store::prune`](crate::store::Store::prune), which removes the records of unused names.
#[derive(Debug)]
pub struct Pruning {
    /// Names that were granted within this time, by the store's clock, are kept.
    pub older_than: Duration,
    /// Whether the store only counts the records instead of removing them.
    pub dry_run: bool,
    progress: Mutex<Pruned>,
}

/// How many records a store has removed, or would remove in a dry run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The records of locks and cells that it has looked at.
    pub examined: u64,
    /// The records of unused locks that it has removed.
    pub locks: u64,
    /// The records of expired or deleted cells that it has removed.
    pub cells: u64,
}

impl Pruning {
    /// Creates a request to remove the names that have not been granted for at least `older_than`.
    pub fn new(older_than: Duration) -> Self {
        Self { older_than, dry_run: false, progress: Mutex::default() }
    }

    /// Makes the store count the records without removing them.
    pub fn dry_run(self) -> Self {
        Self { dry_run: true, ..self }
    }

    /// Returns the counts so far. You can call this while the store is working, and after an error.
    pub fn progress(&self) -> Pruned {
        *self.progress.lock()
    }

    /// For stores: adds records of locks to the counts.
    pub fn count_locks(&self, examined: u64, removed: u64) {
        let mut progress = self.progress.lock();
        progress.examined += examined;
        progress.locks += removed;
    }

    /// For stores: adds records of cells to the counts.
    pub fn count_cells(&self, examined: u64, removed: u64) {
        let mut progress = self.progress.lock();
        progress.examined += examined;
        progress.cells += removed;
    }
}
