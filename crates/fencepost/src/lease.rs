//! The guard of a lock that is held.

mod hold;
mod records;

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
pub use self::hold::{AnyMode, Counted, Exclusive, Hold, Shared};
use crate::client::{
    Client,
    cleaner::{self, LastRequest},
    watchdog::LeaseState,
};

/// A release fails with an unknown outcome if the store does not confirm it within this time (O3).
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A lock that this client holds, or has held.
///
/// A lease can end at any moment: the process was paused, the network failed, or an administrator broke the lock.
/// [`check`](Lease::check) says whether the lease lasts as far as the client knows. [`lost`](Lease::lost) completes
/// when it ends. The [`fence`](Lease::fence) lets a resource reject a holder that comes late.
///
/// When you drop a lease, the client stops renewing it and releases the lock in the background (R2). If the program
/// ends first, the lock stays for its TTL; [`LockRequest::run`](crate::lock::LockRequest::run) prevents that. A lease
/// is `Send`.
#[derive(Debug)]
#[must_use = "a lease that is dropped is released"]
pub struct Lease<P, H = Exclusive> {
    held: LeaseWatcher,
    fence: Option<Fence>,
    slots: Arc<[u32]>,
    release_state: ReleaseState,
    /// Lets an [`RwLock`](crate::lock::RwLock) count its readers. Boxed, since most leases have none.
    role: Option<Box<Role>>,
    kind: PhantomData<fn() -> (P, H)>,
}

/// Reports the loss of a lease to another thread or task. Made by [`Lease::watcher`].
///
/// It does not keep the lock: the lease does.
#[derive(Clone, Debug)]
pub struct LeaseWatcher {
    client: Arc<Client>,
    state: Arc<LeaseState>,
}

/// Whether this client has released the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReleaseState {
    NotStarted,
    /// The client may have sent a release, and has no answer yet.
    Started,
    /// The store has applied no release so far.
    Refused,
    Done,
}

impl Lease<Correctness> {
    /// The fence of this lease. It is higher than the fence of every earlier lease of this lock, and does not change
    /// (F1). Send it with every write. Advance the fence at the resource before you read there.
    pub fn fence(&self) -> Fence {
        // `Locks<Correctness>` exist only on stores that issue a fence with every grant.
        self.fence.expect("a store that issues fences granted without one")
    }
}

impl<P: Purpose> Lease<P> {
    /// Turns the writer into a reader. No other writer can come in between, and the readers that wait next come in. If
    /// the store is unreachable, the client tries again until the lease is lost.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lease was lost first; [`ErrorKind::Unsupported`] if the store has no shared locks.
    /// The client then releases the lock.
    ///
    /// # Cancel safety
    /// If you drop the future, the client releases the lock in the background, as writer or as reader.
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
    /// The fence of the last writer before this reader; `None` if there was none. On etcd and ZooKeeper, and after
    /// pruning, it can also be a number between that writer's fence and the next one's.
    ///
    /// A resource rejects this reader after it has seen the fence of a newer writer. It must not advance its own fence
    /// by a reader's, because the fences of two readers have no order (F3).
    pub fn fence(&self) -> Option<Fence> {
        self.fence
    }
}

impl Lease<Correctness, Counted> {
    /// The fence for the [`slots`](Lease::slots) of this lease. It is higher than the fence of every earlier holder of
    /// these slots. The resource keeps one number for each slot (F3).
    pub fn fence(&self) -> Fence {
        self.fence.expect("a store that issues fences granted without one")
    }
}

impl<P: Purpose, H: Hold> Lease<P, H> {
    pub(crate) fn new(client: Arc<Client>, state: Arc<LeaseState>, grant: Grant) -> Self {
        let held = LeaseWatcher { client, state };
        let Grant { fence, slots, .. } = grant;
        Self { held, fence, slots, release_state: ReleaseState::NotStarted, role: None, kind: PhantomData }
    }

    /// The fence, if the store issued one. Use it in code that takes locks of every purpose and kind; the methods
    /// called `fence` are more precise.
    pub fn issued_fence(&self) -> Option<Fence> {
        self.fence
    }

