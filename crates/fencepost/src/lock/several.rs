//! Several locks at once, all or none.
//!
//! # Design
//!
//! **If the store cannot take all locks in one step, the client takes them in the order of their names.** A waiter then
//! holds only locks that come earlier in that order, so waiters cannot form a circle. Rejected: releasing all locks and
//! starting again whenever one is busy, which starves clients that want many locks.
//!
//! **A store that queues a claim for several locks must keep that order too.** A place in a later lock's queue would
//! deadlock with a client that holds an earlier lock and goes on to that one.

use std::{collections::BTreeSet, fmt::Display, future::Future, time::Duration};

use fencepost_core::{
    claim::{Attempt, Contention, Holding, LossReason, Mode, Release, Want},
    clock,
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    limits::Wait,
    name::LockName,
    purpose::{Correctness, Purpose},
};
use futures_util::{
    StreamExt,
    future::{join_all, select_all},
    stream::FuturesUnordered,
};

use crate::{
    lease::{Lease, RELEASE_TIMEOUT},
    lock::Exclusive,
    locks::Locks,
    request::{LeaseOptions, acquire_lease, lease_options},
};

/// The maximum number of locks in one request.
pub const MAX_NAMES: usize = 1_000;

/// How long a failed request with a wait timeout waits for the release of the locks that it has got. A store that has
/// stopped answering would otherwise add the whole timeout of a release to the wait.
const RELEASE_WITHIN: Duration = Duration::from_millis(300);

/// A request that takes several locks, either all or none. Created by [`Locks::several`](crate::Locks::several).
///
/// Use it whenever one piece of work needs more than one lock. If you nest single locks instead, two processes that
/// take them in opposite orders deadlock. Pass your work to [`run`](Self::run), or await the request to get a
/// [`Several`] guard.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # let locks = fencepost::Locks::open("memory:bank").await?.fenced()?;
/// let (from, to) = ("accounts/9", "accounts/7");
/// locks.several([from, to]).run(async |both| {
///     // Each lock has its own fence, which goes with the writes to that account.
///     println!("{:?} {:?}", both.fence(from), both.fence(to));
///     Ok(())
/// })
/// .await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a request takes no lock until you await it or call `run`"]
pub struct SeveralRequest<P> {
    locks: Locks<P>,
    names: Result<Vec<LockName>, Error>,
    pub(crate) options: LeaseOptions,
}

impl<P: Purpose> SeveralRequest<P> {
    pub(crate) fn new(locks: Locks<P>, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self { locks, names: sorted(names), options: LeaseOptions::default() }
    }

    /// The name, if there is exactly one.
    pub(crate) fn only_name(&self) -> Option<&LockName> {
        self.names.as_ref().ok().filter(|names| names.len() == 1)?.first()
    }

    lease_options!();

    /// For the service: reports a busy lock at once, so that the wait timeout only limits how long the store may take.
    #[doc(hidden)]
    pub fn without_queueing(mut self) -> Self {
        self.options.may_queue = false;
        self
    }

    /// Tries to take all the locks. **This returns `Ok` even when one of them is busy**, so match on the result.
    ///
    /// Some stores grant the locks in one step if all are free. Otherwise the request takes them one by one in the
    /// order of their names, and holds the earlier ones while it waits for the next. Because everyone uses that order,
    /// two requests never deadlock. On PostgreSQL the server does this itself, and all locks share one lease.
    ///
    /// The wait timeout covers all the locks together. Once it has expired, a client that takes them one by one still
    /// tries each remaining lock once, within the store's timeout for a single call.
    ///
    /// # Errors
    /// In addition to the errors of [`LockRequest::attempt`](crate::lock::LockRequest::attempt):
    ///
    /// | error | reason |
    /// |---|---|
    /// | [`ErrorKind::InvalidInput`] | there are no names or more than [`MAX_NAMES`], or a name appears twice |
    /// | [`ErrorKind::Lost`] | one lock was lost while waiting for another, which cannot happen on PostgreSQL |
    ///
    /// If the request does not get all the locks, the client releases the ones that it did get in the background.
    ///
    /// # Cancel safety
    /// This call is cancel safe in the same way as [`LockRequest::attempt`](crate::lock::LockRequest::attempt).
    pub async fn attempt(self) -> Result<Attempt<Several<P>>, Error> {
        let mut several = Several { leases: Vec::new() };
        Ok(self.take_into(&mut several).await?.map_or(Attempt::Acquired(several), Attempt::Busy))
    }

