//! Locks for one holder: the oldest claim holds.
//!
//! # Design
//!
//! **The fast path takes a lock only if it is free, the general one joins the queue, and [`path_of`] chooses.** The
//! transaction that joins is 50 % larger, and all of it goes through the log. A client that knows from a claim of its
//! own that the lock is busy joins at once. Rejected: the general path alone. It saves the first waiter a request, but
//! makes every free lock 4 % slower.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Contention, Patience},
    claim_path::{ClaimPath, PathChoice},
    future::boxed,
    name::LockName,
};

use crate::{
    api::{Compare, KeyValue, TxnRequest, below, exactly, none_below, put, revision_of, txn},
    attempt::{Answered, Outcome, busy, contention, mismatch, refuse, refuse_behind_permits, refuse_placed, send},
    client::Client,
    failure::{self, Failure},
    long_queue,
    place::{ClaimKey, ClaimState, HeldKey, Place, WaitsFor},
    queue::first,
    record::Record,
};

/// Takes a lock, or a place in its queue if the claim wants to wait. Sends one transaction if the lock is free, and
/// also if this client knows that it is busy.
pub(crate) async fn take(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Outcome, Failure> {
    match path_of(patience, client.claims.is_claimed(claim.name()), client.choice) {
        ClaimPath::Fast => take_if_free(client, claim, patience).await,
        ClaimPath::General => boxed(join(client, claim)).await,
    }
}

/// A claim that tries once has no use for a place in the queue.
fn path_of(patience: Patience, is_known_busy: bool, choice: PathChoice) -> ClaimPath {
    if patience == Patience::Once { ClaimPath::Fast } else { choice.fast_if(!is_known_busy) }
}

async fn take_if_free(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Outcome, Failure> {
    let prefix = client.keys.lock(claim.name());
    let record = Record::new(claim, &*client.clock).to_json();
    let answered = send(client, claim, |key, lease| TxnRequest {
        compare: vec![none_below(&prefix)],
        success: vec![put(key, &record, lease)],
        failure: match patience {
            Patience::Once => vec![exactly(key).keys_only().op(), below(&prefix).oldest(1).op()],
            Patience::Queue => Vec::new(),
        },
    });

    let mut answered = answered.await?;
    if answered.response.succeeded {
        client.claims.set_queue_start(claim.name(), answered.revision);
        return Ok(answered.alone());
    }
    if patience == Patience::Queue {
        return boxed(join(client, claim)).await;
    }

    let mut reads = std::mem::take(&mut answered.response).firsts();
    let own = reads.next().flatten();
    let oldest = reads.next().flatten();
    if own.is_some() {
        // An earlier try of the same claim was applied, and has its place.
        return Ok(answered.outcome(boxed(read_state(client, claim, None)).await?, Contention::default()));
    }

    // The condition failed as of the same revision, so there is a key.
    let oldest = oldest.ok_or_else(failure::unexpected_reply)?;
    if !client.keys.is_claim(&prefix, &oldest.key) {
        // Perhaps all keys are foreign. The queue decides.
        return boxed(take_place(client, claim)).await;
    }
    match mismatch(client, &prefix, &oldest)? {
        Some(refusal) => boxed(refuse(client, claim, answered.unclear, refusal)).await,
        None => boxed(busy(client, claim, answered, &oldest)).await,
    }
}

/// Joins the queue. If the client has its own copy of a long queue, the server need not read the queue.
async fn join(client: &Arc<Client>, claim: &Claim) -> Result<Outcome, Failure> {
    if let Some(known) = client.claims.long_queue(claim.name(), client.choice)
        && let Some(outcome) = long_queue::join(client, claim, known).await?
    {
        return Ok(outcome);
    }
    take_place(client, claim).await
}

/// Takes a place in the queue, and so the lock if no other claim is there. A repeat finds the place that the first try
/// took. In the queue of a semaphore it takes none.
async fn take_place(client: &Arc<Client>, claim: &Claim) -> Result<Outcome, Failure> {
    match take_place_if(client, claim, &client.keys.no_permits(claim.name())).await? {
        Some(outcome) => Ok(outcome),
        // The keys among the permits are foreign, or claims behind those of a lock.
        None => take_place_if(client, claim, &[]).await?.ok_or_else(failure::unexpected_reply),
    }
}

/// Takes a place if `conditions` are met. `None` if they are not, although the name is not in use as a semaphore.
async fn take_place_if(
    client: &Arc<Client>,
    claim: &Claim,
    conditions: &[Compare],
) -> Result<Option<Outcome>, Failure> {
    let prefix = client.keys.lock(claim.name());
    let record = Record::new(claim, &*client.clock).to_json();
    let answered = send(client, claim, |key, lease| TxnRequest {
        compare: conditions.to_vec(),
        // A new key is the youngest, and the next youngest is the one before it. For a repeat, this need not be so, and
        // the client looks again. The server reads the whole queue for each range, so there is no third range to ask
        // whether the queue is empty.
        success: vec![put(key, &record, lease), below(&prefix).youngest(2).op(), below(&prefix).oldest(1).op()],
        failure: vec![exactly(key).keys_only().op(), below(&prefix).oldest(1).op()],
    });

    let mut answered = answered.await?;
    if !answered.response.succeeded {
        return refuse_behind_permits(client, claim, answered, read_state(client, claim, None)).await;
    }

    let mut reads = std::mem::take(&mut answered.response).ranges();
    let (Some(youngest), Some(oldest)) = (reads.next(), reads.next()) else { return Err(failure::unexpected_reply()) };
    let ahead = u64::try_from(youngest.count - 2).ok();
    let oldest = match oldest.kvs.into_iter().next() {
        Some(kv) if !client.keys.is_claim(&prefix, &kv.key) => first(client, claim.name()).await?,
        oldest => oldest,
    };
    if let Some(oldest) = &oldest {
        client.claims.set_queue_start(claim.name(), oldest.create_revision);
        if let Some(refusal) = mismatch(client, &prefix, oldest)? {
            return refuse_placed(client, claim, refusal).await;
        }
    }

    let state = match new_place(client, &prefix, &answered, youngest.kvs) {
        Some(state) => state,
        None => read_state(client, claim, None).await?,
    };
    let in_the_way = oldest.filter(|kv| *kv.key != *answered.key);
    let busy = contention(client, claim, in_the_way).await?;
    Ok(Some(answered.outcome(state, Contention { ahead, ..busy })))
}

/// The state of a new claim, judged by the two youngest keys. `None` for a repeated claim, or if one of the keys is
/// foreign.
fn new_place(client: &Client, prefix: &[u8], answered: &Answered, youngest: Vec<KeyValue>) -> Option<ClaimState> {
    let mut youngest = youngest.into_iter();
    let own = youngest.next().filter(|own| *own.key == *answered.key)?;
    let created = own.create_revision;
    let revision = answered.revision;
    Some(match youngest.next() {
        None => ClaimState::Holds(HeldKey::new(own, revision)),
        Some(before) if client.keys.is_claim(prefix, &before.key) => waits(created, ClaimKey::new(before), revision),
        Some(_) => return None,
    })
}

fn waits(created: i64, ahead: ClaimKey, revision: i64) -> ClaimState {
    ClaimState::Waits(Place::new(created, ahead, revision, WaitsFor::Deletion))
}

/// Reads the current state of a claim. If its place is known, this reads two keys instead of the queue.
pub(crate) async fn read_state(client: &Client, claim: &Claim, place: Option<&Place>) -> Result<ClaimState, Failure> {
    let Some(key) = client.claims.key(claim.owner()) else { return Ok(ClaimState::Gone) };
    let name = claim.name();
    let Some(place) = place else { return look_at_queue(client, name, &key).await };
    let created = place.created;
    if let Some(known) = &place.long_queue {
        return boxed(long_queue::read_state(client, name, ClaimKey { created, key }, known)).await;
    }

    let prefix = client.keys.lock(name);
    // If the claim ahead was the first one, only that claim can be in the way. Any other may have left before its turn.
    // Then the cluster has to find the nearest of all earlier claims.
    let before = if client.claims.was_first(name, place.ahead.created) {
        exactly(&place.ahead.key)
    } else {
        below(&prefix).before(created).youngest(1)
    };

    let (revision, mut reads) = client.connection.firsts([exactly(&key), before.keys_only()]).await?;
    let own = reads.next().flatten();
    let before = reads.next().flatten();
    // The client of the claim ahead may have used its key again. That is another claim, behind ours.
    let before = before.filter(|before| before.create_revision < created);
    match (own, before) {
        (None, _) => Ok(ClaimState::Gone),
        (Some(own), None) if own.create_revision == created => {
            client.claims.set_queue_start(name, created);
            Ok(ClaimState::Holds(HeldKey::new(own, revision)))
        }
        (Some(own), Some(before)) if own.create_revision == created && client.keys.is_claim(&prefix, &before.key) => {
            Ok(waits(created, ClaimKey::new(before), revision))
        }
        _ => look_at_queue(client, name, &key).await, // our key was created anew, or the other one is foreign
    }
}

async fn look_at_queue(client: &Client, name: &LockName, key: &[u8]) -> Result<ClaimState, Failure> {
    let prefix = client.keys.lock(name);
    // The listing may lack the leases, so the same transaction also reads the claim's own key in full.
    let reads = vec![below(&prefix).oldest_first().keys_only().op(), exactly(key).op()];
    let answer = client.connection.txn(txn(reads)).await?.message;
    let revision = revision_of(&answer.header);
    let mut reads = answer.ranges();
    let (Some(all), Some(own)) = (reads.next(), reads.next()) else { return Err(failure::unexpected_reply()) };

    let mut before = None;
    for kv in all.kvs.into_iter().filter(|kv| client.keys.is_claim(&prefix, &kv.key)) {
        let created = kv.create_revision;
        let is_ours = kv.key == key;
        match before {
            None => {
                client.claims.set_queue_start(name, created);
                if is_ours {
                    let in_full = own.kvs.into_iter().next().ok_or_else(failure::unexpected_reply)?;
                    return Ok(ClaimState::Holds(HeldKey::new(in_full, revision)));
                }
            }
            Some(before) if is_ours => return Ok(waits(created, before, revision)),
            Some(_) => {}
        }
        before = Some(ClaimKey::new(kv));
    }

    Ok(ClaimState::Gone)
}
