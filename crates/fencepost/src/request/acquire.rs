//! Acquires a lock: claims it, waits in the queue, and tries again while the store is unreachable.
//!
//! [`Acquire::run`] races that loop against the wait timeout and the closing of the client. Since the loop can be
//! dropped at any point, it notes in [`Progress`] what to report at the timeout, and whether a release is needed.

use std::{convert::Infallible, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use fencepost_core::{
    backoff::jitter,
    claim::{Attempt, Claim, Claimed, Contention, Grant, Holding, Patience},
    clock::{self, Moment},
    error::{Applied, Error, ErrorKind, Operation},
    exchange::Outcome,
    future::boxed,
    limits::{Ttl, Wait},
    machine::{LeaseMachine, Upkeep},
    mutex::Mutex,
    owner::Owner,
    purpose::Purpose,
    store::BoxFuture,
};

use super::LeaseOptions;
use crate::{
    client::{
        Client,
        busy_answers::BusyAnswer,
        cleaner::{LastRequest, PendingWork},
        late_claims::Stage,
        takeover::{place_in, release_dead, release_dead_while_waiting},
    },
    lease::{Hold, Lease},
    outage::Outage,
};

/// The store has this long for its first answer, even if the wait timeout is shorter. Only an answer shows that a lock
/// is busy (C2).
pub(crate) const FIRST_ANSWER_WITHIN: Duration = Duration::from_millis(100);

/// How long before the end of the wait timeout the client asks again who holds the lock.
const REFRESH_BEFORE_END: Duration = Duration::from_millis(250);
/// The client asks again only if fewer waiters than this were ahead of it, since the answer lists the whole queue.
const REFRESH_BELOW: u64 = 32;

/// Makes a new owner token, claims the locks that `holding` returns for it, and waits for the grant.
pub(crate) async fn acquire_lease<P: Purpose, H: Hold>(
    client: Arc<Client>,
    options: LeaseOptions,
    holding: impl FnOnce(Owner) -> Holding,
) -> Result<Attempt<Lease<P, H>>, Error> {
    let claim = Claim {
        holding: holding(Owner::random()?),
        ttl: Ttl::new(options.ttl)?,
        claimant: client.claimant_with(options.labels),
    };
    client.ignored.check_claim(client.store.capabilities(), &claim, options.upkeep);
    client.stored_passwords.check(&claim)?;
    client.watchdog.check_runtime();

    let patience = if options.may_queue && options.wait != Wait::Once { Patience::Queue } else { Patience::Once };
    let acquire = Acquire::new(client, claim, options.upkeep);
    Ok(match acquire.run(options.wait, patience).await? {
        Attempt::Acquired((machine, grant)) => Attempt::Acquired(acquire.into_lease(machine, grant)),
        Attempt::Busy(mut busy) => {
            busy.holder.iter_mut().for_each(|holder| holder.claimant = holder.claimant.without_process());
            Attempt::Busy(busy)
        }
    })
}

/// One claim on its way to a grant. If it is dropped before the grant, the client releases it in the background (C1).
struct Acquire {
    client: Arc<Client>,
    /// It has a mutex because `change_owner` replaces it, while the futures in `run` share this struct.
    claim: Mutex<Arc<Claim>>,
    upkeep: Upkeep,
    progress: Mutex<Progress>,
    /// Delays the closing of the client until this claim has a lease or has passed to the cleaner.
    _pending: PendingWork,
}

#[derive(Debug, Default)]
struct Progress {
    /// `None` while the store cannot have a record of this claim, so there is nothing to release.
    last_request: Option<LastRequest>,
    /// The last answer and its time, to report when the wait timeout expires.
    last_answer: Option<(Moment, Result<Contention, Error>)>,
}

impl Progress {
    /// Whether the store has neither said that the lock is busy, nor shown that it is unavailable.
    fn lacks_answer(&self) -> bool {
        self.last_answer.as_ref().is_none_or(|(_, answer)| answer.as_ref().is_err_and(Error::is_crowded))
    }
}

impl Acquire {
    fn new(client: Arc<Client>, claim: Claim, upkeep: Upkeep) -> Self {
        let _pending = client.cleaner.begin();
        let claim = Arc::new(claim);
        client.allow_takeover(&claim);
        Self { client, claim: Mutex::new(claim), upkeep, progress: Mutex::default(), _pending }
    }

    async fn run(&self, wait: Wait, patience: Patience) -> Result<Attempt<(LeaseMachine, Grant)>, Error> {
        tokio::select! {
            biased;
            error = self.client.closing() => {
                let has_asked = self.with_progress(|progress| progress.last_request.is_some());
                Err(if has_asked { error } else { error.not_applied() })
            }
            outcome = self.claim_with_retries(wait, patience) => outcome,
            span = self.waiting_time_over(wait) => self.timed_out(span),
        }
    }

    async fn claim_with_retries(
        &self,
        wait: Wait,
        patience: Patience,
    ) -> Result<Attempt<(LeaseMachine, Grant)>, Error> {
        let mut outage = Outage::since(self.client.clock.now());
        loop {
            let error = match self.claim_once(patience, &mut outage).await {
                Ok(Attempt::Acquired(grant)) => return self.start_machine(grant),
                Ok(Attempt::Busy(busy)) => return Ok(Attempt::Busy(busy)),
                Err(error) => error,
            };
            if !outage.tolerate(&error, wait, self.client.clock.now(), &self.client.outage_warning) {
                return Err(error);
            }

            if error.owner_is_spent() {
                self.change_owner()?;
            }

            self.remember_answer(Err(error));
            clock::sleep(&*self.client.clock, outage.backoff.pause()).await;
            // The store has reported the loss of a grant whose reply never arrived. With the same owner token, the
            // watchdog would apply that loss to the next grant.
            if self.client.watchdog.has_early_loss(self.claim().owner()) {
                self.change_owner()?;
            }
        }
    }

    /// Claims once, and waits for the turn if the store has queued the claim.
    async fn claim_once(&self, patience: Patience, outage: &mut Outage) -> Result<Attempt<Grant>, Error> {
        let claim = self.claim();
        let earlier_request = self.with_progress(|progress| progress.last_request.replace(LastRequest::Unanswered));
        // The whole call counts as one request too, since some stores do not report their single requests.
        let request = claim.holding.trail().begin();
        let claimed = self.client.store.claim(&claim, patience).await;
        request.end(outcome_of(&claimed));

        // The work after a refusal is boxed, since each caller copies this future, also for a free lock.
        let rest = match claimed {
            Ok(Claimed::Granted(grant)) => return Ok(Attempt::Acquired(grant)),
            Ok(Claimed::Busy(busy)) => self.after_busy(&claim, busy, patience, outage),
            Ok(Claimed::Queued(busy)) => {
                *outage = Outage::default();
                boxed(self.wait_for_turn(&claim, busy))
            }
            Err(error) if error.applied() == Applied::No => {
                self.with_progress(|progress| progress.last_request = earlier_request);
                return Err(error.after_unclear(earlier_request.is_some()));
            }
            Err(error) => return Err(error),
        };
        rest.await
    }

    /// Claims again if the holder has ended and the client could release its lock.
    fn after_busy<'a>(
        &'a self,
        claim: &'a Claim,
        busy: Contention,
        patience: Patience,
        outage: &'a mut Outage,
    ) -> BoxFuture<'a, Result<Attempt<Grant>, Error>> {
        self.with_progress(|progress| progress.last_request = None);
        boxed(async move {
            if !release_dead(&self.client, claim, &busy).await {
                return Ok(Attempt::Busy(busy));
            }
            self.change_owner()?; // the store may have sent a release for the refused claim
            self.claim_once(patience, outage).await
        })
    }

    async fn wait_for_turn(&self, claim: &Claim, busy: Contention) -> Result<Attempt<Grant>, Error> {
        // The last request still counts as unanswered: a store may repeat the claim while it waits.
        self.remember_answer(Ok(busy.clone()));
        let shared = self.client.busy_answers.get(claim.name());
        shared.note(claim, self.client.clock.now(), &busy);
        tokio::select! {
            biased;
            grant = self.client.store.turn(claim) => {
                claim.holding.trail().note(outcome_of(&grant));
                grant.map(Attempt::Acquired)
            }
            never = self.watch_queues(claim, busy) => match never {},
        }
    }

    /// Watches the clients ahead of a queued claim. A claim for several locks can go from one queue to the next.
    async fn watch_queues(&self, claim: &Claim, mut busy: Contention) -> Infallible {
        loop {
            busy = tokio::select! {
                biased;
                next = claim.holding.next_queue() => next,
                never = release_dead_while_waiting(&self.client, claim, busy) => return never,
            };
            self.remember_answer(Ok(busy.clone()));
        }
    }

    /// Passes the claim to the cleaner, and continues with a copy that has a new owner token.
    fn change_owner(&self) -> Result<(), Error> {
        let mut next = (*self.claim()).clone();
        next.holding.owner = Owner::random()?;
        self.abandon();
        *self.claim.lock() = Arc::new(next);
        self.client.allow_takeover(&self.claim());
        Ok(())
    }

    /// Asks the cleaner to release the claim, if the store may have granted or queued it.
    fn abandon(&self) {
        let last_request = self.with_progress(|progress| progress.last_request.take());
        self.follow_late_requests(if last_request.is_some() { Stage::Unreleased } else { Stage::Ended });
        if let Some(last_request) = last_request {
            self.client.cleaner.release(self.claim(), last_request);
        }
    }

    /// Asks the client to keep releasing this claim if one of its requests got no answer, since that may still arrive.
    fn follow_late_requests(&self, stage: Stage) {
        if self.claim.lock().holding.trail().take_pending() {
            self.client.late_claims.follow(self.claim(), stage);
        }
    }

    fn claim(&self) -> Arc<Claim> {
        self.claim.lock().clone()
    }

    fn start_machine(&self, grant: Grant) -> Result<Attempt<(LeaseMachine, Grant)>, Error> {
        let now = self.client.clock.now();
        match LeaseMachine::begin(now, &grant, self.upkeep, jitter()) {
            Ok(machine) => Ok(Attempt::Acquired((machine, grant))),
            Err(late) => {
                let ttl = grant.ttl.unwrap_or_default();
                let message = format!(
                    "the store's reply took {:?}, but the lease lasts only {ttl:?}, so it had expired on arrival",
                    late.took
                );
                Err(Error::new(ErrorKind::LateGrant, Operation::Claim, message)
                    .on_lock(self.claim().name())
                    .in_store(self.client.store.capabilities().store)
                    .applied_in_full()
                    .advise("use a longer TTL; the client releases this lease"))
            }
        }
    }

    fn remember_answer(&self, answer: Result<Contention, Error>) {
        let now = self.client.clock.now();
        self.with_progress(|progress| progress.last_answer = Some((now, answer)));
    }

    /// Completes at the end of the wait timeout, and returns its length.
    ///
    /// After each quarter of that time, a claim that has no answer peeks whether the lock is busy. Shortly before the
    /// end, it asks again who holds the lock, so that "busy" names the present holder. It also extends a very short
    /// timeout until the store's first answer, up to [`FIRST_ANSWER_WITHIN`].
    async fn waiting_time_over(&self, wait: Wait) -> Duration {
        let Wait::AtMost(span) = wait else { return std::future::pending().await };
        let clock = &*self.client.clock;
        let began = clock.now();
        clock.sleep_until(began.after(span / 4)).await;
        // From now on, the client keeps the answers to its other claims for this lock, even after those have ended.
        let shared = self.client.busy_answers.get(self.claim().name());
        let ask = || async {
            for quarter in 1..=3 {
                clock.sleep_until(began.after(span / 4 * quarter)).await;
                if self.with_progress(|progress| progress.lacks_answer()) {
                    shared.peek(&*self.client.store, clock, &self.claim(), began).await;
                }
            }
            clock.sleep_until(began.after(span - REFRESH_BEFORE_END.min(span / 4))).await;
            self.refresh_holder().await;
        };
        let end = clock.sleep_until(began.after(span));
        tokio::pin!(end);
        tokio::select! {
            biased;
            () = Box::pin(ask()) => end.await,
            () = &mut end => {}
        }
        if span < FIRST_ANSWER_WITHIN {
            self.first_answer(began.after(FIRST_ANSWER_WITHIN)).await;
        }
        self.adopt_answer(&shared, began);
        span
    }

    /// Takes the answer to another claim, if this one has none of its own.
    fn adopt_answer(&self, shared: &BusyAnswer, began: Moment) {
        let mut progress = self.progress.lock();
        if progress.lacks_answer()
            && let Some((at, busy)) = shared.for_claim(&self.claim(), began)
        {
            progress.last_answer = Some((at, Ok(busy)));
        }
    }

    /// Completes when the store has answered, or at `limit`.
    async fn first_answer(&self, limit: Moment) {
        let has_answer = || self.with_progress(|progress| progress.last_answer.is_some());
        tokio::select! {
            biased;
            // This future needs no waker: `run` polls it each time that it has polled the claim.
            () = poll_fn(|_| if has_answer() { Poll::Ready(()) } else { Poll::Pending }) => {}
            () = self.client.clock.sleep_until(limit) => {}
        }
    }

    /// Asks who holds the lock now. The holder may have changed since the claim was queued.
    async fn refresh_holder(&self) {
        let queued = self.with_progress(|progress| match &progress.last_answer {
            Some((_, Ok(busy))) if busy.ahead.unwrap_or(0) < REFRESH_BELOW => Some(busy.clone()),
            _ => None,
        });
        let Some(mut busy) = queued else { return };
        let claim = self.claim();
        let lock = busy.lock.as_ref().unwrap_or(claim.name());
        let Ok(states) = self.client.store.inspect(Some(lock)).await else { return };
        let Some(state) = states.into_iter().next() else { return };
        busy.ahead = busy.ahead.and(place_in(&state, &claim));
        // A lock without a holder is reserved for a paused waiter. If this claim is the only holder, the store has just
        // offered it the lock, and the earlier answer stays.
        let is_free = state.holders.is_empty();
        busy.holder = state.holders.into_iter().find(|holder| holder.owner != Some(*claim.owner()));
        if busy.holder.is_some() || is_free {
            self.remember_answer(Ok(busy));
        }
    }

    fn timed_out<T>(&self, span: Duration) -> Result<Attempt<T>, Error> {
        match self.with_progress(|progress| progress.last_answer.take()) {
            Some((at, Ok(mut busy))) => {
                let since = self.client.clock.now().since(at);
                if let Some(left) = busy.holder.as_mut().and_then(|holder| holder.expires_in.as_mut()) {
                    *left = left.saturating_sub(since);
                }
                Ok(Attempt::Busy(busy))
            }
            // The client may have sent another request after this error, and the store may still apply it.
            Some((_, Err(error))) => {
                Err(error.after_unclear(self.with_progress(|progress| progress.last_request.is_some())))
            }
            None => {
                let message = format!("the store did not answer within the wait timeout of {span:.1?}");
                Err(Error::new(ErrorKind::Unavailable, Operation::Claim, message)
                    .on_lock(self.claim().name())
                    .in_store(self.client.store.capabilities().store)
                    .advise("if the store still grants the lock, the client releases it"))
            }
        }
    }

    fn into_lease<P: Purpose, H: Hold>(self, machine: LeaseMachine, grant: Grant) -> Lease<P, H> {
        self.follow_late_requests(Stage::Unreleased);
        let held = self.client.watchdog.add(machine, self.claim());
        self.with_progress(|progress| progress.last_request = None); // from now on the lease releases it
        Lease::new(self.client.clone(), held, grant)
    }

    fn with_progress<T>(&self, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(&mut self.progress.lock())
    }
}

impl Drop for Acquire {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// The outcome of a whole call of the store.
fn outcome_of<T>(result: &Result<T, Error>) -> Outcome {
    if result.as_ref().is_err_and(|error| error.applied() == Applied::Unknown) {
        Outcome::Pending
    } else {
        Outcome::Known
    }
}
