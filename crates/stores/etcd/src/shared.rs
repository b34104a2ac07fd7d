//! Readers, which hold a lock together, but never beside a writer.
//!
//! A reader holds the lock when no writer is before it. It waits only for the last writer before it, so one release
//! wakes exactly the readers behind that writer. A writer waits for the claim just before it, as always.
//!
//! A writer that becomes a reader keeps its key, its place and its fence; only the content of the key changes. It held
//! the lock alone, so nobody else is before it. The readers that waited for this writer then hold the lock too.
//!
//! # Design
//!
//! **A reader's fence is the revision of the last writer before it, or else of its own key.** etcd forgets writers that
//! have left. The reader's own revision lies between those of the last and the next writer, and a resource compares
//! exactly that. Rejected: a key that remembers the last writer, which costs every lock one more write.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Contention, Mode, Patience},
    name::LockName,
    refusal::Refusal,
};

use crate::{
    api::{Compare, KeyValue, TxnRequest, below, exactly, none_below, none_in, put},
    attempt::{Outcome, busy, contention, mismatch, refuse, refuse_behind_permits, refuse_placed, send},
    client::Client,
    failure::{self, Failure},
    place::{ClaimKey, ClaimState, HeldKey, Place, WaitsFor},
    record::Record,
};

/// Takes a place among the readers, in one transaction. If no writer is ahead, the claim holds the lock. Otherwise a
/// claim that does not wait leaves nothing behind.
pub(crate) async fn take(client: &Arc<Client>, claim: &Claim, patience: Patience) -> Result<Outcome, Failure> {
    if patience == Patience::Queue {
        return take_place(client, claim).await;
    }

    let name = claim.name();
    let keys = &client.keys;
    let prefix = keys.lock(name);
    let writers = keys.writers(name);
    let record = Record::new(claim, &*client.clock).to_json();
    let answered = send(client, claim, |key, lease| TxnRequest {
        compare: vec![none_in(&writers), none_below(&keys.permits(name))],
        success: vec![put(key, &record, lease), exactly(key).op()],
        failure: vec![exactly(key).keys_only().op(), writers.clone().youngest(1).op(), below(&prefix).oldest(1).op()],
    });
    let mut answered = answered.await?;
    let succeeded = answered.response.succeeded;
    let mut reads = std::mem::take(&mut answered.response).firsts();
    let own = reads.next().flatten();
    match (own, reads.next().flatten(), reads.next().flatten()) {
        (Some(own), ..) if succeeded => {
            let held = HeldKey::new(own, answered.revision);
            Ok(answered.outcome(ClaimState::Holds(held), Contention::default()))
        }
        // An earlier try of the same claim was applied, and has its place.
        (Some(_), ..) => Ok(answered.outcome(read_state(client, claim, None).await?, Contention::default())),
        (None, writer, Some(oldest)) => {
            if let Some(refusal) = mismatch(client, &prefix, &oldest)? {
                return refuse(client, claim, answered.unclear, refusal).await;
            }
            match writer.filter(|kv| keys.is_claim(&prefix, &kv.key)) {
                Some(writer) if !is_reader(client, &writer)? => busy(client, claim, answered, &oldest).await,
                // The writer has become a reader, or all keys are foreign. The queue decides.
                _ => take_place(client, claim).await,
            }
        }
        // The condition failed as of the same revision, so there is a key.
        (None, _, None) => Err(failure::unexpected_reply()),
    }
}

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
    let name = claim.name();
    let keys = &client.keys;
    let prefix = keys.lock(name);
    let record = Record::new(claim, &*client.clock).to_json();

    let answered = send(client, claim, |key, lease| TxnRequest {
        compare: conditions.to_vec(),
        success: vec![
            put(key, &record, lease),
            exactly(key).op(),
            keys.writers(name).youngest(1).op(),
            below(&prefix).oldest(1).op(),
            below(&keys.permits(name)).oldest(1).op(),
        ],
        failure: vec![exactly(key).keys_only().op(), below(&prefix).oldest(1).op()],
    });

    let mut answered = answered.await?;
    if !answered.response.succeeded {
        return refuse_behind_permits(client, claim, answered, read_state(client, claim, None)).await;
    }

    let mut reads = std::mem::take(&mut answered.response).firsts();
    let own = reads.next().flatten().ok_or_else(failure::unexpected_reply)?;
    let writer = reads.next().flatten();
    let oldest = reads.next().flatten();
    let permits = reads.next().flatten().is_some();
    // The key was just created, so all writers are before it.
    let state = if own.create_revision == answered.revision && !permits {
        state_behind(client, name, own, writer, answered.revision, 0).await?
    } else {
        read_state(client, claim, None).await?
    };

    let in_the_way = oldest.filter(|kv| *kv.key != *answered.key && keys.is_claim(&prefix, &kv.key));
    let busy = match &state {
        ClaimState::Gone => Contention::default(),
        _ => contention(client, claim, in_the_way).await?,
    };
    Ok(Some(answered.outcome(state, busy)))
}

