//! Extends the places of a client's waiters, beside the task that looks for their offers.
//!
//! # Design
//!
//! **A statement overwrites the digits of the field `lasts`.** It needs no read and no version, so it cannot conflict.
//! Rejected: `JSON_SET`, which parses the queue twice for each place.
//!
//! **A client with very many places first tries once to replace the row.** That spares the server a search for each,
//! and few clients can have so many. It cannot be the only way, since a moving queue never lets it succeed.

use std::time::Duration;

use fencepost_core::{
    backoff::jitter,
    error::{Error, ErrorKind},
    exchange::{Delivery, Trail},
    future::boxed,
    name::{LockName, Namespace},
    owner::Owner,
    record::{PLACE_LASTS, Records, records::Seen, waiters::REFRESH_EVERY},
};

use crate::{
    client::Client,
    failure::Failure,
    receipt::{self, UNLESS_LATE},
    statements::{NOW, QUEUE_START, at, has_known_format},
};

/// The most places in one statement. The row stays locked while the server searches for each.
const CHUNK: usize = 16;
/// From so many places on, a client tries to replace the row.
const MANY: usize = 128;
/// The longest pause after a failure.
const RETRY_WITHIN: Duration = Duration::from_secs(1);
/// The length of a time in milliseconds, from 2001 to 2286.
const DIGITS: u32 = 13;
/// MySQL sorts the fields of a waiter, and puts `lasts` less than so many bytes before the owner token. That of the
/// waiter before is always further away.
const LOOK_BACK: usize = 60;

/// Runs until it is dropped.
pub(crate) async fn keep(client: &Client) {
    let clock = &client.clock;
    loop {
        clock.sleep_until(client.waiters.next_refresh().min(clock.now().after(REFRESH_EVERY))).await;
        for (name, owners) in client.waiters.to_refresh(clock.now()) {
            let began = clock.now();
            let next = match extend_or_wake(client, &name, &owners).await {
                Ok(()) => {
                    client.waiters.look_soon(&name); // the place of a dead waiter may be all that keeps ours out
                    began.after(REFRESH_EVERY)
                }
                Err(failure) => {
                    tracing::debug!(lock = %name.masked(), reason = failure.message(), "the client could not extend its places");
                    if failure.kind != ErrorKind::Unavailable {
                        client.waiters.wake(Some(&name)); // their claims report the error
                    }
                    clock.now().after(RETRY_WITHIN.mul_f64(0.5 + jitter() / 2.0))
                }
            };
            client.waiters.set_refresh(&name, next);
        }
    }
}

/// Wakes the waiters that have no place. To find them, the client halves a chunk.
async fn extend_or_wake(client: &Client, name: &LockName, owners: &[Owner]) -> Result<(), Failure> {
    // After an error, the statements meet it too.
    if owners.len() >= MANY && client.in_line(name, boxed(replace_row(client, name, owners))).await.unwrap_or(false) {
        return Ok(());
    }
    let mut chunks: Vec<_> = owners.chunks(CHUNK).map(<[Owner]>::to_vec).collect();
    while let Some(mut chunk) = chunks.pop() {
        chunk.retain(|owner| client.waiters.with(name, |lock| lock.is_ours(owner)) == Some(true));
        if chunk.is_empty() || extend(client, name, &chunk).await? {
            continue;
        }
        if let [owner] = &chunk[..] {
            client.waiters.bell_of(owner, name).notify_one();
        } else {
            chunks.extend(chunk.chunks(chunk.len().div_ceil(2)).map(<[Owner]>::to_vec));
        }
    }
    Ok(())
}

/// False if the row has changed since the client read it.
async fn replace_row(client: &Client, name: &LockName, owners: &[Owner]) -> Result<bool, Error> {
    let seen = client.read(name).await?;
    let mut record = seen.record.clone();
    if record.attend(seen.now, owners).is_err() || record == seen.record {
        return Ok(false);
    }
    let Some(version) = client.replace(name, &seen, &record).await? else { return Ok(false) };
    client.waiters.note(name, &Seen { version: Some(version), record, ..seen }, None);
    Ok(true)
}

/// Extends all these places. False if one is missing, and nothing was changed.
pub(crate) async fn extend(client: &Client, name: &LockName, owners: &[Owner]) -> Result<bool, Failure> {
    client
        .change_as_waiter(statement(&client.namespace, name, owners).into(), Delivery::Repeatable, &Trail::default())
        .await
}

/// It changes nothing unless the old times and the new one have the usual number of digits.
fn statement(namespace: &Namespace, name: &LockName, owners: &[Owner]) -> String {
    let lasts = format!("{NOW} DIV 1000 + {}", PLACE_LASTS.as_millis());
    let mut changes = String::new();
    let mut conditions = String::new();
    for owner in owners {
        let token = format!("NULLIF(LOCATE('{owner}', others, {QUEUE_START}), 0)");
        let field = format!("LOCATE('\"lasts\":', others, GREATEST({token} - {LOOK_BACK}, 1))");
        let digits = format!("GREATEST(LOCATE(',', others, {field}) - {DIGITS}, 0)");
        changes += &format!(", others = INSERT(others, {digits}, {DIGITS}, {lasts})");
        conditions += &format!(" AND SUBSTRING(others, {digits}, 1) BETWEEN '1' AND '9'");
    }
    format!(
        "UPDATE fencepost_locks SET version = {}{changes} \
         WHERE {} AND {UNLESS_LATE} AND CHAR_LENGTH({lasts}) = {DIGITS}{conditions} AND {}",
        receipt::applied("version + 1"),
        at(namespace, name),
        has_known_format(),
    )
}
