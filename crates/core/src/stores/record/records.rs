//! The operations of a store that keeps each lock as one [`Record`].
//!
//! Each operation reads the record, applies one of its rules, and replaces it if it is unchanged (`try_change`).
//! [`change_once`] repeats that after each conflict, and [`change`] also after a lost reply.
//!
//! # Design
//!
//! **A store says how it reads a record, and how it replaces one that nobody has changed meanwhile.** The functions
//! here do the rest: they try again after a conflict, read again after a lost reply, and make the errors. The
//! [engine](crate::engine) makes a whole store of them. MySQL calls them where its single statements do not apply.
//!
//! **A conflict can be the client's own success,** if its write arrived twice. The client then finds the record that it
//! wrote. If others have changed that since, claims and renewals are repeated. A release or a resize that finds
//! its work done returns the result of its earlier try.

use std::{future::Future, sync::Arc, time::Duration};

use super::{ClaimOutcome, Full, KEPT_FOR, Lines, MAX_CLAIMS, Now, Record};
use crate::{
    backoff::Backoff,
    claim::{Claim, Claimed, Forced, Grant, Holding, LossReason, Patience, Release, Renewal},
    clock::{self, Clock, Moment, Sent},
    error::{Applied, Error, ErrorKind, Operation},
    fence::Fence,
    mutex::Mutex,
    name::LockName,
    refusal::Refusal,
};

/// How often a client tries to change a record that others change at the same time. Each conflict means that another
/// client has succeeded.
const MAX_CONFLICTS: u32 = 100;
/// The most that it pauses between these tries in all (C2).
const MAX_PAUSES: Duration = Duration::from_secs(5);

/// Where the records are. Errors need neither the operation nor the lock, which are added here.
pub trait Records: Send + Sync {
    /// The version of a record, which differs for each of its states.
    type Version: Send + Sync;

    /// The store's name in messages.
    const STORE: &'static str;

    /// The advice for a record whose last fence is too high.
    const FENCE_ADVICE: &'static str;

    /// Reads a record.
    fn read(&self, name: &LockName) -> impl Future<Output = Result<Seen<Self::Version>, Error>> + Send;

    /// Replaces the record that was read. `None` if it has changed since. An error says whether it may have been
    /// replaced.
    fn replace(
        &self,
        name: &LockName,
        seen: &Seen<Self::Version>,
        next: &Record,
    ) -> impl Future<Output = Result<Option<Self::Version>, Error>> + Send;

    /// The client's clock.
    fn clock(&self) -> &dyn Clock;

    /// Where the client's tasks wait for each other.
    fn lines(&self) -> &Lines;

    /// Fits a change to the server's limits. It may lengthen offers, or undo a change that concerns only the queue.
    #[doc(hidden)]
    fn adjust(&self, _seen: &Seen<Self::Version>, _next: &mut Record) {}

    /// Waits if another client's write must go before this change. Returns whether it has waited.
    #[doc(hidden)]
    fn give_way(
        &self,
        _name: &LockName,
        _seen: &Seen<Self::Version>,
        _next: &Record,
    ) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Whether a write that ended in a conflict may have been applied.
    #[doc(hidden)]
    fn repeats_writes(&self) -> bool {
        false
    }

    /// The backoff after conflicts.
    #[doc(hidden)]
    fn conflict_backoff(&self) -> Backoff {
        conflict_backoff(Duration::ZERO)
    }
}

/// The backoff after conflicts, on a server that demands `write_interval` between two writes of a record.
pub(crate) fn conflict_backoff(write_interval: Duration) -> Backoff {
    Backoff::new(Duration::from_millis(1).max(write_interval / 8), Duration::from_millis(50).max(write_interval / 2))
}

/// A record as it was read, or is after a change.
#[derive(Clone, Debug)]
pub struct Seen<V> {
    /// The moment before the client sent the read.
    pub sent: Sent,
    /// The server's time at the reply.
    pub now: Now,
    /// `None` if nobody has used the lock before.
    pub version: Option<V>,
    /// The record.
    pub record: Record,
}

/// Changes a record by an operation that can be repeated. If the reply is lost, the client checks whether the change
/// was made.
///
/// # Errors
/// Those of the store, and [`Full`] as an error.
pub async fn change<R: Records, T: Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
) -> Result<(T, Seen<R::Version>), Error> {
    retry_if_unknown(|| change_once(records, name, &operation)).await
}

