//! Locks that their owner can take again while it holds them (O4).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    claim::{Attempt, Contention, Holder, Holding, LockState, Release},
    clock,
    error::{Error, ErrorKind, Operation},
    limits::Wait,
    mutex::Mutex,
    name::LockName,
    per_lock::PerLock,
    purpose::{Decided, Purpose},
};

use crate::{
    lease::Lease,
    locks::Locks,
    request::{FIRST_ANSWER_WITHIN, LeaseOptions, acquire_lease, lease_options},
};

/// An owner that can take a lock again while it already holds it. Created by [`Locks::reentrant`].
///
/// Use it when a function that takes a lock calls another that takes the same one, where a plain lock would wait for
/// itself. Each time that you take the lock, you get an [`Entry`]. All entries share one lease and one fence, and the
/// lock is released when the last of them has left or been dropped.
///
/// The owner is this value and its clones, rather than a thread, a task or a connection. Two tasks with clones of the
/// same owner do not exclude each other, so create a new owner for each request or job.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # let locks = fencepost::Locks::open("memory:shop").await?.fenced()?;
/// let owner = locks.reentrant();
/// let outer = owner.lock("orders/1001").await?;
/// let inner = owner.lock("orders/1001").await?; // does not wait
/// assert_eq!(inner.lease().fence(), outer.lease().fence());
///
/// inner.leave().await?.check()?;
/// outer.leave().await?.check()?; // releases the lock
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Reentrant<P> {
    locks: Locks<P>,
    held: Arc<PerLock<Slot<P>>>,
}

/// An owner's state for one lock.
#[derive(Debug)]
struct Slot<P> {
    lease: Mutex<Weak<Lease<P>>>,
    /// Makes two simultaneous entries send one claim.
    claiming: tokio::sync::Mutex<()>,
}

impl<P> Default for Slot<P> {
    fn default() -> Self {
        Self { lease: Mutex::default(), claiming: tokio::sync::Mutex::default() }
    }
}

impl<P: Purpose> Slot<P> {
    /// Another entry, if the owner holds the lock.
    fn enter_again(self: &Arc<Self>) -> Result<Option<Entry<P>>, Error> {
        let Some(lease) = self.lease.lock().upgrade() else { return Ok(None) };
        lease.check()?; // an entry into a lost lease would protect nothing
        Ok(Some(Entry { lease, _slot: self.clone() }))
    }
}

/// A guard for one acquisition of a [`Reentrant`] lock. The lock stays held until its last entry is gone.
#[derive(Debug)]
#[must_use = "dropping the entry releases it"]
pub struct Entry<P> {
    lease: Arc<Lease<P>>,
    /// Keeps the slot alive, through which the owner finds the lease.
    _slot: Arc<Slot<P>>,
}

/// A request for a reentrant lock, created by [`Reentrant::lock`]. Await it to get an [`Entry`].
///
/// The TTL, the labels and `max_hold` come from the request that first takes the lock, and are ignored on nested ones.
#[derive(Debug)]
#[must_use = "a request takes no lock until you await it or call `run`"]
pub struct EntryRequest<P> {
    owner: Reentrant<P>,
    name: Result<LockName, Error>,
    options: LeaseOptions,
}

impl<P: Decided> EntryRequest<P> {
    /// `None` if it is not valid.
    pub(crate) fn name(&self) -> Option<&LockName> {
        self.name.as_ref().ok()
    }

    lease_options!();

    /// Tries to enter the lock, which succeeds immediately if this owner already holds it.
    ///
    /// **This returns `Ok` even when someone else holds the lock**, so match on the result.
    ///
    /// If another request of the same owner is in the middle of taking the lock, this one waits for it, for at least
    /// 100 ms even with a shorter wait timeout. When that time is up, it asks the store once more, which can take as
    /// long as the store's `timeout`.
    ///
    /// # Errors
    /// Fails with [`Lost`](crate::ErrorKind::Lost) if this owner still has entries whose lease is lost, so leave those
    /// first. Fails with [`Unavailable`](crate::ErrorKind::Unavailable) if the lock is free but the store has not yet
    /// answered the owner's other request. Other errors are the same as for
    /// [`LockRequest::attempt`](crate::lock::LockRequest::attempt).
    ///
    /// # Cancel safety
    /// This call is cancel safe in the same way as [`LockRequest::attempt`](crate::lock::LockRequest::attempt).
    pub async fn attempt(self) -> Result<Attempt<Entry<P>>, Error> {
        self.owner.enter_with(self.name?, self.options).await
    }
}

