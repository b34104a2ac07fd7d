//! Decides which task starts the listener, and when the listener may end.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};

use tokio::sync::Notify;

const STOPPED: u8 = 0;
const RUNNING: u8 = 1;
/// The listener runs, and a task has asked for it since it last looked.
const DEMANDED: u8 = 2;

/// The state of a client's listener.
#[derive(Debug, Default)]
pub(crate) struct ListenerState {
    state: AtomicU8,
    has_tried: AtomicBool,
    /// A task waits for the connection, so the listener must not put it off.
    pub(crate) hurry: Notify,
}

impl ListenerState {
    /// Asks for the listener. Returns whether the caller must start it.
    pub(crate) fn demand(&self) -> bool {
        // Each grant calls this, so the usual case only reads.
        self.state.load(SeqCst) != DEMANDED && self.state.swap(DEMANDED, SeqCst) == STOPPED
    }

    /// For the listener: whether a task has asked for it since the last call.
    pub(crate) fn take_demand(&self) -> bool {
        self.state.swap(RUNNING, SeqCst) == DEMANDED
    }

    /// For the listener: whether it may end. It must go on if a task has just asked for it.
    pub(crate) fn stop(&self) -> bool {
        self.state.compare_exchange(RUNNING, STOPPED, SeqCst, SeqCst).is_ok()
    }

    /// Whether the listener has ever tried to connect.
    pub(crate) fn has_tried(&self) -> bool {
        self.has_tried.load(SeqCst)
    }

    /// For the listener: notes a try to connect. Returns whether there was one before.
    pub(crate) fn begin_try(&self) -> bool {
        self.has_tried.swap(true, SeqCst)
    }
}
