//! Several locks in one claim: one transaction takes all of them if all are free, else none.
//!
//! Such a claim has no place in a queue, since the queues of several locks have no common order. If one of the locks is
//! held, the client learns which, and takes them one after the other.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Contention, Mode},
    error::{Applied, ErrorKind},
};

use crate::{
    api::{KeyValue, MAX_TXN_OPS, TxnRequest, below, none_below, put},
    attempt::{Outcome, busy, mismatch, not_placed, refuse, send},
    client::Client,
    failure::{self, Failure},
    place::{ClaimState, HeldKey},
    record::Record,
    release::leave_queue,
};

/// The limit of locks in one transaction. Each needs one operation, and the barrier one more.
const MAX_LOCKS: usize = 100;
const _: () = assert!(MAX_LOCKS < MAX_TXN_OPS);

pub(crate) async fn take(client: &Arc<Client>, claim: &Claim) -> Result<Outcome, Failure> {
    let wants = claim.holding.wants();
    if wants.len() > MAX_LOCKS {
        return Err(not_in_one_step("so many locks"));
    }
    if wants.iter().any(|want| want.mode != Mode::Exclusive) {
        return Err(not_in_one_step("shared locks among several"));
    }

    let prefixes: Vec<_> = wants.iter().map(|want| client.keys.lock(&want.name)).collect();
    let record = Record::new(claim, &*client.clock).to_json();
    let answered = send(client, claim, |_, lease| TxnRequest {
        compare: prefixes.iter().map(|prefix| none_below(prefix)).collect(),
        success: client.claims.keys(claim.owner()).iter().map(|key| put(key, &record, lease)).collect(),
        failure: prefixes.iter().map(|prefix| below(prefix).oldest(1).op()).collect(),
    });
    let mut answered = answered.await?;
    if answered.response.succeeded {
        for want in wants {
            client.claims.set_queue_start(&want.name, answered.revision);
        }
        return Ok(answered.alone());
    }

    let oldest: Vec<_> = std::mem::take(&mut answered.response).firsts().take(wants.len()).flatten().collect();
    let keys = client.claims.keys(claim.owner());
    let is_ours = |kv: &&KeyValue| keys.contains(&kv.key);
    match oldest.iter().filter(is_ours).count() {
        0 => {}
        all if all == wants.len() => {
            // An earlier try of the same claim was applied.
            let own = oldest.into_iter().next().ok_or_else(failure::unexpected_reply)?;
            let held = HeldKey::new(own, answered.revision);
            return Ok(answered.outcome(ClaimState::Holds(held), Contention::default()));
        }
        _ => {
            // An earlier try was applied, and somebody has deleted one of our keys since.
            leave_queue(client, claim).await?;
            return Err(failure::place_lost());
        }
    }

    let in_the_way = wants
        .iter()
        .zip(&prefixes)
        .find_map(|(want, prefix)| Some((want, prefix, oldest.iter().find(|kv| kv.key.starts_with(prefix))?)));
    let (want, prefix, oldest) = in_the_way.ok_or_else(failure::unexpected_reply)?;
    if !client.keys.is_claim(prefix, &oldest.key) {
        not_placed(client, claim, answered.unclear).await?;
        return Err(not_in_one_step("locks with foreign keys below them"));
    }

    if let Some(refusal) = mismatch(client, prefix, oldest)? {
        return refuse(client, claim, answered.unclear, refusal).await;
    }
    let outcome = busy(client, claim, answered, oldest).await?;
    Ok(Outcome { busy: Contention { lock: Some(want.name.clone()), ..outcome.busy }, ..outcome })
}

fn not_in_one_step(what: &str) -> Failure {
    Failure::new(ErrorKind::Unsupported, Applied::No, format!("etcd cannot grant {what} in one step"))
        .advise("acquire them one after the other")
}
