//! Cells: rows that change on condition of their version.
//!
//! # Design
//!
//! **A version is the time in microseconds, or one more than the last one.** So no version comes twice, also after
//! somebody has deleted the row, and cells that have ended can be deleted at any time.
//!
//! **The column `writer` tells the format.** An owner token of 20 bytes means format 1. A later format writes `{"v":2}`
//! there, which older clients refuse. Rejected: a new column, which needs a migration and which they ignore.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost_core::{
    backoff::Backoff,
    cells::{Cell, Change, Changed, Expected, Version},
    clock,
    name::LockName,
    owner::{OWNER_BYTES, Owner},
    record::Format,
};

use crate::{
    client::Client,
    failure::{self, Failure},
    receipt::{self, Row, Window, column},
    statements::{NOW, among, at, bytes, or_null},
};

/// The first and the longest interval at which a task polls the cell that it waits for.
const LOOKS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(200));

pub(crate) async fn read(client: &Arc<Client>, key: &LockName) -> Result<Option<Cell>, Failure> {
    let shared = client.clone();
    let together = move |keys: Vec<LockName>| {
        let client = shared.clone();
        async move { find_all(&client, &keys).await }
    };
    client.cell_reads.read(&client.home, key, find(client, key), together).await
}

/// The plan of a statement needs the same permissions as the statement: here those to add a cell and to change one.
pub(crate) async fn read_to_change(client: &Arc<Client>, key: &LockName) -> Result<Option<Cell>, Failure> {
    let plan = "EXPLAIN INSERT INTO fencepost_cells SELECT * FROM fencepost_cells AS other WHERE 1 = 0 \
                ON DUPLICATE KEY UPDATE fencepost_cells.version = 0";
    client.connection.call(plan.to_owned()).await?;
    read(client, key).await
}

async fn find(client: &Client, key: &LockName) -> Result<Option<Cell>, Failure> {
    Ok(find_all(client, std::slice::from_ref(key)).await?.remove(key))
}

async fn find_all(client: &Client, keys: &[LockName]) -> Result<HashMap<LockName, Cell>, Failure> {
    let text = format!(
        "SELECT value, version, writer, expires_at - {NOW} DIV 1000, name FROM fencepost_cells WHERE {} AND {}",
        among(&client.namespace, keys),
        is_there()
    );
    let named = |row: &Row| {
        let name: Vec<u8> = column(row, 4)?;
        let key = keys.iter().find(|key| key.as_str().as_bytes() == name).ok_or_else(failure::unexpected_answer)?;
        Ok((key.clone(), cell(row)?))
    };
    client.connection.read(text).await?.rows.iter().map(named).collect()
}

pub(crate) fn is_there() -> String {
    format!("value IS NOT NULL AND (expires_at IS NULL OR expires_at > {NOW} DIV 1000)")
}

pub(crate) async fn change(client: &Client, change: &Change) -> Result<Changed, Failure> {
    if let Some(version) = update(client, change).await? {
        return Ok(Changed::Done(version));
    }
    if change.expected == Expected::Absent
        && let Some(version) = insert(client, change).await?
    {
        return Ok(Changed::Done(version));
    }

    // Nothing was changed. The row shows whether an earlier try has made this change.
    Ok(match find(client, &change.key).await? {
        Some(cell) if cell.by == change.by => {
            wait_for_replicas(client).await?;
            Changed::Done(cell.version)
        }
        found => Changed::Conflict(found),
    })
}

/// MariaDB shows a commit before its replica has confirmed it. A later commit waits for both, if it changes a row. This
/// one is of no namespace, and looks like a removed cell.
async fn wait_for_replicas(client: &Client) -> Result<(), Failure> {
    let text = format!(
        "INSERT INTO fencepost_cells (namespace, name, version, writer) VALUES ('', '', {}, '') \
         ON DUPLICATE KEY UPDATE version = version + 1",
        receipt::applied("0")
    );
    let answer = client.connection.call(text).await.map_err(Failure::outcome_unknown)?;
    if answer.changed == 0 { Err(failure::unexpected_answer()) } else { Ok(()) }
}

