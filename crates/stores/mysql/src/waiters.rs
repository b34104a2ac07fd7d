//! The locks that this client waits for, and how fast they pass on.

mod predecessors;

use std::{collections::HashSet, ops::Deref, sync::Arc, time::Duration};

use fencepost_core::{
    clock::{Clock, Moment},
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    record::{
        CONFIRM_WITHIN, Now,
        records::Seen,
        waiters::{self, REFRESH_EVERY},
    },
};
use tokio::sync::Notify;

use crate::{cut::Cut, liveness_lock::LivenessLock, pause::Joined, statements::Version};

/// A waiter with no more than so many before it passes the lock on as soon as a lease has ended.
const AT_FRONT: u32 = 3;
/// How much later it does so for each further one.
const DEFER_FOR_EACH: Duration = Duration::from_millis(20);
/// The longest such delay after a missed offer. All waiters before this one may then be those of one dead process.
const MAX_DEFER_AFTER_OFFER: Duration = Duration::from_millis(300);

type Common = waiters::Waiters<Version, Progress>;

#[derive(Debug)]
pub(crate) struct Waiters {
    common: Common,
    clock: Arc<dyn Clock>,
    lately: Mutex<Lately>,
    /// Notifies the watcher that a waiter may have a new predecessor.
    pub(crate) reordered: Notify,
}

/// The state of a lock that this client waits for.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// How many wait before the first waiter of this client.
    ahead: u32,
    /// Whether that waiter may have lost its place.
    is_in_doubt: bool,
    /// When the client must extend the places of its waiters.
    refresh_at: Option<Moment>,
    /// The time of the last turn, or at which this client's first waiter joined.
    moved: Option<Moment>,
    /// The queue as this client's newest waiter found it.
    joined: Option<Joined>,
    /// The liveness locks of the lock's holders in `mode=session`.
    liveness_locks: Vec<LivenessLock>,
    /// The waiters of this client in the order of the queue, each with its predecessor: the nearest exclusive claim
    /// before it. A waiter cannot get the lock until that claim has ended.
    places: Vec<(Owner, Option<Owner>)>,
    /// The predecessor that this client has watched last.
    watched: Option<(Owner, Watch)>,
}

/// What the client knows of a predecessor's signal lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watch {
    /// The watcher waits for it.
    Blocked,
    /// It is free, and the waiter was woken.
    Fired,
    /// It is free although the claim is still there, so the client polls.
    Missing,
}

#[derive(Debug, Default)]
struct Lately {
    /// Grants of locks for which others wait.
    wanted: HashSet<Owner>,
    /// The recent time from one turn to the next.
    turn: Duration,
    /// The lock that this client has passed to a waiter last.
    handed_over: Option<LockName>,
}

