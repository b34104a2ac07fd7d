//! When a client gives up its connection, and when it doubts one that it has not used.
//!
//! # Design
//!
//! **A client keeps its connection while it holds a lock,** however rarely it renews. A full server would refuse the
//! renewal a new one, and a grant of `mode=session` ends with it. Waiters and watchers poll, so they are never idle.

use std::{collections::HashMap, time::Duration};

use fencepost_core::{
    claim::{Claim, Holding},
    clock::Moment,
    exchange::IDLE_AFTER,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
};

use crate::config::Mode;

#[derive(Debug)]
pub(crate) struct Idle {
    timeout: Duration,
    mode: Mode,
    /// The grants that need the connection although their renewals can leave it idle, and when they end.
    grants: Mutex<HashMap<(Owner, LockName), Moment>>,
}

impl Idle {
    pub(crate) fn new(timeout: Duration, mode: Mode) -> Self {
        Self { timeout, mode, grants: Mutex::default() }
    }

    pub(crate) fn note_grant(&self, claim: &Claim, now: Moment) {
        if self.tracks(claim) {
            self.grants.lock().insert(key(&claim.holding), now.after(claim.ttl.get()));
        }
    }

    pub(crate) fn note_renewal(&self, claim: &Claim, now: Moment) {
        if let Some(end) = self.grants.lock().get_mut(&key(&claim.holding)) {
            *end = now.after(claim.ttl.get());
        }
    }

    /// Notes that this client no longer looks after a grant.
    pub(crate) fn forget(&self, holding: &Holding) {
        self.grants.lock().remove(&key(holding));
    }

    /// When to ask again whether a connection can go that was last `used` then. `None` if it can go now.
    pub(crate) fn next_check(&self, used: Moment, now: Moment) -> Option<Moment> {
        let end = if self.has_grants(now) { now } else { used }.after(self.timeout);
        (end > now).then_some(end)
    }

    /// Whether the client replaces a connection that was last `used` then, unless it answers a ping quickly. A holder
    /// does not take that risk: the server may be just slow, and full.
    pub(crate) fn doubts(&self, used: Moment, now: Moment) -> bool {
        now.since(used) > IDLE_AFTER && !self.has_grants(now)
    }

    fn tracks(&self, claim: &Claim) -> bool {
        self.mode == Mode::Session || claim.ttl.get() >= self.timeout.min(3 * IDLE_AFTER)
    }

    fn has_grants(&self, now: Moment) -> bool {
        let mut grants = self.grants.lock();
        grants.retain(|_, end| *end > now);
        !grants.is_empty()
    }
}

fn key(holding: &Holding) -> (Owner, LockName) {
    (holding.owner, holding.name().clone())
}