/// Reads the current state of a reader's claim.
pub(crate) async fn read_state(client: &Client, claim: &Claim, place: Option<&Place>) -> Result<ClaimState, Failure> {
    let Some(key) = client.claims.key(claim.owner()) else { return Ok(ClaimState::Gone) };
    let name = claim.name();
    let created = match place {
        Some(place) => place.created,
        None => {
            let own = client.connection.range(exactly(&key).keys_only()).await?.kvs.into_iter().next();
            let Some(own) = own else { return Ok(ClaimState::Gone) };
            if let Some(refusal) = refusal_before(client, name, own.create_revision).await? {
                return refuse_placed(client, claim, refusal).await;
            }
            own.create_revision
        }
    };

    let reads = [exactly(&key), client.keys.writers(name).before(created).youngest(1)];
    let (revision, mut reads) = client.connection.firsts(reads).await?;
    let own = reads.next().flatten().filter(|own| own.create_revision == created);
    let Some(own) = own else { return Ok(ClaimState::Gone) };
    let written = match place.map(|place| place.waits_for) {
        Some(WaitsFor::NoWriter { written }) => written,
        _ => 0,
    };
    state_behind(client, name, own, reads.next().flatten(), revision, written).await
}

/// The reason why a reader may not hold the lock: an older claim for permits.
async fn refusal_before(client: &Client, name: &LockName, created: i64) -> Result<Option<Refusal>, Failure> {
    let prefix = client.keys.lock(name);
    let permits = client.keys.permits(name);
    let older = client.connection.range(below(&permits).before(created).oldest_first()).await?;
    let claim = older.kvs.iter().find(|kv| client.keys.is_claim(&prefix, &kv.key));
    Ok(claim.map(|kv| mismatch(client, &prefix, kv)).transpose()?.flatten())
}

/// The state of a reader behind the last writer before it. `written` is the create revision of the youngest writer that
/// the client ever saw before it.
async fn state_behind(
    client: &Client,
    name: &LockName,
    own: KeyValue,
    writer: Option<KeyValue>,
    revision: i64,
    written: i64,
) -> Result<ClaimState, Failure> {
    let prefix = client.keys.lock(name);
    let created = own.create_revision;
    let writer = match writer {
        Some(kv) if !client.keys.is_claim(&prefix, &kv.key) => {
            let all = client.connection.range(client.keys.writers(name).before(created).youngest(0)).await?;
            all.kvs.into_iter().find(|kv| client.keys.is_claim(&prefix, &kv.key))
        }
        writer => writer,
    };
    let written = writer.as_ref().map_or(0, |kv| kv.create_revision).max(written);

    match writer {
        Some(writer) if !is_reader(client, &writer)? => {
            let waits_for = WaitsFor::NoWriter { written };
            Ok(ClaimState::Waits(Place::new(created, ClaimKey::new(writer), revision, waits_for)))
        }
        _ => {
            let fence = if written > 0 { written } else { created };
            Ok(ClaimState::Holds(HeldKey { fence, ..HeldKey::new(own, revision) }))
        }
    }
}

/// Whether a writer has become a reader.
fn is_reader(client: &Client, writer: &KeyValue) -> Result<bool, Failure> {
    Ok(Record::read(writer, client.keys.recipe)?.mode == Mode::Shared)
}
