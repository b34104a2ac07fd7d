//! A lock as one value, for stores that can only read a value and replace it if it is still the one that they read.
//!
//! [`Record`] has the rules: who gets the lock, who waits, which fence comes next. Each operation is a function from
//! one state to the next. It needs the server's time, and sends nothing. A store that implements [`Records`] has the
//! operations of its contract from [`records`].
//!
//! # Design
//!
//! **A hand-over is an offer,** which lasts for [`CONFIRM_WITHIN`], and 25 ms longer for each further waiter that gets
//! the lock with it. The waiter confirms it by its next claim, so the grant counts from a request that the waiter
//! itself has sent (T1), and a dead waiter delays the others by that time. `missed_offers.rs` keeps these delays from
//! adding up.

mod format;
mod invariants;
mod lines;
mod missed_offers;
pub mod records;
pub mod waiters;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use lines::Lines;
pub use records::Records;
#[doc(hidden)] // for the MySQL store
pub use {format::Format, invariants::KEPT_FOR};

use crate::{
    claim::{Claim, Claimant, Contention, Forced, Holder, LockState, LossReason, Mode, Patience, Release, Waiter},
    fence::{
        Fence,
        clock::{Tag, next},
    },
    name::LockName,
    owner::Owner,
    refusal::Refusal,
    slots,
};

/// How long a waiter has to confirm a lock that was handed to it.
pub const CONFIRM_WITHIN: Duration = Duration::from_secs(1);
/// Waiters that get the lock together confirm one after the other. So all have this much longer for each further one
/// (W3).
const LONGER_FOR_EACH: Duration = Duration::from_millis(25);
/// How long a place in the queue lasts after the last heartbeat of its client.
pub const PLACE_LASTS: Duration = Duration::from_secs(30);
/// The most holders and waiters of one lock. All of them are in one row, which each change writes anew.
pub const MAX_CLAIMS: usize = 5_000;

/// The server's time, in microseconds since 1970. A client may know it only between two bounds. A lease is over when
/// the earliest time has come to its end, and the end of a new lease is the latest time and its TTL. So an error makes
/// leases last longer, never shorter (T1).
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    earliest: u64,
    likely: u64,
    latest: u64,
    /// The fence of a grant contains at least this time, also if `likely` is earlier.
    fence_time: u64,
}

impl Now {
    /// The time is known.
    pub fn exact(unix_us: u64) -> Self {
        Self { earliest: unix_us, likely: unix_us, latest: unix_us, fence_time: 0 }
    }

    /// The time lies between two bounds. `guess`, brought between them, goes into fences and listings.
    pub fn between(earliest: u64, latest: u64, guess: u64) -> Self {
        Self { earliest, likely: guess.min(latest).max(earliest), latest, fence_time: 0 }
    }

    /// Up to `span` may have passed since this time.
    pub fn or_later_by(self, span: Duration) -> Self {
        Self { latest: self.latest.saturating_add(span.as_micros() as u64), ..self }
    }

    /// The earliest time, in milliseconds.
    pub fn ms(self) -> u64 {
        self.earliest / 1000
    }

    /// The most likely time, in milliseconds, to show to people.
    pub fn likely_ms(self) -> u64 {
        self.likely / 1000
    }

    /// The latest end of a span that starts now, in milliseconds since 1970.
    pub fn after(self, span: Duration) -> u64 {
        self.latest.div_ceil(1000).saturating_add(span.as_millis() as u64)
    }
}

/// Why a record cannot change. It stays as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// [`MAX_CLAIMS`] clients hold the lock or wait for it.
    Claims,
    /// The last fence is so high that none can follow it.
    Fences,
}

/// One lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The last fence; zero before the first.
    pub fence: u64,
    /// The limit of a semaphore that is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The holders whose leases have not been seen to end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<StoredHolder>,
    /// First come, first served.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiters: Vec<StoredWaiter>,
}

/// A holder of the lock. Times are in milliseconds, moments since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredHolder {
    /// The owner token of its claim.
    #[serde(with = "as_text")]
    pub owner: Owner,
    /// How it holds the lock.
    pub mode: Mode,
    /// The fence of its grant.
    pub fence: Option<Fence>,
    /// The slots of its permits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots: Vec<u32>,
    /// For how long each renewal extends the lease.
    pub ttl: u64,
    /// When the lock was granted.
    pub since: u64,
    /// When the lease ends.
    pub expires: u64,
    /// The process, for display.
    pub claimant: Claimant,
}

