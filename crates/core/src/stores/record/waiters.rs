//! The waiters of one client, in a store that keeps [records].
//!
//! The store passes the records that it sees to [`Waiters::note`], which wakes the waiters that are no longer in the
//! queue. They claim again, and so confirm an offer or take a new place. Since no server acts on a record by itself,
//! one task of the client also calls [`Waiters::attend`] when a lease ends or the places have to be extended.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{Notify, SetOnce};

use super::{
    PLACE_LASTS, Records,
    records::{self, Seen},
};
use crate::{
    clock::{Clock, Moment},
    error::{Error, ErrorKind},
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    wake_ups::MESSAGE_DELAY,
};

/// The client reads this long after the end of a lease, so that the server has surely ended it when the client looks.
const AFTER_THE_END: Duration = Duration::from_millis(5);
/// For this long at most, the client maintains its locks without looking for an offer, which lasts only a second.
const ATTENDS_FOR: Duration = Duration::from_millis(100);
/// How often the client extends the places of its waiters.
#[doc(hidden)] // for the MySQL store
pub const REFRESH_EVERY: Duration = Duration::from_secs(PLACE_LASTS.as_secs() / 3);

/// The waiters of one client. `V` is the version of a record, which rises with each change. `P` is the store's own
/// state for each lock.
#[derive(Debug)]
pub struct Waiters<V, P = ()> {
    clock: Arc<dyn Clock>,
    state: Mutex<State<V, P>>,
    /// After how long [`attend`](Self::attend) extends a new place.
    refresh_after: Duration,
    /// Wakes the task that serves all waiters.
    pub came: Notify,
    closed: SetOnce<()>,
}

#[derive(Debug)]
struct State<V, P> {
    locks: BTreeMap<LockName, Awaited<V, P>>,
    is_attended: bool,
    /// When the last notification arrived.
    last_message: Option<Moment>,
}

/// A lock that this client waits for.
#[derive(Debug)]
pub struct Awaited<V, P> {
    /// Each is woken when its turn has come, or its place is lost. It then claims again.
    waiters: BTreeMap<Owner, Arc<Notify>>,
    version: Option<V>,
    /// When the client recorded `version`.
    noted: Moment,
    /// When the client must read the lock, as a rule because a lease ends.
    look_at: Moment,
    /// When the client must extend the places of its waiters, however often the lock changes meanwhile.
    refresh_at: Moment,
    /// The store's own state for this lock.
    pub own: P,
}

impl<V: Clone + PartialOrd, P> Awaited<V, P> {
    /// The version of the last reply.
    pub fn version(&self) -> Option<&V> {
        self.version.as_ref()
    }

    /// Whether `owner` is a waiter of this client.
    pub fn is_ours(&self, owner: &Owner) -> bool {
        self.waiters.contains_key(owner)
    }

    /// The waiters of this client.
    #[doc(hidden)]
    pub fn owners(&self) -> impl Iterator<Item = &Owner> {
        self.waiters.keys()
    }

    /// Leaves the next end of a lease to other clients for so long.
    #[doc(hidden)]
    pub fn defer(&mut self, span: Duration) {
        self.look_at = self.look_at.after(span);
    }

    /// Takes the version of a reply. False for an older reply that came late.
    fn accept(&mut self, now: Moment, seen: &Seen<V>) -> bool {
        // A lower version does not prove that the reply is late. Without a version, somebody has deleted the record,
        // and if the request was sent after the last reply, the server has lost changes.
        let has_lower_version = seen.version.is_some() && seen.version < self.version;
        let was_sent_before_last_reply = seen.sent.moment() <= self.noted;
        if has_lower_version && was_sent_before_last_reply {
            return false;
        }
        (self.version, self.noted) = (seen.version.clone(), now);
        // A free lock has no lease to wait for. Otherwise a waiter that has missed its turn would make its client poll.
        let ends = now.after(seen.record.ends_in(seen.now) + AFTER_THE_END);
        self.look_at = if seen.record.is_in_use() { ends } else { Moment::END };
        true
    }

    /// When the client must read the lock.
    #[doc(hidden)]
    pub fn due(&self) -> Moment {
        self.look_at.min(self.refresh_at)
    }
}

