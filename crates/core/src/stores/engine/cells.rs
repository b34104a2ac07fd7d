//! Stores each cell as one value of the back end: a [`Header`] and the content. A change reads the value, checks the
//! expected version, and writes on the condition that the value is unchanged. A removal usually leaves a *tombstone*,
//! a header that has already expired, so that later versions still rise.
//!
//! # Design
//!
//! **Where a write can arrive twice, a cell lists its last changes.** The second copy reports a conflict, and another
//! client may overwrite the first before its writer looks. Without the list, the caller would apply its change again.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use super::{
    backend::{Backend, Entry, Key, Limits, Write},
    client::Client,
    subscription::{Topic, subscribe},
    value::{decode, encode, foreign, next_revision},
};
use crate::{
    cells::{Cell, Change, Changed, MAX_CELL_BYTES, Version},
    clock::{self, Sent},
    error::{Error, ErrorKind, Operation},
    name::LockName,
    owner::Owner,
    record::{Format, KEPT_FOR, Now, as_text, records},
};

/// How often the client writes while the server refuses although the cell is as expected.
const MAX_TRIES: u32 = 10;
/// How many changes a cell lists on any server. A shorter list has never been cut, whichever client wrote it.
const HISTORY: usize = 32;
/// How many it lists where there is room. MinIO can keep a request waiting while other clients make dozens of changes.
const LONG_HISTORY: usize = 256;
/// The bytes that a header with the long history can need.
const LONG_HEADER: usize = 8 * 1024;
/// A watch can fall silent without failing, so the client reads this often in any case.
const FALLBACK: Duration = Duration::from_secs(15);

/// The first line of a cell. The content follows.
#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(default)]
    v: Format,
    #[serde(with = "as_text")]
    by: Owner,
    /// When the cell ends, in milliseconds since 1970, and how long it lasts. Both are zero in a tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<(u64, u64)>,
    #[serde(default)]
    revision: u64,
    /// The [`tag`]s of the last changes, beginning with this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    history: Vec<u64>,
}

/// A cell's key as it was read.
struct Stored<V> {
    /// `None` if the cell has expired, was removed or never existed.
    cell: Option<Cell>,
    condition: Option<V>,
    revision: u64,
    history: Vec<u64>,
    now: Now,
}

pub(super) async fn read<B: Backend>(client: &Client<B>, name: &LockName) -> Result<Option<Cell>, Error> {
    Ok(find(client, name).await?.cell)
}

pub(super) async fn change<B: Backend>(client: &Client<B>, change: &Change) -> Result<Changed, Error> {
    let may_repeat = client.limits.repeats_writes;
    let mut backoff = records::conflict_backoff(client.limits.write_interval);
    let mut found = find(client, &change.key).await?;

    for tries in 0..MAX_TRIES {
        if let Some(result) = change.answer_without_writing(found.cell.as_ref()) {
            return Ok(result);
        }
        if let Some(version) = write(client, change, &found).await? {
            return Ok(Changed::Done(version));
        }
        if tries > 0 {
            clock::sleep(&*client.clock, backoff.pause()).await;
        }

        let latest = find(client, &change.key).await.map_err(|error| error.after_unclear(may_repeat))?;
        if may_repeat && latest.includes(change, &found)? {
            return own_success::<B>(change, &found, latest);
        }
        found = latest;
    }

    let message = "other clients change the cell all the time";
    Err(Error::new(ErrorKind::Unavailable, Operation::Update, message).not_applied())
}

/// Tries once to write, unless `keep` accepts the present cell. It ignores the version that the change expects.
pub(super) async fn overwrite_unless<B: Backend>(
    client: &Client<B>,
    change: &Change,
    keep: impl FnOnce(&Cell) -> bool,
) -> Result<(), Error> {
    let found = find(client, &change.key).await?;
    if !found.cell.as_ref().is_some_and(keep) {
        write(client, change, &found).await?;
    }
    Ok(())
}

/// The result of a change of `before` that took effect although the server reported a conflict.
fn own_success<B: Backend>(
    change: &Change,
    before: &Stored<B::Version>,
    latest: Stored<B::Version>,
) -> Result<Changed, Error> {
    match latest.cell {
        Some(cell) if cell.by == change.by => Ok(Changed::Done(cell.version)),
        // Our value was overwritten or has expired. If the server numbers the versions, we can no longer learn ours.
        _ if change.value.is_some() && latest.condition.as_ref().and_then(B::revision).is_some() => Err(overwritten()),
        _ => Ok(Changed::Done(before.version_after(change, None))),
    }
}

/// Returns the version for [`Changed::Done`], or `None` after a conflict.
async fn write<B: Backend>(
    client: &Client<B>,
    change: &Change,
    found: &Stored<B::Version>,
) -> Result<Option<Version>, Error> {
    let limits = &client.limits;
    let key = Key::cell(&change.key);
    // A removal can delete the key only if neither the revision nor the history is needed. Otherwise it writes a
    // tombstone, which keeps both.
    if let (None, Some(condition)) = (&change.value, &found.condition)
        && limits.deletes
        && !limits.repeats_writes
        && B::revision(condition).is_some()
    {
        return Ok(client.open()?.delete(&key, condition).await?.then(|| found.version_after(change, None)));
    }

    let expires = change.ttl.map(|ttl| (found.now.after(ttl.get()), ttl.millis()));
    let history = [tag(&change.by)].into_iter().chain(found.history.iter().copied());
    let header = Header {
        v: Format,
        by: change.by,
        expires: if change.value.is_some() { expires } else { Some((0, 0)) },
        revision: next_revision(found.revision, found.now),
        history: history.take(history_length(limits)).collect(),
    };

    let content = change.value.as_deref().unwrap_or_default();
    let value = [&encode(&header), &b"\n"[..], content].concat();
    if value.len() > limits.max_value {
        let limit = limits.max_value.saturating_sub(1024);
        let message = format!("a value of {} bytes is too long; the limit in {} is {limit}", content.len(), B::STORE);
        return Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied());
    }

    // Not repeated after a lost reply: the caller does that, and knows that a conflict then proves nothing.
    let write = Write { key, expected: found.condition.clone(), value, notify: Vec::new() };
    Ok(client.open()?.write(write).await?.map(|written| found.version_after(change, B::revision(&written))))
}

