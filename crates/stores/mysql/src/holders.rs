//! Lets a client add or remove one of many readers or permits without parsing, copying and writing all the others.
//!
//! The client keeps the [holders](Holders) of a [known row](crate::known_rows) parsed, each with its JSON. A claim or
//! a release applies the rules of the record to a [`Summary`] of them, which has at most three holders:
//!
//! ```text
//! the row        A  B  C  own  D       each with one permit
//! the summary    A  B+C+D  own         the second has three permits, and all their slots
//! ```
//!
//! The rules treat both alike, as long as nobody waits and no other lease has ended. A summary exists only then, and
//! only a change of its own holder is stored. Any other change starts again with the whole record.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::Mode,
    owner::Owner,
    record::{Format, Now, Record, StoredHolder},
};

use crate::{
    liveness_lock::LivenessLock,
    statements::{Others, QUEUE_KEY},
};

/// The column `others` of a lock that has readers or permits, and no queue.
#[derive(Debug)]
pub(crate) struct Holders {
    limit: Option<u32>,
    entries: Vec<Arc<Entry>>,
}

#[derive(Debug)]
struct Entry {
    holder: StoredHolder,
    json: Vec<u8>,
    liveness: Option<LivenessLock>,
}

/// The holders of a row, as one claim needs them.
#[derive(Debug)]
pub(crate) struct Summary {
    all: Arc<Holders>,
    owner: Owner,
    /// The first of the other holders, whom a busy claim names, and one that stands for the rest.
    others: [StoredHolder; 2],
}

impl Holders {
    /// `None` if the column has a queue, or anything else that only the whole record can handle.
    pub(crate) fn parse(column: &[u8]) -> Option<Self> {
        let text = str::from_utf8(column).ok().filter(|text| !text.contains(QUEUE_KEY))?;
        let Others { limit, holders, waiters, .. } = serde_json::from_str(text).ok()?;
        let fits_limit = |holder: &StoredHolder| match holder.mode {
            Mode::Exclusive => false,
            Mode::Shared => limit.is_none(),
            Mode::Permits { .. } => limit.is_some(),
        };
        let is_plain = waiters.is_empty() && holders.iter().all(fits_limit);
        is_plain.then(|| Self { limit, entries: holders.into_iter().map(Entry::new).collect() })
    }

    /// The same bytes as [`others_of`](crate::statements::others_of) makes of the whole record.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let limit = self.limit.map(|limit| format!("\"limit\":{limit},")).unwrap_or_default();
        let start = format!("{{\"v\":{},{limit}\"holders\":[", Format::VERSION);
        let holders: Vec<_> = self.entries.iter().map(|entry| &entry.json[..]).collect();
        [start.as_bytes(), &holders.join(&b','), b"]}"].concat()
    }
}

impl Entry {
    fn new(holder: StoredHolder) -> Arc<Self> {
        let json = serde_json::to_vec(&holder).unwrap_or_default(); // cannot fail, since all keys are strings
        Arc::new(Self { liveness: LivenessLock::of(&holder.claimant), json, holder })
    }

    /// Whether the rules of the record leave this holder as it is. Another session than the client's may have ended.
    fn stays(&self, now: Now, session: Option<LivenessLock>) -> bool {
        let StoredHolder { expires, ttl, .. } = self.holder;
        let is_live = now.ms() < expires && expires <= now.after(Duration::from_millis(ttl));
        is_live && (self.liveness.is_none() || self.liveness == session)
    }
}

impl Summary {
    /// Sums up all holders but `owner`. `None` if they are too few, or one of them needs a closer look.
    pub(crate) fn of(all: Arc<Holders>, owner: Owner, now: Now, session: Option<LivenessLock>) -> Option<Self> {
        let others: Vec<_> = all.entries.iter().filter(|entry| entry.holder.owner != owner).collect();
        let [first, rest @ ..] = &others[..] else { return None };
        let mut stand_in = rest.first()?.holder.clone();
        if !others.iter().all(|entry| entry.stays(now, session)) {
            return None;
        }

        if let Mode::Permits { count, .. } = &mut stand_in.mode {
            *count = rest.iter().map(|entry| entry.holder.mode.permits()).fold(0, u32::saturating_add);
            stand_in.slots = rest.iter().flat_map(|entry| entry.holder.slots.iter().copied()).collect();
        }
        let others = [first.holder.clone(), stand_in];
        Some(Self { all, owner, others })
    }

