//! Takes a lock, at once or after a wait.
//!
//! The general path reads the row, applies the rules of the record, and replaces the row. The fast path changes the row
//! without a read: one statement takes a free lock, one joins the queue, and one confirms an offer. [`path_of`] chooses.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Claimed, Grant, Mode, Patience, Want},
    claim_path::{ClaimPath, PathChoice},
    clock::{Sent, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    fence::{
        Fence,
        clock::{Tag, from_parts, tick_at},
    },
    record::{
        CONFIRM_WITHIN, ClaimOutcome, PLACE_LASTS, Record, Records,
        records::{self, Seen},
    },
};

use crate::{
    client::Client,
    config,
    failure::{self, Failure, unless_conflict},
    liveness_lock::LivenessLock,
    prepared::Statement,
    receipt::{Window, column},
    signal_lock::{Signal, SignalLock},
    statements::{self, Version},
    templates, waiting, watcher,
};

/// How often a claim tries to join by one statement. A join misses if the lock is free at that moment, and always if the queue is very long.
const JOIN_ROUNDS: u32 = 4;

/// The statement that can grant a lock by itself.
#[derive(Clone, Copy)]
enum Step {
    Take,
    Confirm,
}

/// Waits until the store grants a queued claim.
pub(crate) async fn turn(client: &Arc<Client>, queued: &Claim) -> Result<Grant, Error> {
    // A pause must use up only a small part of the offer, which a short TTL shortens.
    let may_pause = is_exclusive(queued) && queued.ttl.get() >= CONFIRM_WITHIN;
    let joined = client.waiters.joined(queued.name()).filter(|_| may_pause);
    loop {
        client.waiters.bell_of(queued.owner(), queued.name()).notified().await;
        if let Some(pause) = joined.and_then(|joined| joined.pause(client.clock.now())) {
            tokio::time::sleep(pause).await; // in real time, as the server's clock runs
        }
        // The waiter may have an offer, which it confirms (T1). Otherwise the claim finds its place or takes one.
        if let Claimed::Granted(grant) = claim_in_session(client, queued, Patience::Queue, Step::Confirm).await? {
            return Ok(grant);
        }
    }
}

pub(crate) async fn claim(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    claim_in_session(client, claim, patience, Step::Take).await
}

/// In `mode=session`, the claim names the liveness lock of the connection, and only an answer on that connection
/// counts.
async fn claim_in_session(
    client: &Arc<Client>,
    claim: &Claim,
    patience: Patience,
    step: Step,
) -> Result<Claimed, Error> {
    if client.connection.mode == config::Mode::Lease {
        return claim_and_signal(client, claim, patience, step).await;
    }
    let once = || async move {
        let Some(liveness) = client.connection.session().await.map_err(of(claim))?.liveness else { return Ok(None) };
        let claimed = claim_and_signal(client, &liveness.on(claim), patience, step).await?;
        if client.connection.liveness() != Some(liveness) {
            return Ok(None);
        }
        if matches!(claimed, Claimed::Granted(_)) {
            client.session_grants.lock().insert((*claim.owner(), claim.name().clone()), Some(liveness));
        }
        Ok::<_, Error>(Some(claimed))
    };
    match once().await? {
        Some(claimed) => Ok(claimed),
        None => once().await.map_err(Error::outcome_unknown)?.ok_or_else(failure::broken).map_err(of(claim)),
    }
}

async fn claim_and_signal(
    client: &Arc<Client>,
    claim: &Claim,
    patience: Patience,
    step: Step,
) -> Result<Claimed, Error> {
    let outcome = match path_of(claim.holding.wants(), client.choice) {
        ClaimPath::Fast => claim_by_statements(client, claim, patience, step).await,
        ClaimPath::General => claim_by_record(client, claim, patience).await,
    };
    match &outcome {
        _ if !is_one_lock(claim.holding.wants()) => {} // only such claims wait for a signal lock
        Ok(Claimed::Busy(_)) | Err(_) => client.wake_behind(&claim.holding),
        Ok(_) if is_exclusive(claim) => client.signal(Signal::Acquire(SignalLock::of(&claim.holding))),
        Ok(_) => {}
    }
    outcome
}

fn path_of(wants: &[Want], choice: PathChoice) -> ClaimPath {
    if is_one_lock(wants) { choice.fast_if(true) } else { ClaimPath::General }
}

fn is_one_lock(wants: &[Want]) -> bool {
    matches!(wants, [Want { mode: Mode::Exclusive | Mode::Shared, .. }])
}

