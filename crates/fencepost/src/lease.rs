//! The guard of a lock that is held.

mod hold;
mod records;
mod watcher;

use std::{any::Any, fmt::Display, future::Future, marker::PhantomData, mem, sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    claim::{Claim, Grant, LossReason, Release, Renewal},
    clock::{self, Moment},
    error::{Applied, Error, ErrorKind, Operation, Retry},
    fence::Fence,
    name::LockName,
    owner::Owner,
    presence::Presence,
    purpose::{Correctness, Purpose},
    store::Descriptor,
};

pub(crate) use self::hold::Role;
pub use self::{
    hold::{AnyMode, Counted, Exclusive, Hold, Shared},
    watcher::LeaseWatcher,
};
use crate::client::{
    Client,
    cleaner::{self, LastRequest},
    watchdog::LeaseState,
};

/// How long [`Lease::release`] waits for the store's confirmation before it fails with an unknown outcome.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A guard for a distributed lock, which the client keeps renewing until you release or drop it.
///
/// You get a lease by awaiting a [`LockRequest`](crate::lock::LockRequest). Do that when the lock has to outlive one
/// function, for example in a struct or in another task, since a lease is `Send`. Otherwise prefer
/// [`LockRequest::run`](crate::lock::LockRequest::run), which lends you the lease and handles its loss and release.
///
/// `P` says whether the lease has a [`fence`](Lease::fence), and `H` says [how it holds](Hold) the lock.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # async fn import_prices() -> Result<(), fencepost::Error> { Ok(()) }
/// use fencepost::Locks;
///
/// let locks = Locks::open("memory:shop").await?.for_efficiency();
/// let mut lease = locks.lock("import").await?;
///
/// // `run` drops the work if the lease is lost.
/// let outcome = lease.run(import_prices()).await;
///
/// // Release before you pass on an error, so that the lock is free in either case.
/// lease.release().await?.check()?;
/// outcome??;
/// # Ok(())
/// # }
/// ```
///
/// # Losing a lease
///
/// Unlike a mutex guard, a lease can end while you still have it, because your process was paused, the network failed,
/// or an administrator broke the lock. Another process may then hold the lock, and having a `Lease` does not stop your
/// code. So wrap the work in [`run`](Lease::run), call [`check`](Lease::check) between its steps, or wait for
/// [`lost`](Lease::lost) in a `select!`.
///
/// None of these can recall a write that is already on its way. To protect data, send the [`fence`](Lease::fence) with
/// every write, so that the resource can reject a holder that has been overtaken.
///
/// # Dropping a lease
///
/// When you drop a lease, the client stops renewing it and releases the lock in the background. If the program exits
/// before that finishes, the lock stays held until its TTL runs out. To avoid that, await [`release`](Lease::release)
/// or [`Locks::close`](crate::Locks::close) first.
#[derive(Debug)]
#[must_use = "a lease that is dropped is released"]
pub struct Lease<P, H = Exclusive> {
    held: LeaseWatcher,
    release_state: ReleaseState,
    /// Lets an [`RwLock`](crate::lock::RwLock) count its readers. Boxed, since most leases have none.
    role: Option<Box<Role>>,
    kind: PhantomData<fn() -> (P, H)>,
}

/// Whether this client has released the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReleaseState {
    NotStarted,
    /// The client may have sent a release, and has no answer yet.
    Started,
    /// The store has applied no release so far, so if the next call finds the lock gone, this client did not free it.
    Refused,
    Done,
}

impl Lease<Correctness> {
    /// Returns this lease's fencing token, which is higher than that of every earlier lease on this lock.
    ///
    /// The fence stays the same for the whole lease. Advance the resource to it before you read, which shuts out older
    /// holders, and then send it with every write. The [`fence`](crate::fence) module shows how.
    pub fn fence(&self) -> Fence {
        // `Locks<Correctness>` exist only on stores that issue a fence with every grant.
        self.held.fence.expect("a store that issues fences granted without one")
    }
}

