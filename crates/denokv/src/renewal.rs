//! Renewing grants.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Renewal},
    clock::Sent,
    error::Error,
    record::records,
};
use futures_util::future::join_all;

use crate::{client::Client, connection::MAX_KEYS, values};

pub(crate) async fn renew(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let batches = claims.chunks(MAX_KEYS).map(|batch| renew_batch(client, batch));
    join_all(batches).await.into_iter().flatten().collect()
}

/// If the grants cannot be renewed together, each is renewed by itself, so that it disturbs no other (R1).
async fn renew_batch(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    if claims.len() > 1
        && let Some(counted_from) = renew_together(client, claims).await
    {
        return claims.iter().map(|claim| Ok(Renewal::Renewed { counted_from, ttl: claim.ttl.get() })).collect();
    }
    join_all(claims.iter().map(|claim| records::renew(client, claim))).await
}

/// Renews all by one read and one write. `None` after any failure, and if one of the locks has a second holder or a waiter.
async fn renew_together(client: &Client, claims: &[Arc<Claim>]) -> Option<Sent> {
    let keys: Vec<_> = claims.iter().map(|claim| client.lock_key(claim.name())).collect();
    let read = client.database.read(keys.iter().map(|key| values::all_parts(key)).collect()).await.ok()?;
    let (mut checks, mut changes) = (Vec::new(), Vec::new());
    for (place, (claim, key)) in claims.iter().zip(&keys).enumerate() {
        let mut seen = client.seen(&read, read.ranges.get(place)?, key).ok()?;
        // The second holder may be in this batch too, and its write would undo this one.
        if seen.record.holders.len() > 1 || !seen.record.waiters.is_empty() {
            return None;
        }
        seen.record.renew(seen.now, claim).ok()?;
        let found = seen.version.map(|version| version.of_value);
        checks.push(values::unchanged(key, found));
        changes.extend(values::written(key, found, Some(&serde_json::to_vec(&seen.record).ok()?)));
    }
    client.database.write(checks, changes).await.ok()?.map(|_| read.sent)
}
