//! Detaches a grant, so that any client with its owner token can renew and release it.
//!
//! # Design
//!
//! **A detached grant has an etcd lease of its own.** So it ends after its TTL wherever it is renewed, and without this
//! client. Rejected: leaving it on the session that it shares with other grants. That session lives as long as any of
//! them, so this client would have to remove the grant after its TTL, and would not know of renewals elsewhere.

use std::time::Duration;

use fencepost_core::{
    claim::{Claim, LossReason, Renewal},
    clock::Sent,
};

use crate::{
    api::{created_by, move_to, put, revision_of, txn_if},
    client::Client,
    failure::{self, Failure},
    known_keys::KnownKey,
    place::ClaimKey,
    queue::why_lost,
    record::Record,
    sessions::whole_seconds,
};

pub(crate) async fn detach(client: &Client, claim: &Claim) -> Result<Option<Renewal>, Failure> {
    let owner = claim.owner();
    let Some(held) = client.claims.begin_detaching(&claim.holding) else {
        return Ok(Some(Renewal::Lost(why_lost(client, &claim.holding).await?)));
    };
    let counted_from = Sent::now(&*client.clock);
    let lease = client.connection.grant_lease(whole_seconds(claim.ttl)).await?;
    let ttl = u64::try_from(lease.ttl).ok().filter(|ttl| *ttl > 0).ok_or_else(failure::unexpected_reply)?;

    // The listener does not write the time of this grant any more.
    let record = held.since.map(|since| Record::new(claim, &*client.clock).held_since(since, &*client.clock).to_json());
    let mut steps: Vec<_> = match &record {
        Some(record) => held.keys.iter().map(|key| put(key, record, lease.id)).collect(),
        None => held.keys.iter().map(|key| move_to(key, lease.id)).collect(),
    };
    if held.unclear {
        // etcd may still apply an earlier request for the claim, and nobody would remove that claim.
        steps.push(held.session.put_barrier());
    }

    let conditions = held.keys.iter().map(|key| created_by(key, held.created)).collect();
    let answer = client.connection.txn(txn_if(conditions, steps)).await?.message;
    if !answer.succeeded {
        return Ok(Some(Renewal::Lost(why_lost(client, &claim.holding).await?)));
    }
    if held.unclear {
        held.session.set_barrier_revision(revision_of(&answer.header));
    }

    let Some(watches) = client.claims.detach(owner) else {
        // The lease has ended meanwhile, and this client is removing the claim.
        return Ok(Some(Renewal::Lost(LossReason::Expired)));
    };
    client.listener.forget_holder(watches);
    for (name, key) in held.locks.iter().zip(held.keys) {
        let known = KnownKey { claim: ClaimKey { key, created: held.created }, holds: true };
        client.known_keys.insert(name, owner, known, client.clock.now());
    }
    Ok(Some(Renewal::Renewed { counted_from, ttl: Duration::from_secs(ttl) }))
}
