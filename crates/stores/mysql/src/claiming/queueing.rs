//! Takes a place in a queue, finds it again, and applies the rules of the record where no single statement will do.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Claimed, Contention, Grant, Patience},
    error::Error,
    exchange::Delivery,
    record::{
        ClaimOutcome, Full, MAX_CLAIMS, PLACE_LASTS,
        records::{self, Seen},
    },
};

use super::granting::{confirm_offer, is_exclusive, of};
use crate::{
    client::Client,
    excerpt::Excerpts,
    failure,
    liveness_lock::is_of_another_session,
    places,
    signal_lock::{Signal, SignalLock},
    statements::{self, Version},
    templates, waiting, watcher,
};

/// How often a claim tries to join by one statement. A join misses if the lock is free at that moment.
const JOIN_ROUNDS: u32 = 4;

/// Joins by one statement wherever it can: a hot lock changes so often that a replacement of its row rarely succeeds.
pub(super) async fn enqueue(client: &Arc<Client>, claim: &Claim) -> Result<Claimed, Error> {
    for round in 0..JOIN_ROUNDS {
        // Only a writer has tried the lock yet.
        let joins = round > 0 || is_exclusive(claim);
        if joins && let Some(claimed) = join(client, claim).await? {
            return Ok(claimed);
        }
        if let Some(claimed) = claim_unless_joinable(client, claim).await? {
            return Ok(claimed);
        }
    }
    claim_by_record(client, claim, Patience::Queue).await
}

/// As [`claim_by_record`]. `None` if a join would do, or the claim is refused or has changed its session.
async fn claim_unless_joinable(client: &Arc<Client>, claim: &Claim) -> Result<Option<Claimed>, Error> {
    let excerpts = Excerpts::for_claim(client, claim);
    let tried = records::change(&excerpts, claim.name(), |record, now| {
        if record.queues(claim.owner()) {
            return Ok(None);
        }
        let mut next = record.clone();
        let outcome = next.claim(now, claim, Patience::Queue)?;
        if matches!(outcome, ClaimOutcome::Refused(_)) || is_of_another_session(&next, claim) {
            return Ok(None);
        }

        let is_joinable = next.queues(claim.owner()) && (next.held_alone_by().is_some() || next.waiters.len() > 1);
        if is_joinable {
            next.waiters.pop();
            if next == *record && excerpts.cut().is_some_and(|cut| cut.ahead + next.holders.len() >= MAX_CLAIMS) {
                return Err(Full::Claims);
            }
        }
        *record = next;
        Ok((!is_joinable).then_some(outcome))
    });

    let (outcome, seen) = tried.await.map_err(on_lock(claim))?;
    Ok(match outcome {
        Some(ClaimOutcome::Granted { fence, slots }) => {
            client.waiters.remove(claim.owner(), claim.name());
            Some(Claimed::Granted(Grant { slots: slots.into(), ..Grant::new(seen.sent, Some(claim.ttl.get()), fence) }))
        }
        Some(ClaimOutcome::Queued(contention)) => Some(start_waiting(client, claim, &seen, &excerpts, contention)),
        _ if seen.record.queues(claim.owner()) => find_place(client, claim).await?,
        _ => None,
    })
}

/// Joins the queue by one statement, if its condition is met, and finds the place.
pub(super) async fn join(client: &Arc<Client>, claim: &Claim) -> Result<Option<Claimed>, Error> {
    let claimant = client.details.of(&claim.claimant, statements::hex_json);
    let mut statement = templates::join(&client.namespace, claim, &claimant);
    if is_exclusive(claim) {
        statement = statement.signal(Signal::Acquire(SignalLock::of(&claim.holding)));
    }
    if !client
        .change_as_waiter(statement.into(), Delivery::Repeatable, claim.holding.trail())
        .await
        .map_err(of(claim))?
    {
        return Ok(None);
    }
    client.waiters.forget_place(claim.owner(), claim.name());
    find_place(client, claim).await.map_err(Error::outcome_unknown)
}

/// For a claim that is likely in the queue, or has an offer. Writes nothing if it only has to go on waiting. `None` if
/// the row does not have it.
pub(super) async fn find_place(client: &Arc<Client>, claim: &Claim) -> Result<Option<Claimed>, Error> {
    let (owner, name) = (claim.owner(), claim.name());
    let excerpts = Excerpts::for_claim(client, claim);
    let settled = records::change(&excerpts, name, |record, now| record.attend(now, &[])).await;
    let ((), seen) = settled.map_err(on_lock(claim))?;
    match seen.record.waiters.iter().find(|place| place.owner == *owner) {
        None if !seen.record.holds(owner) => return Ok(None),
        None => {
            if let Some(grant) = confirm_offer(client, claim, &seen.record).await? {
                return Ok(Some(Claimed::Granted(grant)));
            }
        }
        Some(place) if !is_of_another_session(&seen.record, claim) => {
            let lasts = place.lasts > seen.now.after(PLACE_LASTS / 2)
                || places::extend(client, name, &[*owner]).await.map_err(of(claim))?;
            let outcome = seen.record.clone().claim(seen.now, claim, Patience::Queue);
            if let (true, Ok(ClaimOutcome::Queued(contention))) = (lasts, outcome) {
                return Ok(Some(start_waiting(client, claim, &seen, &excerpts, contention)));
            }
        }
        _ => {}
    }

    claim_by_record(client, claim, Patience::Queue).await.map(Some)
}

/// Reads the row, applies the rules of the record, and replaces the row.
pub(super) async fn claim_by_record(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    let excerpts = Excerpts::for_claim(client, claim);
    let (mut claimed, mut seen) = records::claim(&excerpts, claim, patience).await?;
    // Each round removes what an earlier connection has left. It would end as soon as the server misses that
    // connection.
    while is_of_another_session(&seen.record, claim) {
        _ = records::release(&excerpts, &claim.holding).await.map_err(Error::outcome_unknown)?;
        (claimed, seen) = records::claim(&excerpts, claim, patience).await?;
    }
    let claimed = match claimed {
        Claimed::Queued(contention) => return Ok(start_waiting(client, claim, &seen, &excerpts, contention)),
        Claimed::Busy(contention) => Claimed::Busy(excerpts.complete(contention)),
        granted => granted,
    };
    client.waiters.remove(claim.owner(), claim.name());
    Ok(claimed)
}

pub(super) fn start_waiting(
    client: &Arc<Client>,
    claim: &Claim,
    seen: &Seen<Version>,
    excerpts: &Excerpts<'_>,
    contention: Contention,
) -> Claimed {
    if client.waiters.add(claim.owner(), claim.name(), seen, excerpts.cut()) {
        client.home.spawn(waiting::attend(client.clone()));
    }
    client.watcher.call_once(|| client.home.spawn(watcher::run(client.clone())));
    Claimed::Queued(excerpts.complete(contention))
}

fn on_lock(claim: &Claim) -> impl Fn(Error) -> Error {
    |error| error.on_lock(claim.name()).in_store(failure::STORE)
}