    /// The numbers of the permits, from 0; empty for a lock. No other holder has the same number at the same time.
    pub fn slots(&self) -> &[u32] {
        &self.slots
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

    /// The name of the lock.
    pub fn name(&self) -> &LockName {
        self.held.state.claim.name()
    }

    /// The names of all locks of this lease, sorted. There are several if the store granted several locks in one step.
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        self.held.state.claim.holding.wants().iter().map(|want| &want.name)
    }

    /// The owner token. Anybody who knows it can renew and release this lease. To leave the lease to another process,
    /// call [`detach`](Lease::detach): otherwise the lock can end with this one.
    pub fn owner(&self) -> &Owner {
        self.held.state.claim.owner()
    }

    /// The TTL that the store has granted. It can differ from the one that you asked for. `None` if the store does not
    /// expire leases.
    pub fn ttl(&self) -> Option<Duration> {
        self.held.state.ttl()
    }

    /// When the lease ends without a renewal, on the client's clock. `None` if the store does not expire leases.
    pub fn deadline(&self) -> Option<Moment> {
        self.held.state.deadline()
    }

    /// When `max_hold` ends the lease, on the client's clock. No renewal moves the deadline beyond it. `None` without
    /// `max_hold`.
    pub fn hold_until(&self) -> Option<Moment> {
        self.held.state.hold_until()
    }

    /// How long the lease lasts without a renewal. Zero if it is lost; `None` if the store does not expire leases.
    pub fn remaining(&self) -> Option<Duration> {
        if self.release_state == ReleaseState::NotStarted { self.held.remaining() } else { Some(Duration::ZERO) }
    }

    /// A handle that learns of the loss while others use the lease. It is a second handle to this lease, which
    /// [`downgrade`](Lease::downgrade) ends as a release does.
    pub fn watcher(&self) -> LeaseWatcher {
        self.held.clone()
    }

