//! Remembers the column `others` of long rows, so that a client with many readers or permits at one lock does not
//! transfer all of them with each claim and release.
//!
//! # Design
//!
//! **The server confirms a copy before each use.** A read leaves the column out, and a write edits it, only if the row
//! still has the copy's version and checksum. The version alone could return after a failover that lost changes.
//! Rejected: a row for each holder, which older clients would not see; the functions for JSON, each of which makes the
//! server parse all holders.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use fencepost_core::{mutex::Mutex, name::LockName};
use mysql_async::Value;

use crate::{
    holders::Holders,
    receipt::{Row, column},
    statements::{OTHERS_COLUMN, bytes},
};

/// A shorter column is not worth a copy.
const MIN_BYTES: usize = 2048;
/// A longer column is written whole. Beyond `max_allowed_packet`, which can be 1 MB, that is an error, whereas an edit
/// could store null.
const MAX_BYTES: usize = 480 * 1024;
/// Two columns are compared in blocks of so many bytes, which is much faster than byte by byte.
const BLOCK: usize = 64;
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
    holders: OnceLock<Option<Arc<Holders>>>,
}

/// An expression for the column `others` that is empty if the client has a copy. The arguments are SQL.
pub(crate) fn unless_known(version: &str, checksum: &str) -> String {
    format!("IF(version = {version} AND CRC32(others) = {checksum}, '', others)")
}

impl KnownRows {
    pub(crate) fn get(&self, name: &LockName) -> Arc<KnownRow> {
        self.0.lock().get(name).cloned().unwrap_or_default()
    }

    /// Completes a row that was read with [`unless_known`] and the numbers of `known`, or else remembers it. Returns
    /// the copy of this row, if it has one.
    pub(crate) fn complete(&self, name: &LockName, known: Arc<KnownRow>, row: &mut Row) -> Option<Arc<KnownRow>> {
        let version = column(row, 1).unwrap_or_default();
        match row.get_mut(OTHERS_COLUMN) {
            Some(Value::Bytes(others)) if others.is_empty() && version == known.version => {
                others.clone_from(&known.others);
                Some(known)
            }
            Some(Value::Bytes(others)) => self.remember(name, version, others),
            _ => self.remember(name, version, &[]),
        }
    }

    /// Returns the copy, unless the column is too short or too long for one.
    pub(crate) fn remember(&self, name: &LockName, version: u64, others: &[u8]) -> Option<Arc<KnownRow>> {
        let mut rows = self.0.lock();
        rows.remove(name);
        if !(MIN_BYTES..=MAX_BYTES).contains(&others.len()) {
            return None;
        }
        if rows.len() >= MAX_ROWS
            && let Some(any) = rows.keys().next().cloned()
        {
            rows.remove(&any);
        }
        let checksum = crc32fast::hash(others);
        let copy = Arc::new(KnownRow { version, checksum, others: others.to_vec(), holders: OnceLock::new() });
        rows.insert(name.clone(), copy.clone());
        Some(copy)
    }
}

impl KnownRow {
    /// The column as a list of holders, if it is one. It is parsed once at most.
    pub(crate) fn holders(&self) -> Option<Arc<Holders>> {
        self.holders.get_or_init(|| Holders::parse(&self.others).map(Arc::new)).clone()
    }

    /// Spares the parsing of a column that the client has made of these holders.
    pub(crate) fn set_holders(&self, holders: Holders) {
        self.holders.get_or_init(|| Some(Arc::new(holders)));
    }

    /// An expression that turns this copy into `next`, and has only the blocks from the first difference to the last.
    pub(crate) fn edit_to(&self, next: &[u8]) -> Option<String> {
        if self.others.is_empty() || next.len() > MAX_BYTES {
            return None;
        }
        let head = equal_bytes(self.others.chunks(BLOCK), next.chunks(BLOCK));
        let tail = equal_bytes(self.others[head..].rchunks(BLOCK), next[head..].rchunks(BLOCK));
        let middle = bytes(&next[head..next.len() - tail]);
        Some(format!("CONCAT(LEFT(others, {head}), {middle}, RIGHT(others, {tail}))"))
    }
}

/// How many bytes the two sequences of blocks have before their first difference.
fn equal_bytes<'a>(old: impl Iterator<Item = &'a [u8]>, new: impl Iterator<Item = &'a [u8]>) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).map(|(block, _)| block.len()).sum()
}
