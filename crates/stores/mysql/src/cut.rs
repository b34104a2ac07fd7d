//! The part of a long queue that a client has read.

use fencepost_core::owner::Owner;

/// How a record that lacks some waiters relates to its row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut {
    /// If this claim is in the queue, the record has its place.
    pub(crate) owner: Option<Owner>,
    /// How many wait before that claim, or in all if it does not wait.
    pub(crate) ahead: usize,
    /// So many waiters of the record are the first of the queue. A gap can follow them.
    pub(crate) front: usize,
    /// Where the front ends in the column `others`.
    pub(crate) front_end: usize,
}