impl<V: Clone + PartialOrd, P: Default> Waiters<V, P> {
    /// Makes an empty table.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let state = Mutex::new(State { locks: BTreeMap::new(), is_attended: false, last_message: None });
        Self { clock, state, refresh_after: REFRESH_EVERY, came: Notify::new(), closed: SetOnce::new() }
    }

    /// Makes an empty table for a store that extends the places by itself.
    #[doc(hidden)]
    pub fn without_refresh(clock: Arc<dyn Clock>) -> Self {
        Self { refresh_after: Duration::MAX, ..Self::new(clock) }
    }

    /// Returns what wakes the waiter. For an unknown waiter, it fires at once, so that the waiter claims and learns its place.
    pub fn bell_of(&self, owner: &Owner, name: &LockName) -> Arc<Notify> {
        let known = self.state.lock().locks.get(name).and_then(|lock| lock.waiters.get(owner).cloned());
        known.unwrap_or_else(|| {
            let notifier = Arc::new(Notify::new());
            notifier.notify_one();
            notifier
        })
    }

    /// Adds a waiter that the store has queued. True if the task that serves all waiters must be started.
    pub fn add(&self, owner: &Owner, name: &LockName, seen: &Seen<V>) -> bool {
        self.add_noting(owner, name, seen, || self.note(name, seen))
    }

    /// Like [`add`](Self::add), for a reply that may lack a part of the queue. `note` records it.
    #[doc(hidden)]
    pub fn add_noting(&self, owner: &Owner, name: &LockName, seen: &Seen<V>, note: impl FnOnce()) -> bool {
        let mut state = self.state.lock();
        let new = || Awaited {
            waiters: BTreeMap::new(),
            version: None,
            noted: Moment::from_nanos(0),
            look_at: Moment::END,
            refresh_at: seen.sent.moment().after(self.refresh_after),
            own: P::default(),
        };
        let lock = state.locks.entry(name.clone()).or_insert_with(new);
        lock.waiters.entry(*owner).or_default();

        // The waiter's turn may have come while the reply was on its way (W1).
        let is_overtaken = lock.version > seen.version || state.last_message >= Some(seen.sent.moment());
        let start = !std::mem::replace(&mut state.is_attended, true);
        drop(state);
        note();
        if is_overtaken {
            self.look_soon(name);
        }

        if self.is_closed() {
            self.wake(Some(name)); // the waiter's next claim reports that the store is closed
        }
        self.came.notify_one();
        start
    }

    /// Removes a waiter. False if it was none.
    pub fn remove(&self, owner: &Owner, name: &LockName) -> bool {
        let mut state = self.state.lock();
        let Some(lock) = state.locks.get_mut(name) else { return false };
        let waited = lock.waiters.remove(owner).is_some();
        if lock.waiters.is_empty() {
            state.locks.remove(name);
        }
        waited
    }

    /// Records the state of a lock, and wakes the waiters that have left its queue.
    pub fn note(&self, name: &LockName, seen: &Seen<V>) {
        let mut state = self.state.lock();
        let now = self.clock.now();
        let Some(lock) = state.locks.get_mut(name) else { return };
        if !lock.accept(now, seen) {
            return;
        }
        let queued: HashSet<_> = seen.record.waiters.iter().map(|waiter| &waiter.owner).collect();
        lock.waiters
            .iter()
            .filter(|(owner, _)| !queued.contains(owner))
            .for_each(|(_, notifier)| notifier.notify_one());
    }

    /// Like [`note`](Self::note), for a reply that has the holders but not the queue. It wakes those holders that are
    /// waiters of this client.
    pub fn note_holders(&self, name: &LockName, seen: &Seen<V>) {
        let mut state = self.state.lock();
        let now = self.clock.now();
        let Some(lock) = state.locks.get_mut(name) else { return };
        if lock.accept(now, seen) {
            let waiters = seen.record.holders.iter().filter_map(|hold| lock.waiters.get(&hold.owner));
            waiters.for_each(|notifier| notifier.notify_one());
        }
    }

    /// Records that a notification has arrived. Call it before you look at the locks.
    pub fn note_message(&self) {
        self.state.lock().last_message = Some(self.clock.now());
    }

    /// Whether a waiter has left the queue of this lock although no notification has come lately.
    pub fn lacks_message(&self, name: &LockName, seen: &Seen<V>) -> bool {
        let queued: HashSet<_> = seen.record.waiters.iter().map(|waiter| &waiter.owner).collect();
        let state = self.state.lock();
        let has_left = |lock: &Awaited<V, P>| {
            lock.version <= seen.version && lock.waiters.keys().any(|owner| !queued.contains(owner))
        };
        state.last_message.is_none_or(|at| at.after(MESSAGE_DELAY) < seen.sent.moment())
            && state.locks.get(name).is_some_and(has_left)
    }

    /// Lets the next [`attend`](Self::attend) look at a lock.
    pub fn look_soon(&self, name: &LockName) {
        self.with(name, |lock| lock.look_at = self.clock.now());
    }

    /// Schedules a read of each lock whose last version has an `interval`.
    pub(crate) fn poll_every(&self, interval: impl Fn(&V) -> Option<Duration>) {
        for lock in self.state.lock().locks.values_mut() {
            if let Some(interval) = lock.version.as_ref().and_then(&interval) {
                lock.look_at = lock.look_at.min(lock.noted.after(interval));
            }
        }
    }

    /// Looks at a lock, if this client waits for it.
    pub fn with<T>(&self, name: &LockName, look: impl FnOnce(&mut Awaited<V, P>) -> T) -> Option<T> {
        self.state.lock().locks.get_mut(name).map(look)
    }

    /// Looks at all locks that this client waits for.
    pub fn each<T>(&self, mut look: impl FnMut(&LockName, &Awaited<V, P>) -> T) -> Vec<T> {
        self.state.lock().locks.iter().map(|(name, lock)| look(name, lock)).collect()
    }

    /// When the next lock must be read.
    pub fn next_due(&self) -> Moment {
        self.state.lock().locks.values().map(Awaited::due).min().unwrap_or(Moment::END)
    }

    /// Extends the places that need it, and passes on the locks whose leases have ended. False if no lock was due.
    /// `note` gets each lock as it is then, and must call [`note`](Self::note). If many locks are due, some are left
    /// for the next call.
    ///
    /// # Errors
    /// Those of the store. Back off before the next call.
    pub async fn attend<R: Records<Version = V>>(
        &self,
        records: &R,
        note: impl Fn(&LockName, &Seen<V>),
    ) -> Result<bool, Error> {
        let now = self.clock.now();
        let mut outcome = Ok(false);
        for (name, to_refresh) in self.due(now) {
            // `outcome` is `Ok(false)` only before the first lock, which is attended to however late it is.
            if self.clock.now().since(now) > ATTENDS_FOR && !matches!(outcome, Ok(false)) {
                break;
            }

            match records::change_first(records, &name, |record, now| record.attend(now, &to_refresh), Moment::END)
                .await
            {
                Ok(((), seen)) => {
                    if !to_refresh.is_empty() {
                        self.with(&name, |lock| lock.refresh_at = now.after(REFRESH_EVERY));
                    }
                    note(&name, &seen);
                    outcome = outcome.and(Ok(true));
                }
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                Err(error) => {
                    self.wake(Some(&name));
                    outcome = Err(error);
                }
            }
        }

        outcome
    }

    /// The locks that must be read, the most overdue first, each with the waiters whose places must be extended.
    fn due(&self, now: Moment) -> Vec<(LockName, Vec<Owner>)> {
        let state = self.state.lock();
        let to_refresh = |lock: &Awaited<V, P>| {
            if lock.refresh_at <= now { lock.waiters.keys().copied().collect() } else { Vec::new() }
        };
        let mut due: Vec<_> = state.locks.iter().filter(|(_, lock)| lock.due() <= now).collect();
        due.sort_by_key(|(_, lock)| lock.due());
        due.into_iter().map(|(name, lock)| (name.clone(), to_refresh(lock))).collect()
    }

    /// True if nobody waits: the task that serves all waiters must end. The next waiter then starts another one.
    pub fn stop_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        if state.locks.is_empty() {
            state.is_attended = false;
        }
        !state.is_attended
    }

    /// Wakes the waiters of one lock, or all. Their next claims report the error.
    pub fn wake(&self, only: Option<&LockName>) {
        let state = self.state.lock();
        let locks = state.locks.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        locks.flat_map(|(_, lock)| lock.waiters.values()).for_each(|notifier| notifier.notify_one());
    }

    /// Wakes all, and ends the task that serves them.
    pub fn close(&self) {
        let _ = self.closed.set(());
        self.wake(None);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Completes after [`close`](Self::close). Cancel safe.
    pub async fn until_closed(&self) {
        self.closed.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::{
        claim::Mode,
        clock::{ManualClock, Sent},
        record::{
            Lines, Record,
            tests::{at, claim, granted, queued},
        },
    };

    /// The waiters of a client, and the reply that queued one of them behind a holder.
    fn one_queued(clock: &Arc<ManualClock>) -> (Waiters<u64>, Owner, LockName, Seen<u64>) {
        let mut record = Record::default();
        let waiter = claim(Mode::Exclusive);
        granted(&mut record, at(0), &claim(Mode::Exclusive));
        queued(&mut record, at(0), &waiter);
        let seen = Seen { sent: Sent::now(&**clock), now: at(0), version: Some(0), record };
        (Waiters::new(clock.clone()), *waiter.owner(), waiter.name().clone(), seen)
    }

    #[test]
    fn w3_places_are_extended_while_the_lock_keeps_changing() {
        let clock = Arc::new(ManualClock::new());
        let (waiters, owner, name, seen) = one_queued(&clock);
        waiters.add(&owner, &name, &seen);
        for version in 1..=REFRESH_EVERY.as_secs() {
            assert_eq!(waiters.due(clock.now()), []);
            clock.advance(Duration::from_secs(1));
            waiters.note(&name, &Seen { version: Some(version), ..seen.clone() });
        }
        assert_eq!(waiters.due(clock.now()), [(name, vec![owner])]);
    }

    #[test]
    fn w1_a_waiter_that_has_missed_its_turn_causes_no_polling() {
        let clock = Arc::new(ManualClock::new());
        let (waiters, owner, name, seen) = one_queued(&clock);
        waiters.add(&owner, &name, &seen);
        waiters.note(&name, &Seen { version: Some(1), record: Record::default(), ..seen });
        assert_eq!(waiters.next_due(), clock.now().after(REFRESH_EVERY));
    }

    /// A record that another client changes once, between a read and the change after it.
    struct Contended {
        seen: Seen<u64>,
        has_conflicted: AtomicBool,
        lines: Lines,
        clock: Arc<ManualClock>,
    }

    impl Records for Contended {
        type Version = u64;

        const STORE: &'static str = "test";
        const FENCE_ADVICE: &'static str = "";

        async fn read(&self, _: &LockName) -> Result<Seen<u64>, Error> {
            Ok(Seen { now: at(REFRESH_EVERY.as_millis() as u64), ..self.seen.clone() })
        }

        async fn replace(&self, _: &LockName, _: &Seen<u64>, _: &Record) -> Result<Option<u64>, Error> {
            Ok(self.has_conflicted.swap(true, Relaxed).then_some(1))
        }

        fn clock(&self) -> &dyn Clock {
            &*self.clock
        }

        fn lines(&self) -> &Lines {
            &self.lines
        }
    }

    #[tokio::test]
    async fn w1_the_task_for_all_waiters_does_not_stand_in_line_at_one_lock() {
        let clock = Arc::new(ManualClock::new());
        let (waiters, owner, name, seen) = one_queued(&clock);
        waiters.add(&owner, &name, &seen);
        clock.advance(REFRESH_EVERY);
        let records = Contended { seen, has_conflicted: false.into(), lines: Lines::default(), clock: clock.clone() };
        let attended = tokio::time::timeout(Duration::from_secs(10), waiters.attend(&records, |_, _| {}));
        tokio::select! {
            biased;
            _ = records.lines.in_turn(&name, &*clock, std::future::pending::<Result<(), ()>>()) => {}
            attended = attended => assert!(attended.unwrap().unwrap() && records.has_conflicted.load(Relaxed)),
            // Enough for the pause after a conflict, but not to pass a stalled line.
            () = async { clock.advance(Duration::from_millis(10)); std::future::pending().await } => {}
        }
    }

    #[test]
    fn w1_a_message_that_overtakes_the_answer_is_not_missed() {
        let clock = Arc::new(ManualClock::new());
        let (waiters, owner, name, seen) = one_queued(&clock);
        waiters.note_message();
        waiters.add(&owner, &name, &seen);
        assert_eq!(waiters.next_due(), clock.now());
    }
}
