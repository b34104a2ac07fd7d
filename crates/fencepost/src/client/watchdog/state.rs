//! The state that a lease shares with its watchdog.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt::Display,
    hash::{Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, LossReason, Renewal},
    clock::Moment,
    error::Error,
    machine::LeaseMachine,
    mutex::Mutex,
    owner::Owner,
    presence::Presence,
};
use tokio::{sync::Notify, task};

#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) claim: Arc<Claim>,
    /// Changes only while the schedule is locked and the lease is taken out of it, since it decides the place there.
    pub(super) machine: Mutex<LeaseMachine>,
    health: Mutex<Health>,
    /// Who has acquired the lease, or checked it last.
    worker: Mutex<Worker>,
    /// How many futures of the program await its loss, as every `run` does.
    watched_by: AtomicU32,
    /// Whether a scheduled run has started under the lease.
    has_run: AtomicBool,
}

#[derive(Debug, Default)]
struct Health {
    loss: Option<LossReason>,
    /// Set if the lease has ended because its guard was dropped.
    dropped: Option<Dropped>,
    /// Wakes the tasks that await the loss. The first of them allocates it, which keeps other leases small.
    notifier: Option<Arc<Notify>>,
    /// Why the last renewal failed, unless one has succeeded since.
    renewal_failure: Option<Error>,
}

/// A line of execution that can work under a lease, or close the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Worker {
    Task(task::Id),
    Thread(ThreadId),
    /// A thread or task of another language, whose calls run on any thread here.
    Foreign(usize),
}

impl Worker {
    pub(crate) fn current() -> Self {
        task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

/// How a guard was dropped.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dropped {
    Normally,
    InPanic,
}

impl LeaseState {
    pub(super) fn of(claim: Arc<Claim>, machine: LeaseMachine) -> Arc<Self> {
        let worker = Mutex::new(Worker::current());
        let machine = Mutex::new(machine);
        Arc::new(Self { claim, machine, health: Mutex::default(), worker, watched_by: 0.into(), has_run: false.into() })
    }

    pub(crate) fn assign(&self, worker: Worker) {
        *self.worker.lock() = worker;
    }

    /// Follows a lease that the program has passed to the current task or thread.
    pub(crate) fn note_use(&self) {
        let mut worker = self.worker.lock();
        if !matches!(*worker, Worker::Foreign(_)) {
            *worker = Worker::current();
        }
    }

    /// Counts as work under the lease, until the returned guard is dropped.
    pub(crate) fn note_watching(&self) -> Presence<impl FnOnce()> {
        self.watched_by.fetch_add(1, Relaxed);
        Presence::until(|| _ = self.watched_by.fetch_sub(1, Relaxed))
    }

    pub(crate) fn note_scheduled_run(&self) {
        self.has_run.store(true, Relaxed);
    }

    /// Whether the holder goes on until it is told to stop, as a leader does. A job also stands by for its lock, but its
    /// run ends by itself.
    pub(super) fn is_open_ended(&self) -> bool {
        self.claim.holding.is_standby() && !self.has_run.load(Relaxed)
    }

    /// Whether only `caller` works under the lease. A future that awaits the loss belongs to other work, even within the
    /// same task. Another language uses such futures for its own purposes, so there the worker alone decides.
    pub(super) fn belongs_to(&self, caller: Worker) -> bool {
        *self.worker.lock() == caller && (matches!(caller, Worker::Foreign(_)) || self.watched_by.load(Relaxed) == 0)
    }

    /// When the lease ends unless it is renewed.
    pub(crate) fn deadline(&self) -> Option<Moment> {
        self.machine.lock().deadline()
    }

    pub(crate) fn hold_until(&self) -> Option<Moment> {
        self.machine.lock().hold_until()
    }

    /// When the store ends the lease, whatever the maximum hold time.
    pub(crate) fn expiry(&self) -> Option<Moment> {
        self.machine.lock().expiry()
    }

    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.machine.lock().ttl()
    }

    /// When the watchdog must look at it next.
    pub(super) fn due(&self) -> Option<Moment> {
        self.machine.lock().wake_at()
    }

    pub(crate) fn loss(&self) -> Option<LossReason> {
        self.health.lock().loss
    }

    pub(crate) fn dropped(&self) -> Option<Dropped> {
        self.health.lock().dropped
    }

    /// Completes when the lease is lost. Cancel safe.
    pub(crate) async fn lost(&self) -> LossReason {
        let notifier = self.health.lock().notifier.get_or_insert_default().clone();
        loop {
            let reported = notifier.notified(); // before the check, so that no report falls in between
            match self.loss() {
                Some(reason) => return reason,
                None => reported.await,
            }
        }
    }

    pub(crate) fn note_renewal(&self, answer: &Result<Renewal, Error>) {
        self.health.lock().renewal_failure = match answer {
            Ok(Renewal::Renewed { .. }) => None,
            Ok(Renewal::Lost(_)) => return,
            Err(error) => Some(error.copied()),
        };
    }

    /// `reason`, and why the last renewal failed if that can be its cause.
    pub(crate) fn explain(&self, reason: &dyn Display) -> String {
        let is_ended_by_holder = matches!(self.loss(), Some(LossReason::Closed | LossReason::HeldTooLong));
        match &self.health.lock().renewal_failure {
            Some(failure) if !is_ended_by_holder => format!("{reason} (the last renewal failed: {failure})"),
            _ => reason.to_string(),
        }
    }

    /// Ends the lease because its guard is being dropped.
    pub(crate) fn report_drop(&self) {
        let mut health = self.health.lock();
        if health.loss.is_none() {
            health.dropped = Some(if thread::panicking() { Dropped::InPanic } else { Dropped::Normally });
        }
        drop(health);
        self.report_loss(LossReason::Closed);
    }

    pub(crate) fn report_loss(&self, reason: LossReason) {
        let mut health = self.health.lock();
        health.loss.get_or_insert(reason); // only the first reason counts
        let notifier = health.notifier.take();
        drop(health); // a waker may check the lease
        if let Some(notifier) = notifier {
            notifier.notify_waiters();
        }
    }
}

/// A lease as the key of a set. It compares as its owner token, so the set needs no copy of that.
#[derive(Clone, Debug)]
pub(super) struct ByOwner(pub(super) Arc<LeaseState>);

impl ByOwner {
    pub(super) fn owner(&self) -> &Owner {
        self.0.claim.owner()
    }
}

impl Borrow<Owner> for ByOwner {
    fn borrow(&self) -> &Owner {
        self.owner()
    }
}

impl Hash for ByOwner {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.owner().hash(hasher);
    }
}

impl Ord for ByOwner {
    fn cmp(&self, other: &Self) -> Ordering {
        self.owner().cmp(other.owner())
    }
}

impl PartialOrd for ByOwner {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByOwner {
    fn eq(&self, other: &Self) -> bool {
        self.owner() == other.owner()
    }
}

impl Eq for ByOwner {}
