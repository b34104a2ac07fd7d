//! The state that a client shares with its background tasks.

use fencepost_core::{mutex::Mutex, name::LockName, owner::Owner};

/// The earlier locks of waiting claims that are due for an extension.
#[derive(Debug, Default)]
pub(crate) struct Extensions(pub(crate) Mutex<Due>);

#[derive(Debug, Default)]
pub(crate) struct Due {
    /// Each lock with its owner token and its TTL.
    pub(crate) locks: Vec<(LockName, Owner, i64)>,
    /// A task sends them.
    pub(crate) has_sender: bool,
}
