//! Remembers the column `others` of long rows, so that a client with many readers or permits at one lock does not
//! transfer all of them with each claim and release.
//!
//! # Design
//!
//! **The server confirms a copy before each use.** A read leaves the column out, and a write edits it, only if the row
//! still has the copy's version and checksum. The version alone could return after a failover that lost changes.
//! Rejected: a row for each holder, which older clients would not see; the functions for JSON, each of which makes the
//! server parse all holders.

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{mutex::Mutex, name::LockName};
use mysql_async::Value;

use crate::{
    receipt::{Row, column},
    statements::{OTHERS_COLUMN, bytes},
};

/// A shorter column is not worth a copy.
const MIN_BYTES: usize = 2048;
/// A longer column is written whole. Beyond `max_allowed_packet`, which can be 1 MB, that is an error, whereas an edit
/// could store null.
const MAX_BYTES: usize = 480 * 1024;
/// The most copies that a client keeps.
const MAX_ROWS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct KnownRows(Mutex<HashMap<LockName, Arc<KnownRow>>>);

/// The default matches no row.
#[derive(Debug, Default)]
pub(crate) struct KnownRow {
    pub(crate) version: u64,
    pub(crate) checksum: u32,
    others: Vec<u8>,
}

/// An expression for the column `others` that is empty if the client has a copy. The arguments are SQL.
pub(crate) fn unless_known(version: &str, checksum: &str) -> String {
    format!("IF(version = {version} AND CRC32(others) = {checksum}, '', others)")
}

impl KnownRows {
    pub(crate) fn get(&self, name: &LockName) -> Arc<KnownRow> {
        self.0.lock().get(name).cloned().unwrap_or_default()
    }

    /// Completes a row that was read with [`unless_known`] and the numbers of `known`, or else remembers it.
    pub(crate) fn complete(&self, name: &LockName, known: &KnownRow, row: &mut Row) {
        let version = column(row, 1).unwrap_or_default();
        match row.get_mut(OTHERS_COLUMN) {
            Some(Value::Bytes(others)) if others.is_empty() && version == known.version => {
                others.clone_from(&known.others)
            }
            Some(Value::Bytes(others)) => self.remember(name, version, others),
            _ => self.remember(name, version, &[]),
        }
    }

    pub(crate) fn remember(&self, name: &LockName, version: u64, others: &[u8]) {
        let mut rows = self.0.lock();
        rows.remove(name);
        if !(MIN_BYTES..=MAX_BYTES).contains(&others.len()) {
            return;
        }
        if rows.len() >= MAX_ROWS
            && let Some(any) = rows.keys().next().cloned()
        {
            rows.remove(&any);
        }
        let copy = KnownRow { version, checksum: crc32fast::hash(others), others: others.to_vec() };
        rows.insert(name.clone(), Arc::new(copy));
    }
}

impl KnownRow {
    /// An expression that turns this copy into `next`, and has only the bytes from the first difference to the last.
    pub(crate) fn edit_to(&self, next: &[u8]) -> Option<String> {
        if self.others.is_empty() || next.len() > MAX_BYTES {
            return None;
        }
        let head = self.others.iter().zip(next).take_while(|(old, new)| old == new).count();
        let ends = self.others[head..].iter().rev().zip(next[head..].iter().rev());
        let tail = ends.take_while(|(old, new)| old == new).count();
        let middle = bytes(&next[head..next.len() - tail]);
        Some(format!("CONCAT(LEFT(others, {head}), {middle}, RIGHT(others, {tail}))"))
    }
}
