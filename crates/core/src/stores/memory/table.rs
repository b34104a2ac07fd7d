//! Who holds, who waits and which fence comes next: every rule of the memory store, without a clock of its own.
//!
//! A claim can cover several locks, so holders and waiters are stored by owner token, and each [`Lock`] only lists its
//! tokens. Nothing expires in the background. Instead, an operation first [settles](LockTable::settle) its locks, which
//! removes expired holders and makes offers. An offer is an ordinary hold that ends after [`CONFIRM_WITHIN`].

mod listing;
mod pruning;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use tokio::sync::Notify;

use self::listing::shown;
use super::{CONFIRM_WITHIN, Client};
use crate::{
    claim::{Claim, Claimant, Claimed, Forced, Grant, Holding, LossReason, Mode, Patience, Release, Renewal, Want},
    clock::{Moment, Sent},
    fence::{Fence, counter},
    name::LockName,
    owner::Owner,
    refusal::Refusal,
    slots,
};

/// The arrival number of a claim that is not in the queue, and so comes after every waiter.
const NEWCOMER: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(super) struct LockTable {
    /// Only pruning removes a lock, because a lock's fence outlives its holders (F4).
    locks: BTreeMap<LockName, Lock>,
    holds: HashMap<Owner, Hold>,
    queue: HashMap<Owner, Queued>,
    arrivals: u64,
    /// Every later grant has a fence above this one.
    minimum_fence: u64,
    /// The highest fence of a pruned name. A name that is not in the table begins there, also for readers.
    pruned: u64,
}

#[derive(Debug, Default)]
struct Lock {
    fence: u64,
    granted_unix_ms: u64,
    /// The limit of a semaphore that is in use; nothing for a lock.
    limit: Option<u32>,
    holders: Vec<Owner>,
    /// Each waiter with its arrival number, which orders the queue.
    waiters: BTreeSet<(u64, Owner)>,
    /// The owner whose grant expired last, so that its renewal returns "expired" and not "deleted".
    lapsed: Option<Owner>,
}

#[derive(Debug)]
struct Hold {
    party: Party,
    given: Given,
    expires: Moment,
}

#[derive(Debug)]
struct Queued {
    party: Party,
    since: Moment,
    arrival: u64,
    offered: Arc<Notify>,
}

/// A claim that holds or waits.
#[derive(Clone, Debug)]
struct Party {
    holding: Holding,
    claimant: Arc<Claimant>,
    since_unix_ms: u64,
    client: Arc<Client>,
}

/// The fence and the slots of a grant.
#[derive(Clone, Debug)]
struct Given {
    fence: Option<Fence>,
    slots: Arc<[u32]>,
}

pub(super) enum Turn {
    Granted(Grant),
    /// Wait for `offered`, or look again when the holder in the way may have expired.
    Wait {
        offered: Arc<Notify>,
        look_again: Option<Moment>,
    },
    /// Neither held nor queued.
    Gone,
}

impl LockTable {
    pub(super) fn claim(
        &mut self,
        now: Moment,
        wall: u64,
        claim: &Claim,
        patience: Patience,
        client: &Arc<Client>,
        sent: Sent,
    ) -> Result<Claimed, Refusal> {
        let holding = &claim.holding;
        // A place in all queues would keep the holder of one lock from its next one, and both would wait for ever.
        let patience = if holding.wants().len() > 1 { Patience::Once } else { patience };
        self.settle_all(now, holding);
        if let Some(grant) = self.confirm(now, claim, sent) {
            return Ok(Claimed::Granted(grant)); // a repeat of a claim whose answer was lost
        }

        let arrival = self.queue.get(&holding.owner).map(|queued| queued.arrival);
        // A waiter keeps its place, although the limit that it names may have changed.
        if let (None, Some(refusal)) = (arrival, self.refusal(holding)) {
            return Err(refusal);
        }

        let busy = self.in_the_way(now, holding, arrival.unwrap_or(NEWCOMER));
        Ok(match (arrival, patience) {
            (None, _) if self.admissible(holding, NEWCOMER) => {
                let party = party(claim, wall, client);
                Claimed::Granted(self.grant(party, now.after(claim.ttl.get())).to(claim, sent))
            }
            (Some(_), Patience::Queue) => Claimed::Queued(busy),
            (None, Patience::Queue) => {
                self.enqueue(party(claim, wall, client), now);
                Claimed::Queued(busy)
            }
            (_, Patience::Once) => {
                self.leave_queue(now, &holding.owner);
                Claimed::Busy(busy)
            }
        })
    }

