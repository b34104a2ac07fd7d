//! Lists the locks with their holders and waiters, and takes a lock from its holders by force.

use std::collections::BTreeMap;

use fencepost_core::{
    claim::{Forced, Holder, LockState},
    fence::Fence,
    listing::{FirstNames, Page, PageRequest},
    name::LockName,
    owner::Owner,
    store::holder_among,
};
use futures_util::future::join_all;

use crate::{
    api::{KeyValue, below},
    client::Client,
    failure::Failure,
    lookup,
    queue::{Queue, scan},
    release::delete_claims,
};

/// The limit for concurrent requests.
const AT_ONCE: usize = 64;

/// All locks with claims, sorted by name; or just `only`.
pub(crate) async fn inspect(client: &Client, only: Option<&LockName>) -> Result<Vec<LockState>, Failure> {
    let Some(name) = only else { return Ok(list(client, &PageRequest::default()).await?.locks) };
    let mut states = states(client, vec![(name.clone(), Queue::read(client, name).await?)]).await?;
    states.retain(LockState::is_in_use);
    Ok(states)
}

/// One holder of a lock, as [`inspect`] would list it.
pub(crate) async fn find_holder(client: &Client, name: &LockName, owner: &Owner) -> Result<Option<Holder>, Failure> {
    let holders = Vec::from_iter(lookup::holder(client, name, owner).await?);
    let queue = Queue { holders, waiters: Vec::new() };
    Ok(holder_among(states(client, vec![(name.clone(), queue)]).await?, owner))
}

/// One page of the locks with claims. Keys do not sort quite like their names, so each page scans to the end of the
/// prefix.
pub(crate) async fn list(client: &Client, request: &PageRequest) -> Result<Page, Failure> {
    let keys = &client.keys;
    let mut range = below(&keys.starting_with(&request.prefix));
    if let Some(after) = &request.after {
        range.key = range.key.max(keys.before_later_names(after));
    }

    let mut locks = FirstNames::<Vec<KeyValue>>::new(request);
    let keep = |kv: KeyValue| {
        let Some((name, _)) = keys.parsed(&kv.key) else { return };
        match locks.get_mut(&name) {
            Some(claims) => claims.push(kv),
            None => locks.insert(name, vec![kv]),
        }
    };

    if range.key < range.range_end {
        scan(client, range, keep).await?;
    }

    let (locks, next) = locks.finish();
    let mut queues = Vec::new();
    for (name, claims) in locks {
        match Queue::of(claims, keys.recipe) {
            Ok(queue) => queues.push((name, queue)),
            Err(_) => {
                tracing::warn!(lock = %name.masked(), "a key of the lock in etcd contains a value that is not a lock")
            }
        }
    }
    Ok(Page { locks: states(client, queues).await?, next })
}

/// Adds the time that each holder has left.
async fn states(client: &Client, queues: Vec<(LockName, Queue)>) -> Result<Vec<LockState>, Failure> {
    let mut leases: Vec<_> = queues.iter().flat_map(|(_, queue)| &queue.holders).map(|(kv, _)| kv.lease).collect();
    leases.retain(|lease| *lease != 0);
    leases.sort_unstable();
    leases.dedup();

    let mut left = BTreeMap::new();
    for some in leases.chunks(AT_ONCE) {
        let answers = join_all(some.iter().map(|lease| client.connection.time_left(*lease))).await;
        for (lease, answer) in some.iter().zip(answers) {
            left.insert(*lease, answer?);
        }
    }

    let states = queues.into_iter().map(|(name, queue)| {
        let holders = queue.holders.into_iter().map(|(kv, record)| {
            let expires_in = left.get(&kv.lease).copied().flatten();
            Holder { expires_in, ..record.holder(&kv) }
        });
        LockState { name, holders: holders.collect(), waiters: queue.waiters }
    });
    Ok(states.collect())
}

/// Takes a lock from all its holders. Returns the first of them.
pub(crate) async fn force(client: &Client, name: &LockName, if_fence: Option<Fence>) -> Result<Forced, Failure> {
    loop {
        let queue = Queue::read(client, name).await?;
        let Some((first, record)) = queue.holders.first() else { return Ok(Forced::NotHeld) };
        let broken = record.clone().holder(first);
        if if_fence.is_some() && if_fence != broken.fence {
            return Ok(Forced::OtherFence(broken.fence));
        }
        // Deletes only the holders that were read. If they have all left, the next holder must not lose the lock.
        if delete_claims(client, queue.holders.iter().map(|(kv, _)| kv)).await? {
            return Ok(Forced::Broken(Some(broken)));
        }
    }
}
