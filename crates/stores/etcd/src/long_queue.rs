//! Exclusive claims of a client that has many claims at one lock. They join the queue and wait without making the
//! server read all of it. `fencepost_core::known_queue` has the rules.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Contention},
    known_queue::{KnownQueue, Nearest},
    name::LockName,
};

use crate::{
    api::{KeyValue, TxnRequest, below, created_by, exactly, put},
    attempt::{Outcome, contention, send},
    client::Client,
    failure::Failure,
    place::{ClaimKey, ClaimState, HeldKey, Place, WaitsFor},
    queue::keys_by_age,
    record::Record,
};

/// The claims at one lock that this client has made or listed. Some may have left since.
type Known = Arc<KnownQueue<ClaimKey>>;

/// The server counts the claims before a new one up to about this number. Beyond it, the client estimates them.
const MAX_COUNTED: usize = 1000;

/// Takes a place at the end of the queue. `None` if the claim has a place already, or if there are claims for permits.
pub(crate) async fn join(client: &Arc<Client>, claim: &Claim, known: Known) -> Result<Option<Outcome>, Failure> {
    let name = claim.name();
    let record = Record::new(claim, &*client.clock).to_json();
    let count_claims = (known.count() < MAX_COUNTED).then(|| below(&client.keys.lock(name)).count_only().op());
    let answered = send(client, claim, |key, lease| TxnRequest {
        compare: [vec![created_by(key, 0)], client.keys.no_permits(name)].concat(),
        success: std::iter::once(put(key, &record, lease)).chain(count_claims.clone()).collect(),
        failure: Vec::new(),
    });
    let mut answered = answered.await?;
    if !answered.response.succeeded {
        return Ok(None);
    }

    let own = ClaimKey { created: answered.revision, key: answered.key.clone() };
    known.joined(own.clone());
    let holder = oldest_claim(client, name, &known).await?.filter(|kv| !own.is(kv));
    let state = match known.last_before(&own) {
        // The client has not read the claim ahead again, so the watch must cover all events since its creation.
        Some(before) if holder.is_some() => waiting_behind(&own, before.created, before, &known),
        _ => read_state(client, name, own, &known).await?,
    };

    let counted = std::mem::take(&mut answered.response).ranges().next();
    let queue_length = counted.map_or(known.count() as i64, |all| all.count);
    let ahead = u64::try_from(queue_length - 2).ok(); // without the holder and this claim
    let busy = contention(client, claim, holder).await?;
    Ok(Some(answered.outcome(state, Contention { ahead, ..busy })))
}

/// The first claim in the queue, with its record. Lists the queue if the oldest known claims have left.
async fn oldest_claim(client: &Client, name: &LockName, known: &Known) -> Result<Option<KeyValue>, Failure> {
    loop {
        let oldest = known.oldest();
        let reads: Vec<_> = oldest.iter().map(|claim| exactly(&claim.key)).collect();
        let (_, stored) = client.connection.firsts(reads).await?;
        for (claim, stored) in oldest.iter().zip(stored) {
            match stored {
                Some(kv) if claim.is(&kv) => return Ok(Some(kv)),
                _ => known.left(claim),
            }
        }

        let (_, claims) = list(client, name, known).await?;
        if claims.is_empty() {
            return Ok(None);
        }
    }
}

/// Reads the state of a claim that joined the queue without listing it.
pub(crate) async fn read_state(
    client: &Client,
    name: &LockName,
    own: ClaimKey,
    known: &Known,
) -> Result<ClaimState, Failure> {
    let before = known.before(&own);
    let ahead = before.claims.iter().map(|claim| exactly(&claim.key).keys_only());
    let reads = std::iter::once(exactly(&own.key)).chain(ahead);
    let (revision, mut reads) = client.connection.firsts(reads.collect::<Vec<_>>()).await?;
    let Some(own_key) = reads.next().flatten().filter(|kv| own.is(kv)) else { return Ok(ClaimState::Gone) };

    // Finds the nearest claim ahead that still exists. If the client does not know it, it lists the queue.
    let exists = |(claim, read): (&ClaimKey, Option<KeyValue>)| read.is_some_and(|kv| claim.is(&kv));
    let still_exist: Vec<_> = before.claims.iter().zip(reads).map(exists).collect();
    let (revision, ahead) = match known.nearest(before, &still_exist) {
        Nearest::Claim(ahead) => (revision, Some(ahead)),
        Nearest::Nobody => (revision, None),
        Nearest::Unknown => {
            let (revision, claims) = list(client, name, known).await?;
            let Ok(place) = claims.binary_search(&own) else { return Ok(ClaimState::Gone) };
            (revision, claims[..place].last().cloned())
        }
    };

    Ok(match ahead {
        Some(ahead) => waiting_behind(&own, revision, ahead, known),
        None => {
            client.claims.set_queue_start(name, own.created);
            ClaimState::Holds(HeldKey::new(own_key, revision))
        }
    })
}

/// Lists the claims of the lock, oldest first. Also returns the revision of the listing.
async fn list(client: &Client, name: &LockName, known: &Known) -> Result<(i64, Vec<ClaimKey>), Failure> {
    let (revision, keys) = keys_by_age(client, name).await?;
    let claims: Vec<_> = keys.into_iter().map(ClaimKey::new).collect();
    known.listed(claims.iter().cloned());
    Ok((revision, claims))
}

fn waiting_behind(own: &ClaimKey, revision: i64, ahead: ClaimKey, known: &Known) -> ClaimState {
    let long_queue = Some(known.clone());
    ClaimState::Waits(Place { long_queue, ..Place::new(own.created, ahead, revision, WaitsFor::Deletion) })
}
