//! Steps on a bare store. The tests in each store's own crate include this file, too.
#![allow(dead_code)] // each of them needs some of the steps

use std::{
    cell::RefCell,
    future::Future,
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Grant, Holding, LossReason, Mode, Patience, Release, Renewal, Want},
    clock::{BootClock, Clock, Moment},
    diagnosis::{Finding, Severity},
    error::Error,
    fence::Fence,
    limits::Ttl,
    name::{LockName, Namespace},
    owner::Owner,
    scheme::{Opening, Scheme},
    store::{LossReporter, LossWitness, Store},
    url::StoreUrl,
    wake_ups::MESSAGE_DELAY,
};
use tokio::{sync::mpsc, task::JoinHandle};

thread_local! {
    /// A test in virtual time replaces it. Such a test has only this thread.
    pub(crate) static CLOCK: RefCell<Arc<dyn Clock>> = RefCell::new(BootClock::shared());
}

pub(crate) fn clock() -> Arc<dyn Clock> {
    CLOCK.with_borrow(Arc::clone)
}

/// Opens a store without a client, in the default namespace.
pub(crate) async fn open_store(scheme: Scheme, url: &str, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    (scheme.open)(Opening { url: StoreUrl::parse(url)?, namespace: Namespace::default(), clock }).await
}

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a valid name")
}

pub(crate) fn now() -> Moment {
    clock().now()
}

pub(crate) fn claim(lock: &str, ttl: Duration) -> Arc<Claim> {
    claim_as(lock, ttl, Mode::Exclusive)
}

pub(crate) fn claim_as(lock: &str, ttl: Duration, mode: Mode) -> Arc<Claim> {
    claim_all(&[lock], ttl, mode)
}

/// Of several locks at once.
pub(crate) fn claim_all(locks: &[&str], ttl: Duration, mode: Mode) -> Arc<Claim> {
    let wants = locks.iter().map(|lock| Want { name: name(lock), mode }).collect();
    let holding = Holding::several(wants, Owner::random().expect("randomness")).expect("different locks");
    Arc::new(Claim { holding, ttl: Ttl::new(ttl).expect("a valid TTL"), claimant: Arc::new(Claimant::here()) })
}

/// Claims a lock that must be free.
pub(crate) async fn granted(store: &Arc<impl Store + ?Sized>, claim: &Claim) -> Grant {
    match store.claim(claim, Patience::Once).await.expect("the claim must be answered") {
        Claimed::Granted(grant) => grant,
        other => panic!("{:?} must be free: {other:?}", claim.name()),
    }
}

/// Joins the queue of a lock that must be held.
pub(crate) async fn queued(store: &Arc<impl Store + ?Sized>, claim: &Claim) {
    match store.claim(claim, Patience::Queue).await.expect("the claim must be answered") {
        Claimed::Queued(_) => {}
        other => panic!("{:?} must be held: {other:?}", claim.name()),
    }
}

/// Takes a lock that must be free.
pub(crate) async fn take(store: &Arc<impl Store + ?Sized>, lock: &str, ttl: Duration) -> Arc<Claim> {
    let claim = claim(lock, ttl);
    granted(store, &claim).await;
    claim
}

/// Queues, and waits in a task that ends with the grant.
pub(crate) async fn queue(store: &Arc<impl Store + ?Sized>, claim: &Arc<Claim>) -> JoinHandle<Result<Grant, Error>> {
    queued(store, claim).await;
    let store = store.clone();
    let claim = claim.clone();
    tokio::spawn(async move { store.turn(&claim).await })
}

pub(crate) async fn renewed(store: &Arc<impl Store + ?Sized>, claim: &Arc<Claim>) -> Result<Renewal, Error> {
    let mut answers = store.renew(std::slice::from_ref(claim)).await;
    assert_eq!(answers.len(), 1, "one answer for each claim");
    answers.remove(0)
}

pub(crate) fn is_renewed(answer: &Result<Renewal, Error>) -> bool {
    matches!(answer, Ok(Renewal::Renewed { .. }))
}

/// Renews until the store has recovered from a fault.
pub(crate) async fn renewed_again(store: &Arc<impl Store + ?Sized>, claim: &Arc<Claim>, limit: Duration) {
    let what = "the lease is renewed again";
    within(limit, what, eventually(limit, what, async || is_renewed(&renewed(store, claim).await))).await;
}

