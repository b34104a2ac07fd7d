//! Keeps the detached leases on stores that tie a grant to the connection or session that took it.
//!
//! The table holds each `Lease`, so the library renews it in the store. A renewal by the HTTP client only moves the
//! lease's end in the table. When that end passes, the table drops the `Lease`, which releases the lock.
//!
//! # Design
//!
//! **A stopping service waits for the ends that it has promised**, if its exit would free the locks. Rejected: never
//! promising more than the grace, with which a client's TTL would no longer cover its pauses.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use fencepost::{
    Efficiency, Error, Lease, LockName,
    claim::Holding,
    clock::{Clock, Moment},
    lock::{AnyMode, Owner},
};
use fencepost_core::mutex::Mutex;
use tokio::sync::Notify;

/// The leases, by their owner tokens.
#[derive(Debug, Default)]
pub(crate) struct SessionLeases {
    table: Mutex<Table>,
    /// Wakes `end_those_due` when a lease has become the first to end.
    sooner: Notify,
    /// Notified when a lease has left the table.
    fewer: Notify,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<Owner, Entry>,
    due: BTreeSet<(Moment, Owner)>,
}

#[derive(Debug)]
struct Entry {
    lease: Lease<Efficiency, AnyMode>,
    ttl: Duration,
    ends: Moment,
}

impl SessionLeases {
    /// Keeps a lease, and returns how long its client may count on it.
    pub(crate) fn insert(&self, lease: Lease<Efficiency, AnyMode>, ttl: Duration, now: Moment) -> Duration {
        let owner = *lease.owner();
        let left = left(&lease, ttl);
        let ends = now.after(left);
        let mut table = self.table.lock();
        table.entries.insert(owner, Entry { lease, ttl, ends });
        self.plan(&mut table, owner, ends);
        left
    }

    /// Gives the client of a lease its TTL again, but extends it to `latest` at most. `None` if the lease is not here.
    pub(crate) fn renew(&self, holding: &Holding, now: Moment, latest: Moment) -> Option<Result<Duration, Error>> {
        let owner = &holding.owner;
        let mut table = self.table.lock();
        let entry = table.entries.get_mut(owner).filter(|entry| entry.lease.name() == holding.name())?;
        if let Err(lost) = entry.lease.check() {
            return Some(Err(lost));
        }
        let ends = now.after(left(&entry.lease, entry.ttl)).min(latest).max(entry.ends);
        let before = std::mem::replace(&mut entry.ends, ends);
        table.due.remove(&(before, *owner));
        self.plan(&mut table, *owner, ends);
        Some(Ok(ends.since(now)))
    }

    /// How long a lease lasts without a renewal by its client. `None` if it is not here.
    pub(crate) fn remaining(&self, owner: &Owner, now: Moment) -> Option<Duration> {
        self.table.lock().entries.get(owner).map(|entry| left(&entry.lease, entry.ends.since(now)))
    }

    pub(crate) fn remove(&self, name: &LockName, owner: &Owner) -> Option<Lease<Efficiency, AnyMode>> {
        let mut table = self.table.lock();
        table.entries.get(owner).filter(|entry| entry.lease.name() == name)?;
        let entry = table.entries.remove(owner)?;
        table.due.remove(&(entry.ends, *owner));
        self.fewer.notify_one();
        Some(entry.lease)
    }

    /// Drops the leases that their clients do not renew, until this future is dropped.
    pub(crate) async fn end_those_due(&self, clock: &dyn Clock) {
        loop {
            let next = {
                let mut table = self.table.lock();
                let now = clock.now();
                while let Some((ends, owner)) = table.due.first().copied().filter(|(ends, _)| *ends <= now) {
                    table.due.remove(&(ends, owner));
                    table.entries.remove(&owner);
                    self.fewer.notify_one();
                }
                table.due.first().map_or(Moment::END, |(ends, _)| *ends)
            };
            tokio::select! {
                () = clock.sleep_until(next) => {}
                () = self.sooner.notified() => {}
            }
        }
    }

    /// Completes after a lease has ended. Cancel safe.
    pub(crate) async fn changed(&self) {
        self.fewer.notified().await;
    }

    /// When the last lease ends unless its client renews it.
    pub(crate) fn last_end(&self) -> Option<Moment> {
        self.table.lock().due.last().map(|(ends, _)| *ends)
    }

    /// The number of leases.
    pub(crate) fn count(&self) -> usize {
        self.table.lock().entries.len()
    }

    /// Removes and returns all leases.
    pub(crate) fn take_all(&self) -> Vec<Lease<Efficiency, AnyMode>> {
        let mut table = self.table.lock();
        table.due.clear();
        table.entries.drain().map(|(_, entry)| entry.lease).collect()
    }

    fn plan(&self, table: &mut Table, owner: Owner, ends: Moment) {
        table.due.insert((ends, owner));
        if table.due.first() == Some(&(ends, owner)) {
            self.sooner.notify_one();
        }
    }
}

/// How much of `span` the lease lasts for sure. The store may have granted a shorter TTL, or none.
fn left(lease: &Lease<Efficiency, AnyMode>, span: Duration) -> Duration {
    lease.remaining().map_or(span, |left| left.min(span))
}