impl Waiters {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            common: Common::without_refresh(clock.clone()),
            clock,
            lately: Mutex::default(),
            reordered: Notify::new(),
        }
    }

    /// Whether a waiter of this client waits for the lock, so that it is in use.
    pub(crate) fn is_awaited(&self, name: &LockName) -> bool {
        self.with(name, |_| ()).is_some()
    }

    /// How many waiters this client has in the lock's queue.
    pub(crate) fn count(&self, name: &LockName) -> usize {
        self.with(name, |lock| lock.own.places.len()).unwrap_or(0)
    }

    pub(crate) fn note_hand_over(&self, name: &LockName) {
        self.lately.lock().handed_over = Some(name.clone());
    }

    /// Whether the lock is likely held. A hand-over counts only for the next claim.
    pub(crate) fn take_busy_hint(&self, name: &LockName) -> bool {
        let handed_over = self.lately.lock().handed_over.take_if(|last| last == name);
        handed_over.is_some() || self.is_awaited(name)
    }

    /// Takes note that others wait for a lock that this client holds.
    pub(crate) fn set_wanted(&self, owner: &Owner) {
        self.lately.lock().wanted.insert(*owner);
    }

    /// Adds a waiter that the store has queued. True if the task that looks for all waiters must be started.
    pub(crate) fn add(&self, owner: &Owner, name: &LockName, seen: &Seen<Version>, cut: Option<Cut>) -> bool {
        let queued = cut.map_or(seen.record.waiters.len(), |cut| cut.ahead + 1);
        self.common.add_noting(owner, name, seen, || {
            self.with(name, |lock| {
                lock.own.joined = Some(Joined::of(seen, queued, self.clock.now()));
                lock.own.refresh_at.get_or_insert(seen.sent.moment().after(REFRESH_EVERY));
                if lock.own.places.iter().all(|(waiter, _)| waiter != owner) {
                    lock.own.places.push((*owner, None));
                }
            });
            self.note(name, seen, cut);
        })
    }

    /// The first waiter of this client that has a place or an offer.
    pub(crate) fn first(&self, name: &LockName) -> Option<Owner> {
        self.with(name, |lock| lock.own.places.first().map(|(waiter, _)| *waiter)).flatten()
    }

    /// Notes that a waiter no longer has the place that it had.
    pub(crate) fn forget_place(&self, owner: &Owner, name: &LockName) {
        self.with(name, |lock| lock.own.places.retain(|(waiter, _)| waiter != owner));
    }

    /// About how many wait before the first waiter of this client.
    pub(crate) fn ahead(&self, name: &LockName) -> Option<u32> {
        self.with(name, |lock| lock.own.ahead)
    }

    pub(crate) fn joined(&self, name: &LockName) -> Option<Joined> {
        self.with(name, |lock| lock.own.joined).flatten()
    }

    /// Removes a waiter or a grant. True if others waited for the lock.
    pub(crate) fn remove(&self, owner: &Owner, name: &LockName) -> bool {
        self.forget_place(owner, name);
        let waited = self.common.remove(owner, name);
        if waited && self.is_awaited(name) {
            self.reordered.notify_one();
            self.came.notify_one();
        }
        self.lately.lock().wanted.remove(owner) || waited
    }

    /// Takes note of a lock as it is now, and wakes the waiters that it shows to have left the queue.
    pub(crate) fn note(&self, name: &LockName, seen: &Seen<Version>, cut: Option<Cut>) {
        match cut {
            Some(cut) => self.note_excerpt(name, seen, cut),
            None => {
                self.common.note(name, seen);
                self.note_liveness_locks(name, seen);
                self.with(name, |lock| {
                    let others = seen.record.waiters.iter().take_while(|waiter| !lock.is_ours(&waiter.owner));
                    lock.own.ahead = others.count() as u32;
                    lock.own.is_in_doubt &= lock.version() != seen.version.as_ref();
                });
            }
        }
        self.with(name, |lock| _ = lock.own.moved.get_or_insert(self.clock.now()));
        self.note_places(name, seen, cut);
        self.plan_look(name, seen);
    }

    /// Waiters leave in their order, as a rule. So if the first one has its place, the others have theirs.
    fn note_excerpt(&self, name: &LockName, seen: &Seen<Version>, cut: Cut) {
        self.count_turns(name, seen);
        self.common.note_holders(name, seen);
        self.note_liveness_locks(name, seen);
        let is_current = self.with(name, |lock| lock.version() == seen.version.as_ref()) == Some(true);
        if is_current && self.first(name) == cut.owner {
            let lost = cut.owner.filter(|owner| !seen.record.holds(owner) && !seen.record.queues(owner));
            let is_queued = cut.owner.is_some_and(|owner| seen.record.queues(&owner));
            self.with(name, |lock| {
                lock.own.ahead = if is_queued { cut.ahead as u32 } else { 0 };
                lock.own.is_in_doubt = lost.is_some();
            });
            if let Some(owner) = lost {
                self.forget_place(&owner, name);
                self.bell_of(&owner, name).notify_one();
            }
        }
    }

    fn note_liveness_locks(&self, name: &LockName, seen: &Seen<Version>) {
        self.with(name, |lock| {
            // Otherwise the answer came late.
            if lock.version() == seen.version.as_ref() {
                lock.own.liveness_locks =
                    seen.record.holders.iter().filter_map(|hold| LivenessLock::of(&hold.claimant)).collect();
            }
        });
    }

    /// The liveness locks of the holders that this client waits for, with their locks.
    pub(crate) fn liveness_locks(&self) -> Vec<(LockName, LivenessLock)> {
        let mut liveness_locks = Vec::new();
        self.each(|name, lock| {
            liveness_locks.extend(lock.own.liveness_locks.iter().map(|liveness| (name.clone(), *liveness)))
        });
        liveness_locks
    }

    /// Takes note of a reply without the queue, and wakes the holders that are waiters of this client.
    pub(crate) fn note_holders(&self, name: &LockName, seen: &Seen<Version>) {
        self.count_turns(name, seen);
        self.common.note_holders(name, seen);
        self.note_liveness_locks(name, seen);
        self.plan_look(name, seen);
        self.reordered.notify_one(); // a waiter may be near the front now
    }

    /// If a lease or an offer ends unused, the waiters at the front pass the lock on. Those further back step in later:
    /// all at once, they would keep the next waiter from confirming its own offer.
    fn plan_look(&self, name: &LockName, seen: &Seen<Version>) {
        let next_end = Now::exact(seen.now.after(seen.record.ends_in(seen.now)).saturating_mul(1000));
        let longest = if seen.record.has_missed_offer(next_end) { MAX_DEFER_AFTER_OFFER } else { CONFIRM_WITHIN };
        let is_in_doubt = self.with(name, |lock| {
            if lock.version() == seen.version.as_ref() {
                lock.defer(DEFER_FOR_EACH.saturating_mul(lock.own.ahead.saturating_sub(AT_FRONT)).min(longest));
            }
            lock.own.is_in_doubt
        });
        if is_in_doubt == Some(true) {
            self.look_soon(name);
        }
    }

    /// Moves the first waiter up by those that have left the queue since the last reply.
    fn count_turns(&self, name: &LockName, seen: &Seen<Version>) {
        let (now, Some(version)) = (self.clock.now(), seen.version) else { return };
        let turn = self.with(name, |lock| {
            let before = *lock.version()?;
            let served = u32::try_from(version.served.saturating_sub(before.served)).unwrap_or(u32::MAX);
            let has_offer = lock.own.places.first().is_some_and(|(first, _)| seen.record.holds(first));
            // It may have missed its offer, which only the queue shows (W1). Or the server has lost changes.
            lock.own.is_in_doubt |= (served > lock.own.ahead && !has_offer) || version < before;
            lock.own.ahead = lock.own.ahead.saturating_sub(served);
            if served == 0 { None } else { Some(now.since(lock.own.moved.replace(now)?) / served) }
        });
        if let Some(turn) = turn.flatten() {
            let mut lately = self.lately.lock();
            lately.turn = (lately.turn + turn) / 2;
        }
    }

    /// About how many wait before the waiter of this client that is nearest to a front.
    pub(crate) fn least_ahead(&self) -> u32 {
        self.each(|_, lock| lock.own.ahead).into_iter().min().unwrap_or_default()
    }

    /// Estimates the time until the next turn of a waiter of this client, from the recent turns.
    pub(crate) fn next_turn(&self) -> Duration {
        let ahead = self.least_ahead();
        let turn = self.lately.lock().turn;
        turn.saturating_mul(ahead) + turn / 4
    }

    /// All locks that this client waits for, with the number of waiters that have left the queue. That is `None` for a
    /// lock that the client must read in any case.
    pub(crate) fn known(&self) -> Vec<(LockName, Option<u64>)> {
        let now = self.clock.now();
        self.each(|name, lock| {
            (name.clone(), lock.version().filter(|_| lock.due() > now).map(|version| version.served))
        })
    }

    /// When the client must extend the next places.
    pub(crate) fn next_refresh(&self) -> Moment {
        self.each(|_, lock| lock.own.refresh_at).into_iter().flatten().min().unwrap_or(Moment::END)
    }

    /// The locks whose places the client must extend now, with their waiters.
    pub(crate) fn to_refresh(&self, now: Moment) -> Vec<(LockName, Vec<Owner>)> {
        let due = self
            .each(|name, lock| (lock.own.refresh_at? <= now).then(|| (name.clone(), lock.owners().copied().collect())));
        due.into_iter().flatten().collect()
    }

    pub(crate) fn set_refresh(&self, name: &LockName, at: Moment) {
        self.with(name, |lock| lock.own.refresh_at = Some(at));
    }
}

