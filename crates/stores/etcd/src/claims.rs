//! The claims of this client, by their owner tokens: the keys, the session and the stage of each. [`entry`] has the
//! table of a claim's states.

mod entry;
pub(crate) mod removal;
mod request;

use std::{ops::Range, sync::Arc};

use fencepost_core::{
    claim::{Holding, LossReason},
    claim_path::PathChoice,
    clock::Moment,
    known_queue::{KnownQueue, LONG},
    mutex::Mutex,
    name::LockName,
    owner::{Owner, OwnerMap},
    per_lock::PerLock,
    store::Losses,
};

use crate::{
    claims::entry::{Attachment, Entry, Progress, RecordedTime, Stage},
    key_pool::KeyPool,
    keys::Keys,
    place::{ClaimKey, Place},
    session::Session,
};

#[derive(Debug)]
pub(crate) struct Claims {
    keys: Keys,
    state: Mutex<State>,
    /// The waiters' places own these queues, so a queue ends with its last waiter.
    long_queues: PerLock<KnownQueue<ClaimKey>>,
    pub(crate) losses: Losses,
}

#[derive(Debug, Default)]
struct State {
    /// The entries are boxed, since a map has up to twice the capacity that it needs.
    entries: OwnerMap<Box<Entry>>,
    pool: KeyPool,
}

/// What the listener needs to watch the keys of a holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ToWatch {
    /// The revision as of which the client last saw the claim.
    pub(crate) revision: i64,
    pub(crate) locks: u64,
    /// The number of the claim's previous first watch. 0 if it had none.
    pub(crate) before: u64,
    /// The time of the grant, if the record does not have it yet.
    pub(crate) since: Option<Moment>,
}

/// A grant that this client detaches, so that other clients can renew and release it.
#[derive(Debug)]
pub(crate) struct ToDetach {
    pub(crate) locks: Vec<LockName>,
    /// One for each of those locks.
    pub(crate) keys: Vec<Vec<u8>>,
    /// The revision that created them.
    pub(crate) created: i64,
    pub(crate) session: Arc<Session>,
    /// Whether etcd may still apply a request for the claim.
    pub(crate) unclear: bool,
    /// The time of the grant, if the record does not have it yet.
    pub(crate) since: Option<Moment>,
}

impl State {
    fn keys_of<'a>(&'a self, entry: &'a Entry, keys: &'a Keys) -> impl Iterator<Item = Vec<u8>> {
        entry.locks().map(|lock| keys.claim(&lock.name, entry.kind, self.pool.id(lock.key)))
    }
}

impl Claims {
    pub(crate) fn new(keys: Keys) -> Self {
        Self { keys, state: Mutex::default(), long_queues: PerLock::default(), losses: Losses::default() }
    }

    /// Whether this client holds the lock or waits for it.
    pub(crate) fn is_claimed(&self, name: &LockName) -> bool {
        self.state.lock().pool.in_use(name) > 0
    }

    /// The client's copy of a lock's queue, if it has many claims there.
    pub(crate) fn long_queue(&self, name: &LockName, choice: PathChoice) -> Option<Arc<KnownQueue<ClaimKey>>> {
        let own = self.state.lock().pool.in_use(name);
        (own > 0 && choice.acts_busy(own >= LONG)).then(|| self.long_queues.get(name))
    }

    /// Records the first claim of a lock, by the revision that created it. No older claim will ever come.
    pub(crate) fn set_queue_start(&self, name: &LockName, created: i64) {
        self.state.lock().pool.set_queue_start(name, created);
    }

    /// Whether this claim was the first in the queue at the client's last read.
    pub(crate) fn was_first(&self, name: &LockName, created: i64) -> bool {
        self.state.lock().pool.queue_start(name) == created
    }

    /// Records the place in the queue that a claim got.
    pub(crate) fn set_place(&self, owner: &Owner, place: Place) {
        self.change(owner, |entry| {
            entry.place = Some(Box::new(place));
            entry.recorded_time = RecordedTime::BeforeWait;
        });
    }

