//! The keys that a client uses for its claims on a lock.
//!
//! etcd keeps each key that ever existed until it compacts its history, and every read below a prefix scans all of
//! them. With a new key for each claim, a busy lock would become slower with every grant. So the claims of a client on
//! a lock use a few keys in turn. Each claim gets the free key with the lowest number.
//!
//! A key becomes free only when no request for its last claim can take effect any more. Otherwise a late deletion would
//! remove the next claim. If the client does not know that, it never uses that key again.
//!
//! The pool also remembers where each lock's queue begins, because that is needed for exactly as long as the client has
//! a key there. It saves a claim from searching for predecessors that are known to be gone.
//!
//! # Design
//!
//! Rejected: the owner token in the name of the key, which would make every late deletion harmless, but needs a new key
//! for each grant, so that a lock costs twice as much after a few thousand grants; a deletion on condition of the value,
//! since the comparison costs what the pool saves.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
};

use fencepost_core::{name::LockName, owner::Owner};

use crate::keys::KeyId;

/// A key that a claim has taken from the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PooledKey {
    /// How many keys the client had given up when it began to use the lock. It keeps new keys distinct from those.
    round: u32,
    number: u32,
}

/// The keys of one client at all locks.
#[derive(Debug, Default)]
pub(crate) struct KeyPool {
    /// The client's ID: 96 random bits. 0 until the first claim takes a key.
    client: u128,
    round: u32,
    locks: HashMap<LockName, LockKeys>,
    /// The unused keys of each lock. Only locks that had several claims at once have any.
    unused: HashMap<LockName, UnusedKeys>,
}

#[derive(Debug, Default)]
struct UnusedKeys {
    /// The lowest number first.
    free: BinaryHeap<Reverse<u32>>,
    given_up: usize,
}

/// The keys at one lock, while a claim uses any of them.
#[derive(Debug)]
struct LockKeys {
    /// The revision that created the first claim in the queue, as last seen. All earlier claims are gone for good.
    queue_start: i64,
    round: u32,
    /// How many numbers were given out. All keys, used or unused, have a number below this.
    numbers: u32,
}

impl KeyPool {
    pub(crate) fn take(&mut self, lock: &LockName, owner: &Owner) -> PooledKey {
        if self.client == 0 {
            // The first claim's owner token is random, so it can supply the client's ID.
            self.client = owner.as_bytes()[..12].iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte));
        }
        let keys = self.locks.entry(lock.clone()).or_insert(LockKeys { queue_start: 0, round: self.round, numbers: 0 });
        let free = self.unused.get_mut(lock).and_then(|unused| unused.free.pop());
        let number = free.map_or(keys.numbers, |Reverse(number)| number);
        keys.numbers = keys.numbers.max(number + 1);
        PooledKey { round: keys.round, number }
    }

    pub(crate) fn id(&self, key: PooledKey) -> KeyId {
        KeyId { client: self.client, round: key.round, number: key.number }
    }

    /// Frees a key. Nothing that was sent for its claim can take effect any more.
    pub(crate) fn give_back(&mut self, lock: &LockName, key: PooledKey) {
        self.end_use(lock, |unused| unused.free.push(Reverse(key.number)));
    }

    /// Retires a key for good, because a request for its claim may still take effect, or the claim was detached.
    pub(crate) fn give_up(&mut self, lock: &LockName) {
        self.round = self.round.wrapping_add(1);
        self.end_use(lock, |unused| unused.given_up += 1);
    }

    /// Ends the use of one key. After the last claim, the pool forgets the lock. Otherwise `note` records the key as
    /// free or given up.
    fn end_use(&mut self, lock: &LockName, note: impl FnOnce(&mut UnusedKeys)) {
        if self.in_use(lock) > 1 {
            note(self.unused.entry(lock.clone()).or_default());
        } else {
            self.locks.remove(lock);
            self.unused.remove(lock);
        }
    }

    /// How many claims the client has on this lock.
    pub(crate) fn in_use(&self, lock: &LockName) -> usize {
        let unused = || self.unused.get(lock).map_or(0, |unused| unused.free.len() + unused.given_up);
        self.locks.get(lock).map_or(0, |keys| (keys.numbers as usize).saturating_sub(unused()))
    }

    /// Notes the first claim of a lock, by the revision that created it.
    pub(crate) fn set_queue_start(&mut self, lock: &LockName, created: i64) {
        if let Some(keys) = self.locks.get_mut(lock) {
            keys.queue_start = created;
        }
    }

    /// The revision that created the first claim in the queue, as last seen. 0 if none is known.
    pub(crate) fn queue_start(&self, lock: &LockName) -> i64 {
        self.locks.get(lock).map_or(0, |keys| keys.queue_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_is_taken_again_and_again_needs_one_key() {
        let mut pool = KeyPool::default();
        let a = LockName::new("a").unwrap();
        let b = LockName::new("b").unwrap();
        let take = |pool: &mut KeyPool, lock| pool.take(lock, &Owner::random().unwrap());
        let first = take(&mut pool, &a);
        assert_eq!(take(&mut pool, &b).number, 0, "each lock has its own");
        let second = take(&mut pool, &a);
        assert_eq!((first.number, second.number), (0, 1));
        let ids = [first, second].map(|key| pool.id(key).to_string());
        assert_eq!(ids[0].len(), 40);
        assert_ne!(ids[0], ids[1]);
        pool.give_back(&a, first);
        assert_eq!(take(&mut pool, &a), first);
        pool.give_back(&a, second);
        pool.give_back(&a, first);
        assert_eq!(pool.locks.len(), 1, "only b's is left");
    }

    #[test]
    fn a_key_that_is_left_to_others_is_never_used_again() {
        let mut pool = KeyPool::default();
        let lock = LockName::new("a").unwrap();
        let owner = Owner::random().unwrap();
        let left = pool.take(&lock, &owner);
        let other = pool.take(&lock, &owner);
        pool.give_up(&lock);
        pool.give_back(&lock, other);
        assert!(pool.locks.is_empty(), "it costs no memory");
        assert_ne!(pool.take(&lock, &owner), left);
    }

    #[test]
    fn c1_a_key_with_a_request_of_unknown_outcome_is_never_used_again() {
        let mut pool = KeyPool::default();
        let lock = LockName::new("a").unwrap();
        let owner = Owner::random().unwrap();
        let given_up = pool.take(&lock, &owner);
        let sound = pool.take(&lock, &owner);
        pool.give_up(&lock);
        let mut later = Vec::new();
        for _ in 0..3 {
            later.push(pool.take(&lock, &owner));
        }

        for key in later.drain(..) {
            assert!(key != given_up && key != sound, "{key:?}");
            pool.give_back(&lock, key);
        }
        assert_eq!(pool.in_use(&lock), 1, "the older claim is still there");
        pool.give_back(&lock, sound);
        assert!(pool.take(&lock, &owner) != given_up);
        pool.give_up(&lock);
        assert!(pool.locks.is_empty() && pool.unused.is_empty(), "a name costs no memory after its last claim");
    }
}
