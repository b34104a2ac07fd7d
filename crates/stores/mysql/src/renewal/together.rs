//! Renews many readers or permits of one lock by one read and one replacement of its row.
//!
//! A statement for each would make the server parse and rewrite all holders each time. Those statements remain for a row
//! that others change so often that no replacement succeeds.

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{
    claim::{Claim, Mode, Renewal},
    error::Error,
    future::boxed,
    name::LockName,
    record::Records,
};

use crate::{client::Client, excerpt::Excerpts};

/// Fewer claims send their own statements, which cannot conflict.
const MANY: usize = 16;
/// How often the client tries again after a conflict.
const RETRIES: usize = 3;

/// Returns a result for each claim, or `None` if it needs a statement of its own.
pub(super) async fn renew(client: &Client, claims: &[Arc<Claim>]) -> Vec<Option<Renewal>> {
    let mut places: HashMap<&LockName, Vec<usize>> = HashMap::new();
    for (place, claim) in claims.iter().enumerate() {
        if claim.holding.wants()[0].mode != Mode::Exclusive {
            places.entry(claim.name()).or_default().push(place);
        }
    }
    places.retain(|_, places| places.len() >= MANY);

    let mut answers = vec![None; claims.len()];
    for (name, places) in places {
        let of_lock: Vec<&Claim> = places.iter().map(|place| &*claims[*place]).collect();
        // After an error, the statements meet it too, and find out whether it concerns other locks.
        let Ok(renewals) = renew_lock(client, name, &of_lock).await else { break };
        for (place, renewal) in places.into_iter().zip(renewals.unwrap_or_default()) {
            answers[place] = Some(renewal);
        }
    }
    answers
}

/// `None` if each try has met a conflict.
async fn renew_lock(client: &Client, name: &LockName, claims: &[&Claim]) -> Result<Option<Vec<Renewal>>, Error> {
    if let Some(renewals) = replace_row(client, name, claims).await? {
        return Ok(Some(renewals));
    }
    // Outside the line, a claim of this client would come between each read and its write.
    let retries = async {
        for _ in 0..RETRIES {
            if let Some(renewals) = replace_row(client, name, claims).await? {
                return Ok(Some(renewals));
            }
        }
        Ok(None)
    };
    client.in_line(name, boxed(retries)).await
}

/// `None` if the row has changed since the client read it.
async fn replace_row(client: &Client, name: &LockName, claims: &[&Claim]) -> Result<Option<Vec<Renewal>>, Error> {
    let excerpts = Excerpts::around(client, claims[0].owner());
    let seen = excerpts.read(name).await?;
    let mut record = seen.record.clone();
    let renew = |claim: &&Claim| match record.renew(seen.now, claim) {
        Ok(()) => Renewal::Renewed { counted_from: seen.sent, ttl: claim.ttl.get() },
        Err(reason) => Renewal::Lost(reason),
    };
    let renewals = claims.iter().map(renew).collect();
    let is_stored = record == seen.record || excerpts.replace(name, &seen, &record).await?.is_some();
    Ok(is_stored.then_some(renewals))
}
