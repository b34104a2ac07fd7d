//! Cells: values that change on condition of their version. `scripts/cell.lua` describes their layout.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    cells::{Cell, Change, Changed, Expected, Version},
    clock,
    exchange::Trail,
    name::LockName,
    owner::Owner,
};
use redis::{Value, pipe};

use crate::{
    claims::{Messages, POLL_EVERY},
    client::Client,
    connection::request::Delivery,
    failure::{self, Failure},
    scripts, waiting,
};

/// How often a client renews its watch of a cell. The scripts keep a watch for five times as long.
const LISTEN_EVERY: Duration = Duration::from_secs(2);
/// The length of a cell's header, after which its value begins.
const HEADER: usize = 58;

/// Reads a cell by plain reads. Replicas answer them too, and they need no more permissions than listing locks.
pub(crate) async fn read(client: &Client, key: &LockName) -> Result<Option<Cell>, Failure> {
    let [cell, _] = &client.keys.cell(key);
    let mut reads = pipe();
    reads.cmd("GET").arg(cell).cmd("PTTL").arg(cell);
    match &client.servers.read(cell, &reads).await?[..] {
        [Value::ServerError(error), _] | [_, Value::ServerError(error)] => {
            Err(failure::answered(&error.clone().into()))
        }
        // The cell expired between the two reads.
        [_, Value::Int(-2)] => Ok(None),
        [cell, left] => parsed(cell, left),
        _ => Err(failure::unexpected_answer()),
    }
}

/// Changes a cell if it is as the change expects.
pub(crate) async fn change(client: &Client, change: &Change) -> Result<Changed, Failure> {
    let by = change.by.to_string();
    let expected = match change.expected {
        Expected::Absent => "-".to_owned(),
        Expected::Version(version) => format!("{:016}", version.0),
    };
    let how = if change.value.is_some() { "write" } else { "remove" };
    let ttl = change.ttl.map_or(0, |ttl| ttl.millis()).to_string();
    let value = change.value.as_deref().unwrap_or_default();
    let arguments = [by.as_bytes(), expected.as_bytes(), how.as_bytes(), ttl.as_bytes(), value];

    // Not repeated after a lost reply. Another client may have changed the cell since. The answer would be a
    // conflict, and the caller would change the cell twice.
    let keys = client.keys.cell(&change.key);
    let reply =
        client.servers.call(&scripts::CHANGE_CELL, &keys, &arguments, Delivery::Once, &Trail::default()).await?;
    let Value::Array(parts) = &reply.value else { return Err(failure::unexpected_answer()) };
    match &parts[..] {
        [Value::BulkString(done), Value::BulkString(version)] if done == b"done" => {
            Ok(Changed::Done(number(version).ok_or_else(failure::unexpected_answer)?))
        }
        [Value::BulkString(conflict), cell, left] if conflict == b"conflict" => {
            Ok(Changed::Conflict(parsed(cell, left)?))
        }
        _ => Err(failure::unexpected_answer()),
    }
}

/// Completes when the cell may differ from the version `seen`.
pub(crate) async fn until_changed(client: &Arc<Client>, key: &LockName, seen: Option<Version>) -> Result<(), Failure> {
    let messages = waiting::messages(client).await?;
    let hash = sha1_smol::Sha1::from(&client.keys.cell(key)[0]).hexdigest();
    let listening = client.claims.cells.listen(hash);
    let (channel, pause) = match messages {
        Messages::Forbidden => ("", POLL_EVERY),
        Messages::Received | Messages::Disconnected => (&*client.channel, LISTEN_EVERY),
    };

    loop {
        let notified = listening.rung(); // before the read, so that it misses no change (W1)
        let found = watch(client, key, channel).await?;
        if found.as_ref().map(|cell| cell.version) != seen {
            return Ok(());
        }
        let left = found.and_then(|cell| cell.expires_in);
        tokio::select! {
            () = notified => return Ok(()),
            () = clock::sleep(&*client.clock, left.map_or(pause, |left| left.min(pause))) => {}
        }
    }
}

/// Reads a cell without its value, and lets the server send messages about its changes to `channel`.
async fn watch(client: &Client, key: &LockName, channel: &str) -> Result<Option<Cell>, Failure> {
    let keys = client.keys.cell(key);
    let reply =
        client.servers.call(&scripts::WATCH_CELL, &keys, &[channel], Delivery::Repeatable, &Trail::default()).await?;
    match &reply.value {
        Value::Array(parts) if parts.len() == 2 => parsed(&parts[0], &parts[1]),
        _ => Err(failure::unexpected_answer()),
    }
}

fn parsed(cell: &Value, left: &Value) -> Result<Option<Cell>, Failure> {
    let (Value::BulkString(text), Value::Int(left)) = (cell, left) else {
        return if *cell == Value::Nil { Ok(None) } else { Err(failure::unexpected_answer()) };
    };
    let part = |range| text.get(range).filter(|_| text.starts_with(b"1c"));
    let by = part(2..42).and_then(|by| std::str::from_utf8(by).ok()?.parse::<Owner>().ok());
    let version = part(42..HEADER).and_then(number);
    match (by, version, text.get(HEADER..)) {
        (Some(by), Some(version), Some(value)) => Ok(Some(Cell {
            value: value.into(),
            version,
            by,
            expires_in: u64::try_from(*left).ok().map(Duration::from_millis),
        })),
        _ => Err(failure::foreign()),
    }
}

fn number(digits: &[u8]) -> Option<Version> {
    std::str::from_utf8(digits).ok()?.parse().ok().map(Version)
}