/// Tries the single statements before the rules of the record. If the lock seems busy, the join comes first.
async fn claim_by_statements(
    client: &Arc<Client>,
    claim: &Claim,
    patience: Patience,
    step: Step,
) -> Result<Claimed, Error> {
    let may_join = matches!((step, patience), (Step::Take, Patience::Queue));
    let seems_busy =
        may_join && is_exclusive(claim) && client.choice.acts_busy(client.waiters.take_busy_hint(claim.name()));
    if seems_busy && join(client, claim).await? {
        return find_place(client, claim).await.map_err(Error::outcome_unknown);
    }
    let granted = grant_in_one_statement(client, claim, step).await;
    if let Some(grant) = granted.map_err(|error| if seems_busy { after_join(error) } else { error })? {
        return Ok(Claimed::Granted(grant));
    }
    match step {
        Step::Confirm => find_place(client, claim).await,
        Step::Take if may_join => enqueue(client, claim).await,
        Step::Take => claim_by_record(client, claim, patience).await,
    }
}

/// Joins by one statement wherever it can: a hot lock changes so often that a replacement of its row rarely succeeds.
async fn enqueue(client: &Arc<Client>, claim: &Claim) -> Result<Claimed, Error> {
    for round in 0..JOIN_ROUNDS {
        // A reader has not tried the lock yet.
        let joins = round > 0 || is_exclusive(claim);
        if joins && join(client, claim).await? {
            return find_place(client, claim).await.map_err(Error::outcome_unknown);
        }
        let claimed = claim_unless_joinable(client, claim).await;
        if let Some(claimed) = claimed.map_err(|error| if joins { after_join(error) } else { error })? {
            return Ok(claimed);
        }
    }
    claim_by_record(client, claim, Patience::Queue).await.map_err(after_join)
}

/// As [`claim_by_record`]. Changes nothing if a join would do, or the claim is refused or has changed its session.
async fn claim_unless_joinable(client: &Arc<Client>, claim: &Claim) -> Result<Option<Claimed>, Error> {
    let tried = records::change(&**client, claim.name(), |record, now| {
        let mut next = record.clone();
        let outcome = next.claim(now, claim, Patience::Queue)?;
        let is_joinable = record.held_alone_by().is_some() && next.waiters.len() > record.waiters.len();
        if is_joinable || matches!(outcome, ClaimOutcome::Refused(_)) || is_of_another_session(&next, claim) {
            return Ok(None);
        }
        *record = next;
        Ok(Some(outcome))
    });
    let (outcome, seen) = tried.await.map_err(|error| error.on_lock(claim.name()).in_store(failure::STORE))?;
    Ok(match outcome {
        Some(ClaimOutcome::Granted { fence, .. }) => {
            client.waiters.remove(claim.owner(), claim.name());
            Some(Claimed::Granted(Grant::new(seen.sent, Some(claim.ttl.get()), fence)))
        }
        Some(ClaimOutcome::Queued(contention)) => {
            start_waiting(client, claim, &seen);
            Some(Claimed::Queued(contention))
        }
        _ => None,
    })
}

/// Joins the queue by one statement, if its condition is met.
async fn join(client: &Client, claim: &Claim) -> Result<bool, Error> {
    let claimant = client.details.of(&claim.claimant, statements::hex_json);
    let mut statement = templates::join(&client.namespace, claim, &claimant);
    if is_exclusive(claim) {
        statement = statement.signal(Signal::Acquire(SignalLock::of(&claim.holding)));
    }
    let answer = client.connection.call(statement).await;
    Ok(unless_conflict(answer).map_err(of(claim))?.is_some_and(|answer| answer.changed > 0))
}

/// A join that changed nothing may have repeated one whose reply was lost in the same outage.
fn after_join(error: Error) -> Error {
    if error.kind() == ErrorKind::Unavailable { error.outcome_unknown() } else { error }
}

/// For a claim that is likely in the queue. Writes nothing if it only has to go on waiting.
async fn find_place(client: &Arc<Client>, claim: &Claim) -> Result<Claimed, Error> {
    let seen = client.read(claim.name()).await?;
    let lasts_until = seen.now.after(PLACE_LASTS / 2);
    let has_place = seen.record.waiters.iter().any(|place| place.owner == *claim.owner() && place.lasts > lasts_until);
    let mut next = seen.record.clone();
    if has_place
        && !is_of_another_session(&seen.record, claim)
        && let Ok(ClaimOutcome::Queued(contention)) = next.claim(seen.now, claim, Patience::Queue)
        && next.holders == seen.record.holders
        && next.waiters.len() == seen.record.waiters.len()
    {
        start_waiting(client, claim, &seen);
        return Ok(Claimed::Queued(contention));
    }
    if seen.record.held_alone_by() == Some(*claim.owner())
        && let Some(grant) = grant_in_one_statement(client, claim, Step::Confirm).await?
    {
        return Ok(Claimed::Granted(grant));
    }
    claim_by_record(client, claim, Patience::Queue).await
}