    /// Takes the place that a claim got, unless its session is lost. Only the first caller gets the place, because it
    /// may be out of date later.
    pub(crate) fn take_place(&self, owner: &Owner) -> Option<(Place, Arc<Session>)> {
        let found = self.change(owner, |entry| entry.place.take().map(|place| (*place, entry.session.clone())));
        found.flatten().filter(|(_, session)| !session.is_lost())
    }

    /// Records that the client holds a claim from `now` until `until`, as of `revision`. `false` if its
    /// session is lost, or the client is removing the claim.
    pub(crate) fn hold(&self, owner: &Owner, now: Moment, until: Moment, created: i64, revision: i64) -> bool {
        let held = self.change(owner, |entry| {
            let since = match entry.stage {
                _ if entry.session.is_lost() => return false,
                Stage::Leaving { .. } => return false,
                Stage::Held { since, .. } => since,
                Stage::Waiting { .. } => now,
            };
            entry.stage = Stage::Held { since, until, revision, created };
            true
        });
        held == Some(true)
    }

    pub(crate) fn held_since(&self, owner: &Owner) -> Option<Moment> {
        match self.state.lock().entries.get(owner)?.stage {
            Stage::Held { since, .. } => Some(since),
            _ => None,
        }
    }

    /// Records that the client saw the keys of a holder as of this revision.
    pub(crate) fn record_revision(&self, owner: &Owner, revision: i64) {
        self.change(owner, |entry| {
            if let Stage::Held { revision: known, .. } = &mut entry.stage {
                *known = (*known).max(revision);
            }
        });
    }

    pub(crate) fn last_revision(&self, owner: &Owner) -> Option<i64> {
        match self.state.lock().entries.get(owner)?.stage {
            Stage::Held { revision, .. } => Some(revision),
            _ => None,
        }
    }

    /// Records the new end of a grant. `false` if the client has lost it, or has begun to remove it.
    pub(crate) fn renewed(&self, owner: &Owner, new_until: Moment) -> bool {
        let renewed = self.change(owner, |entry| {
            let Stage::Held { until, .. } = &mut entry.stage else { return false };
            *until = new_until;
            true
        });
        renewed == Some(true)
    }

    /// Records since when a waiter should have taken its turn. The client removes it a few seconds later. `None` while
    /// it waits for others.
    pub(crate) fn set_unattended(&self, owner: &Owner, since: Option<Moment>) {
        self.change(owner, |entry| {
            if let Stage::Waiting { unattended } = &mut entry.stage {
                *unattended = since;
            }
        });
    }

    /// The key of a claim. For several locks, the key at the first lock.
    pub(crate) fn key(&self, owner: &Owner) -> Option<Vec<u8>> {
        self.key_at(owner, 0)
    }