    /// Like `attempt`, but if it gets only some of the locks, it waits for their release.
    #[doc(hidden)] // for the service
    pub async fn acquire_or_release(self) -> Result<Attempt<Several<P>>, Error> {
        let clock = self.locks.clock().clone();
        let limit = if matches!(self.options.wait, Wait::AtMost(_)) { RELEASE_WITHIN } else { RELEASE_TIMEOUT };
        let mut several = Several { leases: Vec::new() };
        let Some(failure) = self.take_into(&mut several).await.transpose() else {
            return Ok(Attempt::Acquired(several));
        };
        let _ = clock::within(&*clock, limit, several.release()).await; // if it fails, the drop repeats it
        failure.map(Attempt::Busy)
    }

    /// Adds the leases to `several`. Returns who holds the lock that it did not get, if any.
    async fn take_into(self, several: &mut Several<P>) -> Result<Option<Contention>, Error> {
        let names = self.names?;
        let client = self.locks.client();
        let started = client.clock.now();
        let rest = || self.options.wait.left_after(client.clock.now().since(started));

        if client.store.capabilities().several || names.len() == 1 {
            let wants = names.iter().map(|name| Want { name: name.clone(), mode: Mode::Exclusive }).collect();
            let one_step = acquire_lease(client.clone(), self.options.clone(), |owner| {
                Holding::several(wants, owner).expect("names that were checked")
            });

            match one_step.await {
                Ok(Attempt::Acquired(lease)) => {
                    several.leases.push(lease);
                    return Ok(None);
                }
                Ok(Attempt::Busy(busy)) if names.len() == 1 || rest() == Wait::Once || !self.options.may_queue => {
                    return Ok(Some(busy));
                }
                // A store without a queue for several at once.
                Ok(Attempt::Busy(_)) => {}
                // These are more than the store takes in one step.
                Err(error) if error.kind() == ErrorKind::Unsupported && names.len() > 1 => {}
                Err(error) => return Err(error),
            }
        }

        let mut losses = FuturesUnordered::new();
        for name in names {
            let options = LeaseOptions { wait: rest(), ..self.options.clone() };
            let lock = name.clone();
            let taking = acquire_lease(client.clone(), options, |owner| Holding::exclusive(name, owner));
            let attempt = tokio::select! {
                biased;
                Some((lost, reason)) = losses.next() => {
                    let error = lost_while_waiting(several, reason, &lock).on_lock(&lost);
                    return Err(error.in_store(client.store.capabilities().store));
                }
                attempt = taking => attempt?,
            };

            match attempt {
                Attempt::Acquired(lease) => {
                    let watcher = lease.watcher();
                    losses.push(async move { (lock, watcher.lost().await) });
                    several.leases.push(lease);
                }
                Attempt::Busy(busy) => return Ok(Some(Contention { lock: Some(lock), ..busy })),
            }
        }
        Ok(None)
    }
}

/// A guard for several locks that were taken together by a [`SeveralRequest`].
///
/// It works like a [`Lease`], except that losing any one of the locks counts as losing them all. When you drop it, the
/// client releases all of them in the background.
#[derive(Debug)]
#[must_use = "locks that are dropped are released"]
pub struct Several<P> {
    /// One lease for all locks if the store granted them in one step, otherwise one for each lock. Never empty.
    leases: Vec<Lease<P, Exclusive>>,
}

impl Several<Correctness> {
    /// Returns the fence of the lock `name`, or `None` if that is not one of these locks.
    pub fn fence(&self, name: &str) -> Option<Fence> {
        let named = |lease: &&Lease<Correctness>| lease.names().any(|held| held.as_str() == name);
        self.leases.iter().find(named).map(|lease| lease.fence())
    }
}

