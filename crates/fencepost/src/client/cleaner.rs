//! Releases locks in the background: those of dropped leases, cancelled claims and lost leases.
//!
//! Each release is a task of its own, which retries until the store answers or the lock has expired. It counts as
//! pending work, for which a closing client waits.

use std::{
    future::Future,
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    claim::{Claim, Release},
    clock::{self, Clock, Moment},
    error::{Applied, Error, ErrorKind, Retry},
    name::LockName,
    per_lock::PerLock,
    store::Store,
    task,
};
use tokio::{
    runtime::Handle,
    sync::{Mutex, Semaphore, watch},
};

use crate::outage::{LastWarning, OUTAGE_TIMEOUT};

/// How long the client lets a request that it has given up arrive, before it undoes that request.
pub(crate) const LATE_REQUEST: Duration = Duration::from_millis(100);

/// The cleaner tries for this long at least. A place in a queue can outlast a short TTL while the client has other
/// waiters.
const MIN_PATIENCE: Duration = Duration::from_secs(30);

/// The first and the longest pause after the store has rejected the client.
const PAUSES_IF_REJECTED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// The most claims whose release the cleaner repeats after a rejection. Each failed acquire could add one.
const MAX_REJECTED: usize = 100;

/// The most releases in flight. With thousands, the client's renewals would time out behind them.
const AT_ONCE: usize = 256;

#[derive(Clone, Debug)]
pub(crate) struct Cleaner(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    first_tries: Semaphore,
    /// Retries have a limit of their own, so that one silent server of a cluster does not stop the releases at the
    /// others.
    retries: Semaphore,
    /// Enforces [`MAX_REJECTED`]. It has its own `Arc`, so that holding a permit does not keep the client alive.
    rejected_releases: Arc<Semaphore>,
    /// [`Cleaner::before_release`] holds a lock's mutex during its work, which delays the release of that lock.
    delays: PerLock<Mutex<()>>,
    /// An outage fails the releases of all waiters together, so they share one warning.
    last_warning: LastWarning,
    /// Has a receiver for each piece of pending work.
    pending: watch::Sender<()>,
}

/// The last request that the client sent for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastRequest {
    /// The store has answered it.
    Answered,
    /// The store may still apply it, even after a first release.
    Unanswered,
}

impl Cleaner {
    pub(crate) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>, runtime: Handle) -> Self {
        Self(Arc::new(Inner {
            store,
            clock,
            runtime,
            first_tries: Semaphore::new(AT_ONCE),
            retries: Semaphore::new(AT_ONCE),
            rejected_releases: Arc::new(Semaphore::new(MAX_REJECTED)),
            delays: PerLock::default(),
            last_warning: LastWarning::default(),
            pending: watch::Sender::new(()),
        }))
    }

    /// Releases `claim` as soon as the store answers. The cleaner tries until the TTL has passed, and for half a minute
    /// at least. After that the lock has expired in the store, as it does if the runtime has ended. Where grants do not
    /// expire, the cleaner tries until the client is closed. After a rejection, it gives up if it already repeats
    /// [`MAX_REJECTED`] releases.
    pub(crate) fn release(&self, claim: Arc<Claim>, last_request: LastRequest) {
        let inner = self.0.clone();
        let pending = self.begin();

        task::spawn_on(&self.0.runtime, async move {
            if let Some(delay) = inner.delays.find(claim.name()) {
                drop(delay.lock().await);
            }

            let until = inner.end_of_tries(&claim);
            let Err(error) = inner.release(&claim, last_request, until).await else { return };
            // `close` has warned once for all unreleased locks.
            if error.kind() != ErrorKind::Closed {
                inner.log_failure(&claim, &error);
            }

            drop(pending);
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Misconfigured) {
                let Ok(_permit) = inner.rejected_releases.clone().try_acquire_owned() else { return };
                let (cleaner, clock) = (Arc::downgrade(&inner), inner.clock.clone());
                drop(inner);
                release_after_rejection(cleaner, &*clock, &claim, until).await;
            }
        });
    }

    /// Runs other background work to its end.
    pub(crate) fn run(&self, work: impl Future<Output = ()> + Send + 'static) {
        let pending = self.begin();
        task::spawn_on(&self.0.runtime, async move {
            work.await;
            drop(pending);
        });
    }

    /// Does `work` before the cleaner releases the lock `name`, and before the client is closed.
    pub(crate) async fn before_release<T>(&self, name: &LockName, work: impl Future<Output = T>) -> T {
        let _pending = self.begin();
        let _delay = self.0.delays.get(name).lock_owned().await;
        work.await
    }

    /// Makes [`idle`](Cleaner::idle) wait until the returned guard is dropped.
    pub(crate) fn begin(&self) -> PendingWork {
        self.0.pending.subscribe()
    }

    /// Completes when no work is pending.
    pub(crate) async fn idle(&self) {
        self.0.pending.closed().await;
    }
}

