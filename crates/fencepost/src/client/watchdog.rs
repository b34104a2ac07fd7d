//! One watchdog for each client (R1): it renews leases in batches and reports each loss to its holder (L1).
//!
//! The lease machine, `fencepost_core::machine`, decides when a lease is renewed and when it is lost. The watchdog
//! reads the clock, sends the renewals and passes their answers to the machine.
//!
//! # Design
//!
//! **The schedule is behind a mutex.** The watchdog's task wakes only when an alarm must come earlier than the one it
//! sleeps for. An uncontended acquire and release hardly ever needs that. Rejected: messages to the task, as elsewhere
//! in Fencepost. They cost two task switches for each uncontended acquire.

mod closing;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet, VecDeque},
    hash::BuildHasherDefault,
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use fencepost_core::{
    backoff::jitter,
    claim::{Claim, LossReason, Renewal},
    clock::{self, Clock, Moment},
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
    machine::{Action, Event, LeaseMachine},
    mutex::Mutex,
    owner::{Owner, OwnerHasher, OwnerMap},
    store::{LossReporter, Store},
    task,
};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc, oneshot},
    task::JoinHandle,
};

use self::state::ByOwner;
pub(crate) use self::state::{Dropped, LeaseState, Worker};
use super::cleaner::{Cleaner, LastRequest};

/// Leases renewed by one call of the store.
const BATCH: usize = 250;
/// Losses that the watchdog remembers for grants which it does not know yet.
const EARLY_LOSSES: usize = 256;

#[derive(Debug)]
pub(crate) struct Watchdog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    cleaner: Cleaner,
    reporter: LossReporter,
    schedule: Mutex<Schedule>,
    changed: Notify,
    /// The task that renews the leases. It ends only when the client closes, or with its runtime.
    task: OnceLock<JoinHandle<()>>,
    ended_warning: Once,
}

#[derive(Debug, Default)]
struct Schedule {
    leases: HashSet<ByOwner, BuildHasherDefault<OwnerHasher>>,
    due: BTreeSet<(Moment, ByOwner)>,
    /// When the task wakes next.
    alarm: Option<Moment>,
    early_losses: VecDeque<(Owner, LossReason)>,
    /// The grants of leases whose release has failed or was cancelled. They are released when the client closes.
    unreleased: OwnerMap<Arc<Claim>>,
    /// Lost leases whose lock stays held while their work stops. Dropping the sender releases it.
    stopping: OwnerMap<(Arc<LeaseState>, oneshot::Sender<()>)>,
    closed: bool,
}

impl Watchdog {
    pub(crate) fn start(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        cleaner: Cleaner,
        losses: mpsc::UnboundedReceiver<(Owner, LossReason)>,
        reporter: LossReporter,
        runtime: &Handle,
    ) -> Self {
        reporter.set_has_leases(false);
        let shared = Arc::new(Inner {
            store,
            clock,
            cleaner,
            reporter: reporter.clone(),
            schedule: Mutex::default(),
            changed: Notify::new(),
            task: OnceLock::new(),
            ended_warning: Once::new(),
        });
        shared.task.get_or_init(|| task::spawn_on(runtime, shared.clone().watch(losses, reporter)));
        Self(shared)
    }

    /// Warns, once for each client, if the client is still in use although its runtime has ended. Short work then
    /// succeeds, so nothing else would explain why longer work loses its lease.
    pub(crate) fn check_runtime(&self) {
        if self.0.task.get().is_some_and(JoinHandle::is_finished) && !self.0.schedule.lock().closed {
            self.0.ended_warning.call_once(|| {
                tracing::warn!(
                    "the Tokio runtime that opened this client has ended, so its leases are no longer renewed, dropped \
                     leases are not released, and waiters can miss a free lock; open `Locks` on a runtime that lasts \
                     as long as you use it, such as once in each `#[tokio::test]`"
                );
            });
        }
    }

    /// Renews this lease from now on.
    pub(crate) fn add(&self, machine: LeaseMachine, claim: Arc<Claim>) -> Arc<LeaseState> {
        let state = LeaseState::of(claim, machine);
        let owner = *state.claim.owner();
        let mut schedule = self.0.schedule.lock();
        schedule.insert(&state, &self.0.changed);
        self.0.reporter.set_has_leases(true);
        let early = schedule.early_losses.iter().find(|(lost, _)| *lost == owner).map(|(_, reason)| *reason);
        if let Some(reason) = early {
            self.0.advance(&mut schedule, owner, Event::Revoked(reason));
        } else if schedule.closed {
            self.0.advance(&mut schedule, owner, Event::Revoked(LossReason::Closed));
        }
        state
    }