impl<P: Decided> Reentrant<P> {
    pub(crate) fn new(locks: Locks<P>) -> Self {
        Self { locks, held: Arc::default() }
    }

    /// Creates a request for the lock `name`, which does not wait if this owner already holds it.
    pub fn lock(&self, name: impl AsRef<str>) -> EntryRequest<P> {
        EntryRequest { owner: self.clone(), name: LockName::new(name), options: LeaseOptions::default() }
    }

    async fn enter_with(&self, name: LockName, mut options: LeaseOptions) -> Result<Attempt<Entry<P>>, Error> {
        let started = self.locks.clock().now();
        let slot = self.held.get(&name);
        if let Some(entry) = slot.enter_again()? {
            return Ok(Attempt::Acquired(entry));
        }

        let within = |limit| clock::within(&**self.locks.clock(), limit, slot.claiming.lock());
        let claiming = match options.wait {
            Wait::AtMost(limit) => within(limit.max(FIRST_ANSWER_WITHIN)).await,
            Wait::Once => within(FIRST_ANSWER_WITHIN).await,
            Wait::Forever => Some(slot.claiming.lock().await),
        };
        let Some(_claiming) = claiming else {
            // The other entry waits for the lock, or for the store. Only an answer shows which (C2).
            let states = self.locks.store().inspect(Some(&name)).await;
            return Ok(match slot.enter_again()? {
                Some(entry) => Attempt::Acquired(entry),
                None => Attempt::Busy(contention(states?).ok_or_else(|| self.unanswered(&name))?),
            });
        };

        // Another entry may have got the lock meanwhile.
        if let Some(entry) = slot.enter_again()? {
            return Ok(Attempt::Acquired(entry));
        }

        options.wait = options.wait.left_after(self.locks.clock().now().since(started));
        match acquire_lease(self.locks.client().clone(), options, |owner| Holding::exclusive(name, owner)).await? {
            Attempt::Acquired(lease) => {
                let lease = Arc::new(lease);
                *slot.lease.lock() = Arc::downgrade(&lease);
                Ok(Attempt::Acquired(Entry { lease, _slot: slot.clone() }))
            }
            Attempt::Busy(busy) => Ok(Attempt::Busy(busy)),
        }
    }

    fn unanswered(&self, name: &LockName) -> Error {
        let message = "the lock is free, but the store has not answered an earlier entry of this owner";
        let error = Error::new(ErrorKind::Unavailable, Operation::Claim, message).not_applied();
        error.on_lock(name).in_store(self.locks.capabilities().store)
    }
}

/// `None` if the lock is free.
fn contention(states: Vec<LockState>) -> Option<Contention> {
    let is_in_use = states.iter().any(LockState::is_in_use);
    let holder = states.into_iter().flat_map(|state| state.holders).next();
    let holder = holder.map(|holder| Holder { claimant: holder.claimant.without_process(), ..holder });
    is_in_use.then(|| Contention { holder, ..Contention::default() })
}

impl<P: Purpose> Entry<P> {
    /// Returns the lease that all entries of this lock share.
    pub fn lease(&self) -> &Lease<P> {
        &self.lease
    }

    /// Gives up this entry, and releases the lock if it was the last one. The outcome is [`Release::Released`] if you
    /// still held the lock.
    ///
    /// # Errors
    /// The same as for [`Lease::release`]. After an error, the client keeps trying in the background.
    ///
    /// # Cancel safety
    /// This call is cancel safe. If you drop the future, the entry is still released.
    pub async fn leave(self) -> Result<Release, Error> {
        let is_held = self.lease.check().is_ok();
        match Arc::into_inner(self.lease) {
            Some(mut lease) => lease.release().await,
            None => Ok(if is_held { Release::Released } else { Release::AlreadyExpired }),
        }
    }
}

impl<P> Clone for Reentrant<P> {
    fn clone(&self) -> Self {
        Self { locks: self.locks.clone(), held: self.held.clone() }
    }
}
