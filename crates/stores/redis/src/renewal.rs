//! Renewing grants, confirming those that were handed over, and turning a writer into a reader.

use fencepost_core::{
    claim::{Claim, LossReason, Mode, Renewal, Want},
    clock::Sent,
    error::{Error, Operation},
    name::LockName,
};
use redis::FromRedisValue;

use crate::{
    client::Client,
    connection::request::{Delivery, Reply, text},
    failure::{self, Failure},
    scripts,
};

/// How many leases one command renews. More would delay the other clients of the server for too long.
pub(crate) const BATCH: usize = 250;

/// Renews claims, with few commands for many.
pub(crate) async fn renew(client: &Client, claims: &[&Claim]) -> Vec<Result<Renewal, Error>> {
    let leases: Vec<(&Claim, &LockName)> =
        claims.iter().flat_map(|claim| claim.holding.wants().iter().map(|want| (*claim, &want.name))).collect();
    let groups = client.servers.groups(&leases, BATCH, |(_, name)| client.keys.lock(name));
    let calls = groups.iter().map(|leases| {
        let keys = leases.iter().map(|(_, name)| client.keys.lock(name));
        let arguments =
            leases.iter().flat_map(|(claim, _)| [claim.owner().to_string(), claim.ttl.millis().to_string()]);
        (keys.collect(), arguments.collect())
    });
    let calls: Vec<_> = calls.collect();
    let counted_from = Sent::now(&*client.clock);

    // The watchdog waits for a third of the TTL. After that, it ignores all answers.
    let within = claims.iter().map(|claim| claim.ttl.get() / 4).min().unwrap_or_default();
    let replies = client.servers.call_many(&scripts::RENEW, &calls, within).await;
    let renewals = groups.into_iter().zip(replies);
    let mut renewals = renewals.flat_map(|(leases, reply)| read_all(leases, reply, counted_from));

    // The answer for several locks is that of the first one that was not renewed.
    let of = |claim: &&Claim| {
        let mut of_claim = renewals.by_ref().take(claim.holding.wants().len()).collect::<Vec<_>>();
        let worst = of_claim.iter().position(|answer| !matches!(answer, Ok(Renewal::Renewed { .. }))).unwrap_or(0);
        of_claim.swap_remove(worst) // a claim has one want or more
    };
    claims.iter().map(of).collect()
}

/// Turns an exclusive holder into a reader, without a gap.
pub(crate) async fn downgrade(client: &Client, claim: &Claim) -> Result<Renewal, Error> {
    let name = claim.name();
    let arguments = [claim.owner().to_string(), claim.ttl.millis().to_string()];
    let counted_from = Sent::now(&*client.clock);
    let reply = client.call(&scripts::DOWNGRADE, name, &arguments, Delivery::Replicated).await;
    let reply = reply.map_err(|failure| failure.error(Operation::Renew, Some(name)))?;
    read(claim, name, text(&reply.value).unwrap_or_default(), counted_from, reply.unreplicated.as_ref())
}

/// Reads one call's answers, one for each lease.
fn read_all(
    leases: &[(&Claim, &LockName)],
    reply: Result<Reply, Failure>,
    counted_from: Sent,
) -> Vec<Result<Renewal, Error>> {
    let answers = reply.and_then(|reply| {
        let words = Vec::<String>::from_redis_value(reply.value).map_err(|_| failure::unexpected_answer())?;
        if words.len() == leases.len() { Ok((words, reply.unreplicated)) } else { Err(failure::unexpected_answer()) }
    });
    match answers {
        Ok((words, unreplicated)) => {
            let answers = leases.iter().zip(words);
            answers.map(|((claim, name), word)| read(claim, name, &word, counted_from, unreplicated.as_ref())).collect()
        }
        Err(failure) => leases.iter().map(|(_, name)| Err(failure.error(Operation::Renew, Some(name)))).collect(),
    }
}

/// Reads one word of `scripts/renew.lua`.
fn read(
    claim: &Claim,
    name: &LockName,
    word: &str,
    counted_from: Sent,
    unreplicated: Option<&Failure>,
) -> Result<Renewal, Error> {
    let renewed = match unreplicated {
        None => Ok(Renewal::Renewed { counted_from, ttl: claim.ttl.get() }),
        // After a failover, a replica without the renewal would end the lease earlier: the deadline must not move.
        Some(failure) => Err(failure.error(Operation::Renew, Some(name))),
    };
    let alone = |want: &Want| want.name == *name && want.mode == Mode::Exclusive;

    match word {
        "renewed" => renewed,
        "persisted" => {
            tracing::warn!(
                lock = %name.masked(),
                "somebody removed the expiry of the lock's key, perhaps with PERSIST; the renewal has set it again"
            );
            renewed
        }
        "deleted" => Ok(Renewal::Lost(LossReason::Deleted)),
        "taken" => Ok(Renewal::Lost(LossReason::TakenOver)),
        // Readers or permits hold the lock now. An exclusive claim has lost it to them; a shared one was removed.
        "left out" if claim.holding.wants().iter().any(alone) => Ok(Renewal::Lost(LossReason::TakenOver)),
        "left out" => Ok(Renewal::Lost(LossReason::Deleted)),
        "foreign" => Err(failure::foreign().error(Operation::Renew, Some(name))),
        _ => Err(failure::unexpected_answer().error(Operation::Renew, Some(name))),
    }
}
