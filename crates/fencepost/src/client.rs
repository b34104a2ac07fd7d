//! One client: a store, its watchdog and its cleaner, shared by all clones of a `Locks` and all its leases.

pub(crate) mod busy_answers;
pub(crate) mod cleaner;
mod closing;
mod ignored;
mod labelled;
pub(crate) mod late_claims;
mod pacing;
pub(crate) mod spawned;
mod stored_passwords;
pub(crate) mod takeover;
pub(crate) mod watchdog;

use std::{
    any::Any,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencepost_core::{
    claim::{Claim, Claimant, Holding},
    clock::Clock,
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
    mutex::Mutex,
    per_lock::PerLock,
    process::Process,
    store::{LossReporter, Store},
    task::Home,
};
use tokio::{runtime::Handle, sync::SetOnce};

use self::{
    cleaner::{Cleaner, LastRequest},
    ignored::IgnoredOptions,
    labelled::LabelledClaimant,
    late_claims::LateClaims,
    pacing::Paced,
    spawned::Spawned,
    stored_passwords::StoredPasswords,
    takeover::{EndsWith, Neighbours},
    watchdog::Watchdog,
};
use crate::{
    os::{claim_list, descendants},
    outage::LastWarning,
};

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) store: Arc<dyn Store>,
    /// The store below [`Paced`], for the reads that a renewal itself needs.
    pub(crate) unpaced_store: Arc<dyn Store>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) home: Arc<Home>,
    pub(crate) watchdog: Watchdog,
    pub(crate) cleaner: Cleaner,
    pub(crate) spawned: Spawned,
    pub(crate) late_claims: Arc<LateClaims>,
    pub(crate) claimant: Arc<Claimant>,
    /// The claimant for locks that end with this process, whatever it has started.
    with_process: OnceLock<Arc<Claimant>>,
    /// The claimant for locks that end with this process and its descendants.
    with_descendants: OnceLock<Arc<Claimant>>,
    labelled: LabelledClaimant,
    /// Whether new claims use `with_process`.
    pub(crate) ignores_descendants: AtomicBool,
    /// Whether locks stay held for their TTL after this process has ended.
    pub(crate) outlives_process: AtomicBool,
    /// Records claims for takeover. `None` if no other process can take locks over.
    claim_list: Option<claim_list::Writer>,
    pub(crate) ignored: IgnoredOptions,
    pub(crate) stored_passwords: StoredPasswords,
    pub(crate) neighbours: Neighbours,
    /// Of this client's waiters far back in a lock's queue, only the one that holds this mutex watches for dead
    /// holders.
    pub(crate) lookouts: PerLock<tokio::sync::Mutex<()>>,
    pub(crate) busy_answers: PerLock<busy_answers::BusyAnswer>,
    /// The values of [`shared`](Self::shared).
    shared: Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
    pub(crate) outage_warning: LastWarning,
    /// Whether the program takes its locks for other processes, and knows when their work has ended.
    pub(crate) serves_other_processes: AtomicBool,
    closing: SetOnce<()>,
    closed: SetOnce<()>,
}

