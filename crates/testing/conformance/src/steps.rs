//! The steps that rules are made of.

pub(crate) mod bare;

use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use fencepost::{Acquired, Attempt, Efficiency, Error, Lease, Locks, LocksBuilder};
use fencepost_core::{
    capabilities::FenceSource,
    claim::{Grant, LossReason, Mode},
    clock::Clock,
    fence::Fence,
    store::Store,
};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::bare::{
    MissedWakeUps, answered, claim, claim_all, claim_as, clock, eventually, granted, ms, name, now, passed, queue,
    queued, release, renewed, within,
};
use crate::site::{self, DoesNotApply, Site, Verdict};

/// The TTL of a lease whose end is part of the rule.
pub(crate) const SHORT: Duration = Duration::from_millis(1500);
/// The TTL of a lease that must not end by itself.
pub(crate) const LONG: Duration = Duration::from_secs(60);
/// "At once", on a machine that is busy with other tests.
pub(crate) const SOON: Duration = Duration::from_secs(3);

pub(crate) type EfficientLease = Lease<Efficiency>;

/// Simulates a process that is killed: its clients and tasks end with it, and send nothing more.
pub(crate) struct Doomed(Option<Runtime>);

impl Doomed {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Self(Some(runtime.expect("threads are to be had")))
    }

    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let _in_it = self.0.as_ref().map(Runtime::enter);
            work.as_mut().poll(context)
        })
        .await
    }

    pub(crate) fn die(self) {
        drop(self);
    }
}

impl Drop for Doomed {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Sleeps on the clock of the clients, which also counts microseconds.
pub(crate) async fn sleep(span: Duration) {
    clock().sleep_until(now().after(span)).await;
}

/// Drops a future after so many steps: its first poll, its first wake-up, its second poll, and so on. Returns its
/// output if it ends earlier.
pub(crate) async fn drop_after_steps<T>(future: impl Future<Output = T>, mut steps: u32) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| {
        if steps > 0
            && let Poll::Ready(output) = future.as_mut().poll(context)
        {
            return Poll::Ready(Some(output));
        }
        if steps <= 1 {
            return Poll::Ready(None);
        }
        steps -= 2;
        Poll::Pending
    })
    .await
}

/// A new client.
pub(crate) async fn locks(site: &dyn Site) -> Locks<Efficiency> {
    locks_at(site, &site.url()).await
}

/// A new client of a store that has cells.
pub(crate) async fn locks_with_cells(site: &dyn Site) -> Verdict<Locks<Efficiency>> {
    let locks = locks(site).await;
    locks.store().cells().ok_or(DoesNotApply("the store has no cells"))?;
    Ok(locks)
}

pub(crate) async fn locks_at(site: &dyn Site, url: &str) -> Locks<Efficiency> {
    client(site, url).open().await.expect("the store must open").for_efficiency()
}

/// A new client, not opened yet.
pub(crate) fn client<'a>(site: &dyn Site, url: &'a str) -> LocksBuilder<'a> {
    Locks::builder(url).scheme(site.opens_by()).namespace(site.namespace()).clock(clock())
}

/// A new client whose leases count on `clock`.
pub(crate) async fn locks_on(site: &dyn Site, clock: impl Clock) -> Locks<Efficiency> {
    let opened = client(site, &site.url()).clock(Arc::new(clock)).open().await;
    opened.expect("the store must open").for_efficiency()
}

/// A new client's bare store.
pub(crate) async fn store(site: &dyn Site) -> Arc<dyn Store> {
    store_at(&site.url(), site).await
}

pub(crate) async fn store_at(url: &str, site: &dyn Site) -> Arc<dyn Store> {
    site::open(site.opens_by(), url, site.namespace()).await
}

/// Acquires a lock that must be free.
pub(crate) async fn take(locks: &Locks<Efficiency>, lock: &str, ttl: Duration) -> EfficientLease {
    acquired(locks.lock(lock).ttl(ttl).wait(Duration::ZERO).attempt().await)
}