    /// Puts the summary into the record of a row that was read without the column `others`.
    pub(crate) fn fill(&self, record: &mut Record) {
        let own = self.all.entries.iter().map(|entry| &entry.holder).find(|holder| holder.owner == self.owner);
        record.limit = self.all.limit;
        record.holders = self.others.iter().chain(own).cloned().collect();
    }

    /// All holders after the record has changed to `next`. `None` if more has changed than the claim's own holder.
    pub(crate) fn expand(&self, next: &Record) -> Option<Holders> {
        let mut own = match next.holders.strip_prefix(&self.others)? {
            [] => None,
            [own] if own.owner == self.owner => Some(Entry::new(own.clone())),
            _ => return None,
        };
        if !next.waiters.is_empty() || next.limit != self.all.limit {
            return None;
        }

        // A grant keeps its place, whereas a new one of the same owner goes to the end.
        let in_place = |entry: &Arc<Entry>| match entry.holder.owner == self.owner {
            true => own.take_if(|own| own.holder.since == entry.holder.since),
            false => Some(entry.clone()),
        };
        let mut entries: Vec<_> = self.all.entries.iter().filter_map(in_place).collect();
        entries.extend(own);
        Some(Holders { limit: next.limit, entries })
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::{
        claim::{Claim, Claimant, Holding, Patience, Want},
        limits::Ttl,
        name::LockName,
    };

    use super::*;
    use crate::statements::others_of;

    #[test]
    fn a_change_of_the_summary_is_that_of_the_whole_record_or_none() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut expanded = 0;
        for is_semaphore in [true, false] {
            let claims: Vec<_> = (0..16)
                .map(|number| match number {
                    0 => claim(Mode::Exclusive),
                    _ if is_semaphore => claim(Mode::Permits { count: 1 + number % 3, of: 20 }),
                    _ => claim(Mode::Shared),
                })
                .collect();
            let (mut whole, mut unix_us) = (Record::default(), 1 << 50);
            for _ in 0..2000 {
                unix_us = unix_us + random.u64(..2_000_000) - 500_000; // the clock can go back too
                let now = Now::exact(unix_us);
                let (claim, step) = (&claims[random.usize(..claims.len())], random.u8(..8));
                let apply = |record: &mut Record| match step {
                    0 => format!("{:?}", record.claim(now, claim, Patience::Queue)),
                    1..5 => format!("{:?}", record.claim(now, claim, Patience::Once)),
                    _ => format!("{:?}", record.release(now, claim.owner())),
                };

                let all = others_of(&whole).and_then(|column| Holders::parse(&column));
                let mut part = Record { fence: whole.fence, ..Record::default() };
                let outcome = apply(&mut whole);
                let Some(summary) = all.and_then(|all| Summary::of(all.into(), *claim.owner(), now, None)) else {
                    continue;
                };
                summary.fill(&mut part);
                let outcome_of_part = apply(&mut part);
                if let Some(next) = summary.expand(&part) {
                    assert_eq!((outcome_of_part, part.fence), (outcome, whole.fence));
                    assert_eq!(Some(next.to_json()), others_of(&whole));
                    expanded += 1;
                }
            }
        }
        assert!(expanded > 1000, "only {expanded} changes had a summary");
    }

    fn claim(mode: Mode) -> Claim {
        let want = Want { name: LockName::new("x").unwrap(), mode };
        let holding = Holding::one(want, Owner::random().unwrap());
        Claim { holding, ttl: Ttl::default(), claimant: Arc::new(Claimant::default()) }
    }
}
