//! Finds a claim by its owner token, for whoever renews, checks or releases a detached lease.
//!
//! A key does not show its owner token, so only a scan of the lock finds it. With a scan for each request, ten times
//! the readers or waiters would cost a hundred times as much. The client therefore remembers the keys that it has
//! detached or scanned, and scans only if it knows no key or that key has gone.
//!
//! # Design
//!
//! **The memory only says which key to read.** The server's reply must show the same create revision and owner token,
//! and it supplies the lease and the record (O2, L3). The memory does vouch that the claim holds the lock, because a
//! holder stays one until its key is deleted (see `queue`).
//!
//! Rejected: remembering the etcd lease and only keeping it alive, which succeeds after the lock was broken; deleting
//! the key without a read, since after a lost reply the client could not tell its own deletion from an earlier loss; a
//! second key that is named after the owner token, which older clients would neither write nor delete.

use std::sync::Arc;

use fencepost_core::{future::boxed, name::LockName, owner::Owner};

use crate::{
    api::{KeyValue, exactly},
    client::{ClaimsByOwner, Client},
    failure::Failure,
    known_keys::KnownKey,
    place::ClaimKey,
    queue::{Queue, claims_on},
    record::Record,
};

/// The claims that a lookup considers.
#[derive(Clone, Copy, PartialEq)]
enum Among {
    Holders,
    HoldersAndWaiters,
}

/// The claim with which this owner holds the lock.
pub(crate) async fn holder(
    client: &Client,
    name: &LockName,
    owner: &Owner,
) -> Result<Option<(KeyValue, Record)>, Failure> {
    Ok(boxed(find(client, name, owner, Among::Holders)).await?.into_iter().next())
}

/// The keys with which this owner holds the lock or waits for it.
pub(crate) async fn keys(client: &Client, name: &LockName, owner: &Owner) -> Result<Vec<KeyValue>, Failure> {
    let claims = boxed(find(client, name, owner, Among::HoldersAndWaiters)).await?;
    Ok(claims.into_iter().map(|(kv, _)| kv).collect())
}

async fn find(
    client: &Client,
    name: &LockName,
    owner: &Owner,
    among: Among,
) -> Result<Vec<(KeyValue, Record)>, Failure> {
    let known = client.known_keys.get(name, owner, client.clock.now());
    if let Some(known) = known.filter(|known| known.holds || among == Among::HoldersAndWaiters) {
        if let Some(claim) = read_known(client, &known.claim, owner).await? {
            return Ok(vec![claim]);
        }
        // The owner may have a new key by now, so only the scan can tell that it has none.
        client.known_keys.remove(name, owner);
    }

    // A service that has just started gets the renewals of all leases at once, and knows none of them.
    let scans = match among {
        Among::Holders => &client.scans_of_holders,
        Among::HoldersAndWaiters => &client.scans_of_claims,
    };
    let claims = scans.read(name, &*client.clock, scan(client, name, among)).await?;
    Ok(claims.get(owner).cloned().unwrap_or_default())
}

/// Reads a remembered key. `None` unless it is still the same claim.
async fn read_known(client: &Client, known: &ClaimKey, owner: &Owner) -> Result<Option<(KeyValue, Record)>, Failure> {
    let read = client.connection.range(exactly(&known.key)).await?;
    let claim = read.kvs.into_iter().find(|kv| known.is(kv)).and_then(|kv| with_record(client, kv));
    // After a restore, the same revision can create the same key for another owner.
    Ok(claim.filter(|(_, record)| record.owner() == Some(*owner)))
}

/// Reads all claims of a lock, and remembers their keys.
async fn scan(client: &Client, name: &LockName, among: Among) -> Result<Arc<ClaimsByOwner>, Failure> {
    let claims = match among {
        Among::Holders => Queue::read(client, name).await?.holders,
        // A foreign value hides who holds the lock, but must not keep anybody from releasing it.
        Among::HoldersAndWaiters => {
            claims_on(client, name).await?.into_iter().filter_map(|kv| with_record(client, kv)).collect()
        }
    };

    let now = client.clock.now();
    let mut by_owner = ClaimsByOwner::new();
    for (kv, record) in claims {
        let Some(owner) = record.owner() else { continue };
        let claim = ClaimKey { key: kv.key.clone(), created: kv.create_revision };
        client.known_keys.insert(name, &owner, KnownKey { claim, holds: among == Among::Holders }, now);
        by_owner.entry(owner).or_default().push((kv, record));
    }
    Ok(Arc::new(by_owner))
}

fn with_record(client: &Client, kv: KeyValue) -> Option<(KeyValue, Record)> {
    let record = Record::read(&kv, client.keys.recipe).ok()?;
    Some((kv, record))
}
