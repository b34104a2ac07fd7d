//! Renewing grants.

mod together;

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{
    claim::{Claim, LossReason, Mode, Renewal},
    clock::{Moment, Sent},
    error::{Error, Operation},
    name::LockName,
    record::records,
};

use crate::{
    client::Client,
    failure::{self, Cause, Failure, unless_conflict},
    statements, table_lock,
};

/// Locks renewed by one statement. Their rows stay locked until it ends.
const BATCH: usize = 250;

pub(crate) async fn renew(client: &Arc<Client>, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let ttl = claims.iter().map(|claim| claim.ttl.get()).min().unwrap_or_default();
    let mut answers = tokio::select! {
        biased;
        answers = renew_all(client, claims) => answers,
        () = table_lock::found(client, ttl) => {
            claims.iter().map(|claim| Err(of(claim)(failure::table_locked().outcome_unknown()))).collect()
        }
    };

    // A statement does not look at liveness locks, and the server may not know yet that this client has given up a
    // connection.
    for (claim, answer) in claims.iter().zip(&mut answers) {
        if client.has_lost_session(claim) {
            *answer = Ok(Renewal::Lost(LossReason::SessionExpired));
        }
        if let Ok(Renewal::Renewed { .. }) = answer {
            client.connection.idle.note_renewal(claim, client.clock.now());
        }
    }
    answers
}

async fn renew_all(client: &Client, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let asked = client.clock.now();
    let renewed = together::renew(client, claims).await;
    let rest = claims.iter().zip(&renewed).filter(|(_, renewal)| renewal.is_none());
    let rest: Vec<_> = rest.map(|(claim, _)| claim.clone()).collect();
    let mut answers = renew_in_batches(client, &rest, asked).await.into_iter();
    renewed.into_iter().filter_map(|renewal| renewal.map(Ok).or_else(|| answers.next())).collect()
}

/// Renews exclusive grants together, and each other one by itself. No statement needs the version of a row, so waiters
/// that come and go cannot make it fail.
async fn renew_in_batches(client: &Client, claims: &[Arc<Claim>], asked: Moment) -> Vec<Result<Renewal, Error>> {
    let mut round = Round { client, asked, locked: HashMap::new(), is_table_locked: false };
    let mut answers = Vec::with_capacity(claims.len());
    for alike in claims.chunk_by(|a, b| a.ttl == b.ttl && is_alone(a) && is_alone(b)) {
        for batch in alike.chunks(BATCH) {
            answers.extend(round.renew(batch).await);
        }
    }
    answers
}

fn is_alone(claim: &Claim) -> bool {
    claim.holding.wants()[0].mode == Mode::Exclusive
}

/// The statements for one call of the watchdog.
struct Round<'a> {
    client: &'a Client,
    asked: Moment,
    /// The locks whose row another transaction has locked. Without them, the renewal of each reader would wait for the
    /// row again.
    locked: HashMap<&'a LockName, Failure>,
    is_table_locked: bool,
}

impl<'a> Round<'a> {
    /// One lease that was lost, or whose row somebody has locked, must not disturb the others (R1). To find a lost one,
    /// the client halves the batch: two statements for each lease could take longer than the watchdog waits for all.
    async fn renew(&mut self, claims: &'a [Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
        if self.is_table_locked {
            return claims.iter().map(|claim| Err(of(claim)(failure::table_locked()))).collect();
        }
        if let [claim] = claims
            && let Some(failure) = self.locked.get(claim.name())
        {
            return vec![Err(of(claim)(failure.clone()))];
        }

        let part = match renew_in_one_statement(self.client, claims).await {
            Ok(Some(renewal)) => return claims.iter().map(|_| Ok(renewal)).collect(),
            Ok(None) if claims.len() == 1 => return records::renew(self.client, claims, self.asked).await,
            Ok(None) => claims.len().div_ceil(2),
            // Each half with the locked row would wait for it again.
            Err(failure) if failure.cause == Cause::Locked => {
                let touched = self.client.connection.call(statements::TOUCH_TABLE.to_owned()).await;
                self.is_table_locked = touched.is_err_and(|failure| failure.cause == Cause::Locked);
                if let [claim] = claims {
                    self.locked.insert(claim.name(), failure);
                }
                1
            }
            Err(failure) => return claims.iter().map(|claim| Err(of(claim)(failure.clone()))).collect(),
        };

        let mut answers = Vec::with_capacity(claims.len());
        for some in claims.chunks(part) {
            answers.extend(Box::pin(self.renew(some)).await);
        }
        answers
    }
}

/// Makes the grant of a session a lease, so that it outlives this client.
pub(crate) async fn detach(client: &Client, claim: &Claim) -> Result<Option<Renewal>, Error> {
    client.waiters.remove(claim.owner(), claim.name());
    client.connection.idle.forget(&claim.holding);
    client.wake_behind(&claim.holding); // another client may release it, so they must poll
    if !client.got_in_session(claim) {
        return Ok(None);
    }
    let detached = records::change(client, claim.name(), |record, now| {
        Ok(record.renew(now, claim).map(|()| {
            let ours = record.holders.iter_mut().filter(|hold| hold.owner == *claim.owner());
            ours.for_each(|hold| hold.claimant.set_session(None));
        }))
    });
    let (held, seen) = detached.await.map_err(|error| error.during(Operation::Renew))?;
    client.session_grants.lock().remove(&(*claim.owner(), claim.name().clone()));
    Ok(Some(held.map_or_else(Renewal::Lost, |()| Renewal::Renewed { counted_from: seen.sent, ttl: claim.ttl.get() })))
}

/// `None` unless all were renewed.
async fn renew_in_one_statement(client: &Client, claims: &[Arc<Claim>]) -> Result<Option<Renewal>, Failure> {
    let namespace = &client.namespace;
    let ttl = claims[0].ttl;
    let mut text = if is_alone(&claims[0]) {
        statements::renew(namespace, claims.iter().map(|claim| &**claim), ttl.millis())
    } else {
        statements::renew_among_others(namespace, &claims[0])
    };
    if !claims.iter().all(|claim| client.got_in_session(claim)) {
        text += &statements::in_no_session(&claims[0]); // another client's session may have ended
    }
    let counted_from = Sent::now(&*client.clock);
    let answer = unless_conflict(client.connection.call(text).await)?;
    let all = answer.is_some_and(|answer| answer.changed == claims.len() as u64);
    Ok(all.then_some(Renewal::Renewed { counted_from, ttl: ttl.get() }))
}

fn of(claim: &Claim) -> impl Fn(Failure) -> Error {
    |failure| failure.error(Operation::Renew, Some(claim.name()))
}
