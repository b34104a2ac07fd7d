//! Gets a claim into a lock's queue, or finds it there again.
//!
//! Replacing the row by the rules of the record can do all of that, but a hot lock changes so often that a replacement
//! rarely succeeds. So a claim takes cheaper [steps](QueueStep) first. No step calls another. Each says what comes
//! [next](Next), and [`take_steps`] follows that:
//!
//! | step | answers if | finds the claim absent if | otherwise goes on to |
//! |---|---|---|---|
//! | `Join` | | the lock is free, or not of the claim's kind | `FindPlace` |
//! | `TryRules` | the claim gets the lock, or is the first to wait for readers or permits | a join would do | `FindPlace` or `Replace` |
//! | `FindPlace` | the claim has a place, or confirms its offer | it has neither | `Replace` |
//! | `Replace` | always | | |

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Claimed, Contention, Grant, Patience},
    error::Error,
    exchange::Delivery,
    record::{
        ClaimOutcome, Full, MAX_CLAIMS, Now, PLACE_LASTS, Record,
        records::{self, Seen},
    },
};

use super::granting::{confirm_offer, is_exclusive, of};
use crate::{
    client::Client,
    cut::Cut,
    excerpt::Excerpts,
    failure,
    liveness_lock::is_of_another_session,
    places,
    signal_lock::{Signal, SignalLock},
    statements::{self, Version},
    templates, waiting, watcher,
};

/// How often a claim tries to join by one statement. A join misses if the lock is free at that moment.
const JOIN_ROUNDS: usize = 4;

/// One way to bring a claim that may wait nearer to an answer.
#[derive(Clone, Copy)]
pub(super) enum QueueStep {
    /// Appends the claim to the queue by one statement, which cannot conflict.
    Join,
    /// Applies the rules of the record, but leaves it to a join to append the claim wherever that can.
    TryRules,
    /// Reads the row for the claim's place or offer.
    FindPlace,
    /// Applies the rules of the record, whatever they say.
    Replace,
}

/// What a step has found out.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
enum Next {
    Answer(Claimed),
    /// The row has neither a place nor an offer for the claim.
    Absent,
    Step(QueueStep),
}

/// Takes the lock or a place in its queue.
pub(super) async fn enqueue(client: &Arc<Client>, claim: &Claim) -> Result<Claimed, Error> {
    // A writer has just found the lock busy. Any other claim has yet to try it.
    let skipped = usize::from(!is_exclusive(claim));
    for step in [[QueueStep::Join, QueueStep::TryRules]; JOIN_ROUNDS].into_iter().flatten().skip(skipped) {
        if let Some(claimed) = take_steps(client, claim, step).await? {
            return Ok(claimed);
        }
    }
    claim_by_record(client, claim, Patience::Queue).await
}

/// Takes `step`, and those that it leads to. `None` if the row has neither a place nor an offer for the claim.
pub(super) async fn take_steps(
    client: &Arc<Client>,
    claim: &Claim,
    mut step: QueueStep,
) -> Result<Option<Claimed>, Error> {
    let mut has_joined = false;
    loop {
        let next = match step {
            QueueStep::Join => join(client, claim).await,
            QueueStep::TryRules => try_rules(client, claim).await,
            QueueStep::FindPlace => find_place(client, claim).await,
            QueueStep::Replace => claim_by_record(client, claim, Patience::Queue).await.map(Next::Answer),
        };
        // An error after a join leaves a place behind, which the caller must release (C1).
        match next.map_err(|error| if has_joined { error.outcome_unknown() } else { error })? {
            Next::Answer(claimed) => return Ok(Some(claimed)),
            Next::Absent => return Ok(None),
            Next::Step(next) => {
                has_joined |= matches!(step, QueueStep::Join);
                step = next;
            }
        }
    }
}

async fn join(client: &Client, claim: &Claim) -> Result<Next, Error> {
    let claimant = client.details.of(&claim.claimant, statements::hex_json);
    let mut statement = templates::join(&client.namespace, claim, &claimant);
    if is_exclusive(claim) {
        statement = statement.signal(Signal::Acquire(SignalLock::of(&claim.holding)));
    }
    let joined = client.change_as_waiter(statement.into(), Delivery::Repeatable, claim.holding.trail()).await;
    if !joined.map_err(of(claim))? {
        return Ok(Next::Absent);
    }
    client.waiters.forget_place(claim.owner(), claim.name());
    Ok(Next::Step(QueueStep::FindPlace))
}

