//! Cells: values that change on condition of their version, each a key `NAMESPACE/cells/NAME`.
//!
//! The version is the revision that changed the key last. The whole cluster counts revisions, and they never go back. A
//! stored value begins with the token of the change that wrote it, in 40 digits. A value that expires has an etcd lease
//! of its own. So the leader's clock ends it, after whole seconds and no fewer than etcd's minimum.

use std::time::Duration;

use fencepost_core::{
    cells::{Cell, Change, Changed, Expected, Version},
    clock,
    name::LockName,
    owner::OWNER_BYTES,
};

use crate::{
    api::{
        self, KeyValue, TxnRequest, WATCH, WatchCreateRequest, WatchRequest, WatchResponse, changed_by, delete,
        exactly, put, revision_of,
    },
    client::Client,
    connection::{Connection, MemberChannel},
    failure::{self, Cause, Failure},
    sessions::whole_seconds,
};

/// The length of the prefix of a stored value: the token of the change that wrote it, in hexadecimal digits.
const HEADER: usize = 2 * OWNER_BYTES;
/// The client reads a cell again after this time, in case a watch failed.
const LOOK_AGAIN: Duration = Duration::from_secs(10);

impl Client {
    /// A cell, and the revision as of which it was read.
    pub(crate) async fn read_cell(&self, key: &LockName) -> Result<(Option<Cell>, i64), Failure> {
        let answer = self.connection.range(exactly(&self.keys.cell(key))).await?;
        let revision = revision_of(&answer.header);
        Ok(match answer.kvs.first() {
            Some(found) => (Some(parsed(&self.connection, found).await?), revision),
            None => (None, revision),
        })
    }

    pub(crate) async fn change_cell(&self, change: &Change) -> Result<Changed, Failure> {
        let connection = &self.connection;
        let key = self.keys.cell(&change.key);
        let expected = match change.expected {
            Expected::Absent => 0,
            // No cell has the version 0, which etcd would take for "absent".
            Expected::Version(version) => i64::try_from(version.0).ok().filter(|found| *found > 0).unwrap_or(i64::MAX),
        };

        let lease = match (change.ttl, &change.value) {
            // If the change does not take effect, the lease ends after its TTL.
            (Some(ttl), Some(_)) => connection.grant_lease(whole_seconds(ttl)).await?.id,
            _ => 0,
        };
        let step = match &change.value {
            Some(value) => put(&key, &[change.by.to_string().as_bytes(), value].concat(), lease),
            None => delete(&key),
        };

        let txn = TxnRequest {
            compare: vec![changed_by(&key, expected)],
            success: vec![step],
            failure: vec![exactly(&key).op()],
        };
        let answer = match connection.txn(txn).await {
            Err(full) if full.cause == Cause::Full => return self.changed_though_full(change, full).await,
            answer => answer?,
        };
        let unclear = answer.unclear;
        let answer = answer.message;
        if answer.succeeded {
            let version = if change.value.is_some() { revision_of(&answer.header) } else { expected };
            return Ok(Changed::Done(Version(version.unsigned_abs())));
        }

        let Some(found) = answer.firsts().next().flatten() else {
            // An earlier try of this change may have removed the cell.
            return match change.value.is_none() {
                true if unclear => Ok(Changed::Done(Version(expected.unsigned_abs()))),
                false if unclear => Err(Failure::overwritten()),
                _ => Ok(Changed::Conflict(None)),
            };
        };

        let cell = parsed(connection, &found).await.map_err(|failure| failure.not_applied().after_unclear(unclear))?;
        match cell.by == change.by {
            true => Ok(Changed::Done(cell.version)),
            // An earlier try may have taken effect. After a conflict, the caller would change the cell twice.
            false if unclear => Err(Failure::overwritten()),
            false => Ok(Changed::Conflict(Some(cell))),
        }
    }

    /// A full etcd may have applied a change that it refuses, but applies it no later. So the cell shows the outcome,
    /// unless an earlier try had no answer.
    async fn changed_though_full(&self, change: &Change, full: Failure) -> Result<Changed, Failure> {
        match self.read_cell(&change.key).await {
            Ok((Some(cell), _)) if cell.by == change.by => Ok(Changed::Done(cell.version)),
            Ok(_) if !full.pending => Err(full.not_applied()),
            _ => Err(full),
        }
    }

    pub(crate) async fn until_changed(&self, key: &LockName, seen: Option<Version>) -> Result<(), Failure> {
        loop {
            let answer = self.connection.range(exactly(&self.keys.cell(key)).keys_only()).await?;
            let as_of = revision_of(&answer.header);
            if answer.kvs.first().map(|found| Version(found.mod_revision.unsigned_abs())) != seen {
                return Ok(());
            }

            let member = self.connection.channel().await?;
            let generation = member.generation;
            let address = member.address.clone();
            // The watch begins at the next revision, so it misses no change since the read (W1).
            let changed = tokio::select! {
                changed = watch(&self.connection, member, self.keys.cell(key), as_of + 1) => changed,
                () = self.connection.given_up(generation) => continue,
                () = clock::sleep(&*self.clock, LOOK_AGAIN) => continue,
            };

            let Err(status) = changed else { return Ok(()) };
            let failure = failure::answered(&status, &address);
            if failure.cause == Cause::Other {
                return Err(failure);
            }
            self.connection.change_member(generation);
        }
    }
}

async fn parsed(connection: &Connection, found: &KeyValue) -> Result<Cell, Failure> {
    let header = found.value.get(..HEADER).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    let by = header.ok_or_else(|| failure::foreign(&found.key))?;
    let expires_in = match found.lease {
        0 => None,
        // The TTL is negative for a lease that has just ended.
        lease => Some(Duration::from_secs(u64::try_from(connection.time_to_live(lease).await?.ttl).unwrap_or(0))),
    };
    Ok(Cell {
        value: found.value[HEADER..].into(),
        version: Version(found.mod_revision.unsigned_abs()),
        by,
        expires_in,
    })
}

/// Completes at the first change of a key from this revision on, or if etcd cancels the watch.
async fn watch(connection: &Connection, member: MemberChannel, key: Vec<u8>, from: i64) -> Result<(), tonic::Status> {
    let create = WatchCreateRequest { key, start_revision: from, ..Default::default() };
    let request = member.request(WatchRequest { create: Some(create), cancel: None });
    let opening = api::subscribe::<_, WatchResponse>(member.channel, WATCH, request);
    let opened = tokio::time::timeout(connection.timeout, opening).await;
    let mut answers = opened.map_err(|_| tonic::Status::unavailable("etcd did not answer a watch in time"))??;
    while let Some(answer) = answers.next().await? {
        // etcd cancels a watch if it has compacted the revision away.
        if !answer.events.is_empty() || answer.canceled {
            return Ok(());
        }
    }
    Ok(())
}
