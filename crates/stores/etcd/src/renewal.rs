//! Renews grants: one keep-alive for each session, and one read of their keys.
//!
//! A keep-alive proves that the session lives, as far as the member that answers knows. A leader that is stuck also
//! answers for a session that is gone. The read goes through the majority of the cluster, and proves that the claim is
//! there. A renewal needs both (L4).
//!
//! # Design
//!
//! A leader that is stuck can revoke leases that clients renew, and answers keep-alives of leases that are gone
//! (<https://github.com/etcd-io/etcd/issues/15247>). The holder's watch notices that sooner, as long as its stream
//! works.

use std::{collections::BTreeMap, sync::Arc};

use fencepost_core::{
    batches::batches,
    claim::{Claim, LossReason, Renewal},
    clock::Moment,
    future::boxed,
};
use futures_util::future::{join_all, try_join_all};

use crate::{
    api::{KeyValue, created_by, exactly, put_again, revision_of, txn_if},
    client::{Client, RENEWED_TOGETHER},
    failure::{self, Cause, Failure},
    lookup,
    queue::why_lost,
    record::Record,
    session::Session,
};

/// Returns one result for each claim, in order.
pub(crate) async fn renew(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Failure>> {
    let renew = |batch| async move {
        let _renewing = client.renewing.admit(batch).await;
        boxed(renew_batch(client, batch)).await // a batch that waits needs no room for its requests
    };
    let renewed = join_all(batches(claims, RENEWED_TOGETHER).map(renew)).await;
    renewed.into_iter().flatten().collect()
}

async fn renew_batch(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Failure>> {
    let sessions: Vec<_> = claims.iter().map(|claim| client.claims.session_of(&claim.holding)).collect();
    let (keys, kept) = tokio::join!(read_keys(client, claims), keep_alive(client, &sessions));
    let keys = match keys {
        Ok(keys) => keys,
        Err(failure) => return claims.iter().map(|_| Err(failure.clone())).collect(),
    };

    // Each detached grant needs requests of its own, which must not wait for each other.
    let mut detached = Vec::new();
    for (claim, session) in claims.iter().zip(&sessions) {
        if session.is_none() {
            detached.push(boxed(renew_for_another_client(client, claim)));
        }
    }
    let mut detached = join_all(detached).await.into_iter();

    let mut answers = Vec::with_capacity(claims.len());
    for ((claim, session), keys) in claims.iter().zip(sessions).zip(keys) {
        match session {
            Some(session) => answers.push(answer(client, claim, &session, keys, &kept).await),
            None => answers.extend(detached.next()),
        }
    }
    answers
}

async fn answer(
    client: &Client,
    claim: &Claim,
    session: &Session,
    keys: Option<Vec<KeyValue>>,
    kept: &BTreeMap<i64, Result<(), Failure>>,
) -> Result<Renewal, Failure> {
    let Some(keys) = keys else { return Ok(Renewal::Lost(why_lost(client, &claim.holding).await?)) };
    if keys.iter().any(|key| session.id != key.lease) {
        return match client.claims.is_attached(claim.owner()) {
            true => Ok(Renewal::Lost(LossReason::TakenOver)), // somebody else has written the key
            false => boxed(renew_for_another_client(client, claim)).await,
        };
    }

    match kept.get(&session.id) {
        // The client may have detached the grant since, and forgotten it.
        Some(Ok(())) if client.claims.session(claim.owner()).is_none() => {
            boxed(renew_for_another_client(client, claim)).await
        }
        Some(Ok(())) => Ok(extend(client, claim, session)),
        Some(Err(failure)) if failure.cause == Cause::SessionGone => Ok(Renewal::Lost(LossReason::SessionExpired)),
        Some(Err(failure)) => Err(failure.clone()),
        None => Err(failure::unexpected_reply()),
    }
}

/// Extends a grant to the end of its session's TTL. Reports a loss if the replies came too late, and the client is
/// already removing the expired grant.
fn extend(client: &Client, claim: &Claim, session: &Session) -> Renewal {
    let (counted_from, ttl) = session.granted();
    match client.claims.renewed(claim.owner(), counted_from.moment().after(ttl)) {
        true => Renewal::Renewed { counted_from, ttl },
        false => Renewal::Lost(LossReason::Expired),
    }
}

/// Renews a grant of which this client has only the owner token, as a script does. This keeps the whole session alive.
async fn renew_for_another_client(client: &Client, claim: &Claim) -> Result<Renewal, Failure> {
    let holders = claim.holding.wants().iter().map(|want| lookup::holder(client, &want.name, claim.owner()));
    let mut lease = 0; // the same for all its locks
    for holder in try_join_all(holders).await? {
        let Some((theirs, _)) = holder else {
            return Ok(Renewal::Lost(why_lost(client, &claim.holding).await?));
        };
        lease = theirs.lease;
    }
    match client.connection.keep_alive(lease).await? {
        Some((counted_from, ttl)) => Ok(Renewal::Renewed { counted_from, ttl }),
        None => Ok(Renewal::Lost(LossReason::SessionExpired)),
    }
}

/// The keys of each claim as the cluster has them now. `None` if one of them is missing.
async fn read_keys(client: &Client, claims: &[Arc<Claim>]) -> Result<Vec<Option<Vec<KeyValue>>>, Failure> {
    // Claims that this client does not hold have no keys here.
    let held: Vec<_> = claims.iter().map(|claim| client.claims.held_keys(claim.owner())).collect();
    let reads = held.iter().flatten().flat_map(|(keys, _)| keys).map(|key| exactly(key));
    let (revision, mut read) = client.connection.firsts(reads).await?;
    let mut answers = Vec::with_capacity(claims.len());

    for (claim, held) in claims.iter().zip(held) {
        let Some((keys, created)) = held else {
            answers.push(None);
            continue;
        };
        let mut there = Vec::with_capacity(keys.len());
        for _ in &keys {
            let key = read.next().ok_or_else(failure::unexpected_reply)?;
            there.extend(key.filter(|key| key.create_revision == created));
        }

        let complete = there.len() == keys.len();
        if complete {
            client.claims.record_revision(claim.owner(), revision);
        }
        answers.push(complete.then_some(there));
    }

    Ok(answers)
}

async fn keep_alive(client: &Client, sessions: &[Option<Arc<Session>>]) -> BTreeMap<i64, Result<(), Failure>> {
    let each: BTreeMap<_, _> = sessions.iter().flatten().map(|session| (session.id, session)).collect();
    let now = client.clock.now().as_nanos();
    let mut kept = BTreeMap::new();
    for (id, session) in each {
        // The batches of one session come together, so a keep-alive of a moment ago serves them all.
        let recent = u64::try_from((session.granted().1 / 60).as_nanos()).unwrap_or(u64::MAX);
        let since = Moment::from_nanos(now.saturating_sub(recent));
        kept.insert(id, client.sessions.keep_alive(session, since).await);
    }
    kept
}

/// Turns a writer into a reader, with one transaction and a concurrent keep-alive.
pub(crate) async fn downgrade(client: &Client, claim: &Claim) -> Result<Renewal, Failure> {
    let claims = &client.claims;
    let owner = claim.owner();
    let (Some((keys, created)), Some(session)) = (claims.held_keys(owner), claims.session_of(&claim.holding)) else {
        return Ok(Renewal::Lost(why_lost(client, &claim.holding).await?));
    };

    let now = client.clock.now();
    let since = claims.held_since(owner).unwrap_or(now);
    let record = Record::new(claim, &*client.clock).shared().held_since(since, &*client.clock).to_json();
    // The writes keep each key's lease, so a late copy cannot move the keys of a reader that was detached since.
    let mut steps: Vec<_> = keys.iter().map(|key| put_again(key, &record)).collect();
    // A late copy of the claim would make the reader a writer again, so the barrier must stop it.
    let bars = claims.is_unclear(owner);
    steps.extend(bars.then(|| session.put_barrier()));

    let txn = txn_if(keys.iter().map(|key| created_by(key, created)).collect(), steps);
    let (answer, kept) = tokio::join!(client.connection.txn(txn), client.sessions.keep_alive(&session, now));
    let answer = answer.map(|answer| answer.message);
    if let Some(done) = answer.as_ref().ok().filter(|answer| bars && answer.succeeded) {
        session.set_barrier_revision(revision_of(&done.header));
    }

    match answer.and_then(|answer| kept.map(|()| answer.succeeded)) {
        Ok(true) => Ok(extend(client, claim, &session)),
        Ok(false) => Ok(Renewal::Lost(why_lost(client, &claim.holding).await?)),
        Err(failure) if failure.cause == Cause::SessionGone => Ok(Renewal::Lost(LossReason::SessionExpired)),
        Err(failure) => Err(failure),
    }
}