pub(crate) fn acquired<L>(outcome: Result<Attempt<L>, Error>) -> L {
    match outcome {
        Ok(Acquired(lease)) => lease,
        Ok(Attempt::Busy(busy)) => panic!("the lock must be granted: {busy:?}"),
        Err(error) => panic!("the lock must be granted: {error}"),
    }
}

pub(crate) async fn is_busy(locks: &Locks<Efficiency>, lock: &str) -> bool {
    let attempt = locks.lock(lock).ttl(LONG).wait(Duration::ZERO).attempt().await;
    match attempt.expect("the claim must be answered") {
        Acquired(mut lease) => {
            _ = lease.release().await.expect("the release must be answered");
            false
        }
        Attempt::Busy(_) => true,
    }
}

/// Starts to wait for a lock and returns once the claim is in the queue.
pub(crate) async fn start_waiting(
    locks: &Locks<Efficiency>,
    lock: &str,
    ttl: Duration,
) -> tokio::task::JoinHandle<Result<Attempt<EfficientLease>, Error>> {
    let before = waiters(locks.store(), lock).await;
    let request = locks.lock(lock).ttl(ttl);
    let task = tokio::spawn(request.attempt());
    eventually(SOON, "the claim is in the queue", async || waiters(locks.store(), lock).await > before).await;
    task
}

pub(crate) async fn waiters(store: &Arc<dyn Store>, lock: &str) -> usize {
    let states = store.inspect(Some(&name(lock))).await.expect("the listing must be answered");
    states.iter().map(|state| state.waiters.len()).sum()
}

pub(crate) async fn reason_of_loss(lease: &EfficientLease, limit: Duration) -> LossReason {
    within(limit, "the holder is told of its loss", lease.lost()).await
}

/// Waits until no lock is held or waited for.
pub(crate) async fn nothing_held(site: &dyn Site, limit: Duration) {
    let store = store(site).await;
    eventually(limit, "nothing is held", async || store.inspect(None).await.expect("a listing").is_empty()).await;
}

/// Waits until nothing is held or queued, by what an administrator sees.
pub(crate) async fn nothing_left(site: &dyn Site, limit: Duration) {
    let until = now().after(limit);
    loop {
        let left = site.leftovers().await;
        if left.is_empty() {
            return;
        }
        assert!(now() < until, "after {limit:?} there is still {left:?}");
        tokio::time::sleep(ms(50)).await;
    }
}

pub(crate) fn expires(site: &dyn Site) -> Verdict {
    site.capabilities().expires.then_some(()).ok_or(DoesNotApply("grants do not expire on this store"))
}

/// Whether the store has locks that are held this way.
pub(crate) fn has(site: &dyn Site, mode: Mode) -> bool {
    match mode {
        Mode::Exclusive => true,
        Mode::Shared => site.capabilities().shared,
        Mode::Permits { .. } => site.capabilities().permits,
    }
}

pub(crate) fn issues_fences(site: &dyn Site) -> Verdict {
    let issues = matches!(site.capabilities().fence, FenceSource::Issued(_));
    issues.then_some(()).ok_or(DoesNotApply("the store issues no fence"))
}

pub(crate) fn fence_of(grant: &Grant) -> Fence {
    grant.fence.expect("a store that issues fences grants with one")
}

/// Whether each hand-over waits for a poll.
pub(crate) fn polls(site: &dyn Site) -> bool {
    site.capabilities().wakes_by == "polling"
}

/// How long it may take until the lock of a [`SHORT`] lease that nobody renews is free.
pub(crate) fn soon_after_expiry(site: &dyn Site) -> Duration {
    SHORT + site.expiry_lag() + SOON
}

/// Waits for a crowd, however slow the machine is. Panics if `progress` stays the same for `span`.
pub(crate) async fn while_it_moves<T>(
    span: Duration,
    what: &str,
    progress: impl Fn() -> u64,
    crowd: impl Future<Output = T>,
) -> T {
    let mut crowd = std::pin::pin!(crowd);
    loop {
        let before = progress();
        match tokio::time::timeout(span, &mut crowd).await {
            Ok(outcome) => return outcome,
            Err(_) => assert_ne!(progress(), before, "no progress within {span:?}: {what}"),
        }
    }
}
