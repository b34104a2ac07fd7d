//! Sends the transaction of a claim, and handles the outcomes that all kinds of claims share.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Contention, Mode, Want},
    error::{Applied, ErrorKind},
    refusal::Refusal,
};

use crate::{
    api::{KeyValue, TxnRequest, TxnResponse, changed_by, exactly, revision_of, txn},
    client::Client,
    failure::{self, Cause, Failure},
    keys::Kind,
    place::{ClaimState, HeldKey},
    record::Record,
    release::{leave_queue, release_forgotten},
    session::Session,
};

/// The length of a quiet period in round trips: one for the barrier to settle, one for the rejected claims to learn its
/// revision, and one for their next try. It lasts at most half the `timeout`, since a release must end in time too.
const QUIET_ROUND_TRIPS: u32 = 3;

/// The answer to the transaction of a claim.
pub(crate) struct Answered {
    /// The key of the claim. For several locks, the key at the first lock.
    pub(crate) key: Vec<u8>,
    pub(crate) session: Arc<Session>,
    pub(crate) response: TxnResponse,
    /// The revision of the answer.
    pub(crate) revision: i64,
    /// Whether etcd may still apply an earlier request for the claim.
    pub(crate) unclear: bool,
}

/// The result of one attempt to claim a lock.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) state: ClaimState,
    pub(crate) session: Arc<Session>,
    /// The holder and the waiters that block the claim.
    pub(crate) busy: Contention,
    /// Whether there are enough permits for the claim and all earlier ones. It then waits only until those have taken
    /// their slots.
    pub(crate) has_room: bool,
}

impl Answered {
    pub(crate) fn outcome(self, state: ClaimState, busy: Contention) -> Outcome {
        Outcome { state, session: self.session, busy, has_room: false }
    }

    /// The outcome of a transaction that found no other claim, and created our key.
    pub(crate) fn alone(mut self) -> Outcome {
        // Only in this case is the revision of the reply also the one that created the key.
        let create_revision = self.revision;
        let lease = self.session.id;
        let own = KeyValue { key: std::mem::take(&mut self.key), create_revision, lease, ..Default::default() };
        let held = HeldKey::new(own, self.revision);
        self.outcome(ClaimState::Holds(held), Contention::default())
    }
}

/// Sends the transaction that `build` makes from the claim's key and the session's lease. Adds the condition that the
/// session's barrier has not been raised (see `session`).
pub(crate) async fn send(
    client: &Arc<Client>,
    claim: &Claim,
    build: impl Fn(&[u8], i64) -> TxnRequest,
) -> Result<Answered, Failure> {
    let timeout = client.connection.timeout;
    let mut give_up_at = None;
    loop {
        let session = client.sessions.get(claim.ttl).await?;
        let barrier = session.barrier_revision();
        let sent_at = client.clock.now();
        // A frozen member can delay the reply. The client must not remove the claim as forgotten meanwhile.
        let answered_by = sent_at.after(client.connection.retry_span());
        let mut pending = client.claims.request(claim, &session, answered_by)?;
        let key = std::mem::take(&mut pending.key);
        let mut txn = build(&key, session.id);
        txn.compare.push(changed_by(&session.barrier, barrier));
        txn.failure.push(exactly(&session.barrier).keys_only().op());
        release_forgotten(client);

        let answer = match claim.holding.wants() {
            [Want { name, mode: Mode::Exclusive }] => client.batches.txn(name, claim.holding.trail(), txn).await,
            _ => client.connection.txn(txn).await,
        };

        let answer = match answer {
            Err(failure) if failure.cause == Cause::SessionGone => {
                client.sessions.lose(&session);
                continue;
            }
            Err(failure) => {
                if failure.kind == ErrorKind::PermissionDenied && failure.applied == Applied::No {
                    pending.denied();
                } else if !failure.pending {
                    pending.failed();
                }
                return Err(failure);
            }
            Ok(answer) => answer,
        };

        let unclear = pending.answered(answer.unclear);
        let response = answer.message;
        if !response.succeeded {
            let raised = response.last_read().map_or(0, |kv| kv.mod_revision);
            if raised != barrier {
                let now = client.clock.now();
                let round_trip = now.since(sent_at);
                session.begin_quiet_period(now, (round_trip * QUIET_ROUND_TRIPS).min(timeout / 2));
                follow_barrier(client, &session, barrier, raised).await?;
                // One repeat is always allowed, since the first try may have spent its time at a frozen member.
                if give_up_at.is_some_and(|limit| now.after(round_trip) > limit) {
                    return Err(failure::crowded_out());
                }
                give_up_at.get_or_insert(sent_at.after(timeout));
                continue;
            }
        }

        let revision = revision_of(&response.header);
        return Ok(Answered { key, session, response, revision, unclear });
    }
}