    /// Whether the lease lasts, as far as the client knows. It reads the clock, so a process that wakes from a pause
    /// learns of the loss at its first call (L1).
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] with the reason; [`ErrorKind::Closed`] after a release has begun, whatever its outcome.
    pub fn check(&self) -> Result<(), Error> {
        if self.release_state != ReleaseState::NotStarted {
            let message = "this program has released the lease, or is releasing it";
            return Err(self.held.error(ErrorKind::Closed, Operation::Run, message).not_applied());
        }
        self.held.check()
    }

    /// Completes when the lease is lost, and says why. This happens at the lease's deadline at the latest (L1). After a
    /// release has begun, it completes at once with [`LossReason::Closed`].
    ///
    /// # Cancel safety
    /// Safe. You can call it again.
    pub async fn lost(&self) -> LossReason {
        if self.release_state != ReleaseState::NotStarted {
            return LossReason::Closed;
        }
        self.held.lost().await
    }

    /// A message for people: `reason`, such as that of [`lost`](Lease::lost), and the error of the last renewal if that
    /// failed. The errors of [`check`](Lease::check) and [`run`](Lease::run) contain it already.
    pub fn explain(&self, reason: impl Display) -> String {
        self.held.state.explain(&reason)
    }

    /// Runs `work` while the lease lasts. If the lease is lost, `work` is dropped (L2).
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lease was lost first. `work` may then have done a part; if the lease was lost before,
    /// it has not begun.
    ///
    /// # Cancel safety
    /// As safe as `work` is. The client still holds the lease.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.check()?;
        tokio::select! {
            biased;
            reason = self.lost() => Err(self.held.loss_error(reason)),
            done = work => Ok(done),
        }
    }

    /// Renews the lease now, and returns the [`remaining`](Lease::remaining) time. Only a lease with `manual_renewal`
    /// needs this; the client renews the others.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lease is lost. After any other error the outcome is unknown, and the deadline has not
    /// moved (T1): try again.
    ///
    /// # Cancel safety
    /// Safe. The store may have renewed the lease, but the deadline in this client has not moved.
    pub async fn renew(&self) -> Result<Option<Duration>, Error> {
        self.check()?;
        if self.ttl().is_none() {
            return Ok(self.remaining());
        }
        let store = self.held.client.store.clone();
        let claims = [self.held.state.claim.clone()];
        let answer = self.held.client.home.apart(async move { store.renew(&claims).await.pop() }).await.flatten();
        let answer = answer
            .ok_or_else(|| self.held.error(ErrorKind::Unavailable, Operation::Renew, "the store gave no answer"))?;
        self.held.state.note_renewal(&answer);
        self.held.client.watchdog.note_manual_renewal(self.owner(), answer?);
        self.check()?;
        Ok(self.remaining())
    }

    /// Releases the lock. From the first poll on, the client does not renew the lease. If the store does not answer,
    /// the client asks again for [`RELEASE_TIMEOUT`], but not after the lease has ended.
    ///
    /// # Errors
    /// The store did not confirm the release in that time. The error says when the lock comes free without it. You can
    /// call `release` again: within the lease, it returns [`Release::Released`] also if the earlier call has released
    /// the lock. Or drop the lease, and the client goes on in the background.
    ///
    /// # Cancel safety
    /// Safe. Call it again, or drop the lease to release it in the background.
    pub async fn release(&mut self) -> Result<Release, Error> {
        let was_done = self.release_state == ReleaseState::Done;
        let is_repeat = mem::replace(&mut self.release_state, ReleaseState::Started) == ReleaseState::Started;
        let _pending = self.held.client.cleaner.begin(); // a client that closes waits for this
        self.held.client.watchdog.forget(self.owner());
        let unreleased = Presence::until(|| self.held.client.watchdog.note_unreleased(&self.held.state.claim));
        let was_lost = self.held.state.loss().is_some_and(|reason| reason != LossReason::Closed);
        self.held.state.report_loss(LossReason::Closed); // to its watchers

        let store = &*self.held.client.store;
        let clock = &*self.held.client.clock;
        let began = clock.now();
        let most = began.after(RELEASE_TIMEOUT);
        let until = self.deadline().map_or(most, |deadline| deadline.min(most));
        let answer = tokio::select! {
            biased; // a store that answers at once needs no alarm
            answer = cleaner::release_with_retries(|| store.release(&self.held.state.claim.holding), clock, until) => answer,
            () = clock.sleep_until(most) => {
                Err(self.held.error(ErrorKind::Unavailable, Operation::Release, "the store did not answer in time"))
            }
        };

        if !is_repeat && answer.as_ref().is_err_and(|error| error.applied() == Applied::No) {
            self.release_state = ReleaseState::Refused;
        }

        let (answer, unclear) = answer.map_err(|error| self.with_expiry(error))?;
        unreleased.stay();
        let unclear = unclear || is_repeat || self.held.state.claim.holding.has_unclear_release();
        let answer = match answer {
            // Releasing the remains of a lost lease, such as the lock in one of two stores, does not undo the loss.
            Release::Released if was_lost => Release::AlreadyExpired,
            // The lease had not ended by itself, so the try whose reply was lost has released it.
            _ if unclear && !was_lost && !was_done && began < until => Release::Released,
            found => found,
        };
        (self.release_state, self.role) = (ReleaseState::Done, None);
        Ok(answer)
    }

    /// Leaves the lease to everybody who knows its owner token, and returns how long it lasts; `None` on a store that
    /// does not expire leases. From now on, this client neither renews nor releases it.
    ///
    /// If [any client renews](crate::store::Store::any_client_renews) on this store, the lease ends after its TTL
    /// unless somebody renews it through the [store](crate::Locks::store), here or in another process. On the other
    /// stores it ends with this client at the latest.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lease is lost; [`ErrorKind::Misconfigured`] if another client may release the lock
    /// when this process has ended: call [`without_takeover`](crate::Locks::without_takeover) before you take it. After
    /// any error, the client releases the lock in the background.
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

    /// The same lease without its mode in its type, for a list of leases of several kinds.
    pub fn in_any_mode(self) -> Lease<P, AnyMode> {
        self.retyped()
    }

    /// The same grant as a guard of another type.
    fn retyped<T: Hold>(mut self) -> Lease<P, T> {
        let release_state = mem::replace(&mut self.release_state, ReleaseState::Done); // the new guard releases the lock
        Lease {
            held: self.held.clone(),
            fence: self.fence,
            slots: self.slots.clone(),
            release_state,
            role: self.role.take(),
            kind: PhantomData,
        }
    }

    /// Adds the time until the lock expires to the error's advice.
    fn with_expiry(&self, error: Error) -> Error {
        let Some(deadline) = self.held.state.expiry() else { return error };
        let left = deadline.since(self.held.client.clock.now()).as_secs() + 1;
        let free = format!("the lock expires by itself in about {left} s");
        let advice = error.advice().map_or_else(|| free.clone(), |advice| format!("{advice}; {free}"));
        error.advise(advice)
    }

    /// A condition for a transaction of your own in the same store. The transaction takes effect only while this client
    /// holds the lock, so data in that store need no fence. `None` if the store has no such condition or another type
    /// of it, and after the lease has ended or a release has begun.
    ///
    /// The condition also holds for a reader, and so after a downgrade. Wait for the answer to each transaction before
    /// you downgrade. If its outcome is unknown, release the lock instead.
    ///
    /// For etcd the type is `stores::etcd::EtcdGuard`, for ZooKeeper `stores::zookeeper::ZooKeeperGuard`.
    pub fn guard<G: Any>(&self) -> Option<G> {
        self.check().ok()?;
        let guard = self.held.client.store.guard(&self.held.state.claim.holding)?;
        guard.downcast().ok().map(|guard| *guard)
    }

    /// A file descriptor that holds the lock while any process has it open. Hand it to a child process that must keep
    /// the lock. After a [`downgrade`](Lease::downgrade), an earlier descriptor holds nothing: ask for a new one.
    /// `None` on stores whose locks are no files.
    pub fn descriptor(&self) -> Option<std::io::Result<Descriptor>> {
        self.held.client.store.descriptor(&self.held.state.claim.holding)
    }
}

