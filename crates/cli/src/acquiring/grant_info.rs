//! What a command or a script learns about its grant.

use fencepost::{Fence, any::AnyWatcher};
use serde::{Deserialize, Serialize};

/// The values of the grant that the command gets, apart from the names of the locks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrantInfo {
    /// The owner token for each lock, in the order of their names.
    pub(crate) owners: Vec<String>,
    /// The fence for each lock. It is empty if the store issues no fences, or for a reader of a lock that has had no
    /// writer yet.
    pub(crate) fences: Vec<u64>,
    /// The slots of permits.
    pub(crate) slots: Vec<u32>,
    /// The term of a leader.
    pub(crate) term: Option<u64>,
    /// The tick of a scheduled run, and which attempt it is.
    pub(crate) tick: Option<(u64, u32)>,
}

impl GrantInfo {
    pub(crate) fn of(held: &AnyWatcher) -> Self {
        Self {
            owners: held.grants().map(|(_, owner, _)| owner.to_string()).collect(),
            fences: held.grants().filter_map(|(.., fence)| fence.map(Fence::get)).collect(),
            slots: held.slots().to_vec(),
            term: held.term(),
            tick: None,
        }
    }

    /// The fences for a script that relies on `--fenced`. A reader before the first writer has 0, which is below all.
    pub(crate) fn promised_fences(&self) -> &[u64] {
        if self.fences.is_empty() { &[0] } else { &self.fences }
    }
}
