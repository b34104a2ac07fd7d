//! How much of its capacity the service uses, and what it has refused.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use fencepost::clock::Moment;
use fencepost_core::mutex::Mutex;

/// How full the service is.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) connections: AtomicUsize,
    pub(crate) over_connections: Refusals,
    pub(crate) over_leases: Refusals,
}

/// The requests that the service has refused for one limit.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    pub(crate) count: AtomicU64,
    pub(crate) warned_at: Mutex<Option<Moment>>,
}

impl Usage {
    pub(crate) fn set_connections(&self, count: usize) {
        self.connections.store(count, Relaxed);
    }
}