async fn retry_if_unknown<T, F: Future<Output = Result<T, Error>>>(request: impl Fn() -> F) -> Result<T, Error> {
    match request().await {
        Err(first) if first.kind() == ErrorKind::Unavailable && first.applied() == Applied::Unknown => {
            request().await.map_err(Error::outcome_unknown)
        }
        reply => reply,
    }
}

/// Like [`change`], for an operation that must not be repeated.
///
/// # Errors
/// As [`change`].
pub async fn change_once<R: Records, T: Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
) -> Result<(T, Seen<R::Version>), Error> {
    let mut tries = Tries::NONE;
    if let Some(changed) = try_change(records, name, &operation, &mut tries).await? {
        return Ok(changed);
    }
    let retries = Box::pin(try_until(records, name, &operation, Moment::END, tries));
    let changed = records.lines().in_turn(name, records.clock(), retries).await;
    changed.map_err(|error| error.after_unclear(records.repeats_writes()))
}

/// A try that ended in a conflict.
struct Tried<T> {
    before: Record,
    outcome: T,
}

/// As [`change_once`]. If a record shows that the last try `is_done`, the result is that of this try.
async fn change_unless_done<R: Records, T: Clone + Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
    is_done: impl Fn(&Tried<T>, &Record) -> bool + Send + Sync,
) -> Result<(T, Seen<R::Version>), Error> {
    let last = Mutex::new(None);
    let unless_done = |record: &mut Record, now| {
        let mut last = last.lock();
        if let Some(tried) = last.as_ref().filter(|tried| is_done(tried, record)) {
            return Ok(tried.outcome.clone());
        }
        let before = record.clone();
        let outcome = operation(record, now)?;
        *last = Some(Tried { before, outcome: outcome.clone() });
        Ok(outcome)
    };
    change_once(records, name, unless_done).await
}

/// As [`change`], for work that all tasks of the client depend on. It does not stand in [line](Lines) behind their
/// claims.
pub(super) async fn change_first<R: Records, T: Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
    until: Moment,
) -> Result<(T, Seen<R::Version>), Error> {
    retry_if_unknown(|| try_until(records, name, &operation, until, Tries::NONE)).await
}

/// Tries again after each conflict. Stops if another try as long as the last would end after `until`.
async fn try_until<R: Records, T: Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
    until: Moment,
    mut tries: Tries<T>,
) -> Result<(T, Seen<R::Version>), Error> {
    for pause in pauses(records) {
        let began = records.clock().now();
        if let Some(changed) = try_change(records, name, &operation, &mut tries).await? {
            return Ok(changed);
        }
        let now = records.clock().now();
        if now.after(pause + now.since(began)) >= until {
            break;
        }
        clock::sleep(records.clock(), pause).await;
    }
    Err(too_many_conflicts())
}

/// The pause after each conflict of one change, until the client gives up.
pub(crate) fn pauses(records: &impl Records) -> impl Iterator<Item = Duration> {
    let mut backoff = records.conflict_backoff();
    let mut paused = Duration::ZERO;
    (0..MAX_CONFLICTS).map(move |_| backoff.pause()).take_while(move |pause| {
        paused += *pause;
        paused <= MAX_PAUSES
    })
}

pub(crate) fn too_many_conflicts() -> Error {
    let message = "too many clients changed the lock at the same time";
    Error::new(ErrorKind::Unavailable, Operation::Claim, message).not_applied().crowded()
}

/// Reads a record before a change.
pub(crate) async fn read<R: Records>(records: &R, name: &LockName) -> Result<Seen<R::Version>, Error> {
    retry_if_unknown(|| records.read(name)).await.map_err(Error::not_applied)
}

/// The state that the tries of one change share.
struct Tries<T> {
    unconfirmed: Option<Unconfirmed<T>>,
    /// A change gives way only once, since the holder that it waits for may be dead (C2).
    has_given_way: bool,
}

/// A write that may have been applied although it ended in a conflict. It was if the next read finds its record.
struct Unconfirmed<T> {
    outcome: T,
    sent: Sent,
    record: Record,
}

impl<T> Tries<T> {
    const NONE: Self = Self { unconfirmed: None, has_given_way: false };
}