impl<P: Purpose> Several<P> {
    /// Returns the names of the locks in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        self.leases.iter().flat_map(Lease::names)
    }

    /// Returns the underlying leases, in case you need their owner tokens, deadlines or descriptors.
    ///
    /// There is a single lease if the store granted all locks in one step, and otherwise one per lock, sorted by name.
    pub fn leases(&self) -> &[Lease<P>] {
        &self.leases
    }

    /// For the service: turns this guard into its [`leases`](Self::leases).
    #[doc(hidden)]
    pub fn into_leases(self) -> Vec<Lease<P>> {
        self.leases
    }

    /// Checks that all the leases are still valid, like [`Lease::check`].
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if any of them is lost. The error names the first such lock.
    pub fn check(&self) -> Result<(), Error> {
        self.leases.iter().try_for_each(Lease::check)
    }

    /// Returns the shortest time that any of the leases has [remaining](Lease::remaining).
    pub fn remaining(&self) -> Option<Duration> {
        self.leases.iter().filter_map(Lease::remaining).min()
    }

    /// Waits until any of the locks is lost, and returns its name and the reason.
    ///
    /// # Cancel safety
    /// This call is cancel safe, and you can call it again.
    pub async fn lost(&self) -> (LockName, LossReason) {
        let losses = self.leases.iter().map(|lease| Box::pin(async { (lease.name().clone(), lease.lost().await) }));
        select_all(losses).await.0
    }

    /// Formats `reason` for a log message like [`Lease::explain`], using the lease that ends first.
    pub fn explain(&self, reason: impl Display) -> String {
        let first = self.leases.iter().min_by_key(|lease| lease.remaining().unwrap_or(Duration::MAX));
        first.expect("there is a lease").explain(reason)
    }

    /// Runs `work`, and drops it at its next `await` if any of the locks is lost.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if a lock is lost before `work` finishes. The error names that lock.
    ///
    /// # Cancel safety
    /// This call is as cancel safe as `work` is. Dropping the future does not release the locks.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.check()?;
        tokio::select! {
            biased;
            (name, reason) = self.lost() => Err(Error::new(
                ErrorKind::Lost(reason),
                Operation::Run,
                format!(
                    "the lease is lost: {}; this ends the work under all locks that were acquired together",
                    self.explain(reason)
                ),
            )
            .on_lock(&name)
            .advise("stop the work that the lock protects, because another client may hold it now")),
            done = work => Ok(done),
        }
    }

    /// Releases all the locks, and returns [`Release::Released`] only if you still held every one of them.
    ///
    /// # Errors
    /// Returns the error of the first release that the store did not confirm. The other releases have been sent
    /// regardless, and you can call this again.
    ///
    /// # Cancel safety
    /// This call is cancel safe. Call it again, or drop the value to release the locks in the background.
    pub async fn release(&mut self) -> Result<Release, Error> {
        let outcomes = self.release_leases().await?;
        let worst = [Release::HeldByOther, Release::AlreadyExpired].into_iter().find(|loss| outcomes.contains(loss));
        Ok(worst.unwrap_or(Release::Released))
    }

    /// Like [`release`](Self::release), with an outcome for each of the [`leases`](Self::leases).
    #[doc(hidden)]
    pub async fn release_leases(&mut self) -> Result<Vec<Release>, Error> {
        join_all(self.leases.iter_mut().map(Lease::release)).await.into_iter().collect()
    }
}

/// The error for a caller whose work has not begun.
fn lost_while_waiting<P: Purpose>(held: &Several<P>, reason: LossReason, wanted: &LockName) -> Error {
    let message =
        format!("the lease was lost while the client waited for the lock {wanted:?}: {}", held.explain(reason));
    Error::new(ErrorKind::Lost(reason), Operation::Run, message)
        .advise("the client releases all of these locks, so request them again")
}

/// The checked names, in the order in which the client takes the locks.
fn sorted(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<LockName>, Error> {
    let refused = |message: String| Error::new(ErrorKind::InvalidInput, Operation::Claim, message).not_applied();
    let mut sorted = BTreeSet::new();
    for name in names {
        let name = LockName::new(name)?;
        if !sorted.insert(name.clone()) {
            return Err(refused(format!("the request names the lock {name:?} twice")).advise("name each lock once"));
        }
        if sorted.len() > MAX_NAMES {
            return Err(refused(format!("the request names more than {MAX_NAMES} locks"))
                .advise("protect the work with one lock, or split it"));
        }
    }
    if sorted.is_empty() {
        return Err(refused("the request names no lock".to_owned()).advise("name at least one lock"));
    }
    Ok(sorted.into_iter().collect())
}
