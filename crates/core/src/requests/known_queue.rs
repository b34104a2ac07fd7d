//! A client's cached copy of a long queue, for stores in which the oldest claim holds the lock.
//!
//! Such a store reads the whole queue to find the claim before a waiter. If a client asked that for each of its
//! waiters, a thousand waiters would cost a million reads.
//!
//! The claims before a waiter can only leave. So one listing that has the waiter also has every claim that can ever be
//! in its way. The waiter holds the lock when all of these have left. Until then, it may wait for *any* earlier claim.
//! So it joins without a listing, behind the last claim that its client knows. The client lists the queue only when no
//! known claim is left before a waiter, and that listing serves all waiters that have joined by then.

use std::collections::BTreeMap;

use crate::mutex::Mutex;

/// A client remembers the queue of a lock at which it has this many claims. A shorter queue is cheap to read.
pub const LONG: usize = 32;

/// The most claims that a waiter asks for at once.
const ASKED_AT_ONCE: usize = 32;

/// A new waiter looks for the holder among this many claims. Some have had their turn since the client saw them.
const OLDEST: usize = 8;

/// The claims of one lock that a client has seen, and has not seen leave. `C` names one claim for all time, and sorts
/// as the queue does.
#[derive(Debug)]
pub struct KnownQueue<C>(Mutex<BTreeMap<C, Seen>>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Seen {
    /// In a listing, so the client knows all claims before it.
    Listed,
    /// When it joined, so claims of other clients may be missing before it.
    Joined,
}

/// The known claims right before a waiter. The waiter asks the store for them, and gives the answer to
/// [`KnownQueue::nearest`].
#[derive(Debug)]
pub struct Before<C> {
    /// The nearest first.
    pub claims: Vec<C>,
    /// Whether no other claim can be before the waiter.
    complete: bool,
}

/// What a waiter must wait for.
#[derive(Debug, PartialEq, Eq)]
pub enum Nearest<C> {
    /// This claim is before it.
    Claim(C),
    /// No claim is before it.
    Nobody,
    /// The client must list the queue.
    Unknown,
}

impl<C> Default for KnownQueue<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: Clone + Ord> KnownQueue<C> {
    /// Records a listing of the whole queue. It replaces all claims up to its last one. Later claims have joined since,
    /// and stay. Listings may come in any order.
    pub fn listed(&self, claims: impl IntoIterator<Item = C>) {
        let mut listed: BTreeMap<_, _> = claims.into_iter().map(|claim| (claim, Seen::Listed)).collect();
        let Some((last, _)) = listed.last_key_value() else { return };
        let mut known = self.0.lock();
        let mut later = known.split_off(last);
        later.append(&mut listed);
        *known = later;
    }

    /// Records a claim that has joined the queue.
    pub fn joined(&self, claim: C) {
        self.0.lock().entry(claim).or_insert(Seen::Joined);
    }

    /// The last known claim before a new waiter. It may have left. Call this as late as you can: the replies for claims
    /// that join together come in any order, and a waiter that does not know its neighbour wakes too early.
    pub fn last_before(&self, waiter: &C) -> Option<C> {
        self.0.lock().range(..waiter).next_back().map(|(claim, _)| claim.clone())
    }

    /// Forgets a claim that the store no longer has.
    pub fn left(&self, claim: &C) {
        self.0.lock().remove(claim);
    }

    /// The oldest few claims of the last listing that the client has not seen leave. The first of them that the store
    /// still has is the first in the queue.
    pub fn oldest(&self) -> Vec<C> {
        let known = self.0.lock();
        let listed = known.iter().take_while(|(_, seen)| **seen == Seen::Listed);
        listed.take(OLDEST).map(|(claim, _)| claim.clone()).collect()
    }

    /// How many claims the client knows. Some may have left, and other clients may have added some.
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// The claims that `waiter` must ask the store for.
    pub fn before(&self, waiter: &C) -> Before<C> {
        let known = self.0.lock();
        let mut earlier = known.range(..waiter).rev().map(|(claim, _)| claim.clone());
        let claims = earlier.by_ref().take(ASKED_AT_ONCE).collect();
        Before { claims, complete: earlier.next().is_none() && known.get(waiter) == Some(&Seen::Listed) }
    }

    /// Forgets the claims that have left, and returns what the waiter must wait for. `exist` has the store's answer for
    /// each of the claims, in their order.
    pub fn nearest(&self, before: Before<C>, exist: &[bool]) -> Nearest<C> {
        let complete = before.complete && exist.len() == before.claims.len();
        let mut nearest = None;
        for (claim, exists) in before.claims.into_iter().zip(exist) {
            if *exists {
                nearest.get_or_insert(claim);
            } else {
                self.left(&claim);
            }
        }
        nearest.map_or(if complete { Nearest::Nobody } else { Nearest::Unknown }, Nearest::Claim)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn look(known: &KnownQueue<u32>, queue: &BTreeSet<u32>, waiter: u32) -> Nearest<u32> {
        let before = known.before(&waiter);
        let exist: Vec<_> = before.claims.iter().map(|claim| queue.contains(claim)).collect();
        known.nearest(before, &exist)
    }

    #[test]
    fn one_listing_serves_all_waiters_that_have_joined() {
        let known = KnownQueue::default();
        let mut queue = BTreeSet::from_iter(0..1000);
        // Every tenth claim is another client's.
        let own = || (0..1000).filter(|claim| claim % 10 != 9);
        for claim in own() {
            known.joined(claim);
        }
        assert_eq!(look(&known, &queue, 0), Nearest::Unknown);
        known.listed(queue.clone());
        for waiter in own() {
            queue.retain(|claim| *claim >= waiter);
            assert_eq!(look(&known, &queue, waiter), Nearest::Nobody, "{waiter}");
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Join,
        OthersJoin(usize),
        /// So many claims leave, from this place on.
        Leave(usize, usize),
        List,
        /// The client gets the answer to one of the listings so far.
        Receive(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            Just(Step::Join),
            prop_oneof![Just(1), 1..50usize].prop_map(Step::OthersJoin),
            (0..3usize, 1..50usize).prop_map(|(from, count)| Step::Leave(from, count)),
            Just(Step::List),
            (0..8usize).prop_map(Step::Receive),
        ]
    }

    proptest! {
        #[test]
        fn w3_a_waiter_never_passes_a_claim(steps in prop::collection::vec(step(), 1..60)) {
            let known = KnownQueue::default();
            let mut queue = BTreeSet::new();
            let mut numbers = 0..;
            let mut own = Vec::new();
            let mut listings = Vec::new();
            for step in steps {
                match step {
                    Step::Join => {
                        let claim = numbers.next().unwrap();
                        queue.insert(claim);
                        own.push(claim);
                        known.joined(claim);
                        prop_assert!(known.last_before(&claim).is_none_or(|before| before < claim));
                    }
                    Step::OthersJoin(count) => queue.extend(numbers.by_ref().take(count)),
                    Step::Leave(from, count) => {
                        let leaving: Vec<_> = queue.iter().copied().skip(from).take(count).collect();
                        queue.retain(|claim| !leaving.contains(claim));
                    }
                    Step::List => listings.push(queue.clone()),
                    Step::Receive(age) => known.listed(listings.iter().rev().nth(age).cloned().unwrap_or_default()),
                }
                own.retain(|claim| queue.contains(claim));
                for waiter in &own {
                    match look(&known, &queue, *waiter) {
                        Nearest::Claim(ahead) => prop_assert!(ahead < *waiter && queue.contains(&ahead)),
                        Nearest::Nobody => prop_assert_eq!(queue.first(), Some(waiter)),
                        Nearest::Unknown => {}
                    }
                }
                let first = known.oldest().into_iter().find(|claim| queue.contains(claim));
                prop_assert!(first.is_none() || first.as_ref() == queue.first());
            }
        }
    }
}
