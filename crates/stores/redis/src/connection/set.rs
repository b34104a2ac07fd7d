//! The plain `SET NX` that takes a free lock, and the proof that its `OK` belongs to it (O2).
//!
//! # Design
//!
//! **A `GET` in the same round trip must return the record,** which has the owner token and the time or round of the
//! request. Rejected: `ECHO` or `PING` with a tag, which a user may lack the permission for, and which a proxy answers
//! itself.

use fencepost_core::limits::Ttl;
use redis::{Cmd, cmd};

/// Writes a record unless its key exists.
#[derive(Clone, Copy)]
pub(crate) struct SetIfFree<'a> {
    pub(crate) key: &'a str,
    pub(crate) record: &'a str,
    pub(crate) ttl: Ttl,
}

impl SetIfFree<'_> {
    /// Each command but the last one replies `OK` if the key was free. The last one returns the key's record.
    pub(super) fn commands(self, asking: bool) -> Vec<Cmd> {
        let [set, get] = self.with_proof();
        if asking { vec![cmd("ASKING"), set, cmd("ASKING"), get] } else { vec![set, get] }
    }

    /// The `SET NX`, and the `GET` that must return the record.
    pub(crate) fn with_proof(self) -> [Cmd; 2] {
        let Self { key, record, ttl } = self;
        let mut set = Cmd::with_capacity(6, 32 + key.len() + record.len());
        set.arg("SET").arg(key).arg(record).arg("NX").arg("PX").arg(ttl.millis());
        [set, get(key)]
    }
}

/// A `GET` that never has to grow its buffers.
pub(crate) fn get(key: &str) -> Cmd {
    let mut get = Cmd::with_capacity(2, 3 + key.len());
    get.arg("GET").arg(key);
    get
}
