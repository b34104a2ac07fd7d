//! Locks on one store with fences from another store.
//!
//! # Design
//!
//! **Each fence is the version of a cell.** It costs one compare-and-set, and nothing stays held if the client dies in
//! between. Rejected: taking the same lock on the other store for a moment, because a client that dies then blocks all
//! others for a TTL.
//!
//! **The lease has a type of its own,** because its fence does not prove that the client holds the lock. Rejected: a
//! `Lease<Correctness>`, which would promise that.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    time::Duration,
};

use fencepost_core::{
    claim::{Attempt, Holding},
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    limits::Wait,
    name::LockName,
    purpose::{Correctness, Efficiency},
};

use crate::{
    cell::Cell,
    lease::Lease,
    locks::Locks,
    request::{LeaseOptions, acquire_lease, lease_options},
};

/// Locks in a store that has no fences, combined with fences from a second store.
///
/// Choose this if your locks have to stay in a store such as Redis, but the resource needs fences. If you can take the
/// locks in the second store itself, that is simpler and stronger, and it saves the extra read and compare-and-set for
/// each lease. Created by [`Locks::fenced_by`].
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::Locks;
///
/// let fast = Locks::open("memory:fast").await?.for_efficiency(); // redis://10.0.0.5
/// let sure = Locks::open("memory:sure").await?.fenced()?; // postgres://10.0.0.6/shop
/// let locks = fast.fenced_by(&sure)?;
/// locks.lock("orders/1001").run(async |lease| {
///     println!("write with fence {}", lease.fence());
///     Ok(())
/// })
/// .await
/// # }
/// ```
///
/// # What the fence guarantees
///
/// A real fence is issued in the same step as the lock. Here the client takes the lock first and draws the fence
/// afterwards, so the numbers show the order in which clients drew them, which need not be the order in which they got
/// the lock. The client checks its lease again after the draw, but the result is still an [`OrderedLease`], which code
/// that requires a [`Lease<Correctness>`](crate::Lease) does not accept.
///
/// - If the first store grants the lock twice, as Redis may in a failover, both clients draw a fence. Once the later
///   one has advanced the resource, it rejects the other, so **no update is lost**.
/// - If the holder is paused between the grant and the draw, and its lease ends, the check after the draw notices. The
///   holder gets an error and no fence.
/// - If a virtual machine is paused at that point, along with all its clocks, it draws a newer fence than the next
///   holder, who is then rejected despite a valid lease. No data is lost, but one of the two fails needlessly.
/// - If the second store is unreachable, nobody gets the lock. The client releases the lease and returns that store's
///   error.
/// - If the holder dies, the lock becomes free after the first store's TTL. Nothing is held in the second.
#[derive(Clone, Debug)]
pub struct FencedBy {
    locks: Locks<Efficiency>,
    issuer: Locks<Correctness>,
}

/// A request for a lock with a fence from another store, created by [`FencedBy::lock`].
///
/// Pass your work to [`run`](Self::run), or await the request to get an [`OrderedLease`].
#[derive(Debug)]
#[must_use = "a request takes no lock until you await it or call `run`"]
pub struct FencedByRequest {
    by: FencedBy,
    name: Result<LockName, Error>,
    options: LeaseOptions,
}

/// A lease whose fence comes from a second store, and therefore **only puts writes in order**. See [`FencedBy`].
///
/// It dereferences to [`Lease`] for all other methods.
#[must_use = "the lease is released when it is dropped"]
pub struct OrderedLease {
    lease: Lease<Efficiency>,
    fence: Fence,
}

impl Locks<Efficiency> {
    /// Combines this store's locks with fences from `issuer`. Read [`FencedBy`] for what such fences guarantee.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Unsupported`] if `issuer` has no cells.
    pub fn fenced_by(&self, issuer: &Locks<Correctness>) -> Result<FencedBy, Error> {
        cell(issuer, &LockName::new("any")?)?;
        Ok(FencedBy { locks: self.clone(), issuer: issuer.clone() })
    }
}

impl FencedBy {
    /// Creates a request for the lock `name`. An invalid name is reported when you use the request.
    pub fn lock(&self, name: impl AsRef<str>) -> FencedByRequest {
        FencedByRequest { by: self.clone(), name: LockName::new(name), options: LeaseOptions::default() }
    }
}

impl FencedByRequest {
    /// `None` if it is not valid.
    pub(crate) fn name(&self) -> Option<&LockName> {
        self.name.as_ref().ok()
    }

    lease_options!();

    /// Tries to take the lock within the wait timeout, and then draws a fence.
    ///
    /// **This returns `Ok` even when someone else holds the lock**, so match on the result. Drawing the fence takes at
    /// most ten more seconds, and no longer than the lease lasts.
    ///
    /// # Errors
    /// The same as for [`LockRequest::attempt`](crate::lock::LockRequest::attempt), from either store, plus
    /// [`ErrorKind::Lost`] if the lease ended before the fence was drawn. After an error, the client releases the
    /// lease.
    ///
    /// # Cancel safety
    /// This call is cancel safe in the same way as [`LockRequest::attempt`](crate::lock::LockRequest::attempt). At
    /// worst, a fence is drawn that nobody uses.
    pub async fn attempt(self) -> Result<Attempt<OrderedLease>, Error> {
        let Self { by, name, options } = self;
        let name = name?;
        let cell = cell(&by.issuer, &name)?;
        let lease: Lease<Efficiency> =
            match acquire_lease(by.locks.client().clone(), options, |owner| Holding::exclusive(name, owner)).await? {
                Attempt::Acquired(lease) => lease,
                Attempt::Busy(busy) => return Ok(Attempt::Busy(busy)),
            };
        let fence = lease.run(draw(&cell)).await??;
        lease.check()?; // otherwise this fence may be newer than the next holder's, whose writes the resource then rejects
        Ok(Attempt::Acquired(OrderedLease { lease, fence }))
    }
}

/// The cell that issues the fences of a lock: each change has a higher version than all changes before.
fn cell(issuer: &Locks<Correctness>, name: &LockName) -> Result<Cell<()>, Error> {
    Cell::new(issuer.client().clone(), "fence", name)
}

async fn draw(cell: &Cell<()>) -> Result<Fence, Error> {
    let mut found = cell.fetch().await?;
    loop {
        match cell.write(&found, &()).await? {
            Ok(version) => {
                let no_fence = || {
                    let message = format!("the store's counter has the value {version}, which is not a valid fence");
                    Error::new(ErrorKind::Corrupt, Operation::Claim, message).applied_in_full()
                };
                return Fence::new(version.0).ok_or_else(no_fence);
            }
            Err(newer) => found = newer, // another client has drawn a fence
        }
    }
}

impl OrderedLease {
    /// Returns the fence. A resource can use it to order writes, but it does not prove that you hold the lock.
    pub fn fence(&self) -> Fence {
        self.fence
    }
}

impl Deref for OrderedLease {
    type Target = Lease<Efficiency>;

    fn deref(&self) -> &Lease<Efficiency> {
        &self.lease
    }
}

impl DerefMut for OrderedLease {
    fn deref_mut(&mut self) -> &mut Lease<Efficiency> {
        &mut self.lease
    }
}

impl fmt::Debug for OrderedLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OrderedLease").field("lease", &self.lease).field("fence", &self.fence).finish()
    }
}