    /// Whether the store has reported a loss for this owner token, before the client knew of a grant.
    pub(crate) fn has_early_loss(&self, owner: &Owner) -> bool {
        self.0.schedule.lock().early_losses.iter().any(|(lost, _)| lost == owner)
    }

    /// Renews the grant by another claim from now on. `None` if the lease is lost or released.
    pub(crate) fn replace_claim(&self, claim: Arc<Claim>) -> Option<Arc<LeaseState>> {
        let mut schedule = self.0.schedule.lock();
        let machine = schedule.remove(claim.owner())?.machine.lock().clone();
        let state = LeaseState::of(claim, machine);
        schedule.insert(&state, &self.0.changed);
        Some(state)
    }

    /// Never renews this lease again (R2). Returns whether it was neither lost nor forgotten before.
    pub(crate) fn forget(&self, owner: &Owner) -> bool {
        let mut schedule = self.0.schedule.lock();
        schedule.unreleased.remove(owner);
        schedule.stopping.remove(owner);
        let was_held = schedule.remove(owner).is_some();
        self.0.reporter.set_has_leases(!schedule.leases.is_empty());
        was_held
    }

    /// Notes a grant that the store may still have, until it is forgotten again.
    pub(crate) fn note_unreleased(&self, claim: &Arc<Claim>) {
        let mut schedule = self.0.schedule.lock();
        if schedule.closed {
            self.0.cleaner.release(claim.clone(), LastRequest::Answered);
        } else {
            schedule.unreleased.insert(*claim.owner(), claim.clone());
        }
    }

    /// Finds out whether a lease has ended, without waiting for the task to run (L1).
    pub(crate) fn check_deadline(&self, owner: &Owner) {
        self.check_runtime();
        self.0.advance(&mut self.0.schedule.lock(), *owner, Event::Looked);
    }

    /// Applies the reply to a renewal that the holder sent itself.
    pub(crate) fn note_manual_renewal(&self, owner: &Owner, answer: Renewal) {
        self.0.advance(&mut self.0.schedule.lock(), *owner, Event::Answered(Some(answer)));
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.0.schedule.lock().closed = true;
        self.0.changed.notify_one();
    }
}

impl Inner {
    async fn watch(self: Arc<Self>, mut losses: mpsc::UnboundedReceiver<(Owner, LossReason)>, reporter: LossReporter) {
        loop {
            let (batches, alarm) = {
                let mut schedule = self.schedule.lock();
                if schedule.closed {
                    return;
                }
                let batches = self.collect_due(&mut schedule);
                // Keep the alarm even if its lease has been released, so that the next lease need not wake this task.
                let pending_alarm = schedule.alarm.filter(|at| *at > self.clock.now());
                schedule.alarm = schedule.due.first().map(|(at, _)| *at).or(pending_alarm);
                (batches, schedule.alarm)
            };

            for claims in batches {
                task::spawn(self.clone().renew(claims));
            }

            tokio::select! {
                biased;
                Some((owner, reason)) = losses.recv() => self.revoked(owner, reason),
                // The client renews all leases now. The answers show which ones are lost (L4).
                () = reporter.doubted() => self.advance_all(&mut self.schedule.lock(), Event::Doubted),
                () = self.changed.notified() => {}
                () = self.clock.sleep_until(alarm.unwrap_or(Moment::END)) => {}
            }
        }
    }

    /// The claims to renew now: those that are due, and those that are due soon. There is one batch for each TTL, so
    /// that the long time limit of one lease never delays the retry of a short one.
    fn collect_due(&self, schedule: &mut Schedule) -> Vec<Vec<Arc<Claim>>> {
        let now = self.clock.now();
        let Some((_, ByOwner(first))) = schedule.due.first().filter(|(at, _)| *at <= now) else { return Vec::new() };
        // Leases that are due soon may share a request with the first one. The search skips all that are due later.
        let slack = renewal_slack(first.claim.ttl);
        let soon: Vec<_> = schedule.due.iter().take_while(|(at, _)| *at <= now.after(slack)).cloned().collect();
        let mut wanted: BTreeMap<Ttl, Vec<Arc<Claim>>> = BTreeMap::new();
        for (at, ByOwner(state)) in soon {
            let claim = state.claim.clone();
            let ahead = renewal_slack(claim.ttl);
            if at > now.after(ahead) {
                continue;
            }
            if self.advance(schedule, *claim.owner(), Event::Tick { ahead }) == Action::Renew {
                wanted.entry(claim.ttl).or_default().push(claim);
            }
        }
        wanted.into_values().flat_map(|claims| claims.chunks(BATCH).map(<[_]>::to_vec).collect::<Vec<_>>()).collect()
    }