impl Client {
    pub(crate) fn start(store: Arc<dyn Store>, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        let runtime = Handle::try_current().map_err(|source| {
            Error::new(ErrorKind::Misconfigured, Operation::Open, "`Locks` must be opened inside a Tokio runtime")
                .not_applied()
                .caused_by(source)
                .advise("use `fencepost::blocking` in a program without one")
        })?;

        let home = Arc::new(Home::here());
        let unpaced_store = store.clone();
        let store = Paced::around(store, &clock, &home);
        let late_claims = LateClaims::new(store, clock.clone(), runtime.clone());
        let store: Arc<dyn Store> = late_claims.clone();
        let (reporter, losses) = LossReporter::channel();
        store.report_losses(reporter.clone());
        let is_shared = !store.capabilities().in_process;
        let can_be_taken_over = is_shared && store.capabilities().expires && Process::this().is_some();
        let cleaner = Cleaner::new(store.clone(), clock.clone(), runtime.clone());
        let watchdog = Watchdog::start(store.clone(), clock.clone(), cleaner.clone(), losses, reporter, &runtime);

        Ok(Arc::new(Self {
            claim_list: can_be_taken_over.then(claim_list::Writer::new),
            ignored: IgnoredOptions::default(),
            stored_passwords: StoredPasswords::default(),
            // Where leases do not expire, the store itself frees the lock of a dead process.
            outlives_process: AtomicBool::new(!store.capabilities().expires),
            store,
            unpaced_store,
            clock,
            watchdog,
            cleaner,
            spawned: Spawned::default(),
            late_claims,
            claimant: Arc::new(Claimant::here()),
            with_process: OnceLock::new(),
            with_descendants: OnceLock::new(),
            labelled: LabelledClaimant::default(),
            ignores_descendants: AtomicBool::new(!can_be_taken_over),
            home,
            neighbours: Neighbours::default(),
            lookouts: PerLock::default(),
            busy_answers: PerLock::default(),
            shared: Mutex::default(),
            outage_warning: LastWarning::default(),
            serves_other_processes: AtomicBool::new(false),
            closing: SetOnce::new(),
            closed: SetOnce::new(),
        }))
    }

    /// This client's one value of the type `T`. A primitive keeps there what all its calls share.
    pub(crate) fn shared<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        let mut all = self.shared.lock();
        let known = all.iter().find_map(|value| value.clone().downcast().ok());
        known.unwrap_or_else(|| {
            let new = Arc::<T>::default();
            all.push(new.clone());
            new
        })
    }

    /// The claimant for a claim with these labels.
    pub(crate) fn claimant_with(&self, labels: Vec<(String, String)>) -> Arc<Claimant> {
        let ending_with = |mark| match Process::this().cloned() {
            Some(process) => Arc::new(EndsWith { process, mark }.add_to((*self.claimant).clone())),
            None => self.claimant.clone(),
        };
        let claimant = if self.outlives_process.load(Ordering::Relaxed) {
            &self.claimant
        } else if self.ignores_descendants.load(Ordering::Relaxed) {
            self.with_process.get_or_init(|| ending_with(None))
        } else {
            self.with_descendants.get_or_init(|| ending_with(Some(descendants::mark())))
        };
        if labels.is_empty() { claimant.clone() } else { self.labelled.of(claimant, labels) }
    }

    /// Leaves the proof that others on this machine need to release the claim after a crash (O5), unless they could
    /// overlook a child of this process.
    pub(crate) fn allow_takeover(&self, claim: &Arc<Claim>) {
        if !self.outlives_process.load(Ordering::Relaxed)
            && let Some(claim_list) = &self.claim_list
            && (self.ignores_descendants.load(Ordering::Relaxed) || descendants::all_are_marked())
        {
            claim_list.enter(claim);
        }
    }

    /// Passes a lease that has no guard to the cleaner, which tries for at least its `remaining` time.
    pub(crate) fn release_detached(&self, holding: Holding, remaining: Duration) {
        let ttl = Ttl::new(remaining.min(Ttl::MAX)).unwrap_or(Ttl::DEFAULT);
        let claim = Claim { holding, ttl, claimant: self.claimant.clone() };
        self.cleaner.release(Arc::new(claim), LastRequest::Answered);
    }

    /// Completes when the client begins to close, which ends every wait. Cancel safe.
    pub(crate) async fn closing(&self) -> Error {
        closed_after(&self.closing).await
    }

    /// Completes when running work has had its time, and may no longer use the store either. Cancel safe.
    pub(crate) async fn closed(&self) -> Error {
        closed_after(&self.closed).await
    }
}

async fn closed_after(step: &SetOnce<()>) -> Error {
    step.wait().await;
    Error::new(ErrorKind::Closed, Operation::Claim, "this program has closed its connection to the store")
        .advise("open the store again")
}
