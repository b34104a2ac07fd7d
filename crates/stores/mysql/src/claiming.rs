//! Takes a lock, at once or after a wait.
//!
//! The general path reads the row, applies the rules of the record, and replaces the row. The fast path changes the row
//! without a read: one statement takes a free lock, one joins the queue, and one confirms an offer. [`path_of`]
//! chooses. A crowd of claims for one lock goes in a [batch] instead.

mod granting;
mod queueing;

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Claimed, Contention, Grant, Mode, Patience, Want},
    claim_path::{ClaimPath, PathChoice},
    error::{Error, Operation},
    future::boxed,
    presence::Presence,
    record::{CONFIRM_WITHIN, ClaimOutcome, Records, records::Seen},
    refusal::Refusal,
};

use self::{
    granting::{Step, grant_in_one_statement, is_exclusive, of},
    queueing::{QueueStep, claim_by_record, enqueue, start_waiting, take_steps},
};
use crate::{
    batch,
    client::Client,
    config,
    crowd::{Reply, Request},
    excerpt::Excerpts,
    failure,
    signal_lock::{Signal, SignalLock},
};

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

/// Returns who is in the way of the claim, by one short read.
pub(crate) async fn peek(client: &Client, claim: &Claim) -> Result<Option<Contention>, Error> {
    // Otherwise the claim waits only for the connection, and a peek would add to that wait.
    if !client.is_contending(claim.name()) {
        return Ok(None);
    }
    let _peeking = client.peeking.lock().await;
    let Seen { mut record, now, .. } = Excerpts::for_holder(client, claim.owner()).read(claim.name()).await?;
    Ok(match record.claim(now, claim, Patience::Queue) {
        Ok(ClaimOutcome::Queued(busy)) => Some(Contention { ahead: None, ..busy }),
        _ => None,
    })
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
        let copy = liveness.on(claim);
        let _passes_outcome_on = Presence::until(|| claim.holding.trail().note(copy.holding.trail().outcome()));
        let claimed = claim_and_signal(client, &copy, patience, step).await?;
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
        // Only readers get their offers in crowds, and any other offer is too short to wait for a batch.
        ClaimPath::Fast if matches!(step, Step::Confirm) && claim.holding.wants()[0].mode != Mode::Shared => {
            claim_by_statements(client, claim, patience, step).await
        }
        ClaimPath::Fast => {
            let request = || Request::Claim(claim.clone(), patience);
            match batch::enter(client, claim.name(), Operation::Claim, request).await {
                Ok(Reply::Alone(_pass)) => claim_by_statements(client, claim, patience, step).await,
                Ok(Reply::Claimed(ClaimOutcome::Queued(contention), seen)) => {
                    return Ok(start_waiting(client, claim, &seen, &Excerpts::for_claim(client, claim), contention));
                }
                Ok(Reply::Claimed(ClaimOutcome::Granted { fence, slots }, seen)) => {
                    client.waiters.remove(claim.owner(), claim.name());
                    let grant = Grant::new(seen.sent, Some(claim.ttl.get()), fence);
                    Ok(Claimed::Granted(Grant { slots: slots.into(), ..grant }))
                }
                Ok(Reply::Claimed(ClaimOutcome::Busy(contention), _)) => {
                    client.waiters.remove(claim.owner(), claim.name());
                    Ok(Claimed::Busy(contention))
                }
                Ok(Reply::InLine | Reply::Claimed(ClaimOutcome::Refused(_), _) | Reply::Released(_)) => {
                    claim_in_last_line(client, claim, patience).await
                }
                Err(error) => Err(error),
            }
        }
        ClaimPath::General => client.in_line(claim.name(), boxed(claim_by_record(client, claim, patience))).await,
    };
    if let Ok(Claimed::Granted(_)) = outcome {
        client.connection.idle.note_grant(claim, client.clock.now());
    }

    match &outcome {
        _ if !is_one_lock(claim.holding.wants()) => {} // only such claims wait for a signal lock
        Ok(Claimed::Busy(_)) | Err(_) => client.wake_behind(&claim.holding),
        Ok(_) if is_exclusive(claim) => client.signal(Signal::Acquire(SignalLock::of(&claim.holding))),
        Ok(_) => {}
    }
    // A statement that changed nothing may have repeated one whose reply was lost.
    outcome.map_err(|error| claim.holding.trail().conclude(error))
}

fn path_of(wants: &[Want], choice: PathChoice) -> ClaimPath {
    match wants {
        [want] if Refusal::of(want.mode).is_none() => choice.fast_if(true),
        _ => ClaimPath::General,
    }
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
    let name = claim.name();
    let may_join = matches!((step, patience), (Step::Take, Patience::Queue));
    let seems_busy = may_join && is_exclusive(claim) && client.choice.acts_busy(client.waiters.take_busy_hint(name));
    if seems_busy
        && let Some(claimed) = client.in_last_line(name, boxed(take_steps(client, claim, QueueStep::Join))).await?
    {
        return Ok(claimed);
    }

    if let Some(grant) = grant_in_one_statement(client, claim, step).await? {
        return Ok(Claimed::Granted(grant));
    }
    if let Step::Confirm = step
        && let Some(claimed) = client.in_line(name, boxed(take_steps(client, claim, QueueStep::FindPlace))).await?
    {
        return Ok(claimed);
    }

    claim_in_last_line(client, claim, patience).await
}

async fn claim_in_last_line(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    let rest = match patience {
        Patience::Queue => boxed(enqueue(client, claim)),
        Patience::Once => boxed(claim_by_record(client, claim, patience)),
    };
    client.in_last_line(claim.name(), rest).await
}