    /// Confirms an offer, or says what to wait for.
    pub(super) fn turn(&mut self, now: Moment, claim: &Claim, sent: Sent) -> Turn {
        self.settle_all(now, &claim.holding);
        if let Some(grant) = self.confirm(now, claim, sent) {
            return Turn::Granted(grant);
        }
        let Some(queued) = self.queue.get(claim.owner()) else { return Turn::Gone };
        let in_the_way = claim.holding.wants().iter().flat_map(|want| self.holders_of(&want.name));
        Turn::Wait { offered: queued.offered.clone(), look_again: in_the_way.map(|hold| hold.expires).min() }
    }

    /// Extends a hold; never creates one (O2).
    pub(super) fn renew(&mut self, now: Moment, claim: &Claim, counted_from: Sent) -> Renewal {
        self.settle_all(now, &claim.holding);
        if !self.holds_another(&claim.holding) && self.confirm(now, claim, counted_from).is_some() {
            return Renewal::Renewed { counted_from, ttl: claim.ttl.get() };
        }
        let in_the_way = |want: &Want| self.holders_of(&want.name).any(|hold| conflict(&hold.party.holding, want));
        let lapsed = |want: &Want| self.locks.get(&want.name).is_some_and(|lock| lock.lapsed == Some(*claim.owner()));
        Renewal::Lost(if claim.holding.wants().iter().any(in_the_way) {
            LossReason::TakenOver
        } else if claim.holding.wants().iter().any(lapsed) {
            LossReason::Expired
        } else {
            LossReason::Deleted
        })
    }

    /// Makes a writer a reader, and lets the readers behind it in.
    pub(super) fn downgrade(&mut self, now: Moment, claim: &Claim, sent: Sent) -> Renewal {
        let renewal = self.renew(now, claim, sent);
        if let (Renewal::Renewed { .. }, Some(hold)) = (&renewal, self.holds.get_mut(claim.owner())) {
            hold.party.holding = hold.party.holding.shared();
        }
        claim.holding.wants().iter().for_each(|want| self.offer(now, &want.name));
        renewal
    }

    /// Sets the limit of a semaphore in use, and returns the former one.
    pub(super) fn resize(&mut self, now: Moment, name: &LockName, of: u32) -> Result<Option<u32>, Refusal> {
        self.settle(now, name);
        if of == 0 {
            return Err(Refusal::NoPermits);
        }

        let Some(lock) = self.locks.get_mut(name).filter(|lock| lock.in_use()) else { return Ok(None) };
        let Some(before) = lock.limit else { return Err(Refusal::LockInUse) };
        lock.limit = Some(of);

        let waiting: Vec<Owner> = lock.waiters.iter().map(|(_, owner)| *owner).collect();
        for owner in waiting {
            let wants = self.queue.get(&owner).map(|queued| mode_of(&queued.party.holding, name).permits());
            if wants.is_some_and(|count| count > of)
                && let Some(queued) = self.dequeue(&owner)
            {
                queued.offered.notify_one(); // finds itself gone, and claims again
            }
        }
        self.offer(now, name);
        Ok(Some(before))
    }

    pub(super) fn release(&mut self, now: Moment, holding: &Holding) -> Release {
        self.settle_all(now, holding);
        if self.leave_queue(now, &holding.owner) {
            return Release::Released;
        }
        if self.holds.contains_key(&holding.owner) && !self.holds_another(holding) {
            self.drop_hold(now, &holding.owner);
            return Release::Released;
        }
        let held = holding.wants().iter().any(|want| self.holders_of(&want.name).next().is_some());
        if held { Release::HeldByOther } else { Release::AlreadyExpired }
    }

