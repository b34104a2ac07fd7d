//! When a connection was last used, and the timer that closes it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use fencepost_core::{clock::Moment, mutex::Mutex};
use tokio::task::JoinHandle;

#[derive(Debug)]
pub(super) struct Idle {
    /// `None` keeps the connection.
    pub(super) timeout: Option<Duration>,
    used_at: AtomicU64,
    /// The task that tests the connection holds this lock.
    pub(super) testing: tokio::sync::Mutex<()>,
    closer: Mutex<Option<JoinHandle<()>>>,
}

impl Idle {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self { timeout, used_at: AtomicU64::new(0), testing: tokio::sync::Mutex::default(), closer: Mutex::default() }
    }

    pub(super) fn used_at(&self) -> Moment {
        Moment::from_nanos(self.used_at.load(Relaxed))
    }

    pub(super) fn note_use(&self, now: Moment) {
        self.used_at.store(now.as_nanos(), Relaxed);
    }

    pub(super) fn set_closer(&self, closer: Option<JoinHandle<()>>) {
        std::mem::replace(&mut *self.closer.lock(), closer).inspect(|former| former.abort());
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        self.set_closer(None);
    }
}
