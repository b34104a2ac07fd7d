//! The waiters and holders of this client, in memory. It sends nothing.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    cells::bells::Bells,
    claim::LossReason,
    clock::{Clock, Moment},
    hot_locks::HotLocks,
    mutex::Mutex,
    name::LockName,
    outage_timer::OutageTimer,
    owner::{Owner, OwnerMap},
    schedule::Schedule,
    store::Losses,
    wake_ups::WakeUps,
};
use tokio::sync::{Notify, SetOnce, watch};

use crate::failure::Failure;

/// The time between two heartbeats for the waiters at one lock. The scripts count a client as alive for five times as
/// long.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
/// The time between two heartbeats if the client gets no messages. It must notice a hand-over well within the second
/// that it has for the confirmation.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(200);
/// The delay of a heartbeat after the end of a lease. The server ends a lease only after its last millisecond.
const AFTER_THE_END: Duration = Duration::from_millis(2);

/// Whether this client gets messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Messages {
    /// The connection for messages is not open.
    Disconnected,
    Received,
    /// The server does not allow messages, so the client polls.
    Forbidden,
}

/// Why a waiter wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The lock was handed to the waiter, which must confirm that.
    HandedOver,
    /// The waiter may have lost its place in the queue, and must claim again.
    ClaimAgain,
}

/// The handle on which a task waits for its turn.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    notice: Mutex<Option<Notice>>,
    changed: Notify,
}

impl Waiter {
    /// Waits for a notice. Cancel safe: a notice that was not returned stays.
    pub(crate) async fn notice(&self) -> Notice {
        loop {
            if let Some(notice) = self.notice.lock().take() {
                return notice;
            }
            self.changed.notified().await;
        }
    }

    fn wake(&self, notice: Notice) {
        *self.notice.lock() = Some(notice);
        self.changed.notify_one();
    }
}

#[derive(Debug)]
pub(crate) struct Claims {
    /// The tasks that wait for a change of a cell.
    pub(crate) cells: Bells,
    /// Whether this client gets messages. The listener sets it.
    pub(crate) messages: watch::Sender<Messages>,
    /// Why the listener's last try to connect has failed, if it has.
    pub(crate) why_disconnected: watch::Sender<Option<Failure>>,
    /// Wakes the task for heartbeats if one is due before its alarm.
    pub(crate) changed: Notify,
    pub(crate) hot: HotLocks,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    pub(crate) closed: SetOnce<()>,
    pub(crate) losses: Losses,
    wake_ups: WakeUps,
}

#[derive(Debug, Default)]
struct State {
    waiters: OwnerMap<Entry>,
    locks: HashMap<LockName, Awaited>,
    /// The next heartbeat of each of `locks`.
    heartbeats: Schedule,
    /// When the task for heartbeats wakes next.
    alarm: Moment,
}

#[derive(Debug)]
struct Entry {
    name: LockName,
    waiter: Arc<Waiter>,
    /// The server has confirmed its place in the queue.
    queued: bool,
    /// The waiter has not been notified of its turn yet.
    asleep: bool,
}

/// A lock that this client has waiters for.
#[derive(Debug, Default)]
struct Awaited {
    owners: HashSet<Owner>,
    /// Times the heartbeats that get no answer. In a cluster, the master of one lock can fail alone.
    outage: OutageTimer,
}

/// The server's reply to a heartbeat.
pub(crate) struct HeartbeatReply {
    /// How many waiters of this client are in the queue.
    pub(crate) queued: usize,
    /// The exclusive holder, if there is one.
    pub(crate) holder: Option<Owner>,
    /// The remaining time of the lease that ends next.
    pub(crate) left: Option<Duration>,
}