/// `None` if another change came between reading and replacing.
async fn try_change<R: Records, T: Send>(
    records: &R,
    name: &LockName,
    operation: impl Fn(&mut Record, Now) -> Result<T, Full> + Send + Sync,
    tries: &mut Tries<T>,
) -> Result<Option<(T, Seen<R::Version>)>, Error> {
    let (seen, next, outcome) = loop {
        let seen = read(records, name).await?;
        if let Some(write) = tries.unconfirmed.take().filter(|write| write.record == seen.record) {
            return Ok(Some((write.outcome, Seen { sent: write.sent, ..seen })));
        }

        let mut next = seen.record.clone();
        let outcome = operation(&mut next, seen.now).map_err(full::<R>)?;
        records.adjust(&seen, &mut next);
        if next == seen.record {
            return Ok(Some((outcome, seen)));
        }
        if tries.has_given_way || !records.give_way(name, &seen, &next).await {
            break (seen, next, outcome);
        }
        tries.has_given_way = true;
    };

    debug_assert_eq!(next.violation_since(&seen.record), None, "from {:?} to {next:?}", seen.record);
    let version = records.replace(name, &seen, &next).await;
    // While a slow write creates a record, another one may have been created and pruned, which causes no conflict (F4).
    if seen.version.is_none() && records.clock().now().since(seen.sent.moment()) > KEPT_FOR / 2 {
        let message = "the claim took so long that a higher fence may have been issued and pruned meanwhile";
        return Err(Error::new(ErrorKind::LateGrant, Operation::Claim, message).spending_owner().advise("try again"));
    }

    let Some(version) = version? else {
        tries.unconfirmed = records.repeats_writes().then_some(Unconfirmed { outcome, sent: seen.sent, record: next });
        return Ok(None);
    };
    Ok(Some((outcome, Seen { version: Some(version), record: next, ..seen })))
}

pub(crate) fn full<R: Records>(full: Full) -> Error {
    match full {
        Full::Claims => {
            let message = format!("{MAX_CLAIMS} clients hold this lock or wait for it, which is the limit");
            Error::new(ErrorKind::Unavailable, Operation::Claim, message)
                .not_applied()
                .at_limit()
                .advise("check whether the holder hangs, and try again later; or spread the work over more locks")
        }
        Full::Fences => {
            let message = "the last fence of the lock is so high that none can follow it";
            Error::new(ErrorKind::Corrupt, Operation::Claim, message).not_applied().advise(R::FENCE_ADVICE)
        }
    }
}

/// Claims a lock. Returns the record too, for a client that wakes its waiters by it.
///
/// # Errors
/// Those of the store, and refusals.
pub async fn claim<R: Records>(
    records: &R,
    claim: &Claim,
    patience: Patience,
) -> Result<(Claimed, Seen<R::Version>), Error> {
    let of = during::<R>(Operation::Claim, claim.name());
    let [want] = claim.holding.wants() else {
        let message = format!("{} grants one lock in one step", R::STORE);
        return Err(of(Error::new(ErrorKind::Unsupported, Operation::Claim, message).not_applied()));
    };
    let refused = |refusal: Refusal| refusal.error(Operation::Claim, &want.name).in_store(R::STORE);
    if let Some(refusal) = Refusal::of(want.mode) {
        return Err(refused(refusal));
    }

    let (reply, seen) =
        change(records, &want.name, |record, now| record.claim(now, claim, patience)).await.map_err(of)?;
    let claimed = match reply {
        ClaimOutcome::Granted { fence, slots } => {
            let counted_from = seen.sent;
            let ttl = Some(claim.ttl.get());
            Claimed::Granted(Grant { counted_from, ttl, fence, slots: slots.into() })
        }
        ClaimOutcome::Busy(busy) => Claimed::Busy(busy),
        ClaimOutcome::Queued(busy) => Claimed::Queued(busy),
        ClaimOutcome::Refused(refusal) => return Err(refused(refusal)),
    };
    Ok((claimed, seen))
}

