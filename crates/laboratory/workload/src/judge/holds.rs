//! Derives from observations the times in which a client provably held a lock.

use std::collections::HashMap;

use fencepost_history::{Answer, Event, Holding, Verb, What};

use super::promises::{Broken, Exemptions, Violation};
use crate::observation::{Fact, Observation};

#[derive(Debug, Default)]
pub(super) struct Hold<'a> {
    pub(super) lock: &'a str,
    /// The time from which the store was allowed to end this hold.
    pub(super) revoked: Option<u64>,
    client: &'a str,
    by: &'a str,
    holding: Holding,
    fence: Option<u64>,
    slots: &'a [u32],
    asked: u64,
    granted: u64,
    /// The last proof, and the deadline at that time.
    held: Option<u64>,
    deadline: Option<u64>,
    downgrading: Option<u64>,
    releasing: Option<u64>,
    released: Option<u64>,
    lost: Option<(u64, &'a str)>,
}

/// The grants with at least one proof. The others may have ended before their clients saw them.
pub(super) fn proven<'a>(observations: &'a [Observation], exemptions: &Exemptions) -> Vec<Hold<'a>> {
    let mut holds = Vec::new();
    let mut newest = HashMap::new();
    for observation @ Observation { at, by, fact } in observations {
        match fact {
            &Fact::Granted { ref lock, holding, asked, fence, ref slots } => {
                newest.insert((by, lock), holds.len());
                let client = observation.client();
                holds.push(Hold { lock, client, by, holding, fence, slots, asked, granted: *at, ..Hold::default() });
            }
            Fact::Held { lock, .. }
            | Fact::Downgrading { lock }
            | Fact::Releasing { lock }
            | Fact::Released { lock }
            | Fact::Lost { lock, .. } => {
                if let Some(place) = newest.get(&(by, lock)) {
                    holds[*place].add(*at, fact);
                }
            }
            _ => {}
        }
    }

    holds.retain(|hold| hold.held.is_some());
    holds.iter_mut().for_each(|hold| hold.exempt(exemptions));
    holds
}

impl<'a> Hold<'a> {
    /// A slow client learns of a loss later, never earlier. So a loss before the deadline is the product's fault.
    pub(super) fn early_loss(&self) -> Option<Violation> {
        let (at, why) = self.lost.filter(|_| self.revoked.is_none())?;
        let Self { by, lock, .. } = self;
        let message = format!("{by} lost {lock} before its deadline, and no fault explains it: {why}");
        let violation = Violation { broken: Broken::Lease, at, lock: Some((*lock).to_owned()), message };
        self.deadline.is_none_or(|deadline| at < deadline).then_some(violation)
    }

    /// The hold in the format of the checker.
    pub(super) fn events(&self, grant: &str) -> Vec<Event> {
        let Self { fence, holding, .. } = *self;
        let end = self.end();
        let invoke = |verb| What::Invoke { verb, lock: self.lock.to_owned(), grant: grant.to_owned(), holding };
        let ok = |answer, slots| What::Ok { answer, fence, ttl: None, from: None, until: None, slots };
        let slots = (!self.slots.is_empty()).then(|| self.slots.into());
        let mut events = vec![(self.asked, invoke(Verb::Acquire)), (self.granted, ok(Answer::Granted, slots))];
        if let Some(at) = self.revoked.filter(|at| *at <= end) {
            events.push((at, What::Freed { grant: grant.to_owned(), why: "a fault may have ended it".to_owned() }));
        }

        // The answer to a downgrade would undo an earlier revocation.
        if let Some(at) = self.downgrading.filter(|at| *at < end.min(self.revoked.unwrap_or(end))) {
            events.extend([(at, invoke(Verb::Downgrade)), (at, ok(Answer::Renewed, None))]);
        }

        match self.lost {
            None if self.releasing.is_some() => {
                events.extend([(end, invoke(Verb::Release)), (end, What::says(Answer::Released))]);
            }
            lost => {
                let why = lost.map_or("the client proves nothing more", |(_, why)| why).to_owned();
                events.push((end, What::Lost { grant: grant.to_owned(), why }));
            }
        }

        let by = format!("{}:{}", self.by, self.lock);
        let events = events.into_iter().map(|(at, what)| Event { at, by: by.clone(), what });
        events.chain(self.ledger_events(grant)).collect()
    }

    /// A writer reads when it gets the lock. It writes when its work ends, also if it has lost the lock by then.
    fn ledger_events(&self, grant: &str) -> Vec<Event> {
        let fence = self.fence;
        if fence.is_none() || !self.holding.is_alone() {
            return Vec::new();
        }
        let event = |at, what| Event { at, by: format!("ledger:{}", self.lock), what };
        let read = What::Read { grant: grant.to_owned(), fence, version: 0, taken: false };
        let write = What::Write { grant: grant.to_owned(), fence, basis: 0, version: 0, taken: false };
        let write = self.downgrading.or(self.releasing).map(|at| event(at, write));
        std::iter::once(event(self.granted, read)).chain(write).collect()
    }

    fn add(&mut self, at: u64, fact: &'a Fact) {
        match fact {
            Fact::Held { until, .. } => (self.held, self.deadline) = (Some(at), *until),
            Fact::Downgrading { .. } => self.downgrading = Some(at),
            Fact::Releasing { .. } => self.releasing = Some(at),
            Fact::Released { .. } => self.released = Some(at),
            Fact::Lost { why, .. } => self.lost = self.lost.or(Some((at, why))),
            _ => {}
        }
    }

    fn exempt(&mut self, exemptions: &Exemptions) {
        let last = self.end().max(self.lost.map_or(0, |(at, _)| at));
        let unreliable = exemptions.unreliable_since.filter(|since| *since <= last);
        if unreliable.is_some() && self.holding == Holding::Shared {
            self.fence = None; // the store may have forgotten the last writer
        }
        let unconfirmed = (exemptions.sessions && self.released.is_none()).then_some(self.asked);
        let revocations = exemptions.revocations.iter().filter(|revocation| {
            let is_meant = revocation.client.as_ref().is_none_or(|client| client == self.client);
            is_meant && revocation.from <= last && self.asked <= revocation.until
        });
        let first = revocations.map(|revocation| revocation.from).chain(unreliable).chain(unconfirmed).min();
        self.revoked = first.map(|first| first.max(self.asked));
    }

    /// The store must keep the lock until the last proof, and from then until the deadline or the client's next step.
    fn end(&self) -> u64 {
        let held = self.held.unwrap_or(self.granted);
        let steps = [self.downgrading.filter(|at| *at >= held), self.releasing, self.lost.map(|(at, _)| at)];
        steps.into_iter().flatten().fold(self.deadline.unwrap_or(held), u64::min).max(held)
    }
}
