//! One interface for the lease, or the several leases, under which a command runs.

use std::{fmt::Display, io, os::fd::OwnedFd, time::Duration};

use fencepost::{
    Efficiency, Error, Fence, Lease, LockName,
    breaks::Break,
    claim::{LossReason, Release},
    clock::Moment,
    jobs::Recording,
    lock::{Hold, Several},
    store::BoxFuture,
};
use serde::{Deserialize, Serialize};

/// A lease of any kind, or several.
pub(crate) trait AnyLease {
    /// The values of the grant that the command gets in its environment.
    fn grant_info(&self) -> GrantInfo;

    /// When the first lease ends unless it is renewed; `None` on stores that do not expire leases.
    fn deadline(&self) -> Option<Moment>;

    /// When `--max-hold` ends the first lease.
    fn hold_until(&self) -> Option<Moment>;

    /// The shortest TTL that the store has granted; `None` on stores that do not expire leases.
    fn ttl(&self) -> Option<Duration>;

    /// Completes when the first lease is lost, with the lock's name and the reason. Cancel safe.
    fn lost(&self) -> BoxFuture<'_, (LockName, LossReason)>;

    /// `reason`, and the error of the last renewal if that failed.
    fn explain(&self, reason: &dyn Display) -> String;

    /// After a loss: who broke one of the locks.
    fn broken_by(&self) -> BoxFuture<'_, Option<Break>>;

    /// Records a run under the first lock.
    fn record_run(&self, period: Option<Duration>) -> Recording;

    /// The descriptors that hold the locks for as long as any process has them open, on stores where locks are files.
    fn descriptors(&self) -> io::Result<Vec<OwnedFd>>;

    /// Renews the first lease now.
    fn renew(&self) -> BoxFuture<'_, Result<Option<Duration>, Error>>;

    /// Releases the locks. For several locks, it returns the worst result.
    fn release(self: Box<Self>) -> BoxFuture<'static, Result<Release, Error>>;
}

/// The values of the grant that the command gets, apart from the names of the locks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrantInfo {
    /// The owner token for each lock, in the order of their names.
    pub(crate) owners: Vec<String>,
    /// The fence for each lock. It is empty if the store issues no fences, or for a reader of a lock that has had no
    /// writer yet.
    pub(crate) fences: Vec<u64>,
    /// The slots of permits.
    pub(crate) slots: Vec<u32>,
    /// The term of a leader.
    pub(crate) term: Option<u64>,
    /// The tick of a scheduled run, and which attempt it is.
    pub(crate) tick: Option<(u64, u32)>,
}

impl GrantInfo {
    /// The fences for a script that relies on `--fenced`. A reader before the first writer has 0, which is below all.
    pub(crate) fn promised_fences(&self) -> &[u64] {
        if self.fences.is_empty() { &[0] } else { &self.fences }
    }
}

impl<H: Hold> AnyLease for Lease<Efficiency, H> {
    fn grant_info(&self) -> GrantInfo {
        grant_info(std::slice::from_ref(self))
    }

    fn deadline(&self) -> Option<Moment> {
        Lease::deadline(self)
    }

    fn hold_until(&self) -> Option<Moment> {
        Lease::hold_until(self)
    }

    fn ttl(&self) -> Option<Duration> {
        Lease::ttl(self)
    }

    fn lost(&self) -> BoxFuture<'_, (LockName, LossReason)> {
        Box::pin(async { (self.name().clone(), Lease::lost(self).await) })
    }

    fn explain(&self, reason: &dyn Display) -> String {
        Lease::explain(self, reason)
    }

    fn broken_by(&self) -> BoxFuture<'_, Option<Break>> {
        Box::pin(Lease::broken_by(self))
    }

    fn record_run(&self, period: Option<Duration>) -> Recording {
        Lease::record_run(self, period)
    }

    fn descriptors(&self) -> io::Result<Vec<OwnedFd>> {
        self.descriptor().into_iter().collect()
    }

    fn renew(&self) -> BoxFuture<'_, Result<Option<Duration>, Error>> {
        Box::pin(Lease::renew(self))
    }

    fn release(mut self: Box<Self>) -> BoxFuture<'static, Result<Release, Error>> {
        Box::pin(async move { Lease::release(&mut self).await })
    }
}

impl AnyLease for Several<Efficiency> {
    fn grant_info(&self) -> GrantInfo {
        grant_info(self.leases())
    }

    fn deadline(&self) -> Option<Moment> {
        self.leases().iter().filter_map(Lease::deadline).min()
    }

    fn hold_until(&self) -> Option<Moment> {
        self.leases().iter().filter_map(Lease::hold_until).min()
    }

    fn ttl(&self) -> Option<Duration> {
        self.leases().iter().filter_map(Lease::ttl).min()
    }

    fn lost(&self) -> BoxFuture<'_, (LockName, LossReason)> {
        Box::pin(Several::lost(self))
    }

    fn explain(&self, reason: &dyn Display) -> String {
        Several::explain(self, reason)
    }

    fn broken_by(&self) -> BoxFuture<'_, Option<Break>> {
        Box::pin(async { self.leases().iter().find(|lease| lease.check().is_err())?.broken_by().await })
    }

    fn record_run(&self, period: Option<Duration>) -> Recording {
        self.leases()[0].record_run(period)
    }

    fn descriptors(&self) -> io::Result<Vec<OwnedFd>> {
        self.leases().iter().filter_map(Lease::descriptor).collect()
    }

    fn renew(&self) -> BoxFuture<'_, Result<Option<Duration>, Error>> {
        Box::pin(self.leases()[0].renew())
    }

    fn release(mut self: Box<Self>) -> BoxFuture<'static, Result<Release, Error>> {
        Box::pin(async move {
            let released = Several::release(&mut self).await?;
            let is_found = |loss: &Release| released.iter().any(|(_, release)| release == loss);
            Ok([Release::HeldByOther, Release::AlreadyExpired].into_iter().find(is_found).unwrap_or(Release::Released))
        })
    }
}

/// The owner token and the fence for each lock. Locks that the store granted in one step share both.
fn grant_info<H: Hold>(leases: &[Lease<Efficiency, H>]) -> GrantInfo {
    let mut info = GrantInfo::default();
    for lease in leases {
        info.slots.extend(lease.slots());
        for _ in lease.names() {
            info.owners.push(lease.owner().to_string());
            info.fences.extend(lease.issued_fence().map(Fence::get));
        }
    }
    info
}
