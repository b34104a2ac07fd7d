//! A whole store on any server that can write a value if it is unchanged.
//!
//! A [`Backend`] has the transport, the settings and the errors. The [`Engine`] adds claims, the queue, renewals,
//! readers, permits, cells, listings and pruning. [The guide for contributors] shows a whole back end.
//!
#![doc = concat!("[The guide for contributors]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/contributing/adding-a-store.md#write-a-back-end")]
//!
//! # Design
//!
//! **A back end sees bytes.** So the formats exist once, as the rules do in `record.rs`. A server that
//! changes fields of a record by itself, as MySQL does, uses that module directly. Rejected: a hook for each of MySQL's
//! statements, which would double the trait for one user.
//!
//! **The engine is deterministic.** It uses the given clock, ordered maps and biased selects, so a simulation can
//! repeat a run.

mod backend;
mod breaking;
mod cells;
mod client;
mod fences;
mod listing;
mod renewal;
mod starvation;
mod subscription;
mod time;
mod value;
mod waiting;
mod writing;

use std::{fmt, sync::Arc, time::Duration};

pub use self::{
    backend::{Backend, Entry, Event, Found, Key, Kind, Limits, Listed, Scan, Watch, Write},
    time::ServerClock,
    value::{LockValue, foreign},
};
use self::{client::Client, renewal::Pacer};
use crate::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::Clock,
    diagnosis::Finding,
    error::{Error, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::LockName,
    pruning::Pruning,
    purpose::{Correctness, TypedStore},
    record::records,
    store::{BoxFuture, LossReporter, Store},
};

/// The store on a [`Backend`]. Dropping it ends its background work; grants then end by their TTL.
pub struct Engine<B: Backend> {
    client: Arc<Client<B>>,
    pacer: Pacer,
    capabilities: Capabilities,
}

impl<B: Backend> Engine<B> {
    /// Makes the store, and sends nothing. The back end must time its requests on the same `clock`.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn new(backend: B, capabilities: Capabilities, clock: Arc<dyn Clock>) -> Self {
        Self { client: Arc::new(Client::new(backend, clock)), pacer: Pacer::new(), capabilities }
    }

    /// The back end.
    pub fn backend(&self) -> &B {
        &self.client.backend
    }

    /// Boxes an operation, and adds the context to its error.
    fn during<'a, T>(
        operation: Operation,
        name: Option<&'a LockName>,
        work: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Error>> {
        Box::pin(async move { work.await.map_err(|error| error.during(operation).about(name).in_store(B::STORE)) })
    }
}

/// The capabilities of a store on the engine. Replace the texts that differ.
pub fn capabilities(store: &'static str, url: &'static str) -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        fence: FenceSource::Issued("the clock and the last fence in the lock's value"),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        order: Order::FirstCome("except past a waiter that does not confirm its turn within 1 s"),
        shared: true,
        permits: true,
        cells: true,
        ..Capabilities::new(store, url)
    }
}

impl<B: Backend> Store for Engine<B> {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(waiting::claim(&self.client, claim, patience))
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(waiting::turn(&self.client, claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(renewal::renew(&self.client, &self.pacer, claims))
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        self.client.stop_waiting(holding);
        Box::pin(records::release(&*self.client, holding))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        self.client.stop_waiting(&claim.holding);
        Box::pin(std::future::ready(Ok(None)))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Self::during(Operation::Inspect, only, listing::inspect(&self.client, only))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Self::during(Operation::Inspect, None, listing::list(&self.client, request))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Self::during(Operation::Prune, None, listing::prune(&self.client, pruning))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Self::during(Operation::Force, Some(name), breaking::force(&self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(records::downgrade(&*self.client, claim))
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(records::resize(&*self.client, name, of))
    }

    fn raise_last_fence<'a>(&'a self, name: &'a LockName, to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(records::raise_last_fence(&*self.client, name, to))
    }

    fn lead_of(&self, fence: Fence) -> Duration {
        let Client { backend, clock, limits, .. } = &*self.client;
        let now = backend.time().since(clock.now(), &**clock);
        now.map_or(Duration::ZERO, |now| now.until_fence(fence.get()).min(limits.fence_lead))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        self.capabilities.cells.then_some(self)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Self::during(Operation::Open, None, async {
            let mut findings = self.client.open()?.diagnose().await?;
            findings.push(listing::leftovers(&self.client).await);
            Ok(findings)
        })
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.losses.report_to(to);
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.client.close() })
    }
}

impl<B: Backend> Cells for Engine<B> {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Self::during(Operation::Update, Some(key), cells::read(&self.client, key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        Self::during(Operation::Update, Some(&change.key), cells::change(&self.client, change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        Self::during(Operation::Update, Some(key), cells::changed(&self.client, key, seen))
    }
}

impl<B: Backend> TypedStore for Engine<B> {
    type Serves = Correctness;
}

impl<B: Backend> Drop for Engine<B> {
    fn drop(&mut self) {
        // The task that serves the waiters keeps the client alive, so the store must close it.
        self.client.close();
    }
}

impl<B: Backend> fmt::Debug for Engine<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Engine").field(self.backend()).finish()
    }
}