/// Changes the row if it is as expected. Not repeated: if another client has changed the cell after the first try, the
/// second would find a plain conflict, and the caller would make the same change again on top of it.
async fn update(client: &Client, change: &Change) -> Result<Option<Version>, Failure> {
    let condition = at(&client.namespace, &change.key);
    let there = is_there();
    let expected = match change.expected {
        Expected::Absent => format!("NOT ({there})"),
        Expected::Version(version) => format!("version = {} AND {there}", version.0),
    };
    // A removal returns the version that it removed.
    let version = if change.value.is_some() { format!("GREATEST(version + 1, {NOW})") } else { "version".to_owned() };
    let versions = likely_versions(client, change);
    let text = format!(
        "UPDATE fencepost_cells SET version = {}, {} WHERE {condition} AND {expected}",
        versions.applied(&version, &version),
        content(change).map(|(column, value)| format!("{column} = {value}")).join(", ")
    );
    apply(client, change, text, versions).await
}

async fn insert(client: &Client, change: &Change) -> Result<Option<Version>, Failure> {
    let versions = likely_versions(client, change);
    let text = format!(
        "INSERT INTO fencepost_cells (namespace, name, version, {}) VALUES ({}, {}, {}, {})",
        content(change).map(|(column, _)| column).join(", "),
        bytes(client.namespace.as_str()),
        bytes(change.key.as_str()),
        versions.applied(NOW, NOW),
        content(change).map(|(_, value)| value).join(", "),
    );
    apply(client, change, text, versions).await
}

fn content(change: &Change) -> [(&'static str, String); 3] {
    let expires = change.ttl.map(|ttl| format!("{NOW} DIV 1000 + {}", ttl.millis()));
    [
        ("value", or_null(change.value.as_ref().map(bytes))),
        ("writer", bytes(change.by.as_bytes())),
        ("expires_at", or_null(expires)),
    ]
}

fn likely_versions(client: &Client, change: &Change) -> Window {
    let now = clock::wall_unix_ms(&*client.clock).saturating_mul(1000);
    Window::around(match change.expected {
        Expected::Version(Version(last)) if change.value.is_none() || last > now => last.min(i64::MAX as u64),
        _ => now,
    })
}

/// Sends the statement of a change. Returns the cell's version, or `None` if the condition is not met.
async fn apply(client: &Client, change: &Change, text: String, versions: Window) -> Result<Option<Version>, Failure> {
    let Some(answer) = client.change_once(text).await? else { return Ok(None) };
    if let Some(version) = versions.number(&answer) {
        return Ok(Some(Version(version)));
    }
    let row = at(&client.namespace, &change.key);
    let query = format!("SELECT version FROM fencepost_cells WHERE {row} AND writer = {}", bytes(change.by.as_bytes()));
    let rows = client.connection.call(query).await.map_err(Failure::outcome_unknown)?.rows;
    Ok(Some(Version(column(rows.first().ok_or_else(Failure::overwritten)?, 0)?)))
}

/// Completes when the cell may differ from the version `seen`.
pub(crate) async fn differs(client: &Client, key: &LockName, seen: Option<Version>) -> Result<(), Failure> {
    let mut backoff = Backoff::new(LOOKS.0, LOOKS.1);
    let text = format!("SELECT version FROM fencepost_cells WHERE {} AND {}", at(&client.namespace, key), is_there());
    loop {
        let rows = client.connection.read(text.clone()).await?.rows;
        let found = rows.first().map(|row| column(row, 0)).transpose()?;
        if found.map(Version) != seen {
            return Ok(());
        }
        clock::sleep(&*client.clock, backoff.pause()).await;
    }
}

fn cell(row: &Row) -> Result<Cell, Failure> {
    let by: Vec<u8> = column(row, 2)?;
    let refusal = |by: Vec<u8>| Format::later(&by).map_or_else(failure::foreign, |later| later.failure());
    let by = <[u8; OWNER_BYTES]>::try_from(by).map_err(refusal)?;
    let left: Option<u64> = column(row, 3)?;
    Ok(Cell {
        value: column::<Vec<u8>>(row, 0)?.into(),
        version: Version(column(row, 1)?),
        by: Owner::from_bytes(by),
        expires_in: left.map(Duration::from_millis),
    })
}
