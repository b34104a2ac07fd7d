//! Renews grants. It groups them by lock, and the locks into batches that fit into one request. If there are more than
//! a few batches, each has to get a permit from the client's [`Pacer`] first.
//!
//! # Design
//!
//! **Many locks are renewed a few at a time, and the call returns before the watchdog stops waiting.** So an overloaded
//! client keeps as many leases as it can renew (R1). Rejected: starting all at once. Every write then waits behind all
//! reads, the call times out, and the client loses every lease.

use std::sync::{Arc, Once};

use futures_util::future::join_all;
use tokio::sync::{Mutex, Semaphore};

use super::{backend::Backend, client::Client};
use crate::{
    claim::{Claim, Renewal},
    clock::{Sent, within},
    error::{Error, ErrorKind, Operation},
    record::records,
    task::URGENT,
};

/// A call with so few batches needs no permit. Thus a holder's own renewal, which it may stop polling, blocks no other.
const FEW: usize = 4;
/// The batches that a client renews at the same time.
const BATCHES_AT_ONCE: usize = 16;
const ADVICE: &str = "if this lasts, use a longer TTL, fewer locks or a faster store";

/// The locks that one request renews, each with its grants.
type Batch<'a> = &'a [&'a [Arc<Claim>]];
type Results = Vec<Result<Renewal, Error>>;

/// Limits how many batches of renewals a client runs at once.
pub(super) struct Pacer {
    permits: Semaphore,
    warning: Once,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(BATCHES_AT_ONCE), warning: Once::new() }
    }
}

/// One write renews all grants of a lock, since two writes of one value would be in each other's way.
pub(super) async fn renew<B: Backend>(client: &Client<B>, pacer: &Pacer, claims: &[Arc<Claim>]) -> Results {
    let mut indices: Vec<_> = (0..claims.len()).collect();
    indices.sort_by_key(|index| claims[*index].name());
    let sorted: Vec<_> = indices.iter().map(|index| claims[*index].clone()).collect();
    let locks: Vec<_> = sorted.chunk_by(|a, b| a.name() == b.name()).collect();
    let batches: Vec<_> = locks.chunks(client.limits.batch).collect();
    let results = URGENT.scope((), renew_batches(client, pacer, &batches)).await;

    // The caller expects the results in the order of its claims.
    let mut results: Vec<_> = indices.into_iter().zip(results.into_iter().flatten()).collect();
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

async fn renew_batches<B: Backend>(client: &Client<B>, pacer: &Pacer, batches: &[Batch<'_>]) -> Vec<Results> {
    if batches.len() <= FEW {
        return join_all(batches.iter().map(|locks| renew_batch(client, locks))).await;
    }
    let gate = Mutex::new(());
    let results = join_all(batches.iter().map(|locks| renew_paced(client, pacer, locks, &gate))).await;
    // If no renewal has succeeded, the cause is an outage and not overload.
    if results.iter().any(Option::is_none) && results.iter().flatten().flatten().any(Result::is_ok) {
        let warn = || tracing::warn!("this client cannot renew all its leases in {} in time; {ADVICE}", B::STORE);
        pacer.warning.call_once(warn);
    }
    let all_late = |locks: Batch<'_>| locks.iter().copied().flatten().map(|claim| Err(late::<B>(claim))).collect();
    results.into_iter().zip(batches).map(|(results, locks)| results.unwrap_or_else(|| all_late(locks))).collect()
}

/// Renews a batch once it has a permit, or returns `None` if the time runs out. The batches of one call share a `gate`,
/// which lets only one of them wait for a permit, so that a large call does not get ahead of all later ones.
async fn renew_paced<B: Backend>(
    client: &Client<B>,
    pacer: &Pacer,
    locks: Batch<'_>,
    gate: &Mutex<()>,
) -> Option<Results> {
    let clock = &*client.clock;
    let ttl = locks[0][0].ttl.get();
    let permit = async {
        let _first = gate.lock().await;
        pacer.permits.acquire().await
    };

    let work = async {
        // A renewal that starts later would hardly finish.
        let permit = within(clock, ttl / 4, permit).await?;
        let mut renewal = Box::pin(renew_batch(client, locks));
        if let Some(results) = within(clock, ttl / 20, &mut renewal).await {
            return Some(results);
        }
        drop(permit); // locks with many conflicts must not hold up the others
        Some(renewal.await)
    };
    // Returns just before the watchdog stops waiting, which it does after a third of the TTL.
    within(clock, ttl * 3 / 10, work).await?
}

fn late<B: Backend>(claim: &Claim) -> Error {
    let error = Error::new(ErrorKind::Unavailable, Operation::Renew, "the store did not answer all renewals in time");
    error.on_lock(claim.name()).in_store(B::STORE).advise(ADVICE)
}

/// If the locks cannot be renewed together, each is renewed by itself, so that it disturbs no other (R1).
async fn renew_batch<B: Backend>(client: &Client<B>, locks: Batch<'_>) -> Results {
    let counted_from = Sent::now(&*client.clock);
    if locks.len() > 1 {
        match renew_together(client, locks).await {
            Ok(true) => {
                let claims = locks.iter().copied().flatten();
                return claims.map(|claim| Ok(Renewal::Renewed { counted_from, ttl: claim.ttl.get() })).collect();
            }
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "a batch of renewals failed, so the client renews each lock singly"),
        }
    }
    let singly = locks.iter().map(|claims| records::renew(client, claims, counted_from.moment()));
    join_all(singly).await.into_iter().flatten().collect()
}

/// Renews all by one read and one write. False after a loss or a conflict, and if waiters make a conflict likely.
async fn renew_together<B: Backend>(client: &Client<B>, locks: Batch<'_>) -> Result<bool, Error> {
    let names: Vec<_> = locks.iter().map(|claims| claims[0].name().clone()).collect();
    let mut writes = Vec::new();
    for (claims, seen) in locks.iter().zip(client.read_batch(&names).await?) {
        let seen = seen?;
        let mut next = seen.record.clone();
        if next.waiters.is_empty() && claims.iter().all(|claim| next.renew(seen.now, claim).is_ok()) {
            writes.push(client.prepare(claims[0].name(), &seen, next)?.0);
        }
    }
    Ok(writes.len() == locks.len() && client.open()?.write_batch(writes).await?)
}
