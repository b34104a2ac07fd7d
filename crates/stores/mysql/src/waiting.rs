//! Polling. One task of each client looks for all its waiters, with one short query. While `watcher.rs` can wake them
//! all, it only checks for lost wake-ups and expired leases.
//!
//! # Design
//!
//! **The client asks when the turn may come, by the time that the last turns took, and then less and less,** from every
//! [`FIRST_LOOK`] to every [`LAST_LOOK`]. So a lock that passes on quickly does so within some milliseconds, and a long
//! wait costs the server ten short reads a second for each client. The query reads a row only after a waiter has left
//! its queue or a lease should have ended, and never a long queue. Behind holders in `mode=session`, a second query
//! asks whether their sessions have ended.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    clock::Sent,
    error::{Error, Operation},
    name::{LockName, Namespace},
    outage_timer::OutageTimer,
    record::CONFIRM_WITHIN,
};

use crate::{
    client::Client,
    excerpt::{self, Excerpts},
    failure::Failure,
    places,
    receipt::{Row, column},
    statements::{self, HOLDER_COLUMNS, NOW, OTHERS, QUEUE_START, bytes},
};

const FIRST_LOOK: Duration = Duration::from_millis(1);
/// How long a waiter near the front can sleep after its turn has come.
pub(crate) const LAST_LOOK: Duration = Duration::from_millis(100);
/// Further back, it can sleep this long for each waiter before it, up to [`CHECK_EVERY`]. A turn of clients that poll
/// takes about as long.
const FOR_EACH_AHEAD: Duration = Duration::from_millis(6);
/// How long a waiter can sleep after a lost wake-up. It leaves most of an offer's time for the confirmation.
const CHECK_EVERY: Duration = Duration::from_millis(400);
/// The most locks in one query.
const CHUNK: usize = 250;

/// Whether a client has seen every offer to its waiters. One that looks too late does not see an offer that nobody
/// confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Offers {
    AllSeen,
    MaybeMissed,
}

/// Runs until nobody waits any more, or the store is closed.
pub(crate) async fn attend(client: Arc<Client>) {
    tokio::select! {
        () = client.waiters.until_closed() => {}
        () = look_for_all(&client) => {}
        () = places::keep(&client) => {}
    }
}

async fn look_for_all(client: &Client) {
    let longest = || FOR_EACH_AHEAD.saturating_mul(client.waiters.least_ahead()).clamp(LAST_LOOK, CHECK_EVERY);
    let pace = || Backoff::new(client.waiters.next_turn().max(FIRST_LOOK), longest());
    let mut backoff = pace();
    let mut outage = OutageTimer::default();
    let mut looked = client.clock.now();
    let mut next = looked.after(backoff.pause());

    while !client.waiters.stop_if_idle() {
        if client.waiters.are_all_watched(|lock| client.holds_signal(lock)) {
            next = next.max(looked.after(CHECK_EVERY).min(client.waiters.next_due()));
        }

        tokio::select! {
            () = client.clock.sleep_until(next) => {}
            () = client.waiters.came.notified() => {
                backoff = pace();
                next = next.min(client.clock.now().after(backoff.pause()));
                continue;
            }
        }

        let began = client.clock.now();
        let offers = if began.since(looked) < CONFIRM_WITHIN { Offers::AllSeen } else { Offers::MaybeMissed };
        let outcome = look(client, offers).await;
        match outcome {
            Ok(changed) => {
                outage.reset();
                looked = began;
                if changed {
                    backoff = pace();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "a look for the waiters failed");
                if outage.note_failure(began) {
                    // Their claims fail in the same way, and their callers decide how long to go on.
                    client.waiters.wake(None);
                }
            }
        }

        let now = client.clock.now();
        next = now.after(backoff.pause().max(now.since(began))); // a slow server is asked less often
        let due = client.waiters.next_due();
        if due > now {
            next = next.min(due); // this client may be the only one left to pass the lock on when an offer ends
        }
    }
}