/// Renews grants of one lock by one change. Returns a result for each, in their order.
///
/// It gives up a quarter of the TTL after the watchdog has `asked`, because the watchdog waits only for a third, and
/// needs the results for its other locks too (R1).
pub async fn renew<R: Records>(records: &R, claims: &[Arc<Claim>], asked: Moment) -> Vec<Result<Renewal, Error>> {
    let Some(shortest) = claims.iter().min_by_key(|claim| claim.ttl) else { return Vec::new() };
    let name = shortest.name();
    let until = asked.after(shortest.ttl.get() / 4);
    let renew_all =
        |record: &mut Record, now| Ok(claims.iter().map(|claim| record.renew(now, claim)).collect::<Vec<_>>());
    match change_first(records, name, renew_all, until).await {
        Ok((outcomes, seen)) => {
            claims.iter().zip(outcomes).map(|(claim, outcome)| Ok(renewal(claim, outcome, seen.sent))).collect()
        }
        Err(error) => claims.iter().map(|_| Err(during::<R>(Operation::Renew, name)(error.copied()))).collect(),
    }
}

/// Turns an exclusive grant into a shared one.
///
/// # Errors
/// Those of the store.
pub async fn downgrade<R: Records>(records: &R, claim: &Claim) -> Result<Renewal, Error> {
    let downgraded = change(records, claim.name(), |record, now| record.downgrade(now, claim)).await;
    let (outcome, seen) = downgraded.map_err(during::<R>(Operation::Renew, claim.name()))?;
    Ok(renewal(claim, outcome, seen.sent))
}

fn renewal(claim: &Claim, outcome: Result<(), LossReason>, counted_from: Sent) -> Renewal {
    match outcome {
        Ok(()) => Renewal::Renewed { counted_from, ttl: claim.ttl.get() },
        Err(reason) => Renewal::Lost(reason),
    }
}

/// Releases a grant, or removes a place in the queue.
///
/// # Errors
/// Those of the store.
pub async fn release<R: Records>(records: &R, holding: &Holding) -> Result<Release, Error> {
    // Not repeated: the next holder may have the lock by then, as if this one had lost it.
    let owner = &holding.owner;
    let has_entry = |record: &Record| record.holds(owner) || record.queues(owner);
    let is_done = |tried: &Tried<Release>, record: &Record| has_entry(&tried.before) && !has_entry(record);
    let released = change_unless_done(records, holding.name(), |record, now| record.release(now, owner), is_done).await;
    let of = during::<R>(Operation::Release, holding.name());
    let (outcome, seen) = released.map_err(&of)?;
    if seen.record.queues(owner) {
        let message = "the queue pauses for a moment, so that the holder can renew its lease";
        return Err(of(Error::new(ErrorKind::Unavailable, Operation::Release, message).not_applied()));
    }
    Ok(outcome)
}

/// Breaks a lock.
///
/// # Errors
/// Those of the store.
pub async fn force<R: Records>(records: &R, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Error> {
    // Not repeated: by then a waiter may hold the lock, and would lose it too.
    let forced = change_once(records, name, |record, now| record.force(now, if_fence)).await;
    forced.map(|(outcome, _)| outcome).map_err(during::<R>(Operation::Force, name))
}

/// Sets the limit of a semaphore that is in use, and returns the old one.
///
/// # Errors
/// Those of the store, and refusals.
pub async fn resize<R: Records>(records: &R, name: &LockName, of: u32) -> Result<Option<u32>, Error> {
    let refused = |refusal: Refusal| refusal.error(Operation::Resize, name).in_store(R::STORE);
    if of == 0 {
        return Err(refused(Refusal::NoPermits));
    }
    // Not repeated: by then the old limit would be the new one.
    let is_done = |tried: &Tried<_>, record: &Record| matches!(tried.outcome, Ok(Some(_))) && record.limit == Some(of);
    let resized = change_unless_done(records, name, |record, now| record.resize(now, of), is_done).await;
    resized.map_err(during::<R>(Operation::Resize, name))?.0.map_err(refused)
}

/// See [`Store::raise_last_fence`](crate::store::Store::raise_last_fence).
///
/// # Errors
/// Those of the store.
#[doc(hidden)]
pub async fn raise_last_fence<R: Records>(records: &R, name: &LockName, to: Fence) -> Result<(), Error> {
    let raise = |record: &mut Record, _| {
        record.fence = record.fence.max(to.get());
        Ok(())
    };
    change(records, name, raise).await.map(drop).map_err(during::<R>(Operation::Claim, name))
}

fn during<R: Records>(operation: Operation, name: &LockName) -> impl Fn(Error) -> Error {
    move |error| error.during(operation).on_lock(name).in_store(R::STORE)
}
