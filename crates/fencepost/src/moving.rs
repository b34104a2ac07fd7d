//! Two stores at once, while all clients move from one to the other.
//!
//! | step | URL | locks are held in | fences come from |
//! |---|---|---|---|
//! | 1 | `OLD` | the old store | the old store |
//! | 2 | `OLD?moving_to=NEW` | both | the old store |
//! | 3 | `NEW?moving_from=OLD` | both | the new store |
//! | 4 | `NEW` | the new store | the new store |
//!
//! Clients of two neighbouring steps can run beside each other: they exclude each other in a store that both use, and a
//! resource sees rising fences.
//!
//! # Design
//!
//! **Every client takes the lock in the old store first.** So no two clients wait for each other, and the new store
//! learns the fence of the old one before it issues its own. Rejected: both at once, where two clients can each get one
//! of them.
//!
//! **A claim that may have lost the lock in the old store begins again under a new owner token.** The cleaner releases
//! the old token's claim in both stores. Otherwise the next holder in the old store would wait behind it in the new
//! one. Rejected: a new token after each failure of the new store, since the client would wait behind its own earlier
//! try and report the lock as busy.
//!
//! **There are no cells, permits or several locks in one step.** Nothing else orders the changes of a cell in two
//! stores, and the two stores would give different slots to one permit.

mod fences;
mod listing;
mod step;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use fencepost_core::{
    capabilities::{Capabilities, FreedOnDeath},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Mode, Patience, Release, Renewal, Want},
    clock::{self, Clock, Moment, Sent},
    diagnosis::Finding,
    error::{Applied, Error, ErrorKind, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    machine::deadline,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, Descriptor, Guard, LossReporter, Store},
};
use futures_util::future::{join, try_join};

pub(crate) use self::step::{Step, capabilities, take_other};

/// The store that clients use in steps 2 and 3.
#[derive(Debug)]
pub(crate) struct MovingStore {
    old: Arc<dyn Store>,
    new: Arc<dyn Store>,
    step: Step,
    clock: Arc<dyn Clock>,
    capabilities: Capabilities,
    /// Whether this client knows that fences come from the new store.
    switched: AtomicBool,
    /// Whether this client has written the mark that announces this switch. The mark expires, so each client of step 3
    /// writes it again.
    has_marked: AtomicBool,
    /// The new store issues only fences above this one. `u64::MAX` if its fences cannot be raised.
    minimum_fence: AtomicU64,
    /// The claims that wait in one of the stores.
    waiting: Mutex<HashSet<Owner>>,
    /// The claims that have got the lock in the old store, and so may have it or a place in the new one.
    half_way: Mutex<HashSet<Owner>>,
}

impl MovingStore {
    /// The store for `step`, whose URL names `main` first.
    pub(crate) fn new(step: Step, main: Arc<dyn Store>, other: Arc<dyn Store>, clock: Arc<dyn Clock>) -> Self {
        let capabilities = capabilities(step, main.capabilities(), other.capabilities());
        let (old, new) = step.old_and_new(main, other);
        Self {
            old,
            new,
            step,
            clock,
            capabilities,
            switched: AtomicBool::new(false),
            has_marked: AtomicBool::new(false),
            minimum_fence: AtomicU64::new(0),
            waiting: Mutex::default(),
            half_way: Mutex::default(),
        }
    }

    /// The store that the URL names first.
    fn main(&self) -> &dyn Store {
        if self.step == Step::Two { &*self.old } else { &*self.new }
    }

    /// Notes that a claim is no longer under way. Returns whether it waited.
    fn forget(&self, owner: &Owner) -> bool {
        self.half_way.lock().remove(owner);
        self.waiting.lock().remove(owner)
    }

    /// Takes the lock in the old store, or confirms that the claim still has it.
    async fn claim_old(&self, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
        match self.old.claim(claim, patience).await {
            Ok(Claimed::Granted(grant)) => Ok(Claimed::Granted(grant)),
            // The claim had this lock and may have lost it, so it must begin again under a new owner token.
            answer if self.half_way.lock().contains(claim.owner()) => {
                Err(answer.err().unwrap_or_else(|| self.lost_old(claim)).outcome_unknown().spending_owner())
            }
            answer => answer,
        }
    }

    fn lost_old(&self, claim: &Claim) -> Error {
        let message = "this client lost the lock in the old store while it waited for the one in the new store";
        let error = Error::new(ErrorKind::Unavailable, Operation::Wait, message).spending_owner();
        error.on_lock(claim.name()).in_store(self.old.capabilities().store)
    }

