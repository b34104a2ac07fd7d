//! Runs a client's listener only while something needs it, so that an idle client sends nothing.
//!
//! A task first notes its need, such as a waiter or a grant, and then calls [`Demand::ask`]. So either the listener
//! sees that call and goes on, or it has stopped before, and the task starts a new one.

use std::{
    sync::atomic::{AtomicU8, Ordering::SeqCst},
    time::Duration,
};

use crate::clock::{self, Clock};

const STOPPED: u8 = 0;
const RUNNING: u8 = 1;
/// The listener runs, and a task has asked for it since it last looked.
const ASKED: u8 = 2;

/// Decides which task starts the listener, and when the listener may end.
#[derive(Debug, Default)]
pub struct Demand(AtomicU8);

impl Demand {
    /// Asks for the listener, and returns whether the caller must start it.
    pub fn ask(&self) -> bool {
        // Each grant can call this, so the usual case only reads.
        self.0.load(SeqCst) != ASKED && self.0.swap(ASKED, SeqCst) == STOPPED
    }

    /// For the listener: completes once nobody has asked for `linger`, and `is_idle` agrees.
    pub async fn until_idle(&self, clock: &dyn Clock, linger: Duration, is_idle: impl Fn() -> bool) {
        loop {
            clock::sleep(clock, linger).await;
            if self.0.swap(RUNNING, SeqCst) != ASKED && is_idle() {
                return;
            }
        }
    }

    /// For an idle listener: whether it may end. It must begin again if a task has asked meanwhile.
    pub fn stop(&self) -> bool {
        self.0.compare_exchange(RUNNING, STOPPED, SeqCst, SeqCst).is_ok()
    }
}
