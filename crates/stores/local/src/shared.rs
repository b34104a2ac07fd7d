//! Readers and permits: taking a [seat](crate::seats), and the limit of a semaphore.

use fencepost_core::{
    claim::{Claim, Contention, Grant, Mode},
    clock::Sent,
    name::LockName,
    refusal::Refusal,
    slots,
};

use crate::{
    claims::{HeldBy, Taken, Tried},
    client::Client,
    failure::{Failure, RetryAfter},
    keys::LockPaths,
    lockfile::LockFile,
    queue,
    record::Seats,
    seats::{self, Occupancy, Seat, SeatRecord, SeatsLock},
};

/// Whether a client has waited for its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The client has not waited, so it gives way to waiters.
    New,
    /// The client is the first of the waiters.
    FromQueue,
}

/// Whether a name is in use as a lock or as a semaphore.
enum Use {
    Lock,
    Semaphore { of: u32 },
}

/// Tries once to take the lock as a reader, or permits of it. Gives way to waiters.
pub(crate) fn take(client: &Client, claim: &Claim, paths: &LockPaths) -> Result<Tried, Failure> {
    loop {
        let lock = client.open_lock(paths)?;
        let Some(tried) = take_at(client, claim, paths, Arrival::New, &lock)? else { continue };
        // If there are waiters, closing the file wakes them. Otherwise it stays open for the next claim.
        if matches!(tried, Tried::Taken(_)) && !lock.read_status(&paths.file)?.may_have_waiters() {
            client.claims.keep_idle(paths.file.clone(), lock);
        }
        return Ok(tried);
    }
}

/// Tries once, with a lock file that the caller has open. `None` if that file is no longer at its path.
pub(crate) fn take_at(
    client: &Client,
    claim: &Claim,
    paths: &LockPaths,
    arrival: Arrival,
    lock: &LockFile,
) -> Result<Option<Tried>, Failure> {
    let _seats_lock = SeatsLock::take(&client.directory, paths)?;
    let removals = client.claims.removals();
    let tried = if lock.try_lock(&paths.file)? {
        let tried = take_seat(client, claim, paths, arrival, lock, removals);
        lock.unlock();
        tried
    } else {
        exclusive_holder(lock, paths, claim.holding.wants()[0].mode).map(|busy| Some(Tried::Busy(busy)))
    };
    // The holders of a removed file block nobody.
    if matches!(tried, Ok(Some(Tried::Taken(_)))) || lock.is_at(&paths.file)? { tried } else { Ok(None) }
}

/// Describes the client that has locked the lock's file.
fn exclusive_holder(lock: &LockFile, paths: &LockPaths, mode: Mode) -> Result<Contention, Failure> {
    if lock.anyone_seated(paths, lock.seats(paths)?)?.is_some() {
        // There are seats, so nobody holds the lock exclusively. Another client has locked the file only to find that
        // out.
        return Err(Failure::Again(RetryAfter::Locked(paths.file.clone())));
    }
    // A client that wants the lock exclusively gives way to waiters for permits, and has the file locked until then.
    if matches!(mode, Mode::Permits { .. }) && !matches!(queue::waiter_mode(paths)?, Some(Mode::Permits { .. })) {
        return Err(Failure::Refused(Refusal::LockInUse));
    }
    Ok(Contention { holder: lock.recorded(&paths.file)?, ..Contention::default() })
}

/// Takes a seat if one is free. The caller has locked the seats and the lock's file, so no other client takes or leaves
/// a seat meanwhile. `None` if the file is no longer at its path.
fn take_seat(
    client: &Client,
    claim: &Claim,
    paths: &LockPaths,
    arrival: Arrival,
    lock: &LockFile,
    removals: u64,
) -> Result<Option<Tried>, Failure> {
    let mode = claim.holding.wants()[0].mode;
    let at = lock.identity(&paths.file)?;
    let kind = lock.seats(paths)?;
    let Occupancy { anyone, slots: taken } = match (kind, mode) {
        (Seats::None, _) => Occupancy::default(),
        // A reader only needs to know the kind of the others.
        (_, Mode::Shared) => Occupancy { anyone: seats::anyone(paths, at)?, slots: Vec::new() },
        _ => seats::occupancy(paths, at, |owner, inode| client.claims.slots_of_seat(owner, inode, at))?,
    };

    // A new file has no mark, although the waiters of a removed one may still be there.
    let gives_way = arrival == Arrival::New
        && (kind == Seats::None || lock.read_status(&paths.file)?.may_have_waiters())
        && lock.has_waiters(&client.directory, paths)?;
    let waits = gives_way.then(|| queue::waiter_mode(paths)).transpose()?.flatten();
    let limit = limit_for(mode, in_use_as(mode, kind, anyone.as_ref(), arrival, waits).as_ref(), arrival)?;
    let holder = anyone.map(|record| record.holder(kind));
    if gives_way {
        let ahead = Some(queue::length(paths)?);
        return Ok(Some(Tried::Busy(Contention { holder, ahead, ..Contention::default() })));
    }

    let Some(slots) = free_slots(mode, limit, taken) else {
        return Ok(Some(Tried::Busy(Contention { holder, ..Contention::default() })));
    };
    let sent = Sent::now(&*client.clock);
    let claimant = client.claimant_json(claim);
    let mut taker = client.taker(claim, &claimant);
    if let Seats::Permits(of) = &mut taker.seats {
        *of = limit;
    }

    let fence = lock.record_seat(&client.directory, paths, taker)?;
    let record = SeatRecord::new(at, claim, mode, taker.since_unix_ms, &slots, fence);
    let seat = Seat::take(&client.directory, paths, &record)?;
    let stands = lock.stands(&client.directory, paths);
    if !matches!(stands, Ok(true)) {
        seat.leave(false);
        return stands.map(|_| None);
    }
    let grant = Grant { slots: slots.into(), ..Grant::new(sent, None, Some(fence)) };
    Ok(Some(Tried::Taken(Taken { by: HeldBy::Seat(seat), at, grant, removals })))
}

