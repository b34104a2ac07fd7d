//! The place of a claim in the queue of its lock.

use std::sync::Arc;

use fencepost_core::{
    fence::{Fence, counter},
    known_queue::KnownQueue,
};

use crate::api::KeyValue;

/// The state of a claim, as the cluster has it.
#[derive(Clone, Debug)]
pub(crate) enum ClaimState {
    /// It holds the lock.
    Holds(HeldKey),
    /// It waits for others.
    Waits(Place),
    /// Its key is not there.
    Gone,
}

/// The key of a claim that holds its lock.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HeldKey {
    /// The key with its lease, which a `keys_only` read may lack.
    pub(crate) own: KeyValue,
    /// The revision at which the client saw that the claim holds the lock.
    pub(crate) revision: i64,
    /// The revision that is its fence.
    pub(crate) fence: i64,
    pub(crate) slots: Arc<[u32]>,
}

impl HeldKey {
    /// The fence is the revision that created the key. The revision in the header of an answer is higher as soon as
    /// somebody else writes.
    pub(crate) fn new(own: KeyValue, revision: i64) -> Self {
        Self { fence: own.create_revision, own, revision, slots: Arc::default() }
    }

    pub(crate) fn fence(&self) -> Option<Fence> {
        counter::from_revision(self.fence.cast_unsigned())
    }
}

/// A waiter's place in the queue.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// The revision that created the claim's own key.
    pub(crate) created: i64,
    /// The claim that this one waits for.
    pub(crate) ahead: ClaimKey,
    /// A revision at which `ahead` existed.
    pub(crate) revision: i64,
    pub(crate) waits_for: WaitsFor,
    /// The client's copy of the queue, if the claim joined through `long_queue`. Other claims can then stand between
    /// this one and `ahead`.
    pub(crate) long_queue: Option<Arc<KnownQueue<ClaimKey>>>,
}

impl Place {
    pub(crate) fn new(created: i64, ahead: ClaimKey, revision: i64, waits_for: WaitsFor) -> Self {
        Self { created, ahead, revision, waits_for, long_queue: None }
    }
}

/// The event that a claim waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitsFor {
    /// The claim ahead leaves.
    Deletion,
    /// The writer ahead leaves, or becomes a reader. `written` is the create revision of the youngest writer that the
    /// client ever saw ahead.
    NoWriter { written: i64 },
    /// The claim ahead, which waits for permits itself, gets them or leaves.
    NextForPermits,
    /// Permits are released. All claims ahead already have their permits.
    Permits,
}

/// Identifies a claim. The client reuses keys, so this needs both the key and the revision that created it. Older
/// claims sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimKey {
    pub(crate) created: i64,
    pub(crate) key: Vec<u8>,
}

impl ClaimKey {
    pub(crate) fn new(kv: KeyValue) -> Self {
        Self { key: kv.key, created: kv.create_revision }
    }

    pub(crate) fn is(&self, kv: &KeyValue) -> bool {
        self.key == kv.key && self.created == kv.create_revision
    }
}
