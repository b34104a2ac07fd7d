//! Keeps a frozen or killed process from getting an offer for each of its waiters (W1).
//!
//! When a process misses an offer, its next waiter is marked as its *last chance*. If that waiter confirms its offer,
//! nothing else happens. If it misses it too, the process loses all its places. So it delays the others by two offers,
//! however many waiters it has. If it was only paused, its waiters find their places gone and join the queue again.
//!
//! # Design
//!
//! **One missed offer proves too little.** It can be a future that nobody polls, or a server that stalls for a second.
//! The process's other waiters would answer, and must keep their order (W3). Rejected: asking the process to extend its
//! places, which a client that polls a long queue would learn too late.
//!
//! **The mark is a label, and the host and process id say whose waiter it is.** The claimant is all that a hand-over on
//! MySQL copies from the waiter, and older clients keep its labels, whereas they drop unknown fields. If two containers
//! have the same host name and process id, the live one can lose its places with the dead one, but never a lock.

use super::{CONFIRM_WITHIN, Now, PLACE_LASTS, Record, StoredHolder, StoredWaiter};

impl Record {
    /// Whether the next change concerns waiters anywhere in the queue, because another process has missed an offer.
    #[doc(hidden)] // for the MySQL store
    pub fn has_missed_offer(&self, now: Now) -> bool {
        self.holders.iter().any(|holder| is_missed_offer(holder, now))
    }

    /// Applies the rule to the offers that have ended, before they are removed.
    pub(super) fn apply_missed_offers(&mut self, now: Now) {
        for offer in self.holders.iter().filter(|holder| is_missed_offer(holder, now)) {
            let is_of_same_process = |waiter: &StoredWaiter| waiter.claimant.is_same_process(&offer.claimant);
            if offer.claimant.is_last_chance() {
                // A place that was taken or extended during the offer shows that its client is alive.
                let is_silent = |waiter: &StoredWaiter| waiter.lasts <= offer.since + PLACE_LASTS.as_millis() as u64;
                self.waiters.retain(|waiter| !(is_of_same_process(waiter) && is_silent(waiter)));
            }
            if let Some(next) = self.waiters.iter_mut().find(|waiter| is_of_same_process(waiter)) {
                next.claimant.mark_as_last_chance();
            }
        }
    }
}

/// The process that applies the rule is evidently alive, so its own offers don't count. With a TTL of a second or less,
/// we cannot tell an offer from a lease, so an expired lease counts too.
fn is_missed_offer(holder: &StoredHolder, now: Now) -> bool {
    let may_be_offer = holder.is_offer() || holder.ttl <= CONFIRM_WITHIN.as_millis() as u64;
    holder.expires <= now.ms() && may_be_offer && !holder.claimant.is_this_process()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        super::tests::{at, claim, granted, queued},
        *,
    };
    use crate::claim::{Claim, Claimant, Mode};

    fn elsewhere(pid: u32) -> Claimant {
        Claimant { host: "elsewhere".to_owned(), pid, ..Claimant::default() }
    }

    /// A waiter of each process, in this order. The first gets its offer at 100 ms.
    fn released<const N: usize>(processes: [Claimant; N]) -> (Record, [Claim; N]) {
        let mut record = Record::default();
        let holder = claim(Mode::Exclusive);
        granted(&mut record, at(0), &holder);
        let waiters = processes.map(|process| Claim { claimant: Arc::new(process), ..claim(Mode::Exclusive) });
        waiters.iter().for_each(|waiter| queued(&mut record, at(0), waiter));
        _ = record.release(at(100), holder.owner()).unwrap();
        (record, waiters)
    }

    /// Lets the first two offers end, and returns which waiters still have a place or an offer.
    fn left_after_two_offers<const N: usize>(record: &mut Record, waiters: &[Claim; N]) -> [bool; N] {
        record.attend(at(1100), &[]).unwrap();
        record.attend(at(2100), &[]).unwrap();
        waiters.each_ref().map(|waiter| record.holds(waiter.owner()) || record.queues(waiter.owner()))
    }

    #[test]
    fn w1_a_process_that_misses_two_offers_loses_all_its_places() {
        let (mut record, waiters) = released([1, 1, 1, 2, 1, 3].map(elsewhere));
        assert_eq!(left_after_two_offers(&mut record, &waiters), [false, false, false, true, false, true]);
        assert!(record.holds(waiters[3].owner()));
    }

    #[test]
    fn w3_a_process_that_takes_its_last_chance_keeps_its_places() {
        let (mut record, waiters) = released([1, 1, 1, 1, 2].map(elsewhere));
        record.attend(at(1100), &[]).unwrap();
        granted(&mut record, at(1200), &waiters[1]);
        assert_eq!(record.holders[0].claimant.without_process(), elsewhere(1), "the mark is not shown");
        _ = record.release(at(1300), waiters[1].owner()).unwrap();
        record.attend(at(2300), &[]).unwrap();
        assert!(record.holds(waiters[3].owner()), "the next missed offer counts as the first");
    }

    #[test]
    fn w3_a_place_that_was_extended_during_the_last_offer_stays() {
        let (mut record, waiters) = released([1, 1, 1, 1].map(elsewhere));
        record.attend(at(1100), &[]).unwrap();
        record.attend(at(1500), &[*waiters[3].owner()]).unwrap();
        record.attend(at(2100), &[]).unwrap();
        assert!(record.holds(waiters[3].owner()));
    }

    #[test]
    fn w3_no_process_takes_itself_or_an_unknown_one_for_dead() {
        for process in [Claimant::here(), Claimant::default()] {
            let (mut record, waiters) = released([(); 4].map(|()| process.clone()));
            assert_eq!(left_after_two_offers(&mut record, &waiters), [false, false, true, true]);
        }
    }
}