/// A waiter in the queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredWaiter {
    /// The owner token of its claim.
    #[serde(with = "as_text")]
    pub owner: Owner,
    /// How it wants to hold the lock.
    pub mode: Mode,
    ttl: u64,
    since: u64,
    /// Until when the place lasts without a heartbeat.
    pub lasts: u64,
    /// The process, for display.
    pub claimant: Claimant,
}

/// The result of a claim.
#[derive(Debug)]
pub enum ClaimOutcome {
    /// The client holds the lock.
    Granted {
        /// The fence of the grant.
        fence: Option<Fence>,
        /// The slots of its permits.
        slots: Vec<u32>,
    },
    /// Somebody else holds it.
    Busy(Contention),
    /// The client has a place in the queue.
    Queued(Contention),
    /// The claim cannot be granted however long it waits.
    Refused(Refusal),
}

impl Record {
    /// Takes the lock, confirms an offer, or takes or keeps a place in the queue.
    ///
    /// # Errors
    /// [`Full`].
    pub fn claim(&mut self, now: Now, claim: &Claim, patience: Patience) -> Result<ClaimOutcome, Full> {
        let owner = claim.owner();
        let mode = claim.holding.wants()[0].mode;
        self.settle(now)?;
        if let Some(hold) = self.holders.iter_mut().find(|hold| hold.owner == *owner) {
            // A repeat of a claim whose reply was lost, or the confirmation of an offer.
            (hold.ttl, hold.expires) = (claim.ttl.millis(), now.after(claim.ttl.get()));
            return Ok(ClaimOutcome::Granted { fence: hold.fence, slots: hold.slots.clone() });
        }

        let place = self.waiters.iter().position(|waiter| waiter.owner == *owner);
        // A waiter keeps its place if the limit has changed since it came.
        if place.is_none()
            && let Some(refusal) = self.refusal(mode)
        {
            return Ok(ClaimOutcome::Refused(refusal));
        }

        if self.waiters.is_empty() && self.fits(mode) {
            let new = StoredWaiter::new(now, claim);
            let hold = self.grant(now, new, now.after(claim.ttl.get()))?;
            return Ok(ClaimOutcome::Granted { fence: hold.fence, slots: hold.slots.clone() });
        }

        let busy = Contention {
            lock: None,
            holder: self.holders.first().map(|hold| hold.shown(now)),
            ahead: Some(place.unwrap_or(self.waiters.len()) as u64),
        };

        match (patience, place) {
            (Patience::Once, _) => {
                self.leave(now, place)?;
                return Ok(ClaimOutcome::Busy(busy));
            }
            (Patience::Queue, Some(place)) => self.waiters[place].lasts = now.after(PLACE_LASTS),
            (Patience::Queue, None) if self.holders.len() + self.waiters.len() >= MAX_CLAIMS => {
                return Err(Full::Claims);
            }
            (Patience::Queue, None) => self.waiters.push(StoredWaiter::new(now, claim)),
        }
        Ok(ClaimOutcome::Queued(busy))
    }

    /// Extends the lease of a holder; never makes one (O2).
    ///
    /// # Errors
    /// Why the claim no longer holds the lock.
    pub fn renew(&mut self, now: Now, claim: &Claim) -> Result<(), LossReason> {
        let mode = claim.holding.wants()[0].mode;
        let ours = self.holders.iter_mut().find(|hold| hold.owner == *claim.owner());
        match ours {
            Some(hold) if hold.expires > now.ms() => {
                (hold.ttl, hold.expires) = (claim.ttl.millis(), now.after(claim.ttl.get()));
                Ok(())
            }
            Some(_) => Err(LossReason::Expired),
            None => {
                let in_the_way =
                    |hold: &StoredHolder| hold.expires > now.ms() && !(hold.reads() && mode == Mode::Shared);
                Err(if self.holders.iter().any(in_the_way) { LossReason::TakenOver } else { LossReason::Deleted })
            }
        }
    }

    /// Makes a writer a reader with the same fence, and lets the readers that wait next in.
    ///
    /// # Errors
    /// [`Full::Fences`].
    pub fn downgrade(&mut self, now: Now, claim: &Claim) -> Result<Result<(), LossReason>, Full> {
        if let Err(reason) = self.renew(now, claim) {
            return Ok(Err(reason));
        }
        let ours = self.holders.iter_mut().filter(|hold| hold.owner == *claim.owner());
        ours.for_each(|hold| hold.mode = Mode::Shared);
        self.settle(now).map(Ok)
    }

