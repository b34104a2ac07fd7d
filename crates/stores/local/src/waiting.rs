//! Waits for the turn: behind another waiter, then at the head of the queue.

use std::{future::pending, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Grant, Mode},
    clock::{self, BootClock, Sent},
    error::{Error, Operation},
};

use crate::{
    claims::{HeldBy, Taken, Tried},
    client::Client,
    failure::{Failure, closed},
    holding::hold_after_wait,
    keys::LockPaths,
    lockfile::{LockFile, grant::TakeOutcome},
    queue::{self, Ahead, Queued},
    retry::retry,
    shared::{self, Arrival, refuse_semaphore},
    watch::FileWatch,
};

/// The first waiter tries again after this time without an event (W1). Only one way of freeing a lock causes no event:
/// the holder unlocks it while a forked child, which has not started another program, has the descriptor.
const BACKSTOP: Duration = Duration::from_secs(1);

/// The other waiters check again after this time without an event. A waiter that checks a dead waiter's ticket locks it
/// for a moment. If two check at once and the first is killed before it removes the ticket, the second gets no event.
const BACKSTOP_BEHIND: Duration = Duration::from_secs(5);

/// The event of a close comes shortly *before* the kernel frees the lock, so a try that fails is repeated after these
/// pauses.
const SOON: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_micros(50),
    Duration::from_micros(200),
    Duration::from_millis(1),
    Duration::from_millis(5),
];

/// Waits until a claim that has a ticket is granted. After an error, the claim has lost its place. Cancel safe: the
/// ticket stays until the claim is released.
pub(crate) async fn turn(client: &Arc<Client>, claim: &Claim) -> Result<Grant, Error> {
    let paths = client.paths(claim.name());
    let outcome = tokio::select! {
        biased;
        () = client.claims.closed.wait() => Ok(None),
        outcome = wait(client, claim, &paths) => outcome,
    };
    if outcome.is_err() {
        // Otherwise the next claim would return "queued", and hide an error that lasts.
        let ticket = client.claims.state().waiting.remove(claim.owner());
        drop(ticket);
    }
    let grant = outcome.map_err(|failure| failure.into_error(Operation::Wait, Some(claim.name())))?;
    grant.ok_or_else(|| closed(Operation::Wait, claim.name()))
}

/// Waits for the grant. `None` if the claim is no longer in the queue.
async fn wait(client: &Arc<Client>, claim: &Claim, paths: &LockPaths) -> Result<Option<Grant>, Failure> {
    let mut watched = None;
    // The short pauses that are left since the last event. Once they are used up, only the backstop remains.
    let mut short_pauses = [].iter();

    while let Some(own_number) = client.claims.ticket_number(claim.owner()) {
        watched = waiter_ahead(paths, own_number, watched)?;
        let Some(ahead) = &watched else {
            if let Some(grant) = wait_at_head(client, claim, paths).await? {
                return Ok(Some(grant));
            }
            continue;
        };

        // First watch, then look again, since a waiter that left in between makes no event (W1).
        let watch = FileWatch::new(&ahead.ticket);
        if queue::lives(&ahead.ticket)? {
            let pause = *short_pauses.next().unwrap_or(&BACKSTOP_BEHIND);
            tokio::select! {
                () = watch.event() => short_pauses = SOON[1..].iter(), // the next round is the try without a pause
                () = clock::sleep(&BootClock, pause) => {}
            }
        }
    }

    Ok(client.claims.granted(claim.owner()))
}

/// The nearest live waiter before the ticket `own_number`; `None` if that ticket is at the head of the queue.
///
/// `watched` is the result of the previous call, and saves listing the queue at each regular check. For example, if
/// ticket 9 watches ticket 5, then 6 to 8 have left, so the search starts at 5. And if 5 has got the lock, 9 is at the
/// head without any search.
fn waiter_ahead(paths: &LockPaths, own_number: u64, watched: Option<Ahead>) -> Result<Option<Ahead>, Failure> {
    match watched {
        None => queue::before(paths, own_number),
        Some(watched) if has_had_the_lock(paths, watched.waiter)? => Ok(None),
        Some(watched) => queue::before(paths, watched.number + 1),
    }
}