    /// Whether the owner token is that of a grant of other locks.
    fn holds_another(&self, holding: &Holding) -> bool {
        let is_named = |want: &Want| want.name == *holding.name();
        self.holds.get(&holding.owner).is_some_and(|hold| !hold.party.holding.wants().iter().any(is_named))
    }

    pub(super) fn force(&mut self, now: Moment, name: &LockName, if_fence: Option<Fence>) -> Forced {
        self.settle(now, name);
        let Some(hold) = self.holders_of(name).next() else { return Forced::NotHeld };
        if if_fence.is_some() && if_fence != hold.given.fence {
            return Forced::OtherFence(hold.given.fence);
        }
        let broken = shown(now, hold, name);
        self.evict(now, name);
        Forced::Broken(Some(broken))
    }

    /// Takes a lock from all its holders, and reports the loss to them.
    pub(super) fn evict(&mut self, now: Moment, name: &LockName) {
        let owners = self.locks.get(name).map(|lock| lock.holders.clone()).unwrap_or_default();
        // All holders go before any offer, so that the waiters get the lowest slots.
        let holds: Vec<Hold> = owners.iter().filter_map(|owner| self.remove_hold(owner)).collect();
        for Hold { party, .. } in holds {
            party.client.losses.lost(party.holding.owner, LossReason::Deleted);
            party.holding.wants().iter().for_each(|want| self.offer(now, &want.name));
        }
    }

    pub(super) fn raise_fences(&mut self, above: Fence) {
        self.minimum_fence = self.minimum_fence.max(above.get());
    }

    pub(super) fn records(&mut self, now: Moment) -> usize {
        let names: Vec<LockName> = self.locks.keys().cloned().collect();
        names.iter().for_each(|name| self.settle(now, name));
        self.holds.len() + self.queue.len()
    }

    pub(super) fn wake_waiters_of(&self, client: &Arc<Client>) {
        let theirs = self.queue.values().filter(|queued| Arc::ptr_eq(&queued.party.client, client));
        theirs.for_each(|queued| queued.offered.notify_one());
    }

    /// Makes a hold last its TTL from now on, which also turns an offer into a hold.
    fn confirm(&mut self, now: Moment, claim: &Claim, sent: Sent) -> Option<Grant> {
        let hold = self.holds.get_mut(claim.owner())?;
        hold.expires = now.after(claim.ttl.get());
        Some(hold.given.clone().to(claim, sent))
    }

    /// The reason why the claim cannot be granted however long it waits, if there is one.
    fn refusal(&self, holding: &Holding) -> Option<Refusal> {
        holding.wants().iter().find_map(|want| {
            let lock = self.locks.get(&want.name).filter(|lock| lock.in_use());
            Refusal::of(want.mode).or_else(|| Refusal::in_use(want.mode, lock?.limit))
        })
    }

    fn settle_all(&mut self, now: Moment, holding: &Holding) {
        holding.wants().iter().for_each(|want| self.settle(now, &want.name));
    }

    /// Removes the expired holders of one lock and offers it to the next waiter.
    fn settle(&mut self, now: Moment, name: &LockName) {
        let expired = |hold: &&Hold| now >= hold.expires;
        let lapsed: Vec<Owner> = self.holders_of(name).filter(expired).map(|hold| hold.party.holding.owner).collect();
        for owner in lapsed {
            if let Some(lock) = self.locks.get_mut(name) {
                lock.lapsed = Some(owner);
            }
            self.drop_hold(now, &owner);
        }
        self.offer(now, name);
    }

