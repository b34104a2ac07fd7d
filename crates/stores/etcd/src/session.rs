//! One session: an etcd lease that all claims of a client with the same TTL share.
//!
//! The client trusts the grants of a session for the TTL after it *sent* the last answered keep-alive, minus the drift
//! allowance. The cluster counts the TTL from the arrival of that keep-alive, so the lease ends later there. One
//! keep-alive serves all claims of a session.
//!
//! # Requests of unknown outcome
//!
//! A request without an answer can take effect at any later time: a frozen member carries it out when it wakes. A claim
//! that appears after its release would hold its lock as long as the session lives. So each claim has a condition: the
//! *barrier* of its session, a key that does not exist at first. If the outcome of a claim is unknown, its release also
//! raises the barrier, in the same transaction. After that, earlier requests have no effect.
//!
//! Raising the barrier also rejects the session's other claims that are in flight, which must then be sent again. A
//! crowd of callers who keep giving up could do that for ever, so a rejected claim starts a short *quiet period*, during
//! which releases wait before they raise the barrier. That only delays them, so safety does not depend on it.
//!
//! # Design
//!
//! **All claims of a client with the same TTL share one session.** Ten thousand leases cost one keep-alive. Rejected: a
//! lease of etcd's for each lock, with one more write through the log for each acquire, and a keep-alive each.
//!
//! **Each keep-alive has a stream of its own:** one request, one answer, end. On a long-lived stream, the client could
//! take a late answer for the answer to a later keep-alive, and would trust the lease for longer than etcd granted.
//! Rejected: one stream for all keep-alives, as usual. To be safe, the client would have to close it at each timeout.
//!
//! **Only the barrier stops a late request.** Rejected: deleting the key again after a while, since no time is long
//! enough; a new session after each timeout, since all its other leases would have to move.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    clock::{Clock, Moment, Sent},
    mutex::Mutex,
    single_flight::SingleFlight,
};
use tokio::sync::SetOnce;

use crate::{
    api::{RequestOp, put},
    failure::Failure,
};

#[derive(Debug)]
pub(crate) struct Session {
    /// The number of its etcd lease.
    pub(crate) id: i64,
    /// The key of its barrier.
    pub(crate) barrier: Vec<u8>,
    state: Mutex<State>,
    /// Lets all tasks that need a keep-alive share one.
    pub(crate) keep_alive: SingleFlight<Failure>,
    lost: SetOnce<()>,
}

#[derive(Debug)]
struct State {
    /// The time at which the client sent the last keep-alive that etcd answered, or the request for the lease.
    answered: Sent,
    /// The TTL that etcd granted.
    ttl: Duration,
    /// The revision that last raised the barrier. 0 before that.
    barrier: i64,
    /// The end of the latest quiet period.
    quiet_until: Moment,
}

impl Session {
    /// A session whose lease etcd granted for `ttl`, after the client asked for it at `sent`.
    pub(crate) fn new(id: i64, barrier: Vec<u8>, sent: Sent, ttl: Duration, clock: Arc<dyn Clock>) -> Self {
        let state = Mutex::new(State { answered: sent, ttl, barrier: 0, quiet_until: sent.moment() });
        Self { id, barrier, state, keep_alive: SingleFlight::new(clock), lost: SetOnce::new() }
    }

    /// The time from which its grants count, and their TTL.
    pub(crate) fn granted(&self) -> (Sent, Duration) {
        let state = self.state.lock();
        (state.answered, state.ttl)
    }

    /// Records that etcd has answered a keep-alive.
    pub(crate) fn renewed(&self, sent: Sent, ttl: Duration) {
        let mut state = self.state.lock();
        (state.answered, state.ttl) = (sent, ttl);
    }

    /// The step of a transaction that raises the barrier.
    pub(crate) fn put_barrier(&self) -> RequestOp {
        put(&self.barrier, b"", self.id)
    }

    /// The last revision of the barrier that the client knows.
    pub(crate) fn barrier_revision(&self) -> i64 {
        self.state.lock().barrier
    }

    pub(crate) fn set_barrier_revision(&self, revision: i64) {
        let mut state = self.state.lock();
        state.barrier = state.barrier.max(revision);
    }

    /// Starts a quiet period, unless one is under way. Extending that one could hold up the releases without end.
    pub(crate) fn begin_quiet_period(&self, now: Moment, length: Duration) {
        let mut state = self.state.lock();
        if now >= state.quiet_until {
            state.quiet_until = now.after(length);
        }
    }

    pub(crate) fn quiet_until(&self) -> Moment {
        self.state.lock().quiet_until
    }

    /// Marks the session as lost. Returns whether it was already lost.
    pub(crate) fn lose(&self) -> bool {
        self.lost.set(()).is_err()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.initialized()
    }

    /// Whether the session is lost, or may have expired in the cluster without the client's knowledge.
    pub(crate) fn may_be_over(&self, now: Moment) -> bool {
        let (answered, ttl) = self.granted();
        self.is_lost() || now >= answered.moment().after(ttl)
    }

    /// Completes when the session is lost. Cancel safe.
    pub(crate) async fn lost(&self) {
        self.lost.wait().await;
    }
}
