//! Takes a lock: at once if it is free, or when it is the claim's turn.
//!
//! # Design
//!
//! **A client remembers which claim of a lock was the first at its last read.** A waiter right behind that claim reads
//! only its own key and its neighbour's. Any other waiter has the cluster search all claims, since its neighbour may
//! have left before its turn. So a hand-over within one client costs the same for one waiter and for a thousand. The
//! ZooKeeper store does the same, where the search is a listing. A client with many waiters remembers more: see
//! `long_queue`.
//!
//! **The waiters of a client join a few at a time.** The server may have to read the whole queue for each, and applies
//! nothing else meanwhile. Rejected: sending a thousand at once. They pass their time limit, and their repeats overload
//! the server.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    claim::{Claim, Claimed, Grant, Mode, Patience, Want},
    clock,
    error::{Applied, ErrorKind},
    future::boxed,
    outage_timer::OutageTimer,
    presence::Presence,
    refusal::Refusal,
};
use tokio::sync::SemaphorePermit;

use crate::{
    attempt::Outcome,
    client::Client,
    config::Recipe,
    exclusive,
    failure::{self, Cause, Failure},
    permits,
    place::{ClaimState, HeldKey, Place, WaitsFor},
    release::leave_queue,
    session::Session,
    several, shared,
    waiting::until_called,
};

/// A claim that tries once waits at most this long for earlier claims to take their slots. Their clients may be dead.
const SLOTS_WITHIN: Duration = Duration::from_secs(2);

/// Takes a lock or a place in its queue.
pub(crate) async fn claim(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Failure> {
    if let Some(refusal) = claim.holding.wants().iter().find_map(|want| Refusal::of(want.mode)) {
        return Err(Failure::refused(refusal));
    }

    let _attending = Presence::until(|| client.claims.set_unattended(claim.owner(), Some(client.clock.now())));
    // If a later request of this claim fails with "not applied", the key of the first one may still exist. The error
    // must say "unknown", or nobody would release that key.
    let taken = take(client, claim, patience).await;
    let Outcome { state, session, busy, has_room } =
        taken.map_err(|failure| failure.after_unclear(client.claims.may_have_key(claim.owner())))?;
    match state {
        ClaimState::Holds(held) => grant(client, claim, &held, &session).map(Claimed::Granted),
        ClaimState::Waits(place) if patience == Patience::Queue => {
            client.claims.set_place(claim.owner(), place);
            Ok(Claimed::Queued(busy))
        }
        ClaimState::Waits(place) => {
            if has_room {
                client.claims.set_place(claim.owner(), place);
                if let Ok(grant) = tokio::time::timeout(SLOTS_WITHIN, boxed(turn(client, claim))).await {
                    return grant.map(Claimed::Granted).map_err(|failure| failure.after_unclear(true));
                }
            }
            leave_queue(client, claim).await.map(|()| Claimed::Busy(busy))
        }
        // Somebody has deleted the key meanwhile. A claim that may wait gets an error that leads to a new try, and not
        // "busy". A claim for several locks never has a place in a queue.
        ClaimState::Gone if patience == Patience::Queue && claim.holding.wants().len() == 1 => {
            Err(failure::place_lost())
        }
        ClaimState::Gone => Ok(Claimed::Busy(busy)),
    }
}

/// Sends the claim in the way that its kind needs. A claim that does not want to wait may get a place in the queue too,
/// if that is needed to find out whether it holds. The rarer kinds are boxed, so they do not enlarge the future of an
/// exclusive lock.
async fn take(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Outcome, Failure> {
    let _joining = match patience {
        Patience::Queue => turn_to_join(client, claim).await?,
        Patience::Once => None,
    };
    match claim.holding.wants() {
        [Want { mode: Mode::Exclusive, .. }] => exclusive::take(client, claim, patience).await,
        _ if client.keys.recipe == Recipe::Etcd => {
            let message = "`recipe=etcd` supports only exclusive locks, one for each request";
            Err(Failure::new(ErrorKind::Unsupported, Applied::No, message))
        }
        [Want { mode: Mode::Shared, .. }] => boxed(shared::take(client, claim, patience)).await,
        [Want { mode: Mode::Permits { .. }, .. }] => boxed(permits::take(client, claim, patience)).await,
        _ => boxed(several::take(client, claim)).await,
    }
}

/// Limits how many claims of this client join queues at once. Returns `None` without waiting if the client has no other
/// claim on this lock.
async fn turn_to_join<'a>(client: &'a Client, claim: &Claim) -> Result<Option<SemaphorePermit<'a>>, Failure> {
    // Claims that wait for a new session do not know of each other yet.
    client.sessions.get(claim.ttl).await?;
    if !client.claims.is_claimed(claim.name()) {
        return Ok(None);
    }
    // In an outage, the time limits of all claims before this one must not add up.
    let turn = tokio::time::timeout(client.connection.timeout * 5, client.joining.acquire()).await;
    let message = "etcd did not answer the earlier requests of this client in time";
    Ok(turn.map_err(|_| Failure::new(ErrorKind::Unavailable, Applied::No, message))?.ok())
}