impl<P: Purpose> Lease<P> {
    /// Turns a write lock into a read lock, without letting another writer in between.
    ///
    /// Readers at the front of the queue get the lock along with you. If the store is unreachable, the client keeps
    /// trying until the lease is lost.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if the lease was lost first, or with [`ErrorKind::Unsupported`] if the store has
    /// no shared locks. The client then releases the lock.
    ///
    /// # Cancel safety
    /// If you drop the future, the client releases the lock in the background, whether or not it was downgraded.
    pub async fn downgrade(mut self) -> Result<Lease<P, Shared>, Error> {
        // The writer's watchers end first, because the store may let readers in long before it answers.
        self.start_anew(self.held.state.claim.clone())?;
        let mut backoff = Backoff::default();

        let answer = self.run(async {
            loop {
                match self.held.client.store.downgrade(&self.held.state.claim).await {
                    Err(error) if error.retry() == Retry::Later => {
                        clock::sleep(&*self.held.client.clock, backoff.pause()).await;
                    }
                    answer => return answer,
                }
            }
        });

        let answer = answer.await??;
        // Without a TTL, a renewal moves no deadline.
        if self.ttl().is_some() || matches!(answer, Renewal::Lost(_)) {
            self.held.client.watchdog.note_manual_renewal(self.owner(), answer);
        }

        let claim = Claim { holding: self.held.state.claim.holding.shared(), ..(*self.held.state.claim).clone() };
        self.start_anew(Arc::new(claim))?;
        if let Some(role) = &mut self.role {
            role.downgrade();
        }
        Ok(self.retyped())
    }

    /// Continues the lease under `claim`, and ends its present watchers.
    fn start_anew(&mut self, claim: Arc<Claim>) -> Result<(), Error> {
        self.check()?;
        self.held.client.allow_takeover(&claim);
        let state = self.held.client.watchdog.replace_claim(claim);
        let state = state.ok_or_else(|| self.held.loss_error(self.held.state.loss().unwrap_or(LossReason::Closed)))?;
        mem::replace(&mut self.held.state, state).report_loss(LossReason::Closed);
        Ok(())
    }
}

impl Lease<Correctness, Shared> {
    /// Returns the fence of the last writer before this reader, or `None` if there has been no writer.
    ///
    /// A resource can use it to reject this reader once it has seen a newer writer. It must never advance its own fence
    /// to a reader's, because the fences of two readers are not ordered. On etcd and ZooKeeper, and after pruning, the
    /// number can also lie between the last writer's fence and the next one's.
    pub fn fence(&self) -> Option<Fence> {
        self.held.fence
    }
}

impl Lease<Correctness, Counted> {
    /// Returns the fence for this lease's [`slots`](Lease::slots), which is higher than that of every earlier holder of
    /// those slots.
    ///
    /// Holders of different slots work at the same time, so the resource has to keep a separate fence for each slot.
    pub fn fence(&self) -> Fence {
        self.held.fence.expect("a store that issues fences granted without one")
    }
}

impl<P: Purpose, H: Hold> Lease<P, H> {
    pub(crate) fn new(client: Arc<Client>, state: Arc<LeaseState>, grant: Grant) -> Self {
        let held = LeaseWatcher { client, state, fence: grant.fence, slots: grant.slots };
        Self { held, release_state: ReleaseState::NotStarted, role: None, kind: PhantomData }
    }

    /// Returns the fence if the store issued one, for code that is generic over the purpose or the kind of lock.
    ///
    /// Elsewhere, prefer `fence`, whose type tells you what the number means.
    pub fn issued_fence(&self) -> Option<Fence> {
        self.held.fence
    }

    /// Returns the numbers of the semaphore permits that this lease holds, counted from 0.
    ///
    /// No other holder has the same number at the same time, so you can use it to pick a port or a device. The slice is
    /// empty for a plain lock.
    pub fn slots(&self) -> &[u32] {
        &self.held.slots
    }

    pub(crate) fn state(&self) -> Arc<LeaseState> {
        self.held.state.clone()
    }

    pub(crate) fn clock(&self) -> &dyn clock::Clock {
        &*self.held.client.clock
    }

    /// Keeps `role` alive as long as this lease.
    pub(crate) fn in_role(mut self, role: Role) -> Self {
        self.role = Some(Box::new(role));
        self
    }

    /// Returns the name of the lock.
    pub fn name(&self) -> &LockName {
        self.held.state.claim.name()
    }