    async fn renew(self: Arc<Self>, claims: Vec<Arc<Claim>>) {
        // A third of the granted TTL leaves time for more tries. The store's own time limit may be shorter.
        let granted = self.schedule.lock().leases.get(claims[0].owner()).and_then(|ByOwner(state)| state.ttl());
        let limit = granted.unwrap_or(claims[0].ttl.get()) / 3;
        let answers = clock::within(&*self.clock, limit, self.store.renew(&claims)).await;
        let mut answers = answers.into_iter().flatten();
        let mut schedule = self.schedule.lock();

        for claim in &claims {
            let answer = answers.next().unwrap_or_else(|| {
                let message = format!("the store did not answer within {limit:.1?}");
                Err(Error::new(ErrorKind::Unavailable, Operation::Renew, message))
            });
            if let Err(error) = &answer {
                tracing::debug!(lock = %claim.name().masked(), %error, "a renewal failed; the client tries again");
            }
            if let Some(ByOwner(state)) = schedule.leases.get(claim.owner()) {
                state.note_renewal(&answer);
            }
            self.advance(&mut schedule, *claim.owner(), Event::Answered(answer.ok()));
        }
    }

    fn advance_all(&self, schedule: &mut Schedule, event: Event) {
        let owners: Vec<_> = schedule.leases.iter().map(|lease| *lease.owner()).collect();
        for owner in owners {
            self.advance(schedule, owner, event);
        }
    }

    fn revoked(&self, owner: Owner, reason: LossReason) {
        let mut schedule = self.schedule.lock();
        if schedule.leases.contains(&owner) {
            self.advance(&mut schedule, owner, Event::Revoked(reason));
            return;
        }
        // The reply with the grant may still be on its way. `add` reports the loss then.
        if schedule.early_losses.len() == EARLY_LOSSES {
            schedule.early_losses.pop_front();
        }
        schedule.early_losses.push_back((owner, reason));
    }

    /// The only place where a lease's machine advances.
    fn advance(&self, schedule: &mut Schedule, owner: Owner, event: Event) -> Action {
        let Some(state) = schedule.remove(&owner) else { return Action::Nothing };
        let deadline = state.deadline();
        let action = state.machine.lock().on(self.clock.now(), event, jitter());
        if let Action::Lose(reason) = action {
            state.report_loss(reason);
            self.release_lost(schedule, state, deadline);
        } else {
            schedule.insert(&state, &self.changed);
        }
        action
    }

    /// Releases the remains of a lost lease (L3). During a move between two stores, one of them may still have the
    /// lock, which keeps others out while the work runs on. So that release waits for the work.
    fn release_lost(&self, schedule: &mut Schedule, state: Arc<LeaseState>, deadline: Option<Moment>) {
        if schedule.closed || !self.store.capabilities().partial_losses {
            return self.cleaner.release(state.claim.clone(), LastRequest::Answered);
        }
        self.release_after_work(schedule, state, deadline);
    }

    /// Releases a lost lease once it is forgotten or would have ended.
    fn release_after_work(&self, schedule: &mut Schedule, state: Arc<LeaseState>, deadline: Option<Moment>) {
        let claim = state.claim.clone();
        let (keep, forgotten) = oneshot::channel();
        schedule.stopping.insert(*claim.owner(), (state, keep));
        let left = deadline.map_or(claim.ttl.get(), |deadline| deadline.since(self.clock.now()));
        let clock = self.clock.clone();
        let cleaner = self.cleaner.clone();
        self.cleaner.run(async move {
            clock::within(&*clock, left, forgotten).await;
            cleaner.release(claim, LastRequest::Answered);
        });
    }
}

/// How early a lease may be renewed, so that it can share a request with others: a tenth of the time between renewals.
fn renewal_slack(ttl: Ttl) -> Duration {
    ttl.get() / 30
}

impl Schedule {
    /// Adds a lease with its next event, and wakes the task if it would sleep too long.
    fn insert(&mut self, state: &Arc<LeaseState>, changed: &Notify) {
        self.leases.insert(ByOwner(state.clone()));
        let Some(at) = state.due() else { return };
        self.due.insert((at, ByOwner(state.clone())));
        if self.alarm.is_none_or(|alarm| at < alarm) {
            self.alarm = Some(at);
            changed.notify_one();
        }
    }

    fn remove(&mut self, owner: &Owner) -> Option<Arc<LeaseState>> {
        let lease = self.leases.take(owner)?;
        if let Some(at) = lease.0.due() {
            self.due.remove(&(at, lease.clone()));
        }
        Some(lease.0)
    }
}