impl Inner {
    fn log_failure(&self, claim: &Claim, error: &Error) {
        const FAILED: &str =
            "the client could not release a lock, which can stay held until it expires or its session ends";
        let lock = claim.name();
        if self.last_warning.renew(self.clock.now()) {
            tracing::warn!(lock = %lock.masked(), %error, "{FAILED}; for the next {OUTAGE_TIMEOUT:?}, it logs further such locks at the level `info`");
        } else {
            tracing::info!(lock = %lock.masked(), %error, "{FAILED}");
        }
    }

    fn end_of_tries(&self, claim: &Claim) -> Moment {
        let never_expires = self.store.capabilities().grants_end_with_process();
        if never_expires { Moment::END } else { self.clock.now().after(claim.ttl.get().max(MIN_PATIENCE)) }
    }

    /// Releases the claim, and does so a second time after a pause if its last request may still have been on its way.
    async fn release(&self, claim: &Claim, mut last_request: LastRequest, until: Moment) -> Result<(), Error> {
        loop {
            let mut first_try = Some(&self.first_tries);
            let release = || {
                let turn = first_try.take().unwrap_or(&self.retries);
                async move {
                    // Each release gets its first try, however late: only then does the store's client forget the
                    // claim.
                    let _turn = turn.acquire().await;
                    self.store.release(&claim.holding).await
                }
            };

            _ = release_with_retries(release, &*self.clock, until).await?;
            if last_request == LastRequest::Answered {
                return Ok(());
            }
            last_request = LastRequest::Answered;
            clock::sleep(&*self.clock, LATE_REQUEST).await;
        }
    }
}

/// Goes on trying, since a wrong clock or a change of passwords can be over in a moment. A rejection can also last, so
/// this keeps no client alive, and does not delay its closing.
async fn release_after_rejection(cleaner: Weak<Inner>, clock: &dyn Clock, claim: &Claim, until: Moment) {
    let mut backoff = Backoff::new(PAUSES_IF_REJECTED.0, PAUSES_IF_REJECTED.1);
    while clock.now() < until {
        clock::sleep(clock, backoff.pause()).await;
        let Some(cleaner) = cleaner.upgrade() else { return };
        let _turn = cleaner.retries.acquire().await;
        let lock = claim.name();
        match cleaner.store.release(&claim.holding).await {
            Ok(_) => {
                return tracing::info!(lock = %lock.masked(), "the store has accepted the release that it rejected before");
            }
            Err(error) if error.kind() == ErrorKind::Closed => return,
            Err(error) => tracing::debug!(lock = %lock.masked(), %error, "the client could not repeat a release"),
        }
    }
}

/// Calls `release` again until `until`, as long as a retry can help. Also returns whether an earlier try may have taken
/// effect.
pub(crate) async fn release_with_retries<F: Future<Output = Result<Release, Error>>>(
    mut release: impl FnMut() -> F,
    clock: &dyn Clock,
    until: Moment,
) -> Result<(Release, bool), Error> {
    let mut backoff = Backoff::default();
    let mut unclear = false;
    loop {
        let error = match release().await {
            Ok(answer) => return Ok((answer, unclear)),
            Err(error) => error,
        };
        unclear |= error.applied() != Applied::No;
        let pause = backoff.pause();
        if error.retry() == Retry::AfterChange || clock.now().after(pause) >= until {
            return Err(error.after_unclear(unclear));
        }
        clock::sleep(clock, pause).await;
    }
}

/// Pending background work, until it is dropped. So [`idle`](Cleaner::idle) does not wait for tasks that ended with
/// their runtime.
pub(crate) type PendingWork = watch::Receiver<()>;