/// Sets the limit of a semaphore that is in use, and returns the old one.
pub(crate) fn resize(client: &Client, name: &LockName, of: u32) -> Result<Option<u32>, Failure> {
    if of == 0 {
        return Err(Failure::Refused(Refusal::NoPermits));
    }

    let paths = client.paths(name);
    let Some(lock) = LockFile::open_existing(&paths)? else { return Ok(None) };
    let _seats_lock = SeatsLock::take(&client.directory, &paths)?;
    let waits = queue::waiter_mode(&paths)?;
    if !lock.try_lock(&paths.file)? {
        exclusive_holder(&lock, &paths, Mode::Permits { count: 1, of })?;
        // Another client has locked the file, and gives way to the waiters.
        return Err(Failure::Again(RetryAfter::Locked(paths.file)));
    }

    let seats = lock.seats(&paths)?;
    let seated = lock.anyone_seated(&paths, seats)?;
    let before = match (seats, seated.map(|holder| holder.mode).or(waits)) {
        (_, None) => Ok(None),
        (Seats::Permits(before), Some(Mode::Permits { .. })) | (_, Some(Mode::Permits { of: before, .. })) => {
            lock.record_limit(&paths, of).map(|()| Some(before))
        }
        (_, Some(Mode::Exclusive | Mode::Shared)) => Err(Failure::Refused(Refusal::LockInUse)),
    };

    lock.unlock();
    lock.nudge(); // the first waiter may get enough permits now
    before
}

/// A semaphore cannot be taken exclusively.
pub(crate) fn refuse_semaphore(used: Mode) -> Result<(), Failure> {
    match used {
        Mode::Permits { of, .. } => Err(Failure::Refused(Refusal::SemaphoreInUse { of })),
        Mode::Exclusive | Mode::Shared => Ok(()),
    }
}

/// Whether the name is in use as a lock or as a semaphore. The holders decide, or the waiters if nobody holds.
fn in_use_as(
    wanted: Mode,
    seats: Seats,
    seated: Option<&SeatRecord>,
    arrival: Arrival,
    waits: Option<Mode>,
) -> Option<Use> {
    let stated = match (seated.map(SeatRecord::mode), arrival) {
        (Some(mode), _) => Some(mode),
        (None, Arrival::New) => waits,
        // The waiter itself uses the name, and the record still has the limit.
        (None, Arrival::FromQueue) => matches!(seats, Seats::Permits(_)).then_some(wanted),
    };
    match (stated?, seats) {
        (Mode::Permits { .. }, Seats::Permits(of)) | (Mode::Permits { of, .. }, _) => Some(Use::Semaphore { of }),
        (Mode::Exclusive | Mode::Shared, _) => Some(Use::Lock),
    }
}

/// The limit that applies to a claim, or zero for a reader. Fails if the claim can never be granted, however long it
/// waits.
fn limit_for(mode: Mode, used: Option<&Use>, arrival: Arrival) -> Result<u32, Failure> {
    let refused = match (mode, used) {
        (Mode::Permits { count, .. }, Some(Use::Semaphore { of })) if arrival == Arrival::FromQueue && count <= *of => {
            return Ok(*of);
        }
        (Mode::Permits { of, .. }, Some(Use::Semaphore { of: limit }))
            if Seats::Permits(of).number() != Seats::Permits(*limit).number() =>
        {
            Refusal::SemaphoreInUse { of: *limit }
        }
        (Mode::Permits { of, .. }, Some(Use::Semaphore { .. }) | None) => return Ok(of),
        (Mode::Permits { .. }, Some(Use::Lock)) => Refusal::LockInUse,
        (Mode::Exclusive | Mode::Shared, Some(Use::Semaphore { of })) => Refusal::SemaphoreInUse { of: *of },
        (Mode::Exclusive | Mode::Shared, _) => return Ok(0),
    };
    Err(Failure::Refused(refused))
}

/// The lowest free slots, none for a reader. `None` if there are too few.
fn free_slots(mode: Mode, limit: u32, taken: Vec<u32>) -> Option<Vec<u32>> {
    let Mode::Permits { count, .. } = mode else { return Some(Vec::new()) };
    slots::free(taken, count, limit)
}