    async fn claim_both(&self, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
        self.check_support(claim)?;
        let in_old = match self.claim_old(claim, patience).await? {
            Claimed::Granted(in_old) => in_old,
            not_granted => return Ok(not_granted),
        };
        self.half_way.lock().insert(*claim.owner());

        // From here on, an error leaves the lock in the old store.
        let claimed = async {
            self.prepare_fences(in_old.fence).await?;
            loop {
                match self.new.claim(claim, patience).await? {
                    Claimed::Granted(in_new) => {
                        if let Some(grant) = self.combine_grants(claim, &in_old, in_new).await? {
                            return Ok(Claimed::Granted(grant));
                        }
                    }
                    Claimed::Busy(busy) => {
                        _ = self.old.release(&claim.holding).await?;
                        return Ok(Claimed::Busy(busy));
                    }
                    Claimed::Queued(busy) => return Ok(Claimed::Queued(busy)),
                }
            }
        };

        claimed.await.map_err(Error::outcome_unknown)
    }

    async fn turn_in_both(&self, claim: &Claim) -> Result<Grant, Error> {
        loop {
            let in_old = Mutex::new(turn_in(&*self.old, claim, self.claim_old(claim, Patience::Queue).await?).await?);
            self.half_way.lock().insert(*claim.owner());
            let fence = in_old.lock().fence;
            let in_new = async {
                self.prepare_fences(fence).await?;
                turn_in(&*self.new, claim, self.new.claim(claim, Patience::Queue).await?).await
            };
            let in_new = tokio::select! {
                biased;
                lost = self.keep_old(claim, &in_old) => return Err(lost),
                in_new = in_new => in_new?,
            };

            let in_old = in_old.lock().clone();
            if let Some(grant) = self.combine_grants(claim, &in_old, in_new).await? {
                return Ok(grant);
            }
        }
    }

    /// Renews the grant in the old store while the client waits for the new one. Completes when the grant is lost.
    async fn keep_old(&self, claim: &Claim, grant: &Mutex<Grant>) -> Error {
        let claims = [Arc::new(claim.clone())];
        loop {
            let Grant { counted_from, ttl, .. } = grant.lock().clone();
            // A grant that does not expire is lost only when the store reports that, and the watchdog receives that
            // report.
            let Some(ttl) = ttl else { return std::future::pending().await };
            clock::sleep(&*self.clock, ttl / 6).await;

            let lost = match self.old.renew(&claims).await.pop() {
                Some(Ok(Renewal::Renewed { counted_from, ttl })) => {
                    let mut grant = grant.lock();
                    (grant.counted_from, grant.ttl) = (counted_from, Some(ttl));
                    false
                }
                Some(Ok(Renewal::Lost(_))) => true,
                Some(Err(_)) | None => self.clock.now() >= end_of(counted_from, Some(ttl)),
            };

            if lost {
                return self.lost_old(claim);
            }
        }
    }

    fn check_support(&self, claim: &Claim) -> Result<(), Error> {
        let what = match claim.holding.wants() {
            [Want { mode: Mode::Permits { .. }, .. }] => "a semaphore",
            [_] => return Ok(()),
            _ => "several locks in one step",
        };
        let message = format!("{what} cannot be held in two stores at once");
        Err(Error::new(ErrorKind::Unsupported, Operation::Claim, message)
            .not_applied()
            .on_lock(claim.name())
            .in_store(self.capabilities.store)
            .advise(
                "see docs/operations/move-to-another-store.md for what to do with it while clients move \
                 to another store",
            ))
    }