    /// Removes the grant of this owner, or its place in the queue.
    ///
    /// # Errors
    /// [`Full::Fences`].
    pub fn release(&mut self, now: Now, owner: &Owner) -> Result<Release, Full> {
        if let Some(place) = self.holders.iter().position(|hold| hold.owner == *owner) {
            let was_live = self.holders.remove(place).expires > now.ms();
            self.settle(now)?;
            return Ok(if was_live { Release::Released } else { Release::AlreadyExpired });
        }
        let place = self.waiters.iter().position(|waiter| waiter.owner == *owner);
        if place.is_some() {
            self.leave(now, place)?;
            return Ok(Release::Released);
        }
        let held = self.holders.iter().any(|hold| hold.expires > now.ms());
        Ok(if held { Release::HeldByOther } else { Release::AlreadyExpired })
    }

    /// Breaks the lock for all its holders. Waiters keep their places.
    ///
    /// # Errors
    /// [`Full::Fences`].
    pub fn force(&mut self, now: Now, if_fence: Option<Fence>) -> Result<Forced, Full> {
        self.settle(now)?;
        let Some(first) = self.holders.first() else { return Ok(Forced::NotHeld) };
        if if_fence.is_some() && if_fence != first.fence {
            return Ok(Forced::OtherFence(first.fence));
        }
        let broken = first.shown(now);
        self.holders.clear();
        self.serve(now)?;
        Ok(Forced::Broken(Some(broken)))
    }

    /// Sets the limit of a semaphore that is in use, and returns the old one; `None` if nobody uses it. Waiters that
    /// want more than that lose their places.
    ///
    /// # Errors
    /// [`Full::Fences`].
    pub fn resize(&mut self, now: Now, of: u32) -> Result<Result<Option<u32>, Refusal>, Full> {
        self.settle(now)?;
        if !self.is_in_use() {
            return Ok(Ok(None));
        }
        let Some(before) = self.limit else { return Ok(Err(Refusal::LockInUse)) };
        self.limit = Some(of);
        self.waiters.retain(|waiter| waiter.mode.permits() <= of);
        self.serve(now)?;
        Ok(Ok(Some(before)))
    }

    /// Keeps the places of these waiters for longer, and passes the lock on if a lease has ended.
    ///
    /// # Errors
    /// [`Full::Fences`].
    pub fn attend(&mut self, now: Now, waiting: &[Owner]) -> Result<(), Full> {
        let ours = self.waiters.iter_mut().filter(|waiter| waiting.contains(&waiter.owner));
        ours.for_each(|waiter| waiter.lasts = now.after(PLACE_LASTS));
        self.settle(now)
    }

    /// Removes the holders whose leases have ended and the waiters whose clients are gone, and serves the waiters.
    fn settle(&mut self, now: Now) -> Result<(), Full> {
        for hold in &mut self.holders {
            // The clock went back, or somebody took the expiry off. The new end is never before the holder's own
            // deadline.
            hold.expires = hold.expires.min(now.after(Duration::from_millis(hold.ttl)));
        }
        self.waiters.retain(|waiter| waiter.lasts > now.ms());
        self.apply_missed_offers(now);
        self.holders.retain(|hold| hold.expires > now.ms());
        self.serve(now)
    }

    /// Offers the lock to the waiters that can have it now: one writer, all readers before the next writer, or
    /// as many as there are permits for (W2).
    fn serve(&mut self, now: Now) -> Result<(), Full> {
        let before = self.holders.len();
        while self.waiters.first().is_some_and(|first| self.fits(first.mode)) {
            let first = self.waiters.remove(0);
            self.grant(now, first, 0)?; // the end depends on how many are served
        }
        let served = &mut self.holders[before..];
        let offer = CONFIRM_WITHIN + LONGER_FOR_EACH * served.len().saturating_sub(1) as u32;
        served.iter_mut().for_each(|hold| hold.expires = now.after(offer.min(Duration::from_millis(hold.ttl))));
        if !self.is_in_use() {
            self.limit = None;
        }
        Ok(())
    }

    fn grant(&mut self, now: Now, to: StoredWaiter, expires: u64) -> Result<&StoredHolder, Full> {
        if let (false, Mode::Permits { of, .. }) = (self.is_in_use(), to.mode) {
            self.limit.get_or_insert(of);
        }

        // Readers have the fence of the last writer (F3).
        if to.mode != Mode::Shared {
            let last = (self.fence > 0).then(|| Fence::new(self.fence).ok_or(Full::Fences)).transpose()?;
            let fence = next(last, now.likely.max(now.fence_time), Tag::of(&to.owner)).ok_or(Full::Fences)?;
            self.fence = fence.get();
        } else if self.fence == 0 {
            self.fence = invariants::fence_after_pruning(now);
        }

        let taken = self.holders.iter().flat_map(|hold| hold.slots.iter().copied()).collect();
        let slots = slots::lowest_free(&taken, to.mode.permits());
        let StoredWaiter { owner, mode, ttl, claimant, .. } = to;
        let fence = Fence::new(self.fence);
        let since = now.likely_ms();
        self.holders.push(StoredHolder { owner, mode, fence, slots, ttl, since, expires, claimant });
        Ok(&self.holders[self.holders.len() - 1])
    }

