//! The state that a client shares with its background tasks.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use fencepost_core::{mutex::Mutex, name::LockName, owner::Owner};
use tokio::sync::Notify;

/// Whether the listener is needed.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// The listener's task was started.
    pub(crate) is_started: AtomicBool,
    /// The listener runs, or a timer will start it if the client still holds a lock then.
    pub(crate) is_planned: AtomicBool,
    /// Somebody has asked for messages since the listener's last look.
    pub(crate) was_asked: AtomicBool,
    pub(crate) asked: Notify,
    /// The callers that need messages, and are neither holders nor waiters.
    pub(crate) guards: AtomicUsize,
}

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