/// Reads the row, applies the rules of the record, and replaces the row.
async fn claim_by_record(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    let (mut claimed, mut seen) = records::claim(&**client, claim, patience).await?;
    // Each round removes what an earlier connection has left. It would end as soon as the server misses that
    // connection.
    while is_of_another_session(&seen.record, claim) {
        records::release(&**client, &claim.holding).await.map_err(Error::outcome_unknown)?;
        (claimed, seen) = records::claim(&**client, claim, patience).await?;
    }
    if matches!(claimed, Claimed::Queued(_)) {
        start_waiting(client, claim, &seen);
    } else {
        client.waiters.remove(claim.owner(), claim.name());
    }
    Ok(claimed)
}

fn start_waiting(client: &Arc<Client>, claim: &Claim, seen: &Seen<Version>) {
    if client.waiters.add(claim.owner(), claim.name(), seen) {
        client.home.spawn(waiting::attend(client.clone()));
    }
    client.watcher.call_once(|| client.home.spawn(watcher::run(client.clone())));
}

fn is_exclusive(claim: &Claim) -> bool {
    claim.holding.wants()[0].mode == Mode::Exclusive
}

fn is_of_another_session(record: &Record, claim: &Claim) -> bool {
    let holders = record.holders.iter().map(|hold| (&hold.owner, &hold.claimant));
    let mut all = holders.chain(record.waiters.iter().map(|place| (&place.owner, &place.claimant)));
    all.any(|(owner, claimant)| {
        owner == claim.owner() && LivenessLock::of(claimant) != LivenessLock::of(&claim.claimant)
    })
}

/// Takes or confirms a lock by one statement, if its condition is met.
async fn grant_in_one_statement(client: &Client, claim: &Claim, step: Step) -> Result<Option<Grant>, Error> {
    let [Want { mode, .. }] = claim.holding.wants() else { return Ok(None) };
    let ticks = Window::around(tick_at(wall_unix_ms(&*client.clock).saturating_mul(1000)));
    let statement: Statement = match (step, mode) {
        (Step::Take, Mode::Exclusive) if !client.waiters.is_awaited(claim.name()) => {
            let claimant = client.details.of(&claim.claimant, statements::hex_json);
            templates::take(&client.namespace, claim, &claimant, ticks).into()
        }
        (Step::Confirm, Mode::Exclusive) => templates::confirm(&client.namespace, claim, ticks).into(),
        // The offer may name an earlier session, and a late statement must not write one.
        (Step::Confirm, _) if LivenessLock::of(&claim.claimant).is_some() => return Ok(None),
        // Many readers get their offers at once, and each must confirm within a second.
        (Step::Confirm, Mode::Shared) => statements::renew_among_others(&client.namespace, claim).into(),
        _ => return Ok(None),
    };
    let counted_from = Sent::now(&*client.clock);
    let answer = unless_conflict(client.connection.call(statement).await).map_err(of(claim))?;
    let Some(answer) = answer.filter(|answer| answer.changed > 0) else { return Ok(None) };
    let fence = match ticks.number(&answer) {
        Some(tick) => from_parts(tick, Tag::of(claim.owner()).get()),
        None => {
            let read = client.connection.call(statements::read_fence(&client.namespace, claim)).await;
            let Some(row) = read.map_err(Failure::outcome_unknown).map_err(of(claim))?.rows.pop() else {
                return Ok(None);
            };
            Fence::new(column(&row, 0).map_err(of(claim))?) // earlier versions give none to a reader before the first writer
        }
    };
    if fence.is_none() && *mode == Mode::Exclusive {
        return Err(of(claim)(failure::unexpected_answer()));
    }
    if let Step::Confirm = step {
        client.waiters.remove(claim.owner(), claim.name());
        client.waiters.set_wanted(claim.owner());
    }
    Ok(Some(Grant::new(counted_from, Some(claim.ttl.get()), fence)))
}

fn of(claim: &Claim) -> impl Fn(Failure) -> Error {
    |failure| failure.error(Operation::Claim, Some(claim.name()))
}
