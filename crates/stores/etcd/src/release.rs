//! Removes claims: those that their holders release, and those that callers have forgotten.
//!
//! A session stays alive for all its claims, so a forgotten claim would stay as long as the session. To prevent that,
//! the store ends a grant that nobody renews after its TTL, as on any other store, and passes over a waiter that does
//! not take its turn. It repeats a release until the cluster confirms it. If that has not helped for a whole TTL, the
//! store ends the session with all its leases, and the cluster frees the locks.

use std::{
    sync::{
        Arc,
        atomic::Ordering::{AcqRel, Acquire, Release as Released},
    },
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Holding, Release},
    clock::sleep,
};
use futures_util::future::join_all;

use crate::{
    api::{KeyValue, created_by, delete, revision_of, txn, txn_if},
    claims::removal::Leaving,
    client::Client,
    connection::Answer,
    failure::{Cause, Failure},
    lookup,
    queue::first,
};

/// The time between two searches for forgotten claims.
const EVERY: Duration = Duration::from_secs(1);

/// The number of claims that are removed at the same time.
const AT_ONCE: usize = 64;

pub(crate) async fn release(client: &Client, holding: &Holding) -> Result<Release, Failure> {
    let removed = match client.claims.leave(holding, client.clock.now()) {
        Some(leaving) => {
            client.listener.forget_holder(leaving.watches.clone());
            remove(client, &leaving).await?
        }
        None => remove_of_another_client(client, holding).await?,
    };
    if removed {
        return Ok(Release::Released);
    }
    for want in holding.wants() {
        if first(client, &want.name).await?.is_some() {
            return Ok(Release::HeldByOther);
        }
    }
    Ok(Release::AlreadyExpired)
}

/// Takes a claim of this client out of the queue.
pub(crate) async fn leave_queue(client: &Client, claim: &Claim) -> Result<(), Failure> {
    if let Some(leaving) = client.claims.leave(&claim.holding, client.clock.now()) {
        remove(client, &leaving).await?;
    }
    Ok(())
}

/// Removes a claim of this client, and returns whether all of it was there. If etcd may still apply a request for it,
/// the same transaction raises the barrier, so that request cannot bring the claim back.
async fn remove(client: &Client, leaving: &Leaving) -> Result<bool, Failure> {
    let barred = match leaving.unclear && !leaving.session.is_lost() {
        true => Some(delete_and_bar(client, leaving).await),
        false => None,
    };
    let (removed, settled) = match barred {
        None => (delete_keys(client, leaving).await, true),
        Some(Err(failure)) if failure.cause == Cause::SessionGone => (delete_keys(client, leaving).await, true),
        // A full database refuses to write the barrier. The client keeps the claim, and tries again until the barrier
        // is written.
        Some(Err(failure)) if failure.cause == Cause::Full => (delete_keys(client, leaving).await, false),
        Some(barred) => (barred, true),
    };

    if !matches!(removed, Ok(Answer { unclear: false, .. })) {
        client.claims.removal_is_unclear(&leaving.owner);
    }

    let Answer { message: was_there, unclear } = removed?;
    if settled {
        client.claims.forget(&leaving.owner);
    } else {
        client.claims.removal_was_answered(&leaving.owner, client.clock.now());
    }
    // While the session lives, only an earlier try of this client can have removed the key.
    Ok(was_there || (unclear || leaving.again) && !leaving.session.may_be_over(client.clock.now()))
}

async fn delete_and_bar(client: &Client, leaving: &Leaving) -> Result<Answer<bool>, Failure> {
    let session = &leaving.session;
    client.clock.sleep_until(session.quiet_until()).await;

    let deletions = leaving.keys.iter().map(|key| delete(key));
    let all = txn(std::iter::once(session.put_barrier()).chain(deletions).collect());
    match client.connection.txn(all).await {
        Ok(Answer { message, unclear }) => {
            session.set_barrier_revision(revision_of(&message.header));
            Ok(Answer { message: message.deleted() == leaving.keys.len() as i64, unclear })
        }
        Err(failure) => {
            if failure.cause == Cause::SessionGone {
                client.sessions.lose(session);
            }
            Err(failure)
        }
    }
}

async fn delete_keys(client: &Client, Leaving { lock, keys, .. }: &Leaving) -> Result<Answer<bool>, Failure> {
    if let [key] = &**keys {
        return client.batches.delete(lock, key).await;
    }
    let all = txn(keys.iter().map(|key| delete(key)).collect());
    let Answer { message, unclear } = client.connection.txn(all).await?;
    Ok(Answer { message: message.deleted() == keys.len() as i64, unclear })
}

/// Removes the claims of an owner that are detached or of another client. Returns whether each lock had one.
async fn remove_of_another_client(client: &Client, holding: &Holding) -> Result<bool, Failure> {
    let mut theirs = Vec::new();
    for want in holding.wants() {
        theirs.extend(lookup::keys(client, &want.name, &holding.owner).await?);
        client.known_keys.remove(&want.name, &holding.owner);
    }
    Ok(delete_claims(client, theirs.iter()).await? && theirs.len() >= holding.wants().len())
}

/// Deletes claims, of any client, unless their keys have been created anew. Returns whether any was still there.
pub(crate) async fn delete_claims(client: &Client, claims: impl Iterator<Item = &KeyValue>) -> Result<bool, Failure> {
    let claims: Vec<_> = claims.collect();
    let mut deleted = false;
    for some in claims.chunks(AT_ONCE) {
        for one in join_all(some.iter().map(|kv| delete_claim(client, kv))).await {
            deleted |= one?;
        }
    }
    Ok(deleted)
}

async fn delete_claim(client: &Client, kv: &KeyValue) -> Result<bool, Failure> {
    let txn = txn_if(vec![created_by(&kv.key, kv.create_revision)], vec![delete(&kv.key)]);
    let answer = client.connection.txn(txn).await?;
    // If an earlier try had no answer, that try has probably deleted the key.
    Ok(answer.message.succeeded || answer.unclear)
}

/// Starts the task that releases forgotten claims, unless it runs already.
pub(crate) fn release_forgotten(client: &Arc<Client>) {
    let runs = &client.releases_forgotten;
    if !runs.load(Acquire) && !runs.swap(true, AcqRel) {
        client.sessions.home.spawn(search_forgotten(client.clone()));
    }
}

async fn search_forgotten(client: Arc<Client>) {
    // A caller that releases its claim itself may need two tries at every member.
    let unanswered = client.connection.retry_span();

    loop {
        tokio::select! {
            () = client.sessions.closed.wait() => return,
            () = sleep(&*client.clock, EVERY) => {}
        }

        if client.claims.is_empty() {
            client.releases_forgotten.store(false, Released);
            // A claim may have arrived just before the flag was cleared.
            if client.claims.is_empty() || client.releases_forgotten.swap(true, AcqRel) {
                return;
            }
        }

        for some in client.claims.leave_overdue(client.clock.now(), unanswered).chunks(AT_ONCE) {
            join_all(some.iter().map(|leaving| remove_overdue(&client, leaving))).await;
        }
    }
}

async fn remove_overdue(client: &Client, leaving: &Leaving) {
    let Err(failure) = remove(client, leaving).await else { return };
    let session = &leaving.session;
    let overdue = client.clock.now().since(leaving.since);
    if overdue >= session.granted().1 && !session.is_lost() {
        tracing::warn!(
            failure = failure.message(),
            "the client could not release a lock for a whole TTL, and now ends its session with all leases in it"
        );
        client.sessions.lose(session);
        client.sessions.revoke(session).await;
    }
}