    pub(crate) fn key_at(&self, owner: &Owner, lock: usize) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.keys_of(state.entries.get(owner)?, &self.keys).nth(lock)
    }

    pub(crate) fn keys(&self, owner: &Owner) -> Vec<Vec<u8>> {
        let state = self.state.lock();
        state.entries.get(owner).into_iter().flat_map(|entry| state.keys_of(entry, &self.keys)).collect()
    }

    /// The keys of a holder, and the revision that created them.
    pub(crate) fn held_keys(&self, owner: &Owner) -> Option<(Vec<Vec<u8>>, i64)> {
        let state = self.state.lock();
        let entry = state.entries.get(owner)?;
        let Stage::Held { created, .. } = entry.stage else { return None };
        Some((state.keys_of(entry, &self.keys).collect(), created))
    }

    /// Records that the keys of a holder are watched from now on. The watches have consecutive numbers from `first`.
    pub(crate) fn watch(&self, owner: &Owner, first: u64) -> Option<ToWatch> {
        self.change(owner, |entry| {
            let Stage::Held { since, revision, .. } = entry.stage else { return None };
            let before = std::mem::replace(&mut entry.watch, first);
            let waited = entry.lacks_its_time();
            entry.recorded_time = RecordedTime::Current;
            Some(ToWatch { revision, locks: entry.locks().count() as u64, before, since: waited.then_some(since) })
        })?
    }

    /// Records that the client detaches a grant, and returns the data needed for that. `None` if this client does not
    /// hold it.
    pub(crate) fn begin_detaching(&self, holding: &Holding) -> Option<ToDetach> {
        let mut state = self.state.lock();
        let entry = state.entries.get_mut(&holding.owner).filter(|entry| entry.is_on(holding.name()))?;
        entry.attachment = Attachment::Detaching;
        let entry = state.entries.get(&holding.owner)?;
        let Stage::Held { since, created, .. } = entry.stage else { return None };
        Some(ToDetach {
            locks: entry.locks().map(|lock| lock.name.clone()).collect(),
            keys: state.keys_of(entry, &self.keys).collect(),
            created,
            session: entry.session.clone(),
            unclear: entry.unclear,
            since: entry.lacks_its_time().then_some(since),
        })
    }

    /// Whether the keys of a claim must belong to its session. The client can see them move before `detach` has its
    /// reply.
    pub(crate) fn is_attached(&self, owner: &Owner) -> bool {
        self.state.lock().entries.get(owner).is_some_and(|entry| entry.attachment == Attachment::Session)
    }

    /// Forgets a grant that lives on in the cluster. Returns the numbers of the watches on its keys; `None` if the
    /// client does not hold it any more.
    pub(crate) fn detach(&self, owner: &Owner) -> Option<Range<u64>> {
        let State { entries, pool } = &mut *self.state.lock();
        let entry = entries.get(owner).filter(|entry| matches!(entry.stage, Stage::Held { .. }))?;
        let watches = entry.watches();
        // This client will not learn when the keys are free, so it cannot use them again.
        entry.locks().for_each(|lock| pool.give_up(&lock.name));
        entries.remove(owner);
        Some(watches)
    }

    pub(crate) fn session(&self, owner: &Owner) -> Option<Arc<Session>> {
        self.state.lock().entries.get(owner).map(|entry| entry.session.clone())
    }

    /// Like [`session`](Self::session), but also checks the lock's name: an owner token from the caller may belong to
    /// another lock.
    pub(crate) fn session_of(&self, holding: &Holding) -> Option<Arc<Session>> {
        let state = self.state.lock();
        state.entries.get(&holding.owner).filter(|entry| entry.is_on(holding.name())).map(|entry| entry.session.clone())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    pub(crate) fn uses(&self, session: &Session) -> bool {
        self.state.lock().entries.values().any(|entry| entry.session.id == session.id)
    }

    /// Reports the loss of a claim if the client holds it.
    pub(crate) fn lose(&self, owner: &Owner, reason: LossReason) {
        let held = self.change(owner, |entry| {
            let held = matches!(entry.stage, Stage::Held { .. });
            if held {
                (entry.stage, entry.progress) = (Stage::Waiting { unattended: None }, Progress::Lost);
            }
            held
        });
        if held == Some(true) {
            self.losses.lost(*owner, reason);
        }
    }

    /// Reports the loss to all holders of a session. The caller has marked the session as lost, so no claim gets a
    /// grant meanwhile.
    pub(crate) fn lose_session(&self, session: &Session) {
        let owners: Vec<_> = {
            let state = self.state.lock();
            state.entries.iter().filter(|(_, entry)| entry.session.id == session.id).map(|(owner, _)| *owner).collect()
        };
        for owner in owners {
            self.lose(&owner, LossReason::SessionExpired);
        }
    }

    fn change<T>(&self, owner: &Owner, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.state.lock().entries.get_mut(owner).map(|entry| change(entry))
    }
}