    /// Combines the renewals of a grant that must last in both stores.
    fn both_renewed(&self, old: Result<Renewal, Error>, new: Result<Renewal, Error>) -> Result<Renewal, Error> {
        // A store whose grants do not expire has nothing to renew, and says that the grant is still there.
        let lasts =
            |store: &dyn Store, error: &Error| !store.capabilities().expires && error.kind() == ErrorKind::Unsupported;
        match (old, new) {
            (Ok(lost @ Renewal::Lost(_)), _) | (_, Ok(lost @ Renewal::Lost(_))) => Ok(lost),
            (Ok(old), Ok(new)) => Ok(earlier(old, new)),
            (Err(error), Ok(new)) if lasts(&*self.old, &error) => Ok(new),
            (Ok(old), Err(error)) if lasts(&*self.new, &error) => Ok(old),
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }
}

impl Store for MovingStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(async move {
            let claimed = self.claim_both(claim, patience).await;
            match &claimed {
                Ok(Claimed::Queued(_)) => _ = self.waiting.lock().insert(*claim.owner()),
                Ok(Claimed::Granted(_) | Claimed::Busy(_)) => _ = self.forget(claim.owner()),
                Err(_) => {}
            }
            claimed
        })
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(async {
            let grant = self.turn_in_both(claim).await.map_err(Error::outcome_unknown)?;
            self.forget(claim.owner());
            Ok(grant)
        })
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async {
            let (old, new) = join(self.old.renew(claims), self.new.renew(claims)).await;
            old.into_iter().zip(new).map(|(old, new)| self.both_renewed(old, new)).collect()
        })
    }

    /// The main store comes first, and its result counts: it keeps the clients of both neighbouring steps out. If the
    /// holder is another process, it is notified of the first release and may make the second one itself.
    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(async {
            let main = self.main().release(holding).await;
            // A clone, since a lost reply of the other store must not excuse a loss in the main one.
            let other = if self.step == Step::Two { &self.new } else { &self.old }.release(&holding.clone()).await;
            let waited = self.forget(&holding.owner);
            // If only one store has released the lock, a repeat finds it gone there. That is no loss.
            let is_untouched =
                [&main, &other].iter().all(|answer| matches!(answer, Err(error) if error.applied() == Applied::No));
            let failed = |error: Error| error.after_unclear(!is_untouched);
            Ok(match (main.map_err(failed)?, other.map_err(failed)?) {
                // A waiter may not have reached the main store yet.
                (_, Release::Released) if waited => Release::Released,
                (main, _) => main,
            })
        })
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        Box::pin(async {
            Ok(match try_join(self.old.detach(claim), self.new.detach(claim)).await? {
                (Some(old), Some(new)) => Some(earlier(old, new)),
                (Some(lost @ Renewal::Lost(_)), None) | (None, Some(lost @ Renewal::Lost(_))) => Some(lost),
                _ => None, // it ends in one of them when it would have ended before
            })
        })
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(self.inspect_both(only))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_both(request))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.old.prune(pruning).await?;
            self.new.prune(pruning).await
        })
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(self.break_both(name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(async {
            let (old, new) = try_join(self.old.downgrade(claim), self.new.downgrade(claim)).await?;
            Ok(earlier(old, new))
        })
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { try_join(self.old.expect_primary(), self.new.expect_primary()).await.map(drop) })
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async {
            let (old, new) = try_join(self.old.diagnose(), self.new.diagnose()).await?;
            let named = |finding: Finding, which: &str| match &finding.server {
                Some(server) => finding.clone().on(format!("{which}: {server}")),
                None => finding.on(which),
            };
            let old = old.into_iter().map(|finding| named(finding, "old store"));
            Ok(old.chain(new.into_iter().map(|finding| named(finding, "new store"))).collect())
        })
    }

    fn report_losses(&self, to: LossReporter) {
        self.old.report_losses(to.clone());
        self.new.report_losses(to);
    }

    /// The descriptor of the store whose grant ends with the process, if only one of the stores has such grants.
    fn descriptor(&self, holding: &Holding) -> Option<std::io::Result<Descriptor>> {
        let ends_with_process = |store: &Arc<dyn Store>| store.capabilities().freed_on_death == FreedOnDeath::AtOnce;
        match (ends_with_process(&self.old), ends_with_process(&self.new)) {
            (true, true) => None, // one descriptor cannot keep both grants
            (true, false) => self.old.descriptor(holding),
            (false, _) => self.new.descriptor(holding),
        }
    }

    fn guard(&self, holding: &Holding) -> Option<Guard> {
        self.main().guard(holding)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            join(self.old.close(), self.new.close()).await;
        })
    }
}

/// Waits for the lock in one store, unless that has granted it.
async fn turn_in(store: &dyn Store, claim: &Claim, claimed: Claimed) -> Result<Grant, Error> {
    match claimed {
        Claimed::Granted(grant) => Ok(grant),
        Claimed::Queued(_) | Claimed::Busy(_) => store.turn(claim).await,
    }
}

/// The renewal that ends first, or the loss.
fn earlier(a: Renewal, b: Renewal) -> Renewal {
    let end = |renewal| match renewal {
        Renewal::Renewed { counted_from, ttl } => end_of(counted_from, Some(ttl)),
        Renewal::Lost(_) => Moment::default(),
    };
    if end(a) <= end(b) { a } else { b }
}

fn end_of(counted_from: Sent, ttl: Option<Duration>) -> Moment {
    ttl.map_or(Moment::END, |ttl| deadline(counted_from.moment(), ttl))
}
