//! The state that all operations of one client share, and how it reads locks.

use std::{cmp::Ordering, sync::Arc};

use super::{
    backend::{Backend, Entry, Key, Limits},
    fences::Lead,
    value::{LockValue, Metadata},
};
use crate::{
    claim::Holding,
    clock::{Clock, Sent},
    error::{Error, ErrorKind, Operation},
    name::LockName,
    record::{Lines, Now, records::Seen, waiters::Waiters},
    store::Losses,
    task::Home,
    window::Window,
};

pub(super) struct Client<B: Backend> {
    pub(super) backend: B,
    pub(super) limits: Limits,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) home: Home,
    pub(super) waiters: Waiters<Version<B::Version>>,
    pub(super) losses: Losses,
    /// The number by which others notify this client.
    pub(super) notifier: u32,
    pub(super) lead: Option<Lead>,
    pub(super) lines: Lines,
    /// Limits the reads of those who wait for a change of a cell, since a back end returns only whole values (R1).
    pub(super) watched_reads: Arc<Window>,
}

/// A lock as it was read.
pub(super) type Snapshot<B> = Seen<Version<<B as Backend>::Version>>;

/// The condition for replacing a record, and the metadata that was read with it. Ordered by revision.
#[derive(Clone, Debug)]
pub(super) struct Version<V> {
    pub(super) condition: V,
    pub(super) metadata: Metadata,
}

impl<B: Backend> Client<B> {
    pub(super) fn new(backend: B, clock: Arc<dyn Clock>) -> Self {
        let limits = backend.limits();
        Self {
            lead: Lead::new(limits.fence_lead, backend.time().skew()),
            backend,
            limits: Limits { batch: limits.batch.max(1), ..limits },
            home: Home::here(),
            waiters: Waiters::new(clock.clone()),
            watched_reads: Window::new(clock.clone()),
            clock,
            losses: Losses::default(),
            notifier: fastrand::u32(..),
            lines: Lines::default(),
        }
    }

    /// The back end, unless the store is closed.
    pub(super) fn open(&self) -> Result<&B, Error> {
        if self.waiters.is_closed() {
            let message = format!("this program has closed its connection to {}", B::STORE);
            return Err(Error::new(ErrorKind::Closed, Operation::Open, message).not_applied());
        }
        Ok(&self.backend)
    }

    pub(super) fn close(&self) {
        self.waiters.close();
        self.backend.close();
    }

    pub(super) fn stop_waiting(&self, holding: &Holding) {
        if self.waiters.remove(&holding.owner, holding.name()) {
            self.waiters.came.notify_one(); // the lock may need no watch any more
        }
    }

    /// The server's time when it answered a request. The caller may have been paused since, and by the present time
    /// leases that go on would seem over.
    pub(super) fn time_of(&self, sent: Sent) -> Result<Now, Error> {
        self.backend.time().since(sent.moment(), &*self.clock).ok_or_else(|| {
            let message = format!("the replies of {} do not tell its time, by which leases end", B::STORE);
            Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied()
        })
    }

    pub(super) fn snapshot(&self, sent: Sent, entry: Option<Entry<B::Version>>) -> Result<Snapshot<B>, Error> {
        let mut now = self.time_of(sent)?;
        let value = entry.as_ref().map(|entry| LockValue::decode(&entry.value)).transpose()?;
        let LockValue { mut record, metadata, .. } = value.unwrap_or_default();
        if let Some(lead) = &self.lead {
            lead.compare(&metadata, B::STORE);
            let modified = entry.as_ref().and_then(|entry| B::modified(&entry.version));
            now = lead.apply(&mut record, &metadata, modified, now);
        }
        Ok(Seen { sent, now, version: entry.map(|entry| Self::version(entry.version, metadata)), record })
    }

    pub(super) fn version(condition: B::Version, metadata: Metadata) -> Version<B::Version> {
        let revision = B::revision(&condition).unwrap_or(metadata.revision);
        Version { condition, metadata: Metadata { revision, ..metadata } }
    }

    pub(super) async fn read_lock(&self, name: &LockName) -> Result<Snapshot<B>, Error> {
        let sent = Sent::now(&*self.clock);
        self.snapshot(sent, self.open()?.read(&Key::lock(name)).await?)
    }

    /// Reads up to [`Limits::batch`] locks.
    pub(super) async fn read_batch(&self, names: &[LockName]) -> Result<Vec<Result<Snapshot<B>, Error>>, Error> {
        let keys: Vec<_> = names.iter().map(Key::lock).collect();
        let sent = Sent::now(&*self.clock);
        let found = self.open()?.read_batch(&keys).await?;
        Ok(found.into_iter().map(|entry| self.snapshot(sent, entry?)).collect())
    }
}

impl<V> PartialEq for Version<V> {
    fn eq(&self, other: &Self) -> bool {
        self.metadata.revision == other.metadata.revision
    }
}

impl<V> PartialOrd for Version<V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.metadata.revision.partial_cmp(&other.metadata.revision)
    }
}