/// Updates the session after a request found its barrier at another revision than expected.
async fn follow_barrier(client: &Client, session: &Arc<Session>, expected: i64, found: i64) -> Result<(), Failure> {
    if (1..expected).contains(&found) {
        // Somebody has restored a snapshot. The session's requests could apply at any time now.
        client.sessions.lose(session);
        client.sessions.revoke(session).await;
        return Ok(());
    }

    if found > 0 {
        // Another claim of this client has raised the barrier.
        session.set_barrier_revision(found);
        return Ok(());
    }

    // Somebody deleted the barrier, or its session has ended. Writing the barrier again shows which of the two
    // happened.
    match client.connection.txn(txn(vec![session.put_barrier()])).await {
        Ok(answer) => session.set_barrier_revision(revision_of(&answer.message.header)),
        Err(failure) if failure.cause == Cause::SessionGone => client.sessions.lose(session),
        Err(failure) => return Err(failure),
    }
    Ok(())
}

/// The outcome "busy" for a claim that does not wait. Its transaction has created no key.
pub(crate) async fn busy(
    client: &Client,
    claim: &Claim,
    answered: Answered,
    in_the_way: &KeyValue,
) -> Result<Outcome, Failure> {
    not_placed(client, claim, answered.unclear).await?;
    let mut holder = Record::read(in_the_way, client.keys.recipe)?.holder(in_the_way);
    // The remaining time is only for display, so a failure does not matter.
    holder.expires_in = client.connection.time_left(in_the_way.lease).await.ok().flatten();
    Ok(answered.outcome(ClaimState::Gone, Contention { holder: Some(holder), ..Contention::default() }))
}

/// Forgets a claim whose transaction has created no key.
pub(crate) async fn not_placed(client: &Client, claim: &Claim, unclear: bool) -> Result<(), Failure> {
    if unclear || client.claims.is_leaving(claim.owner()) {
        // etcd may still apply an earlier try, which would take the lock for nobody.
        return leave_queue(client, claim).await.map_err(|failure| failure.after_unclear(true));
    }
    client.claims.forget(claim.owner());
    Ok(())
}

/// Refuses a claim whose transaction has created no key.
pub(crate) async fn refuse<T>(client: &Client, claim: &Claim, unclear: bool, refusal: Refusal) -> Result<T, Failure> {
    not_placed(client, claim, unclear).await?;
    Err(Failure::refused(refusal))
}

/// Refuses a claim that has a place in the queue.
pub(crate) async fn refuse_placed<T>(client: &Client, claim: &Claim, refusal: Refusal) -> Result<T, Failure> {
    leave_queue(client, claim).await?;
    Err(Failure::refused(refusal))
}

/// Refuses a writer or reader whose transaction failed because it found keys of claims for permits. The transaction has
/// read the claim's own key and the oldest key. Returns `None` if the oldest claim is not for permits. If an earlier
/// try was applied, `repeated` supplies the claim's state.
pub(crate) async fn refuse_behind_permits(
    client: &Client,
    claim: &Claim,
    mut answered: Answered,
    repeated: impl Future<Output = Result<ClaimState, Failure>>,
) -> Result<Option<Outcome>, Failure> {
    let mut reads = std::mem::take(&mut answered.response).firsts();
    let own = reads.next().flatten();
    let oldest = reads.next().flatten();
    if own.is_some() {
        return Ok(Some(answered.outcome(repeated.await?, Contention::default())));
    }
    let Some(oldest) = oldest else { return Ok(None) };
    match mismatch(client, &client.keys.lock(claim.name()), &oldest)? {
        Some(refusal) => refuse(client, claim, answered.unclear, refusal).await,
        None => Ok(None),
    }
}

/// Describes the holder that blocks a queued claim. If the blocking key has a foreign value, this removes the claim
/// from the queue, because that key may stay for ever.
pub(crate) async fn contention(
    client: &Client,
    claim: &Claim,
    in_the_way: Option<KeyValue>,
) -> Result<Contention, Failure> {
    let recipe = client.keys.recipe;
    let holder = in_the_way.map(|kv| Record::read(&kv, recipe).map(|record| record.holder(&kv))).transpose();
    match holder {
        Ok(holder) => Ok(Contention { holder, ..Contention::default() }),
        Err(failure) => {
            let left = leave_queue(client, claim).await;
            Err(failure.after_unclear(left.is_err()))
        }
    }
}

/// The reason why a writer or reader may not queue behind this older claim: the name is in use as a semaphore.
pub(crate) fn mismatch(client: &Client, prefix: &[u8], older: &KeyValue) -> Result<Option<Refusal>, Failure> {
    if client.keys.kind(prefix, &older.key) != Some(Kind::Permits) {
        return Ok(None);
    }
    let of = Record::read(older, client.keys.recipe)?.limit();
    Ok(Some(Refusal::SemaphoreInUse { of }))
}