    /// Returns the sorted names of all locks that this lease covers. There is more than one only if the store granted
    /// [several locks](crate::Locks::several) in one step.
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        self.held.state.claim.holding.wants().iter().map(|want| &want.name)
    }

    /// Returns the owner token, which identifies this lease to the store.
    ///
    /// Treat it as a secret, because anyone who knows it can renew or release the lease. If you hand it to another
    /// process, also call [`detach`](Lease::detach), or the lock can end when this process does.
    pub fn owner(&self) -> &Owner {
        self.held.state.claim.owner()
    }

    /// Returns the TTL that the store granted, which can differ from the one that you asked for. It is `None` on a
    /// store whose leases do not expire.
    pub fn ttl(&self) -> Option<Duration> {
        self.held.state.ttl()
    }

    /// Returns the moment on the client's clock at which the lease ends unless it is renewed. It is `None` if the
    /// store's leases do not expire and you have set no `max_hold`.
    pub fn deadline(&self) -> Option<Moment> {
        self.held.state.deadline()
    }

    /// Returns the moment on the client's clock at which `max_hold` ends the lease, however often it is renewed. It is
    /// `None` if the request had no `max_hold`.
    pub fn hold_until(&self) -> Option<Moment> {
        self.held.state.hold_until()
    }

    /// Returns how much longer the lease lasts unless it is renewed.
    ///
    /// That is zero once the lease is lost or released, and `None` while it has no [`deadline`](Lease::deadline).
    pub fn remaining(&self) -> Option<Duration> {
        if self.release_state == ReleaseState::NotStarted { self.held.remaining() } else { Some(Duration::ZERO) }
    }

    /// Returns a [`LeaseWatcher`], which another task or thread can use to learn that this lease is lost.
    ///
    /// A [`downgrade`](Lease::downgrade) ends existing watchers just as a release does, so get a new one afterwards.
    pub fn watcher(&self) -> LeaseWatcher {
        self.held.clone()
    }

    /// Checks that the lease is still valid, as far as this client knows.
    ///
    /// Call it between the steps of work that [`run`](Lease::run) cannot interrupt, such as a loop that never awaits.
    /// It sends no request but does read the clock, so a process that wakes from a long pause finds out at its first
    /// call.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`], which carries the reason, if the lease is lost. Once a release has begun, the
    /// error is [`ErrorKind::Closed`], whether or not that release succeeded.
    pub fn check(&self) -> Result<(), Error> {
        if self.release_state != ReleaseState::NotStarted {
            let message = "this program has released the lease, or is releasing it";
            return Err(self.held.error(ErrorKind::Closed, Operation::Run, message).not_applied());
        }
        self.held.check()
    }

    /// Waits until the lease is lost, and returns the reason.
    ///
    /// Use it as a branch of `select!` to stop your work in your own way. It completes no later than the lease's
    /// deadline, even if the store is unreachable. Once a release has begun, it returns [`LossReason::Closed`]
    /// immediately.
    ///
    /// # Cancel safety
    /// This call is cancel safe, and you can call it again.
    pub async fn lost(&self) -> LossReason {
        if self.release_state != ReleaseState::NotStarted {
            return LossReason::Closed;
        }
        self.held.lost().await
    }

    /// Formats `reason` for a log message, and adds the error of the last renewal if that renewal failed.
    ///
    /// Use it with the result of [`lost`](Lease::lost), since the renewal's error is often the real cause. The errors
    /// of [`check`](Lease::check) and [`run`](Lease::run) already include this text.
    pub fn explain(&self, reason: impl Display) -> String {
        self.held.state.explain(&reason)
    }

    /// Runs `work`, and drops it at its next `await` if the lease is lost.
    ///
    /// This does not release the lock, so you can run several steps under one lease.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if the lease is lost before `work` finishes, in which case the work may be partly
    /// done. If the lease was already lost when you called this, `work` is never started.
    ///
    /// # Cancel safety
    /// This call is as cancel safe as `work` is. Dropping the future does not release the lease.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.check()?;
        tokio::select! {
            biased;
            reason = self.lost() => Err(self.held.loss_error(reason)),
            done = work => Ok(done),
        }
    }

    /// Renews the lease now, and returns the time that is then [`remaining`](Lease::remaining).
    ///
    /// You only need this with [`manual_renewal`](crate::lock::LockRequest::manual_renewal), because the client renews
    /// all other leases in the background.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if the lease is lost. After any other error, the client cannot tell whether the
    /// store renewed the lease, so it keeps the old deadline and you should try again.
    ///
    /// # Cancel safety
    /// This call is cancel safe. The store may have renewed the lease, but this client keeps the old deadline.
    pub async fn renew(&self) -> Result<Option<Duration>, Error> {
        self.check()?;
        self.held.renew().await
    }

    /// Releases the lock, and waits for the store to confirm it.
    ///
    /// The returned [`Release`] tells you whether you still held the lock. The client stops renewing the lease as soon
    /// as this future is first polled. If the store does not answer, the client retries for up to [`RELEASE_TIMEOUT`],
    /// but not beyond the end of the lease.
    ///
    /// # Errors
    /// Fails if the store did not confirm the release in that time, and the error says when the lock will expire by
    /// itself. You can drop the lease, so that the client keeps trying in the background, or call `release` again.
    /// Within the lease's time, a second call returns [`Release::Released`] even if it was the first one that freed the
    /// lock.
    ///
    /// # Cancel safety
    /// This call is cancel safe. Call it again, or drop the lease to release it in the background.
    pub async fn release(&mut self) -> Result<Release, Error> {
        let was_done = self.release_state == ReleaseState::Done;
        let is_repeat = mem::replace(&mut self.release_state, ReleaseState::Started) == ReleaseState::Started;
        let _pending = self.held.client.cleaner.begin(); // a client that closes waits for this
        self.held.client.watchdog.forget(self.owner());
        // If this call fails or is dropped, `unreleased` has the watchdog release the lock when the client closes.
        let unreleased = Presence::until(|| self.held.client.watchdog.note_unreleased(&self.held.state.claim));
        let was_lost = self.held.state.loss().is_some_and(|reason| reason != LossReason::Closed);
        self.held.state.report_loss(LossReason::Closed); // to its watchers

        let store = &*self.held.client.store;
        let clock = &*self.held.client.clock;
        let began = clock.now();
        let timeout_at = began.after(RELEASE_TIMEOUT);
        let until = self.deadline().map_or(timeout_at, |deadline| deadline.min(timeout_at));
        let answer = tokio::select! {
            biased; // a store that answers at once needs no alarm
            answer = cleaner::release_with_retries(|| store.release(&self.held.state.claim.holding), clock, until) => answer,
            () = clock.sleep_until(timeout_at) => {
                Err(self.held.error(ErrorKind::Unavailable, Operation::Release, "the store did not answer in time"))
            }
        };

        if !is_repeat && answer.as_ref().is_err_and(|error| error.applied() == Applied::No) {
            self.release_state = ReleaseState::Refused;
        }

        let (answer, unclear) = answer.map_err(|error| self.with_expiry(error))?;
        unreleased.stay(); // disarms it, since the store has answered
        let may_have_released_before = unclear || is_repeat || self.held.state.claim.holding.has_unclear_release();
        let was_held = !was_lost && !was_done && began < until;
        let answer = match answer {
            // Releasing the remains of a lost lease, such as the lock in one of two stores, does not undo the loss.
            Release::Released if was_lost => Release::AlreadyExpired,
            // The lease had not ended by itself, so if the lock is gone, a try whose reply was lost has released it.
            _ if may_have_released_before && was_held => Release::Released,
            found => found,
        };
        (self.release_state, self.role) = (ReleaseState::Done, None);
        Ok(answer)
    }

    /// Stops renewing the lease but leaves the lock held, so that whoever has the [owner token](Lease::owner) can renew
    /// or release it.
    ///
    /// Use this to hand a lock to another process. It returns the lease's [`remaining`](Lease::remaining) time.
    ///
    /// On a store where [any client can renew](crate::capabilities::Capabilities::any_client_renews) a lease, it ends after its TTL
    /// unless this or another process renews it through the [store](crate::Locks::store). On the other stores, it
    /// cannot outlive this client.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Lost`] if the lease is lost, or with [`ErrorKind::Misconfigured`] if another client
    /// could take the lock over when this process exits. To prevent that, call
    /// [`without_takeover`](crate::Locks::without_takeover) before you take the lock. After any error, the client
    /// releases the lock in the background.
    ///
    /// # Cancel safety
    /// If you drop the future, the client releases the lock in the background.
    pub async fn detach(mut self) -> Result<Option<Duration>, Error> {
        self.check()?;
        if self.held.state.claim.claimant.process().is_some() {
            let message = "the lock would end with this process, so it cannot be left to others";
            let error = self.held.error(ErrorKind::Misconfigured, Operation::Renew, message).not_applied();
            return Err(error.advise("call `Locks::without_takeover` before you take the lock"));
        }
        if let Some(answer) = self.held.client.store.detach(&self.held.state.claim).await? {
            self.held.client.watchdog.note_manual_renewal(self.owner(), answer);
        }

        self.check()?;
        let remaining = self.remaining();
        // A lease that is lost at this moment is released, so nobody else may trust it.
        if !self.held.client.watchdog.forget(self.owner()) {
            return Err(self.held.loss_error(self.held.state.loss().unwrap_or(LossReason::Expired)));
        }
        self.release_state = ReleaseState::Done;
        self.held.state.report_loss(LossReason::Closed); // to its watchers
        Ok(remaining)
    }

    /// Erases the mode from the lease's type, so that you can keep locks, readers and permits in one collection.
    pub fn in_any_mode(self) -> Lease<P, AnyMode> {
        self.retyped()
    }

    /// The same grant as a guard of another type.
    fn retyped<T: Hold>(mut self) -> Lease<P, T> {
        let release_state = mem::replace(&mut self.release_state, ReleaseState::Done); // the new guard releases the lock
        Lease { held: self.held.clone(), release_state, role: self.role.take(), kind: PhantomData }
    }

    /// Adds the time until the lock expires to the error's advice.
    fn with_expiry(&self, error: Error) -> Error {
        let Some(deadline) = self.held.state.expiry() else { return error };
        let left = deadline.since(self.held.client.clock.now()).as_secs() + 1;
        let free = format!("the lock expires by itself in about {left} s");
        let advice = error.advice().map_or_else(|| free.clone(), |advice| format!("{advice}; {free}"));
        error.advise(advice)
    }

    /// Returns a condition that makes your own transaction in the same store succeed only while you hold the lock.
    ///
    /// Data in that store then needs no fence. `G` is `stores::etcd::EtcdGuard` for etcd, and
    /// `stores::zookeeper::ZooKeeperGuard` for ZooKeeper. You get `None` if the store has no condition of that type, if
    /// the lease has ended, or once a release has begun.
    ///
    /// The condition is also true for a reader, so a late write can still succeed after a downgrade. Wait for the reply
    /// to every transaction before you downgrade, and if an outcome is unknown, release the lock instead.
    pub fn guard<G: Any>(&self) -> Option<G> {
        self.check().ok()?;
        let guard = self.held.client.store.guard(&self.held.state.claim.holding)?;
        guard.downcast().ok().map(|guard| *guard)
    }

    /// Returns a file descriptor that keeps the lock held for as long as any process has it open.
    ///
    /// Pass it to a child process that must keep the lock. A [`downgrade`](Lease::downgrade) makes earlier descriptors
    /// useless, so ask for a new one afterwards. You get `None` on stores whose locks are not files.
    pub fn descriptor(&self) -> Option<std::io::Result<Descriptor>> {
        self.held.client.store.descriptor(&self.held.state.claim.holding)
    }
}

impl<P, H> Drop for Lease<P, H> {
    fn drop(&mut self) {
        // A lost lease needs no release from here: the watchdog sends one, at the latest when it forgets it (L3).
        let lost = self.release_state == ReleaseState::NotStarted && self.held.state.loss().is_some();
        if self.release_state != ReleaseState::Done && !lost {
            let _pending = self.held.client.cleaner.begin(); // or a client that closes could miss the release
            self.held.client.watchdog.forget(self.held.state.claim.owner());
            self.held.state.report_drop();
            self.held.client.cleaner.release(self.held.state.claim.clone(), LastRequest::Answered);
        } else if lost {
            self.held.client.watchdog.forget(self.held.state.claim.owner());
        }
    }
}