fn history_length(limits: &Limits) -> usize {
    if !limits.repeats_writes {
        0
    } else if limits.max_value >= MAX_CELL_BYTES + LONG_HEADER {
        LONG_HISTORY
    } else {
        HISTORY
    }
}

/// Completes when the cell may differ from the version `seen`.
pub(super) async fn changed<B: Backend>(
    client: &Client<B>,
    name: &LockName,
    seen: Option<Version>,
) -> Result<(), Error> {
    let enter = || client.watched_reads.enter(Operation::Update, Some(name));
    // A watch can begin by sending the whole value, so it opens within the turn of the first read (R1).
    let mut first_turn = Some(enter().await);
    let mut events = subscribe(client, Topic::Key(Key::cell(name)));
    let mut pause = FALLBACK;
    loop {
        tokio::select! {
            biased;
            () = client.waiters.until_closed() => {}
            _ = events.next() => {}
            () = clock::sleep(&*client.clock, pause) => {}
        }

        let paced = async {
            let turn = match first_turn.take() {
                Some(turn) => turn?,
                None => enter().await?,
            };
            turn.run(read(client, name), |cell| cell.as_ref().map_or(0, |cell| cell.value.len())).await
        };
        let cell = match paced.await {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Ok(()), // there may have been a change
            cell => cell?,
        };
        if cell.as_ref().map(|cell| cell.version) != seen {
            return Ok(());
        }
        pause = cell.and_then(|cell| cell.expires_in).map_or(FALLBACK, |left| left.min(FALLBACK));
    }
}

/// Whether the cell has ended, and the next version will be higher without it.
pub(super) fn can_be_pruned<B: Backend>(entry: Entry<B::Version>, now: Now) -> bool {
    let server_counts = B::revision(&entry.version).is_some();
    parse::<B>(entry, now).is_ok_and(|stored| {
        let is_old = Duration::from_micros(stored.revision) + KEPT_FOR < Duration::from_millis(now.ms());
        stored.cell.is_none() && (is_old || server_counts && stored.history.is_empty())
    })
}

async fn find<B: Backend>(client: &Client<B>, name: &LockName) -> Result<Stored<B::Version>, Error> {
    let sent = Sent::now(&*client.clock);
    let entry = client.open()?.read(&Key::cell(name)).await.map_err(Error::not_applied)?;
    let now = client.time_of(sent)?;
    let absent = Stored { cell: None, condition: None, revision: 0, history: Vec::new(), now };
    entry.map_or(Ok(absent), |entry| parse::<B>(entry, now))
}

fn parse<B: Backend>(entry: Entry<B::Version>, now: Now) -> Result<Stored<B::Version>, Error> {
    let end = entry.value.iter().position(|byte| *byte == b'\n').ok_or_else(foreign)?;
    let Header { by, expires, revision, history, .. } = decode(&entry.value[..end])?;
    let left = expires.map(|(end, ttl)| end.saturating_sub(now.ms()).min(ttl));
    let cell = (left != Some(0)).then(|| Cell {
        value: Arc::from(&entry.value[end + 1..]),
        version: Version(B::revision(&entry.version).unwrap_or(revision)),
        by,
        expires_in: left.map(Duration::from_millis),
    });
    Ok(Stored { cell, condition: Some(entry.version), revision, history, now })
}

impl<V> Stored<V> {
    /// The version that a change of this cell writes, or the one that it removes.
    fn version_after(&self, change: &Change, by_server: Option<u64>) -> Version {
        match (&change.value, &self.cell) {
            (None, Some(removed)) => removed.version,
            _ => Version(by_server.unwrap_or(next_revision(self.revision, self.now))),
        }
    }

    /// Whether `change` is among the changes since `before`. An error if the history does not reach back so far.
    fn includes(&self, change: &Change, before: &Self) -> Result<bool, Error> {
        let is_listed = self.history.contains(&tag(&change.by));
        let reaches_back = before.history.first().is_some_and(|last| self.history.contains(last));
        // If the key was absent or has been pruned, a new history has begun. That one is complete unless it has
        // overflowed, or there has been time to prune the key again.
        let is_new_and_complete =
            before.cell.is_none() && self.history.len() < HISTORY && self.now.ms() < before.now.after(KEPT_FOR / 2);
        if is_listed || reaches_back || is_new_and_complete { Ok(is_listed) } else { Err(overwritten()) }
    }
}

/// Enough of an owner token to tell the changes of one value apart.
pub(super) fn tag(owner: &Owner) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *owner.as_bytes();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

fn overwritten() -> Error {
    let message = "other clients have changed the cell before this one could check its own change";
    Error::new(ErrorKind::Unavailable, Operation::Update, message)
}
