//! Finds out which of the listed locks are elections, and remembers their last leaders.
//!
//! A listing does not tell an election from a lock, so the service reads the leader value of each new holder. A leader
//! publishes that value a moment after its grant, so a holder without one is asked about again, ever more rarely.
//!
//! # Design
//!
//! **A lock that appears in only one listing costs no read**, unless it has waiters or is known as an election. Most
//! locks are that short. Rejected: a label on each candidate, which would show in every listing and message.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use fencepost::{
    Efficiency, LockName, Locks,
    claim::{Holder, LockState, Mode},
    clock,
    election::Leader,
};
use fencepost_core::mutex::Mutex;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{auth::Access, view};

/// The most leader values that are read after one listing. The others wait for the next one.
const MAX_READS: usize = 200;
const READS_AT_ONCE: usize = 16;
/// The reads delay the changes of that listing, so they get no more than this.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// A leader can publish a new value, so it is read again after this many listings.
const REREAD_AFTER: u64 = 10;

/// An election, and the last leader that the service has seen.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct SeenElection {
    /// The name of the election.
    name: String,
    /// `name` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_name: Option<String>,
    /// Its last leader, who may be gone.
    last_leader: view::Leader,
    /// That leader still leads if the election's lock has a holder with this `id`.
    holder_id: String,
    /// When the service last saw it lead, in milliseconds since 1970.
    seen_unix_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Leaders(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    elections: BTreeMap<LockName, SeenElection>,
    /// The exclusive holders in the last listing.
    holders: BTreeMap<LockName, Reading>,
    /// The number of that listing.
    listing: u64,
}

/// When the leader value of a holder is read.
#[derive(Debug)]
struct Reading {
    holder_id: String,
    /// The number of a listing.
    due: u64,
    /// How many reads in a row have found no value of this holder.
    misses: u32,
}

impl Leaders {
    /// The elections that have had a leader since `oldest_unix_ms`, sorted by name.
    pub(super) fn list(&self, access: &Access, oldest_unix_ms: u64) -> Vec<SeenElection> {
        let known = self.0.lock();
        let recent = known.elections.values().filter(|election| election.seen_unix_ms >= oldest_unix_ms);
        recent.filter(|election| access.sees(&election.name)).cloned().collect()
    }

    /// Takes in a complete listing, and forgets the elections that have had no leader since `oldest_unix_ms`.
    pub(super) async fn update(&self, locks: &Locks<Efficiency>, states: &[LockState], oldest_unix_ms: u64) {
        let clock = &**locks.clock();
        let now_unix_ms = clock::wall_unix_ms(clock);
        let due = self.0.lock().note_listing(states, now_unix_ms, oldest_unix_ms);

        let mut reads = Vec::new();
        for (name, holder) in due {
            reads.push(async move {
                // An error counts as a miss, since it is permanent on a store without elections.
                let leader = read_leader(locks, name).await.filter(|leader| is_same_grant(leader, holder));
                self.0.lock().note_read(name, holder, leader, now_unix_ms);
            });
        }
        let mut reads = pin!(stream::iter(reads).buffer_unordered(READS_AT_ONCE));
        clock::within(clock, READ_WITHIN, async { while reads.next().await.is_some() {} }).await;
    }
}

impl Known {
    /// Returns the holders whose leader values are due to be read.
    fn note_listing<'a>(
        &mut self,
        states: &'a [LockState],
        now_unix_ms: u64,
        oldest_unix_ms: u64,
    ) -> Vec<(&'a LockName, &'a Holder)> {
        self.listing += 1;
        let mut before = std::mem::take(&mut self.holders);
        let mut due = Vec::new();
        for LockState { name, holders, waiters } in states {
            let Some(holder) = holders.first().filter(|holder| holder.mode == Mode::Exclusive) else { continue };
            let holder_id = view::id(holder);
            let election = self.elections.get_mut(name);
            let is_urgent = election.is_some() || !waiters.is_empty();
            if let Some(election) = election.filter(|election| election.holder_id == holder_id) {
                election.seen_unix_ms = now_unix_ms;
            }

            let earlier = before.remove(name).filter(|reading| reading.holder_id == holder_id);
            let reading =
                earlier.unwrap_or(Reading { holder_id, due: self.listing + u64::from(!is_urgent), misses: 0 });
            if reading.due <= self.listing {
                due.push(((reading.misses, !is_urgent, reading.due), name, holder));
            }
            self.holders.insert(name.clone(), reading);
        }

        self.elections.retain(|_, election| election.seen_unix_ms >= oldest_unix_ms);
        due.sort_by_key(|(rank, ..)| *rank);
        due.into_iter().take(MAX_READS).map(|(_, name, holder)| (name, holder)).collect()
    }

    fn note_read(&mut self, name: &LockName, holder: &Holder, leader: Option<Leader>, seen_unix_ms: u64) {
        let Some(reading) = self.holders.get_mut(name) else { return };
        let Some(leader) = leader else {
            reading.due = self.listing.saturating_add(8_u64.saturating_pow(reading.misses));
            reading.misses += 1;
            return;
        };

        reading.due = self.listing + REREAD_AFTER;
        reading.misses = 0;
        let election = SeenElection {
            name: name.to_string(),
            masked_name: view::if_masked(name.as_str()),
            last_leader: view::Leader::of(leader, holder.since_unix_ms),
            holder_id: reading.holder_id.clone(),
            seen_unix_ms,
        };
        self.elections.insert(name.clone(), election);
    }
}

async fn read_leader(locks: &Locks<Efficiency>, name: &LockName) -> Option<Leader> {
    let mut observer = locks.election(name.as_str()).ok()?.observe();
    observer.next().await.ok()?
}

/// The published value may be that of an earlier leader, since it outlasts a break.
fn is_same_grant(leader: &Leader, holder: &Holder) -> bool {
    let is_same_process = leader.claimant.host == holder.claimant.host && leader.claimant.pid == holder.claimant.pid;
    is_same_process && holder.fence.is_none_or(|fence| fence.get() == leader.term)
}