impl LeaseWatcher {
    /// Like [`Lease::check`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] with the reason, which is [`LossReason::Closed`] after a release has begun or the lease was
    /// dropped.
    pub fn check(&self) -> Result<(), Error> {
        if self.state.deadline().is_some_and(|deadline| self.client.clock.now() >= deadline) {
            self.client.watchdog.check_deadline(self.state.claim.owner());
        }
        match self.state.loss() {
            Some(reason) => Err(self.loss_error(reason).not_applied()),
            None => Ok(()),
        }
    }

    /// Like [`Lease::remaining`].
    pub fn remaining(&self) -> Option<Duration> {
        if self.check().is_err() {
            return Some(Duration::ZERO);
        }
        self.state.deadline().map(|deadline| deadline.since(self.client.clock.now()))
    }

    /// Like [`Lease::lost`].
    ///
    /// # Cancel safety
    /// Safe. You can call it again.
    pub async fn lost(&self) -> LossReason {
        // It does not rely on the watchdog's task, which ends with the runtime in which the locks were opened.
        while let Some(deadline) = self.state.deadline() {
            tokio::select! {
                biased;
                reason = self.state.lost() => return reason,
                () = self.client.clock.sleep_until(deadline) => {
                    self.client.watchdog.check_deadline(self.state.claim.owner());
                }
            }
        }
        self.state.lost().await
    }

    pub(crate) fn loss_error(&self, reason: LossReason) -> Error {
        self.error(
            ErrorKind::Lost(reason),
            Operation::Run,
            format!("the lease is lost: {}", self.state.explain(&reason)),
        )
        .advise("stop the work that the lock protects, because another client may hold it now")
    }

    fn error(&self, kind: ErrorKind, operation: Operation, message: impl Into<String>) -> Error {
        let store = self.client.store.capabilities().store;
        Error::new(kind, operation, message).on_lock(self.state.claim.name()).in_store(store)
    }
}

impl<P, H> Drop for Lease<P, H> {
    fn drop(&mut self) {
        // The watchdog releases a lost lease (L3), at the latest when it forgets it.
        let lost = self.release_state == ReleaseState::NotStarted && self.held.state.loss().is_some();
        if self.release_state != ReleaseState::Done && !lost {
            self.held.client.watchdog.forget(self.held.state.claim.owner());
            self.held.state.report_drop();
            self.held.client.cleaner.release(self.held.state.claim.clone(), LastRequest::Answered);
        } else if lost {
            self.held.client.watchdog.forget(self.held.state.claim.owner());
        }
    }
}
