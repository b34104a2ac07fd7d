//! Remembers which key belongs to an owner token, so that the client can read that key instead of the lock's whole
//! queue.
//!
//! The client is not told when a lease expires or is released elsewhere, so unused entries have to leave by themselves.
//! For that, they are kept in two generations. Each use moves an entry to the young one, and when that is full or has
//! reached its age, it replaces the old one.

use std::{collections::HashMap, mem, time::Duration};

use fencepost_core::{clock::Moment, mutex::Mutex, name::LockName, owner::Owner};

use crate::place::ClaimKey;

/// The most entries in one generation, which then takes about 10 MB.
const MAX_ENTRIES: usize = 50_000;

/// How long a generation takes new entries. Leases that are renewed less often cost one scan of their lock per round of
/// renewals, since a scan finds all of them again.
const MAX_AGE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct KnownKeys(Mutex<Generations>);

/// A claim as the client last saw it. It may have left since.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KnownKey {
    pub(crate) claim: ClaimKey,
    /// Whether the client has seen it hold the lock. Otherwise it may hold or wait.
    pub(crate) holds: bool,
}

/// The same owner token can hold several locks, and has a key at each.
type Id = (LockName, Owner);

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<Id, KnownKey>,
    old: HashMap<Id, KnownKey>,
    young_since: Moment,
}

impl KnownKeys {
    pub(crate) fn get(&self, name: &LockName, owner: &Owner, now: Moment) -> Option<KnownKey> {
        let id = (name.clone(), *owner);
        let mut generations = self.0.lock();
        let known = generations.take(&id)?;
        generations.put(id, known.clone(), now);
        Some(known)
    }

    pub(crate) fn insert(&self, name: &LockName, owner: &Owner, mut known: KnownKey, now: Moment) {
        let id = (name.clone(), *owner);
        let mut generations = self.0.lock();
        // A holder never becomes a waiter again.
        known.holds |= generations.take(&id).is_some_and(|before| before.holds && before.claim == known.claim);
        generations.put(id, known, now);
    }

    pub(crate) fn remove(&self, name: &LockName, owner: &Owner) {
        self.0.lock().take(&(name.clone(), *owner));
    }
}

impl Generations {
    fn take(&mut self, id: &Id) -> Option<KnownKey> {
        self.young.remove(id).or_else(|| self.old.remove(id))
    }

    fn put(&mut self, id: Id, known: KnownKey, now: Moment) {
        if self.young.len() >= MAX_ENTRIES || now.since(self.young_since) >= MAX_AGE {
            self.old = mem::take(&mut self.young);
            self.young_since = now;
        }
        self.young.insert(id, known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(created: i64, holds: bool) -> KnownKey {
        KnownKey { claim: ClaimKey { created, key: b"k".to_vec() }, holds }
    }

    #[test]
    fn only_entries_that_are_used_stay() {
        let known = KnownKeys::default();
        let name = LockName::new("a").unwrap();
        let [used, unused] = [(); 2].map(|()| Owner::random().unwrap());
        let mut now = Moment::default();
        known.insert(&name, &used, key(1, true), now);
        known.insert(&name, &unused, key(2, true), now);
        for _ in 0..2 {
            now = now.after(MAX_AGE);
            assert_eq!(known.get(&name, &used, now), Some(key(1, true)));
        }
        assert_eq!(known.get(&name, &unused, now), None);
    }

    #[test]
    fn the_number_of_entries_is_limited() {
        let known = KnownKeys::default();
        let owner = Owner::random().unwrap();
        for number in 0..=2 * MAX_ENTRIES {
            known.insert(&LockName::new(number.to_string()).unwrap(), &owner, key(1, true), Moment::default());
        }
        let generations = known.0.lock();
        assert_eq!((generations.old.len(), generations.young.len()), (MAX_ENTRIES, 1));
    }

    #[test]
    fn a_holder_stays_one_only_with_the_same_key() {
        let known = KnownKeys::default();
        let name = LockName::new("a").unwrap();
        let owner = Owner::random().unwrap();
        let holds_after = |seen| {
            known.insert(&name, &owner, seen, Moment::default());
            known.get(&name, &owner, Moment::default()).unwrap().holds
        };
        assert_eq!([key(1, true), key(1, false), key(2, false)].map(holds_after), [true, true, false]);
    }
}