/// The logic that all stores with records share.
impl Deref for Waiters {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::{
        claim::{Claim, Claimant, Holding, Patience},
        clock::{ManualClock, Sent},
        limits::Ttl,
        record::Record,
    };

    use super::*;

    #[test]
    fn w1_a_client_reads_the_queue_after_a_later_waiter_was_served() {
        let clock = Arc::new(ManualClock::new());
        let name = LockName::new("x").unwrap();
        let [holder, ours] = [(); 2].map(|()| Owner::random().unwrap());
        let mut record = Record::default();
        let now = Now::exact(1_000_000);
        for owner in [holder, ours] {
            let holding = Holding::exclusive(name.clone(), owner);
            let claim = Claim { holding, ttl: Ttl::default(), claimant: Arc::new(Claimant::default()) };
            assert!(record.claim(now, &claim, Patience::Queue).is_ok());
        }

        let seen = |served| {
            let version = Some(Version { number: served, served });
            Seen { sent: Sent::now(&*clock), now, version, record: record.clone() }
        };
        let waiters = Waiters::new(clock.clone());
        waiters.add(&ours, &name, &seen(0), None);
        assert!(waiters.next_due() > clock.now());
        waiters.note_holders(&name, &seen(2));
        assert!(waiters.next_due() <= clock.now());
    }
}