    fn leave(&mut self, now: Now, place: Option<usize>) -> Result<(), Full> {
        let Some(place) = place else { return Ok(()) };
        self.waiters.remove(place);
        self.settle(now) // serves those that waited only for this one
    }

    /// Whether the holders leave room for one more, the queue aside.
    fn fits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.holders.is_empty(),
            Mode::Shared => self.holders.iter().all(StoredHolder::reads),
            Mode::Permits { count, of } => {
                let taken: u32 = self.holders.iter().map(|hold| hold.mode.permits()).sum();
                taken.saturating_add(count) <= self.limit.unwrap_or(of)
            }
        }
    }

    fn refusal(&self, mode: Mode) -> Option<Refusal> {
        Refusal::in_use(mode, self.limit).filter(|_| self.is_in_use())
    }

    fn is_in_use(&self) -> bool {
        !self.holders.is_empty() || !self.waiters.is_empty()
    }

    /// Whether this owner holds the lock, or has an offer.
    #[doc(hidden)] // for the MySQL store
    pub fn holds(&self, owner: &Owner) -> bool {
        self.holders.iter().any(|holder| holder.owner == *owner)
    }

    /// Whether this owner has a place in the queue.
    #[doc(hidden)] // for the MySQL store
    pub fn queues(&self, owner: &Owner) -> bool {
        self.waiters.iter().any(|waiter| waiter.owner == *owner)
    }

    /// The exclusive holder.
    pub fn held_alone_by(&self) -> Option<Owner> {
        self.holders.first().filter(|hold| hold.mode == Mode::Exclusive).map(|hold| hold.owner)
    }

    /// When the next lease ends; zero if nobody holds the lock.
    pub fn ends_in(&self, now: Now) -> Duration {
        let ends = self.holders.iter().map(|hold| hold.left(now)).min();
        Duration::from_millis(ends.unwrap_or_default())
    }

    /// The lock as a listing shows it, without expired holders and waiters.
    pub fn shown(&self, now: Now, name: LockName) -> LockState {
        let holders = self.holders.iter().filter(|hold| hold.expires > now.ms());
        let waiters = self.waiters.iter().filter(|waiter| waiter.lasts > now.ms());
        LockState {
            name,
            holders: holders.map(|hold| hold.shown(now)).collect(),
            waiters: waiters
                .map(|waiter| Waiter {
                    claimant: waiter.claimant.clone(),
                    mode: waiter.mode,
                    since_unix_ms: Some(waiter.since),
                })
                .collect(),
        }
    }
}

impl StoredHolder {
    /// Whether a waiter has yet to confirm this grant. Only then does it end less than a full TTL after it began.
    pub(crate) fn is_offer(&self) -> bool {
        self.expires < self.since.saturating_add(self.ttl)
    }

    fn reads(&self) -> bool {
        self.mode == Mode::Shared
    }

    /// Milliseconds until it ends.
    fn left(&self, now: Now) -> u64 {
        self.expires.saturating_sub(now.ms()).min(self.ttl)
    }

    fn shown(&self, now: Now) -> Holder {
        Holder {
            claimant: self.claimant.clone(),
            owner: Some(self.owner),
            mode: self.mode,
            slots: self.slots.clone().into(),
            fence: self.fence,
            since_unix_ms: Some(self.since),
            expires_in: Some(Duration::from_millis(self.left(now))),
        }
    }
}

impl StoredWaiter {
    fn new(now: Now, claim: &Claim) -> Self {
        Self {
            owner: *claim.owner(),
            mode: claim.holding.wants()[0].mode,
            ttl: claim.ttl.millis(),
            since: now.likely_ms(),
            lasts: now.after(PLACE_LASTS),
            claimant: (*claim.claimant).clone(),
        }
    }
}

/// Owner tokens in JSON.
pub(crate) mod as_text {
    use crate::owner::Owner;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(owner: &Owner, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(owner)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Owner, D::Error> {
        String::deserialize(from)?.parse().map_err(|_| D::Error::custom("no owner token"))
    }
}

#[cfg(test)]
pub(crate) mod tests;