async fn try_rules(client: &Arc<Client>, claim: &Claim) -> Result<Next, Error> {
    let excerpts = Excerpts::for_claim(client, claim);
    let rules = |record: &mut Record, now| claim_unless_joinable(record, now, claim, excerpts.cut());
    let (tried, seen) = records::change(&excerpts, claim.name(), rules).await.map_err(on_lock(claim))?;
    Ok(match tried {
        Tried::Applied(ClaimOutcome::Granted { fence, slots }) => {
            client.waiters.remove(claim.owner(), claim.name());
            let grant = Grant::new(seen.sent, Some(claim.ttl.get()), fence);
            Next::Answer(Claimed::Granted(Grant { slots: slots.into(), ..grant }))
        }
        Tried::Applied(ClaimOutcome::Queued(contention)) => {
            Next::Answer(start_waiting(client, claim, &seen, &excerpts, contention))
        }
        Tried::Joinable => Next::Absent,
        Tried::HasPlace => Next::Step(QueueStep::FindPlace),
        Tried::Unusual | Tried::Applied(_) => Next::Step(QueueStep::Replace),
    })
}

/// What [`claim_unless_joinable`] has made of a claim.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
enum Tried {
    /// The record now has the claim, as a holder or a waiter.
    Applied(ClaimOutcome),
    /// The claim has to wait, and a join can append it.
    Joinable,
    /// The claim was in the queue already.
    HasPlace,
    /// The claim is refused, or holds the lock in an earlier session. Only [`claim_by_record`] handles these cases.
    Unusual,
}

/// Even if it leaves the claim out, this passes on a lock whose lease has ended, since a join would miss that lock.
fn claim_unless_joinable(record: &mut Record, now: Now, claim: &Claim, cut: Option<Cut>) -> Result<Tried, Full> {
    if record.queues(claim.owner()) {
        return Ok(Tried::HasPlace);
    }
    let mut next = record.clone();
    let outcome = next.claim(now, claim, Patience::Queue)?;
    if matches!(outcome, ClaimOutcome::Refused(_)) || is_of_another_session(&next, claim) {
        return Ok(Tried::Unusual);
    }

    let is_joinable = next.queues(claim.owner()) && (next.held_alone_by().is_some() || next.waiters.len() > 1);
    if !is_joinable {
        *record = next;
        return Ok(Tried::Applied(outcome));
    }
    next.waiters.pop();
    // The rules have counted only the excerpt.
    if next == *record && cut.is_some_and(|cut| cut.ahead + next.holders.len() >= MAX_CLAIMS) {
        return Err(Full::Claims);
    }
    *record = next;
    Ok(Tried::Joinable)
}

/// Writes nothing if the claim only has to go on waiting.
async fn find_place(client: &Arc<Client>, claim: &Claim) -> Result<Next, Error> {
    let (owner, name) = (claim.owner(), claim.name());
    let excerpts = Excerpts::for_claim(client, claim);
    let settled = records::change(&excerpts, name, |record, now| record.attend(now, &[])).await;
    let ((), seen) = settled.map_err(on_lock(claim))?;

    if seen.record.holds(owner) {
        let grant = confirm_offer(client, claim, &seen.record).await?;
        return Ok(grant.map_or(Next::Step(QueueStep::Replace), |grant| Next::Answer(Claimed::Granted(grant))));
    }
    let Some(place) = seen.record.waiters.iter().find(|place| place.owner == *owner) else { return Ok(Next::Absent) };
    if is_of_another_session(&seen.record, claim) {
        return Ok(Next::Step(QueueStep::Replace));
    }

    let lasts = place.lasts > seen.now.after(PLACE_LASTS / 2)
        || places::extend(client, name, &[*owner]).await.map_err(of(claim))?;
    // The rules, applied to a copy, describe who is in the way.
    Ok(match seen.record.clone().claim(seen.now, claim, Patience::Queue) {
        Ok(ClaimOutcome::Queued(contention)) if lasts => {
            Next::Answer(start_waiting(client, claim, &seen, &excerpts, contention))
        }
        _ => Next::Step(QueueStep::Replace),
    })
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
