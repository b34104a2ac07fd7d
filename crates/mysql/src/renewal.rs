//! Renewing grants.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, LossReason, Mode, Renewal},
    clock::Sent,
    error::{Error, Operation},
    record::records,
};

use crate::{
    client::Client,
    failure::{Cause, Failure, unless_conflict},
    statements,
};

/// Locks renewed by one statement. Their rows stay locked until it ends.
const BATCH: usize = 250;

/// Renews exclusive grants together, and each other one by itself. If one of a batch was lost, or somebody has locked its row,
/// each of the batch is renewed by itself, so that it disturbs no other (R1).
pub(crate) async fn renew(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let mut answers = Vec::with_capacity(claims.len());
    let is_alone = |claim: &Claim| claim.holding.wants()[0].mode == Mode::Exclusive;
    for alike in claims.chunk_by(|a, b| a.ttl == b.ttl && is_alone(a) == is_alone(b)) {
        for batch in alike.chunks(BATCH) {
            if batch.len() > 1 && is_alone(&batch[0]) {
                match renew_batch(client, batch).await {
                    Ok(Some(renewal)) => {
                        answers.extend(batch.iter().map(|_| Ok(renewal)));
                        continue;
                    }
                    Err(failure) if failure.cause != Cause::Locked => {
                        answers.extend(batch.iter().map(|claim| Err(of(claim)(failure.clone()))));
                        continue;
                    }
                    Ok(None) | Err(_) => {}
                }
            }
            for claim in batch {
                answers.push(records::renew(client, claim).await);
            }
        }
    }
    // A batch does not look at signs, and the server may not know yet that this client has given up a connection.
    for (claim, answer) in claims.iter().zip(&mut answers) {
        if client.has_lost_session(claim) {
            *answer = Ok(Renewal::Lost(LossReason::SessionExpired));
        }
    }
    answers
}

/// Makes the grant of a session a lease, so that it outlives this client.
pub(crate) async fn detach(client: &Client, claim: &Claim) -> Result<Option<Renewal>, Error> {
    client.waiters.remove(claim.owner(), claim.name());
    let grant = (*claim.owner(), claim.name().clone());
    if !client.session_grants.lock().contains_key(&grant) {
        return Ok(None);
    }
    let detached = records::change(client, claim.name(), |record, now| {
        Ok(record.renew(now, claim).map(|()| {
            let ours = record.holders.iter_mut().filter(|hold| hold.owner == *claim.owner());
            ours.for_each(|hold| hold.claimant.set_session(None));
        }))
    });
    let (held, seen) = detached.await.map_err(|error| error.during(Operation::Renew))?;
    client.session_grants.lock().remove(&grant);
    Ok(Some(held.map_or_else(Renewal::Lost, |()| Renewal::Renewed { counted_from: seen.sent, ttl: claim.ttl.get() })))
}

/// `None` unless all were renewed.
async fn renew_batch(client: &Client, claims: &[Arc<Claim>]) -> Result<Option<Renewal>, Failure> {
    let ttl = claims[0].ttl;
    let text = statements::renew(&client.namespace, claims.iter().map(|claim| &**claim), ttl.millis());
    let counted_from = Sent::now(&*client.clock);
    let answer = unless_conflict(client.connection.call(text).await)?;
    let all = answer.is_some_and(|answer| answer.changed == claims.len() as u64);
    Ok(all.then_some(Renewal::Renewed { counted_from, ttl: ttl.get() }))
}

fn of(claim: &Claim) -> impl Fn(Failure) -> Error {
    |failure| failure.error(Operation::Renew, Some(claim.name()))
}