    /// Offers a lock to the waiters that can have it now, in their order: one writer, all readers before the next
    /// writer, or as many as there are permits for (W2).
    fn offer(&mut self, now: Moment, name: &LockName) {
        if self.holders_of(name).next().is_some_and(|hold| mode_of(&hold.party.holding, name) == Mode::Exclusive) {
            return; // without a look at each reader that waits
        }

        let waiters = self.locks.get(name).map(|lock| lock.waiters.clone()).unwrap_or_default();
        let queued_before = self.queue.len();

        for (arrival, owner) in waiters {
            let Some(queued) = self.queue.get(&owner) else { continue };
            if self.admissible(&queued.party.holding, arrival) {
                let mut party = queued.party.clone();
                let offered = queued.offered.clone();
                // From now on, this is the time of the grant and not of the arrival.
                party.since_unix_ms += now.since(queued.since).as_millis() as u64;
                // In this order, because a semaphore without holders and waiters forgets its limit.
                self.grant(party, now.after(CONFIRM_WITHIN));
                self.dequeue(&owner);
                offered.notify_one();
            } else if queued.party.holding.wants().iter().any(|want| want.name == *name && want.mode != Mode::Shared) {
                break; // everybody behind it waits for it (W3)
            }
        }

        let has_made_offer = self.queue.len() < queued_before;
        if has_made_offer {
            self.wake_next(name);
        }
    }

    /// Lets a waiter find out when the present offers end, so that it passes the lock on if nobody confirms them (W1).
    /// Wakes a second one of another client, since a client can stop polling all its waiters at once.
    fn wake_next(&self, name: &LockName) {
        let waiters = self.locks.get(name).into_iter().flat_map(|lock| &lock.waiters);
        // Only a waiter that sleeps has a copy of its notifier.
        let sleeps = |queued: &&Queued| Arc::strong_count(&queued.offered) > 1;
        let mut sleepers = waiters.filter_map(|(_, owner)| self.queue.get(owner)).filter(sleeps);
        let Some(first) = sleepers.next() else { return };
        first.offered.notify_one();
        if let Some(other) = sleepers.find(|other| !Arc::ptr_eq(&other.party.client, &first.party.client)) {
            other.offered.notify_one();
        }
    }

    /// Whether no holder, and no waiter that came before `arrival`, blocks the claim.
    fn admissible(&self, holding: &Holding, arrival: u64) -> bool {
        holding.wants().iter().all(|want| {
            let Some(lock) = self.locks.get(&want.name) else { return true };
            let earlier = lock.waiters.iter().take_while(|(number, _)| *number < arrival);
            let mut earlier = earlier.filter_map(|(_, owner)| self.queue.get(owner)).map(|queued| &queued.party);
            if earlier.any(|party| conflict(&party.holding, want)) {
                return false;
            }

            match want.mode {
                Mode::Permits { count, of } => {
                    let taken =
                        self.holders_of(&want.name).map(|hold| mode_of(&hold.party.holding, &want.name).permits());
                    taken.sum::<u32>().saturating_add(count) <= lock.limit.unwrap_or(of)
                }
                Mode::Exclusive | Mode::Shared => {
                    !self.holders_of(&want.name).any(|hold| conflict(&hold.party.holding, want))
                }
            }
        })
    }

    fn grant(&mut self, party: Party, expires: Moment) -> Given {
        let owner = party.holding.owner;
        let slots = self.free_slots(&party.holding);
        let writes = party.holding.wants().iter().any(|want| want.mode != Mode::Shared);
        // One number for all locks of the claim, above every one of them; readers never advance a fence (F3).
        let highest = party.holding.wants().iter().map(|want| self.entry(&want.name).fence).max().unwrap_or_default();
        let number = if writes { counter::next(highest.max(self.minimum_fence)) } else { highest };

        for want in party.holding.wants() {
            let lock = self.entry(&want.name);
            lock.join(want.mode);
            lock.holders.push(owner);
            lock.granted_unix_ms = party.since_unix_ms;
            if want.mode != Mode::Shared {
                lock.fence = number;
            }
        }

        let given = Given { fence: Fence::new(number), slots };
        self.holds.insert(owner, Hold { party, given: given.clone(), expires });
        given
    }