/// Reads the current state of a claim from the cluster. A claim for permits also takes them, if it is its turn.
async fn advance(client: &Client, claim: &Claim, place: Option<&Place>) -> Result<ClaimState, Failure> {
    match claim.holding.wants()[0].mode {
        Mode::Exclusive => exclusive::read_state(client, claim, place).await,
        Mode::Shared => boxed(shared::read_state(client, claim, place)).await,
        Mode::Permits { .. } => boxed(permits::advance(client, claim, place)).await,
    }
}

/// The grant of a claim that holds its lock. It counts from the session's last keep-alive (T1).
fn grant(client: &Client, claim: &Claim, held: &HeldKey, session: &Session) -> Result<Grant, Failure> {
    let (counted_from, ttl) = session.granted();
    let until = counted_from.moment().after(ttl);
    let now = client.clock.now();
    let created = held.own.create_revision;
    // Nobody keeps a key of an earlier session alive.
    if held.own.lease != session.id || !client.claims.hold(claim.owner(), now, until, created, held.revision) {
        return Err(failure::session_lost());
    }
    client.listener.watch_holder(*claim.owner(), now);
    Ok(Grant { slots: held.slots.clone(), ..Grant::new(counted_from, Some(ttl), held.fence()) })
}

/// Waits until a claim holds its lock.
pub(crate) async fn turn(client: &Arc<Client>, claim: &Claim) -> Result<Grant, Failure> {
    tokio::select! {
        biased;
        // After the client has closed, nothing would wake the waiter.
        () = client.sessions.closed.wait() => Err(Failure::closed()),
        grant = wait_for_turn(client, claim) => grant,
    }
}

async fn wait_for_turn(client: &Arc<Client>, claim: &Claim) -> Result<Grant, Failure> {
    // The listener misses nothing from the revision at which the claim got its place.
    let mut waiting = client.claims.take_place(claim.owner());
    let mut pauses = pauses();
    let mut outage = OutageTimer::default();

    loop {
        let mut called = false;
        let mut by_fallback = false;
        if let (Some((place, session)), None) = (&waiting, outage.bridged_until()) {
            client.claims.set_unattended(claim.owner(), None);
            called = until_called(client, claim, place, session).await;
            by_fallback = !called && !session.is_lost();
        }

        // The waiter is taking its turn, but a frozen member can delay its read. It must not count as forgotten
        // meanwhile.
        let reconnecting = outage.bridged_until().map_or(Duration::ZERO, |_| client.connection.connect_span());
        let answered_by = client.clock.now().after(client.connection.retry_span()).after(reconnecting);
        client.claims.set_unattended(claim.owner(), Some(answered_by));
        let place = waiting.as_ref().map(|(place, _)| place);

        // Boxed, or the waiter's future would keep the memory for these requests as long as it waits.
        match boxed(look_again(client, claim, place)).await {
            Ok((ClaimState::Holds(held), session)) => {
                if by_fallback {
                    client.claims.losses.missed_wake_up();
                }
                return grant(client, claim, &held, &session);
            }
            Ok((ClaimState::Waits(next), session)) => {
                outage.reset();
                let same = place.is_some_and(|place| place.ahead == next.ahead);
                if called && same && next.waits_for == WaitsFor::Deletion {
                    // The claim ahead is still there, so the watch has failed.
                    clock::sleep(&*client.clock, pauses.pause()).await;
                } else {
                    pauses = self::pauses();
                }
                waiting = Some((next, session));
            }
            Ok((ClaimState::Gone, _)) => waiting = None,
            // The client keeps the place while another member becomes the leader, or the server comes back.
            Err(failure) if failure.cause == Cause::Member => {
                if outage.note_failure(client.clock.now()) {
                    return Err(failure);
                }
                clock::sleep(&*client.clock, pauses.pause()).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// The state of a waiting claim, and the session of its key. A claim whose key is gone gets a new place, at the end of
/// the queue.
///
/// The claim holds its lock only if the cluster shows its key, and if the session was alive after this function began
/// (T1).
async fn look_again(
    client: &Arc<Client>,
    claim: &Claim,
    place: Option<&Place>,
) -> Result<(ClaimState, Arc<Session>), Failure> {
    let since = client.clock.now();
    let claim_again = async {
        let Outcome { state, session, .. } = take(client, claim, Patience::Queue).await?;
        Ok((state, session))
    };
    let Some(session) = client.claims.session(claim.owner()).filter(|session| !session.is_lost()) else {
        return claim_again.await;
    };

    let advancing = advance(client, claim, place);
    let state = match place {
        None => match advancing.await? {
            // The claim already holds the lock, so it still needs the keep-alive.
            holds @ ClaimState::Holds(_) => client.sessions.keep_alive(&session, since).await.map(|()| holds),
            other => Ok(other),
        },
        Some(_) => {
            let (state, kept) = tokio::join!(advancing, client.sessions.keep_alive(&session, since));
            kept.and(state)
        }
    };

    match state {
        Ok(ClaimState::Gone) => claim_again.await,
        Err(failure) if failure.cause == Cause::SessionGone => Ok((ClaimState::Gone, session)),
        state => Ok((state?, session)),
    }
}

/// The pauses between reads that failed or found no change.
fn pauses() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_secs(1))
}
