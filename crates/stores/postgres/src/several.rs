//! Claims for several exclusive locks, `sql/several.sql`.
//!
//! # Design
//!
//! **The locks share one fence,** which is above the last fence of each. A grant has one number, and a resource
//! compares it only with earlier fences of its own lock. All transactions lock the rows in the order of the names, so
//! they cannot deadlock. Rejected: one statement over all rows, which locks them in the order in which it finds them.
//!
//! **A waiting claim holds the names before the first busy one, and is in that one's queue.** At its turn, one
//! statement confirms that lock and takes the later ones, up to the next busy one. One release frees all locks. Nested
//! locks wait in the same order, so no waiters can form a circle. Rejected: joining all queues at
//! once. That saves no flush, reserves later locks while they are idle, and deadlocks with a client between two of its
//! locks until a timer resolves it.
//!
//! **Waiting claims extend their earlier locks together, by a renewal.** Rejected: repeating the claim, which locks the
//! awaited row for each waiter, so that its holder cannot renew (R1).

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, Mode, Patience},
    clock::Moment,
    error::{Applied, ErrorKind},
    name::LockName,
    owner::Owner,
};
use tokio_postgres::Row;

use crate::{
    client::{Client, RENEWED_TOGETHER},
    failure::Failure,
    record::{self, names_in_order, one_value},
    session::{Parameter, Session},
    statements::Statement,
};

/// Sends the claim.
pub(crate) async fn request(
    client: &Client,
    session: Option<&Arc<Session>>,
    claim: &Claim,
    patience: Patience,
    announced: bool,
) -> Result<Vec<Row>, Failure> {
    if claim.holding.wants().iter().any(|want| want.mode != Mode::Exclusive) {
        let message = "PostgreSQL can grant several locks in one step only if all are exclusive";
        return Err(Failure::new(ErrorKind::Unsupported, Applied::No, message));
    }

    let names = names_in_order(&claim.holding);
    let owner = claim.owner().as_bytes().as_slice();
    let ttl = record::ttl(claim.ttl);
    let details = client.details.of(&claim.claimant, record::claimant_json);

    let with: [Parameter<'_>; 8] = [
        &client.namespace.as_str(),
        &names,
        &owner,
        &ttl,
        &&*details,
        &client.number(),
        &client.in_session,
        &announced,
    ];
    let (statement, with) = match patience {
        Patience::Queue => (Statement::QueueSeveral, &with[..]),
        Patience::Once => (Statement::TakeSeveral, &with[..7]),
    };
    client.connection.call_on(session, statement, with, claim.holding.trail()).await
}

/// Extends the locks that a claim holds while it waits for the lock `awaited`. They expire if nobody polls this future.
pub(crate) async fn keep_earlier_locks(client: &Arc<Client>, claim: &Claim, awaited: Option<&LockName>) -> ! {
    let names = claim.holding.wants().iter().map(|want| &want.name);
    let earlier: Vec<_> = names.filter(|name| Some(*name) < awaited).collect();
    let holds_some = !earlier.is_empty();
    if holds_some && !client.in_session {
        let period = claim.ttl.millis() * 1_000_000 / 3;
        loop {
            // All claims with this TTL wake at the same moment, and so share their statements.
            let next = (client.clock.now().as_nanos() / period + 1).saturating_mul(period);
            client.clock.sleep_until(Moment::from_nanos(next)).await;
            let mut due = client.extensions.0.lock();
            due.locks.extend(earlier.iter().map(|&name| (name.clone(), *claim.owner(), record::ttl(claim.ttl))));
            if !std::mem::replace(&mut due.has_sender, true) {
                client.home.spawn(extend_all(client.clone()));
            }
        }
    }
    std::future::pending().await
}

async fn extend_all(client: Arc<Client>) {
    loop {
        let locks = {
            let mut due = client.extensions.0.lock();
            due.has_sender = !due.locks.is_empty();
            std::mem::take(&mut due.locks)
        };
        if locks.is_empty() {
            return;
        }
        for some in locks.chunks(RENEWED_TOGETHER) {
            extend(&client, some).await;
        }
    }
}

/// Wakes each claim whose lock was not extended. It claims again, which takes the lock back or reports the error.
async fn extend(client: &Client, locks: &[(LockName, Owner, i64)]) {
    let names: Vec<_> = locks.iter().map(|(name, ..)| name.as_str()).collect();
    let owners: Vec<_> = locks.iter().map(|(_, owner, _)| owner.as_bytes().as_slice()).collect();
    let ttls: Vec<_> = locks.iter().map(|(.., ttl)| *ttl).collect();
    let with: [Parameter<'_>; 6] = [&client.namespace.as_str(), &names, &owners, &ttls, &client.number(), &false];
    let rows = client.connection.call(Statement::Renew, &with).await;
    let answers: Vec<String> = rows.and_then(|rows| one_value(&rows)).unwrap_or_default();
    for (place, owner) in owners.iter().enumerate() {
        if answers.get(place).is_none_or(|answer| answer != "renewed") {
            client.claims.wake(owner);
        }
    }
}