    /// The lowest slots that nobody has, as many as the claim wants permits.
    fn free_slots(&self, holding: &Holding) -> Arc<[u32]> {
        let [Want { name, mode: Mode::Permits { count, .. } }] = holding.wants() else { return Arc::default() };
        let taken = self.holders_of(name).flat_map(|hold| hold.given.slots.iter().copied()).collect();
        slots::lowest_free(&taken, *count).into()
    }

    fn drop_hold(&mut self, now: Moment, owner: &Owner) {
        let Some(hold) = self.remove_hold(owner) else { return };
        hold.party.holding.wants().iter().for_each(|want| self.offer(now, &want.name));
    }

    fn remove_hold(&mut self, owner: &Owner) -> Option<Hold> {
        let hold = self.holds.remove(owner)?;
        for want in hold.party.holding.wants() {
            if let Some(lock) = self.locks.get_mut(&want.name) {
                lock.holders.retain(|holder| holder != owner);
                lock.leave();
            }
        }
        Some(hold)
    }

    fn enqueue(&mut self, party: Party, since: Moment) {
        self.arrivals += 1;
        let owner = party.holding.owner;
        let arrival = self.arrivals;
        for want in party.holding.wants() {
            let lock = self.entry(&want.name);
            lock.join(want.mode);
            lock.waiters.insert((arrival, owner));
        }
        self.queue.insert(owner, Queued { party, since, arrival, offered: Arc::default() });
    }

    /// Removes a waiter from the queue, and offers the lock to the waiters that it delayed.
    fn leave_queue(&mut self, now: Moment, owner: &Owner) -> bool {
        let Some(queued) = self.dequeue(owner) else { return false };
        for want in queued.party.holding.wants() {
            self.offer(now, &want.name);
            self.wake_next(&want.name);
        }
        true
    }

    fn dequeue(&mut self, owner: &Owner) -> Option<Queued> {
        let queued = self.queue.remove(owner)?;
        for want in queued.party.holding.wants() {
            if let Some(lock) = self.locks.get_mut(&want.name) {
                lock.waiters.remove(&(queued.arrival, *owner));
                lock.leave();
            }
        }
        Some(queued)
    }

    fn entry(&mut self, name: &LockName) -> &mut Lock {
        self.locks.entry(name.clone()).or_insert_with(|| Lock { fence: self.pruned, ..Lock::default() })
    }

    fn holders_of(&self, name: &LockName) -> impl Iterator<Item = &Hold> {
        let holders = self.locks.get(name).into_iter().flat_map(|lock| &lock.holders);
        holders.filter_map(|owner| self.holds.get(owner))
    }
}

impl Given {
    fn to(self, claim: &Claim, counted_from: Sent) -> Grant {
        Grant { counted_from, ttl: Some(claim.ttl.get()), fence: self.fence, slots: self.slots }
    }
}

impl Lock {
    fn in_use(&self) -> bool {
        !self.holders.is_empty() || !self.waiters.is_empty()
    }

    /// The first claim decides whether the name is a lock or a semaphore. Later claims have been checked against that.
    fn join(&mut self, mode: Mode) {
        if let (false, Mode::Permits { of, .. }) = (self.in_use(), mode) {
            self.limit = Some(of);
        }
    }

    fn leave(&mut self) {
        if !self.in_use() {
            self.limit = None;
        }
    }
}

/// Whether a holder or an earlier waiter blocks `want`. Free permits are not considered.
fn conflict(other: &Holding, want: &Want) -> bool {
    let both_read = |mode: Mode| want.mode == Mode::Shared && mode == Mode::Shared;
    other.wants().iter().any(|other| other.name == want.name && !both_read(other.mode))
}

fn mode_of(holding: &Holding, name: &LockName) -> Mode {
    holding.wants().iter().find(|want| want.name == *name).map(|want| want.mode).unwrap_or_default()
}

fn party(claim: &Claim, since_unix_ms: u64, client: &Arc<Client>) -> Party {
    Party { holding: claim.holding.clone(), claimant: claim.claimant.clone(), since_unix_ms, client: client.clone() }
}