/// Whether `waiter` got the last grant of the lock. Then nobody who came before it still waits. A record from before
/// its ticket does not count: a newcomer writes one before it finds the queue and gives way.
fn has_had_the_lock(paths: &LockPaths, waiter: Option<Queued>) -> Result<bool, Failure> {
    let Some(waiter) = waiter else { return Ok(false) };
    let Some(lock) = LockFile::open_to_read(&paths.file)? else { return Ok(false) };
    let Some(last) = lock.recorded(&paths.file)? else { return Ok(false) };
    Ok(last.owner == Some(waiter.owner) && last.since_unix_ms > Some(waiter.since_unix_ms))
}

/// Tries, and tries again after each event of the lock's file. The file stays open meanwhile, since closing it would be
/// such an event. `None` if the file was replaced, or the claim has left the queue.
async fn wait_at_head(client: &Arc<Client>, claim: &Claim, paths: &LockPaths) -> Result<Option<Grant>, Failure> {
    let directory = &client.directory;
    let claimant = client.claimant_json(claim);
    let is_exclusive = claim.holding.wants()[0].mode == Mode::Exclusive;
    let lock = LockFile::open(directory, paths)?;
    let watch = FileWatch::new(&paths.file);

    // Watches the seats of the readers or holders of permits, if there are any.
    let mut seats: Option<FileWatch> = None;
    let mut tries = &SOON[..1];
    let mut by_backstop = false;
    let hold = |taken, by_backstop| {
        if by_backstop {
            client.claims.losses.missed_wake_up();
        }
        hold_after_wait(client, claim, paths, taken)
    };

    loop {
        for pause in tries {
            if !pause.is_zero() {
                clock::sleep(&BootClock, *pause).await;
            }
            // The caller may have released the claim during the pause.
            if client.claims.ticket_number(claim.owner()).is_none() {
                return Ok(None);
            }

            if !is_exclusive {
                let turn = client.turn(paths).await;
                let tried =
                    retry(directory, || shared::take_at(client, claim, paths, Arrival::FromQueue, &lock)).await?;
                drop(turn);
                match tried {
                    None => return Ok(None),
                    Some(Tried::Busy(_)) => continue,
                    Some(Tried::Taken(taken)) => return Ok(hold(taken, by_backstop)),
                }
            }

            let tried = retry(directory, || {
                let removals = client.claims.removals();
                let sent = Sent::now(&*client.clock);
                let tried = lock.try_take(directory, paths, client.taker(claim, &claimant))?;
                Ok((tried, removals, sent))
            });

            match tried.await? {
                (TakeOutcome::Held, ..) => {}
                (TakeOutcome::Shared(holder), ..) => refuse_semaphore(holder.mode)?,
                (TakeOutcome::Stale, ..) => return Ok(None),
                (TakeOutcome::Taken { fence, at, .. }, removals, sent) => {
                    let grant = Grant::new(sent, None, Some(fence));
                    let taken = Taken { by: HeldBy::LockFile(lock), at, grant, removals };
                    return Ok(hold(taken, by_backstop));
                }
            }
        }

        // First watch, then look again, since a seat that was removed in between makes no event (W1).
        if seats.is_none() && paths.seats().exists() {
            seats = Some(FileWatch::of_seats(&paths.seats()));
            tries = &SOON[..1];
            continue;
        }

        // A client that found the queue empty clears the mark, and may be killed before it sees this waiter (W3).
        retry(directory, || lock.mark_waiters(directory, &paths.file, true)).await?;
        let seat_removed = async {
            match &seats {
                Some(seats) => seats.event().await,
                None => pending().await,
            }
        };

        by_backstop = tokio::select! {
            biased;
            () = watch.event() => false,
            () = seat_removed => false,
            () = clock::sleep(&BootClock, BACKSTOP) => true,
        };

        tries = if by_backstop { &SOON[..1] } else { &SOON };
        // Somebody may have removed the directory of seats, and another client made a new one.
        seats = None;
    }
}