impl Claims {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            cells: Bells::default(),
            messages: watch::Sender::new(Messages::Disconnected),
            why_disconnected: watch::Sender::new(None),
            changed: Notify::new(),
            hot: HotLocks::default(),
            clock,
            state: Mutex::default(),
            closed: SetOnce::new(),
            losses: Losses::default(),
            wake_ups: WakeUps::default(),
        }
    }

    /// Adds a waiter unless it exists, and returns its handle.
    pub(crate) fn add_waiter(&self, owner: Owner, name: &LockName) -> Arc<Waiter> {
        let mut state = self.state.lock();
        if let Some(entry) = state.waiters.get(&owner) {
            return entry.waiter.clone();
        }
        let waiter = Arc::new(Waiter::default());
        if self.is_closed() {
            waiter.wake(Notice::ClaimAgain); // its claim reports that the store is closed
        }
        state.waiters.insert(owner, Entry { name: name.clone(), waiter: waiter.clone(), queued: false, asleep: true });
        if !state.locks.contains_key(name) {
            state.heartbeats.set(name, self.clock.now().after(self.heartbeat_pause()));
        }
        state.locks.entry(name.clone()).or_default().owners.insert(owner);
        self.advance_alarm(&mut state);
        waiter
    }

    /// Whether a claim with this owner token has a place, or is asking for one.
    pub(crate) fn is_waiting(&self, owner: &Owner) -> bool {
        self.state.lock().waiters.contains_key(owner)
    }

    /// Notes that the server confirmed the place. The present lease ends in `left`.
    pub(crate) fn set_queued(&self, owner: &Owner, left: Duration) {
        let mut state = self.state.lock();
        let Some(entry) = state.waiters.get_mut(owner) else { return };
        entry.queued = true;
        let name = entry.name.clone();
        let at = self.clock.now().after(left + AFTER_THE_END);
        state.heartbeats.bring_forward(&name, at);
        self.advance_alarm(&mut state);
    }

    /// Wakes the task for heartbeats only if it would sleep too long. Most waits end before their first heartbeat.
    fn advance_alarm(&self, state: &mut State) {
        let due = state.heartbeats.earliest();
        if due < state.alarm {
            state.alarm = due;
            self.changed.notify_one();
        }
    }

    /// Removes a waiter. Returns the lock if it was the last one there.
    pub(crate) fn remove_waiter(&self, owner: &Owner) -> Option<LockName> {
        let mut state = self.state.lock();
        let name = state.waiters.remove(owner)?.name;
        let lock = state.locks.get_mut(&name)?;
        lock.owners.remove(owner);
        if !lock.owners.is_empty() {
            return None;
        }
        state.locks.remove(&name);
        state.heartbeats.remove(&name);
        Some(name)
    }

    /// Wakes a waiter.
    pub(crate) fn wake(&self, owner: &Owner, notice: Notice) {
        if let Some(entry) = self.state.lock().waiters.get_mut(owner) {
            entry.asleep = false;
            entry.waiter.wake(notice);
        }
    }

    /// Wakes a waiter that a heartbeat no longer finds in the queue.
    pub(crate) fn wake_by_fallback(&self, owner: &Owner, notice: Notice) {
        let expects_message = *self.messages.borrow() != Messages::Forbidden;
        if let Some(entry) = self.state.lock().waiters.get_mut(owner) {
            if std::mem::take(&mut entry.asleep) && expects_message {
                self.wake_ups.note_fallback(owner.as_bytes(), &self.losses);
            }
            entry.waiter.wake(notice);
        }
    }

    /// Notes that a waiter has learnt of its turn from a reply, so no message will come.
    pub(crate) fn set_served(&self, owner: &Owner) {
        if let Some(entry) = self.state.lock().waiters.get_mut(owner) {
            entry.asleep = false;
        }
    }

    /// Wakes every waiter that has a place: it must claim again.
    pub(crate) fn wake_queued(&self) {
        let state = self.state.lock();
        state.waiters.values().filter(|entry| entry.queued).for_each(|entry| entry.waiter.wake(Notice::ClaimAgain));
    }

    /// Makes all heartbeats due, since a roll call does not name its lock.
    fn answer_roll_call(&self) {
        let state = &mut *self.state.lock();
        let now = self.clock.now();
        state.locks.keys().for_each(|name| state.heartbeats.set(name, now));
        self.advance_alarm(state);
    }

    /// Handles a message: a roll call, or one letter and an owner token or the hash of a cell's key.
    pub(crate) fn receive(&self, message: &[u8]) {
        if message == b"q" {
            return self.answer_roll_call();
        }
        let Ok(text) = std::str::from_utf8(message) else { return };
        if let Some(hash) = text.strip_prefix('c') {
            return self.cells.ring(hash);
        }
        let Some((Ok(owner), letter)) = text.get(1..).map(|owner| (owner.parse(), &text[..1])) else { return };
        match letter {
            "g" => {
                self.wake(&owner, Notice::HandedOver);
                self.wake_ups.note_message(owner.as_bytes());
            }
            "l" => self.losses.lost(owner, LossReason::Deleted),
            _ => {} // of a newer version
        }
    }

    /// Makes the client check every grant and every cell, because messages may have been lost or another server has
    /// taken over.
    pub(crate) fn doubt(&self) {
        self.cells.ring_all();
        self.losses.doubt();
    }

    /// The locks that need a heartbeat now: those where it is due, or all.
    pub(crate) fn take_due(&self, all: bool) -> Vec<LockName> {
        let now = self.clock.now();
        let pause = self.heartbeat_pause();
        let mut state = self.state.lock();
        let due = state.heartbeats.take_due(if all { Moment::END } else { now });
        due.iter().for_each(|name| state.heartbeats.set(name, now.after(pause)));
        due
    }

    /// Sets the alarm to the next heartbeat, and returns it.
    pub(crate) fn set_alarm(&self) -> Moment {
        let mut state = self.state.lock();
        state.alarm = state.heartbeats.earliest();
        state.alarm
    }

    /// Notes that a heartbeat got no answer, and returns whether the waiters must learn of the outage.
    pub(crate) fn note_unanswered(&self, name: &LockName) -> bool {
        let mut state = self.state.lock();
        let Some(Awaited { outage, .. }) = state.locks.get_mut(name) else { return false };
        let is_long = outage.note_failure(self.clock.now());
        if !is_long && let Some(at) = outage.bridged_until() {
            state.heartbeats.bring_forward(name, at);
            self.advance_alarm(&mut state);
        }
        is_long
    }

    pub(crate) fn note_answered(&self, name: &LockName) {
        if let Some(lock) = self.state.lock().locks.get_mut(name) {
            lock.outage.reset();
        }
    }

    /// The waiters at a lock that have a place as far as this client knows.
    pub(crate) fn queued_at(&self, name: &LockName) -> HashSet<Owner> {
        let state = self.state.lock();
        let owners = state.locks.get(name).map(|lock| lock.owners.iter().copied()).into_iter().flatten();
        owners.filter(|owner| state.waiters.get(owner).is_some_and(|entry| entry.queued)).collect()
    }

    /// Wakes a waiter that got the lock without a message. `before` are the waiters that had a place before the
    /// heartbeat. Returns the waiters that should still be in the queue.
    pub(crate) fn compare(&self, name: &LockName, before: &HashSet<Owner>, reply: &HeartbeatReply) -> HashSet<Owner> {
        // Some may have left since, or have the lock.
        let mut waiting: HashSet<_> = self.queued_at(name).intersection(before).copied().collect();
        if let Some(served) = reply.holder.and_then(|owner| waiting.take(&owner)) {
            self.wake_by_fallback(&served, Notice::HandedOver);
        }
        if let Some(left) = reply.left
            && self.state.lock().heartbeats.bring_forward(name, self.clock.now().after(left + AFTER_THE_END))
        {
            self.changed.notify_one();
        }
        waiting
    }

    /// Whether this client has waiters at the lock.
    pub(crate) fn is_awaited(&self, name: &LockName) -> bool {
        self.state.lock().locks.contains_key(name)
    }

    /// Whether this client holds, awaits or watches anything.
    pub(crate) fn need_messages(&self) -> bool {
        self.losses.are_wanted() || !self.cells.is_empty() || !self.state.lock().waiters.is_empty()
    }

    /// Whether the lock probably has a queue.
    pub(crate) fn is_contended(&self, name: &LockName) -> bool {
        self.is_awaited(name) || self.hot.contains(name, self.clock.now())
    }

    /// Runs `step` if this client has no waiter at the lock. The mutex keeps new waiters out meanwhile.
    pub(crate) fn unless_awaited(&self, name: &LockName, step: impl FnOnce()) {
        let state = self.state.lock();
        if !state.locks.contains_key(name) {
            step();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Ends the listener, and wakes every waiter.
    pub(crate) fn close(&self) {
        let _ = self.closed.set(()); // first, so that a waiter that is added meanwhile wakes itself
        self.state.lock().waiters.values().for_each(|entry| entry.waiter.wake(Notice::ClaimAgain));
        self.cells.ring_all();
    }

    fn heartbeat_pause(&self) -> Duration {
        if *self.messages.borrow() == Messages::Forbidden { POLL_EVERY } else { HEARTBEAT_EVERY }
    }
}
