//! Resources that check fencing tokens, and so reject a late write from a holder that has lost its lock.
//!
//! You use all of them in the same way. After you get the lock, first **advance** the resource to your fence, which
//! also reads its content. From then on, no earlier holder can change it. Then **write** with your fence, which the
//! resource checks in the same atomic step as the write. Don't read before you advance, because an older holder could
//! still change what you have read.
//!
//! | resource | how it checks | what it survives |
//! |---|---|---|
//! | [`FencedFile`], [`FencedDirectory`] | a record beside the files, locked for the step; content replaced by a rename | `kill -9` and power failure at any point |
//! | `FencedKeys` (feature `redis`) | one script compares and writes | what the Redis server survives |
//! | `http::FencingLayer` (feature `http`) | a record for each resource, locked while the request is handled | as for files, unless a handler has a request to another server under way |
//! | [`FencedObject`] | a conditional write to the store of objects, which keeps the fence with the object | what the store survives |
//! | PostgreSQL rows | a trigger: `fencepost fence-table`, `fencepost::sqlx` | what the database survives |
//!
//! # Limits
//!
//! - They cannot stop a write that bypasses them, so every writer has to use them.
//! - They accept an older holder until a newer one has advanced them. That is harmless, because the newer holder has
//!   not read anything yet.
//! - If someone deletes their record of the newest fence, or restores it from a backup, they accept older fences again.

mod directory;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "redis")]
mod keys;
mod objects;
#[doc(hidden)]
pub mod postgres;
mod record;
#[doc(hidden)]
pub mod setting;

use std::fmt;

use fencepost_core::fence::{Fence, clock::doubt};

#[cfg(feature = "redis")]
pub use self::keys::FencedKeys;
pub use self::{
    directory::{FencedDirectory, FencedFile},
    objects::{DirectoryObjects, FencedObject, Object, Objects, Put, Tag},
};
pub use crate::file_lock::STEP_WITHIN;

/// The error of a fenced resource. `E` is the error type of the underlying storage.
#[derive(Debug)]
pub enum Refused<E> {
    /// The resource has seen a newer fence, from a later holder or from a different lock. Nothing was written and no
    /// write with this fence will ever succeed, so stop the work.
    Stale {
        /// The newest fence that it has seen.
        seen: Fence,
    },
    /// Every attempt conflicted with another writer that has the same fence, and nothing was written. Only
    /// [`FencedObject`] returns this.
    Contended {
        /// How many attempts were made.
        tries: u32,
    },
    /// The underlying storage failed, and unless its error says otherwise, the outcome is unknown. You can repeat the
    /// same write with the same fence.
    Failed(E),
}

impl<E: fmt::Display> fmt::Display for Refused<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Stale { seen } => {
                write!(
                    f,
                    "the resource has seen the newer fence {seen}, so the lock has passed on, or another lock has written \
                     there{}; nothing was written",
                    doubt(*seen)
                )
            }
            Refused::Contended { tries } => {
                write!(f, "other clients changed the resource first, {tries} times in a row; nothing was written")
            }
            Refused::Failed(error) => write!(f, "the resource could not be changed: {error}"),
        }
    }
}

impl<E: fmt::Display + fmt::Debug> std::error::Error for Refused<E> {}

impl<E> From<E> for Refused<E> {
    fn from(error: E) -> Self {
        Refused::Failed(error)
    }
}
