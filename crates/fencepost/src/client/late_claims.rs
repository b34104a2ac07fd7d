//! Releases the locks that a late request of this client takes (C1).
//!
//! A proxy or a network path can delay a request for longer than the client waits. The client goes on over a new
//! connection, and releases its claim. Then the old request arrives, and takes the lock for nobody.
//!
//! # Design
//!
//! **The client repeats the release each second, if a request of the claim got no answer.** That works on every store,
//! and harms nobody, since no other claim has this owner token (O2). Rejected: a copy of the release behind the
//! request, which needs a connection that is still open and keeps the order; a note of each release in the store, which
//! every lock would pay for.
//!
//! **Claims with a long TTL get more of the limited releases.** A late grant with a short TTL soon expires by itself.
//! Rejected: equal turns. In storms, hundreds of short claims then kept a lock with a long TTL blocked for 30 s.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Holder, Holding, Release},
    clock::{self, Clock, Moment},
    error::{Error, ErrorKind},
    layer::StoreLayer,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    store::{BoxFuture, Store},
    task,
};
use tokio::runtime::Handle;

/// How long after the end of its acquire the client expects a late request.
const FOLLOW_FOR: Duration = Duration::from_secs(60);
/// The pause between two rounds of releases.
const PAUSE: Duration = Duration::from_secs(1);
/// The most releases in one round. After an outage, thousands of claims may lack an answer.
const PER_ROUND: usize = 16;
/// The most claims that the client follows. With more, the rounds could not reach each one in its time.
const MAX_CLAIMS: usize = 1024;

/// The client's store. As a layer, it also sees the release of a detached lease.
#[derive(Debug)]
pub(crate) struct LateClaims {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest one is first.
    claims: VecDeque<Followed>,
    has_task: bool,
}

#[derive(Debug)]
struct Followed {
    claim: Arc<Claim>,
    stage: Stage,
    until: Moment,
    /// The round of its last repeated release, or else the end of its acquire.
    repeated_at: Moment,
}

/// The state of a claim in the store, apart from its late requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The claim may have a grant or a place. The repeats begin after the store has answered a release.
    Unreleased,
    /// The claim has neither a grant nor a place.
    Ended,
}

impl LateClaims {
    pub(crate) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self { store, clock, runtime, state: Mutex::default() })
    }

    /// Follows a claim with an unanswered request. The client must send no further claim with its owner token.
    pub(crate) fn follow(self: &Arc<Self>, claim: Arc<Claim>, stage: Stage) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        if state.claims.len() == MAX_CLAIMS {
            state.claims.pop_front();
        }
        state.claims.push_back(Followed { claim, stage, until: now.after(FOLLOW_FOR), repeated_at: now });
        let needs_task = !std::mem::replace(&mut state.has_task, true);
        drop(state);
        if needs_task {
            task::spawn_on(&self.runtime, repeat_releases(Arc::downgrade(self), self.clock.clone()));
        }
    }

    /// Forgets the claims whose time is over. If none is left, the task must end.
    fn begin_round(&self, round: Moment) -> bool {
        let mut state = self.state.lock();
        state.claims.retain(|followed| round < followed.until);
        state.has_task = !state.claims.is_empty();
        state.has_task
    }

    /// The most urgent claim that has had no release in this round.
    fn next_in(&self, round: Moment) -> Option<Arc<Claim>> {
        let mut state = self.state.lock();
        let ended = state.claims.iter_mut().filter(|followed| followed.stage == Stage::Ended);
        let due = ended.filter(|followed| followed.repeated_at < round);
        let next = due.max_by_key(|followed| followed.urgency(round))?;
        next.repeated_at = round;
        Some(next.claim.clone())
    }
}

/// Keeps no client alive, and does not delay its closing.
async fn repeat_releases(late_claims: Weak<LateClaims>, clock: Arc<dyn Clock>) {
    loop {
        clock::sleep(&*clock, PAUSE).await;
        let Some(this) = late_claims.upgrade() else { return };
        let round = clock.now();
        if !this.begin_round(round) {
            return;
        }

        for _ in 0..PER_ROUND {
            let Some(claim) = this.next_in(round) else { break };
            let lock = claim.name();
            match this.store.release(&claim.holding).await {
                Ok(Release::Released) => {
                    tracing::info!(lock = %lock.masked(), "the client released what a late request had taken")
                }
                Ok(Release::AlreadyExpired | Release::HeldByOther) => {}
                Err(error) if error.kind() == ErrorKind::Closed => return,
                Err(error) => {
                    tracing::debug!(lock = %lock.masked(), %error, "the client could not repeat a release");
                    break;
                }
            }
        }
    }
}

impl Followed {
    /// The time since its last release, weighted by the time for which a late grant would block the lock.
    fn urgency(&self, now: Moment) -> u128 {
        now.since(self.repeated_at).as_millis() * self.claim.ttl.get().min(FOLLOW_FOR).as_millis()
    }

    /// The modes may differ, after a downgrade. A release of another lock with this owner token ends nothing (O2).
    fn ends_with(&self, released: &Holding) -> bool {
        let is_released = |name: &LockName| released.wants().iter().any(|want| want.name == *name);
        *self.claim.owner() == released.owner && self.claim.holding.wants().iter().all(|want| is_released(&want.name))
    }
}

impl StoreLayer for LateClaims {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        if !self.state.lock().claims.iter().any(|followed| followed.ends_with(holding)) {
            return self.store.release(holding);
        }
        Box::pin(async move {
            // The repeats must not begin before this reply: a caller may rely on a release that the store has refused
            // (O3).
            let answer = self.store.release(holding).await?;
            let mut state = self.state.lock();
            let ended = state.claims.iter_mut().filter(|followed| followed.ends_with(holding));
            ended.for_each(|followed| followed.stage = Stage::Ended);
            Ok(answer)
        })
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        self.store.find_holder(name, owner)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.state.lock().claims.clear();
        self.store.close()
    }
}