/// Claims until the store has recovered from a fault.
pub(crate) async fn granted_again(store: &Arc<impl Store + ?Sized>, claim: &Claim, limit: Duration) {
    let is_granted = async || matches!(store.claim(claim, Patience::Once).await, Ok(Claimed::Granted(_)));
    let what = "the store grants again";
    within(limit, what, eventually(limit, what, is_granted)).await;
}

/// Takes a lock that must be free, and releases it. Returns the fence.
pub(crate) async fn passed(store: &Arc<impl Store + ?Sized>, claim: &Claim) -> Option<Fence> {
    let fence = granted(store, claim).await.fence;
    assert_eq!(release(store, claim).await, Release::Released);
    fence
}

pub(crate) async fn release(store: &Arc<impl Store + ?Sized>, claim: &Claim) -> Release {
    store.release(&claim.holding).await.expect("the release must be answered")
}

pub(crate) fn losses(store: &Arc<impl Store + ?Sized>) -> mpsc::UnboundedReceiver<(Owner, LossReason)> {
    let (reporter, losses) = LossReporter::channel();
    store.report_losses(reporter);
    losses
}

/// Counts the wake-ups that stores miss.
#[derive(Clone, Debug, Default)]
pub(crate) struct MissedWakeUps(Arc<AtomicU32>);

impl MissedWakeUps {
    pub(crate) fn watch(&self, store: &Arc<impl Store + ?Sized>) {
        store.report_losses(LossReporter::channel().0.seen_by(Arc::new(self.clone())));
    }

    /// Their number, once the stores have stopped waiting for late messages.
    pub(crate) async fn count(&self) -> u32 {
        tokio::time::sleep(MESSAGE_DELAY + ms(100)).await;
        self.0.load(Relaxed)
    }
}

impl LossWitness for MissedWakeUps {
    fn lost(&self, _: Owner, _: LossReason) {}

    fn missed_wake_up(&self) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// The diagnosis has this check, with this severity and these words.
#[track_caller]
pub(crate) fn says(findings: &[Finding], check: &str, severity: Severity, words: &str) {
    let finding = findings.iter().find(|finding| finding.check == check).expect("a finding of the check");
    assert!(finding.severity == severity && finding.to_string().contains(words), "{finding:?}");
}

pub(crate) async fn within<T>(limit: Duration, what: &str, future: impl Future<Output = T>) -> T {
    #[expect(clippy::disallowed_methods, reason = "the limit counts by Tokio's clock, which a test may have paused")]
    let began = tokio::time::Instant::now();
    let outcome = tokio::time::timeout(limit, future).await.unwrap_or_else(|_| panic!("within {limit:?}: {what}"));
    log_if_near_limit(began.elapsed(), limit, what);
    outcome
}

/// Names a wait that may fail on a busier machine. `eprintln!` would not reach the log of a test that passes.
fn log_if_near_limit(waited: Duration, limit: Duration, what: &str) {
    if waited > limit / 2 {
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let line = format!("near its limit: {waited:.1?} of {limit:?}, {test}: {what}\n");
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}

/// Asks until the store has recovered from a fault.
pub(crate) async fn answered<T>(limit: Duration, what: &str, mut ask: impl AsyncFnMut() -> Result<T, Error>) -> T {
    let asking = async {
        loop {
            match ask().await {
                Ok(answer) => break answer,
                Err(_) => tokio::time::sleep(ms(10)).await,
            }
        }
    };
    within(limit, what, asking).await
}

/// Waits until the client has a new connection to a server that was restarted.
pub(crate) async fn answers_again(store: &Arc<impl Store + ?Sized>) {
    eventually(Duration::from_secs(30), "the store answers again", async || store.inspect(None).await.is_ok()).await;
}

/// Waits for a condition that nothing announces. The pauses grow, since a look can cost a server a process.
pub(crate) async fn eventually(limit: Duration, what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let began = now();
    while !condition().await {
        let waited = now().since(began);
        assert!(waited < limit, "within {limit:?}: {what}");
        tokio::time::sleep((waited / 8).clamp(ms(10), ms(50))).await;
    }
    log_if_near_limit(now().since(began), limit, what);
}