/// Wakes the waiters that have left a queue, and passes on the locks whose leases or sessions have ended. True if there
/// was any change.
async fn look(client: &Client, offers: Offers) -> Result<bool, Error> {
    let mut changed = false;
    for some in client.waiters.known().chunks(CHUNK) {
        let with_queues = offers == Offers::MaybeMissed || some.iter().any(|(_, served)| served.is_none());
        let sent = Sent::now(&*client.clock);
        let answer = client.connection.call(query(&client.namespace, some, with_queues)).await;
        for row in answer.map_err(|failure| failure.error(Operation::Wait, None))?.rows {
            let Some(name) = statements::name(&row) else { continue };
            let was_due = some.iter().any(|(known, served)| *known == name && served.is_none());
            match note(client, &name, row, sent, with_queues) {
                Ok(Holders::Stale) if was_due => client.waiters.look_soon(&name),
                Ok(Holders::Missing) => client.waiters.look_soon(&name),
                Ok(_) => {}
                Err(_) => client.waiters.wake(Some(&name)),
            }
            changed = true;
        }
    }

    let liveness_locks = client.waiters.liveness_locks();
    let ended = client.ended(liveness_locks.iter().map(|(_, liveness)| *liveness).collect()).await;
    let ended = ended.map_err(|failure| failure.error(Operation::Wait, None))?;
    liveness_locks
        .iter()
        .filter(|(_, liveness)| ended.contains(liveness))
        .for_each(|(name, _)| client.waiters.look_soon(name));
    let excerpts = Excerpts::around_first_waiters(client);
    Ok(client.waiters.attend(&excerpts, |name, seen| client.waiters.note(name, seen, excerpts.cut())).await? || changed)
}

/// The rows whose count of served waiters is not the known one, each with its name and whether its queue is long.
/// Unless `with_queues`, the reply lacks the queue behind an exclusive holder: nobody else was served. Of a long queue
/// behind other holders, it then has the end of the first place.
fn query(namespace: &Namespace, known: &[(LockName, Option<u64>)], with_queues: bool) -> String {
    let short = if with_queues { "others" } else { "IF(owner IS NULL, others, NULL)" };
    let is_long = excerpt::is_long(&excerpt::REACH.to_string());
    let first_lasts = if with_queues {
        let lasts = format!("CAST(JSON_EXTRACT({OTHERS}, '$.waiters[0].lasts') AS SIGNED)");
        format!("IF(owner IS NULL AND {is_long} AND JSON_VALID({OTHERS}), {lasts}, NULL)")
    } else {
        "NULL".to_owned()
    };

    let rows = known.iter().map(|(name, served)| {
        let has_moved = served.map(|served| format!(" AND served <> {served}")).unwrap_or_default();
        format!("name = {}{has_moved}", bytes(name.as_str()))
    });
    format!(
        "SELECT {NOW} AS now, {HOLDER_COLUMNS}, IF({is_long}, LEFT(others, {QUEUE_START} - 1), {short}) AS front, name, \
         ({is_long}) <=> 1 AS cut, {first_lasts} AS lasts FROM fencepost_locks WHERE namespace = {} AND ({})",
        bytes(namespace.as_str()),
        rows.collect::<Vec<_>>().join(" OR "),
    )
}

/// Takes note of a row of the [`query`].
fn note(client: &Client, name: &LockName, mut row: Row, sent: Sent, with_queues: bool) -> Result<Holders, Failure> {
    let is_long: bool = column(&row, 11)?;
    if is_long {
        let before: Vec<u8> = column(&row, 9)?;
        excerpt::close_before_queue(&mut row, &before);
    }

    let seen = statements::seen(&row, sent)?;
    if !is_long && (with_queues || seen.record.held_alone_by().is_none()) {
        client.waiters.note(name, &seen, None);
    } else {
        client.waiters.note_holders(name, &seen);
    }

    let mut settled = seen.record.clone();
    let now = seen.now.or_later_by(client.clock.now().since(sent.moment()));
    let first_has_ended = column::<Option<u64>>(&row, 12)?.is_some_and(|lasts| lasts <= now.ms());
    let is_settled = !first_has_ended && settled.attend(now, &[]).is_ok() && settled.holders == seen.record.holders;
    Ok(match is_settled {
        _ if is_long && seen.record.holders.is_empty() => Holders::Missing,
        true => Holders::Live,
        false => Holders::Stale,
    })
}

/// Whether the rules of the record would leave the holders of a lock as they are.
enum Holders {
    Live,
    Stale,
    /// Nobody holds a lock with a queue, so no lease will end.
    Missing,
}
