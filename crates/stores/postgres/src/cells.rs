//! Cells: rows that change on condition of their version, as `sql/cells.sql` describes.
//!
//! # Design
//!
//! **All clients that wait for a cell listen on one channel,** and share one advisory lock that shows that somebody
//! listens. Cells change rarely. Rejected: a channel for each cell, which a client may leave only when none of its
//! waiters needs it; a message at each change, since sending one takes a lock of the whole server at the commit.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    cells::{Cell, Change, Changed, Expected, Version},
    error::{Error, Operation},
    name::LockName,
};
use tokio_postgres::Row;

use crate::{
    client::{Client, Messages},
    failure::{self, Failure},
    record,
    session::Parameter,
    statements::Statement,
    transaction::advisory_key,
    waiting::{self, CHECK_EVERY, POLL_EVERY},
};

pub(crate) async fn read(client: &Client, key: &LockName) -> Result<Option<Cell>, Failure> {
    read_by(client, Statement::ReadCell, key).await
}

async fn read_by(client: &Client, statement: Statement, key: &LockName) -> Result<Option<Cell>, Failure> {
    let with: [Parameter<'_>; 2] = [&client.namespace.as_str(), &key.as_str()];
    let rows = client.connection.call(statement, &with).await?;
    rows.first().map(cell).map(|cell| cell.ok_or_else(failure::unexpected_answer)).transpose()
}

/// Reads a cell, and checks that this role may change it. It does so by removing an absent cell, which inserts a row
/// and updates it, and so needs both permissions.
pub(crate) async fn read_to_change(client: &Client, key: &LockName) -> Result<Option<Cell>, Error> {
    let removal = Change { expected: Expected::Absent, ..Change::remove(key.clone(), Version(0))? };
    let changed = change(client, &removal).await;
    changed.map(Changed::found_instead).map_err(|failure| failure.error(Operation::Update, Some(key)))
}

pub(crate) async fn change(client: &Client, change: &Change) -> Result<Changed, Failure> {
    let namespace = client.namespace.as_str();
    let key = change.key.as_str();
    let mark = mark(client, &change.key);
    let expected = match change.expected {
        Expected::Absent => None,
        // A version that does not fit was never one of ours, and matches none.
        Expected::Version(version) => Some(i64::try_from(version.0).unwrap_or(-1)),
    };

    let by = change.by.as_bytes().as_slice();
    let value = change.value.as_deref();
    let ttl = change.ttl.map(record::ttl);
    let with: [Parameter<'_>; 7] = [&namespace, &key, &by, &expected, &value, &ttl, &mark];
    // Not repeated: if another client has changed the cell after the first try, the second would find a plain conflict,
    // and the caller would make the same change again on top of it. The caller must know that an answer was lost.
    let rows = client.connection.call_once(Statement::ChangeCell, &with).await?;

    let changed = || {
        let row = rows.first()?;
        let new: Option<i64> = row.try_get("version").ok()?;
        Some(match (row.try_get("done").ok()?, new) {
            (true, new) => Changed::Done(version(new?)?),
            (false, None) => Changed::Conflict(None),
            (false, Some(_)) => Changed::Conflict(Some(cell(row)?)),
        })
    };
    changed().ok_or_else(failure::unexpected_answer)
}

pub(crate) async fn changed(client: &Arc<Client>, key: &LockName, seen: Option<Version>) -> Result<(), Failure> {
    let _messages = waiting::keep_listening(client);
    let listening = client.cells.listen(mark(client, key));
    loop {
        let notified = listening.rung(); // before the read, so that no change is missed (W1)
        let pause = if receives_messages(client).await? { CHECK_EVERY } else { POLL_EVERY };
        let found = read_by(client, Statement::ReadCellVersion, key).await?;
        if found.as_ref().map(|cell| cell.version) != seen {
            return Ok(());
        }
        let left = found.and_then(|cell| cell.expires_in);
        tokio::select! {
            () = notified => return Ok(()),
            () = client.sleep(left.map_or(pause, |left| left.min(pause))) => {}
        }
    }
}

/// Subscribes to messages about cells, and returns whether they come.
async fn receives_messages(client: &Arc<Client>) -> Result<bool, Failure> {
    // Otherwise each read of the cell would first wait for a subscription that fails.
    if matches!(*client.messages.borrow(), Messages::Disconnected(Some(_))) {
        return Ok(false);
    }
    let Ok(messages) = waiting::messages(client).await else { return Ok(false) };
    let Some(session) = messages.session() else { return Ok(false) };
    client.connection.in_time(session.listen_for_cells()).await.map(|()| true)
}

/// The hash that identifies a cell in messages. Every user of the database can read messages, so they omit the name.
fn mark(client: &Client, key: &LockName) -> String {
    format!("{:016x}", advisory_key(&client.namespace, key))
}

fn cell(row: &Row) -> Option<Cell> {
    let value: &[u8] = row.try_get("value").ok()?;
    let left: Option<i64> = row.try_get("left_ms").ok()?;
    Some(Cell {
        value: value.into(),
        version: version(row.try_get("version").ok()?)?,
        by: record::owner(row.try_get("writer").ok()?)?,
        expires_in: left.map(record::millis).map(|left| left.max(Duration::from_millis(1))),
    })
}

fn version(number: i64) -> Option<Version> {
    u64::try_from(number).ok().map(Version)
}
