//! The store: each operation of the contract, handed to the file that does it.

use std::{fmt, sync::Arc};

use fencepost_core::{
    capabilities::{Capabilities, FenceSource, FreedOnDeath},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    cleanup::Cleanup,
    clock::{BootClock, Clock},
    diagnosis::Finding,
    engine,
    error::{Error, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    pruning::Pruning,
    purpose::{Correctness, TypedStore},
    record::records,
    store::{BoxFuture, LossReporter, Store},
    task,
};

use crate::{
    cells, claiming, cleanup,
    client::Client,
    config::{Mode, MysqlConfig, SecuredConfig},
    diagnosis,
    excerpt::Excerpts,
    failure::{Failure, STORE},
    listener, listing, pruning, release, renewal, session,
};

/// Locks in the rows of a MySQL or MariaDB table. Of the class [`Correctness`]: each grant has a fence.
///
/// Dropping it ends its background work; grants then end by their TTL, or at once with [`Mode::Session`].
pub struct MysqlStore {
    client: Arc<Client>,
    capabilities: Capabilities,
    cleanup: Cleanup,
}

/// The capabilities of MySQL.
pub fn capabilities() -> Capabilities {
    Capabilities {
        scope: "one primary, or semi-synchronous replicas",
        fence: FenceSource::Issued("the clock and the last fence in the lock's row"),
        wakes_by: "GET_LOCK on the one before; polls behind a proxy",
        ..engine::capabilities(STORE, "mysql://HOST/DATABASE")
    }
}

/// The capabilities of locks that also end with their client's connection.
pub fn session_capabilities() -> Capabilities {
    Capabilities {
        url: "mysql://HOST/DATABASE?mode=session",
        scope: "while the session lives",
        freed_on_death: FreedOnDeath::AtOnce,
        ..capabilities()
    }
}

impl MysqlStore {
    /// Connects to the server that takes writes. The first lock creates the tables if they are missing.
    ///
    /// # Errors
    /// Within the limits of `config`, an [error](fencepost_core::error::ErrorKind) of the kind `Unavailable`,
    /// `PermissionDenied` or `Misconfigured`.
    ///
    /// # Cancel safety
    /// Safe: nothing is claimed by opening.
    pub async fn open(config: &MysqlConfig, namespace: &Namespace) -> Result<Self, Error> {
        Self::open_with_clock(config, namespace, BootClock::shared()).await
    }

    /// As [`open`](MysqlStore::open), with leases counted on `clock`.
    ///
    /// # Errors
    /// As for [`open`](MysqlStore::open).
    ///
    /// # Cancel safety
    /// Safe: nothing is claimed by opening.
    pub async fn open_with_clock(
        config: &MysqlConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        Self::open_secured(&config.secured(), namespace, clock).await
    }

    /// Keeps this client from removing expired cells and the rows of unused names, as `cleanup=no` in a URL does.
    pub fn disable_cleanup(&self) {
        self.cleanup.disable();
    }

    pub(crate) async fn open_secured(
        config: &SecuredConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let client = Client::new(config, namespace, clock)?;
        let session = client.connection.session().await.map_err(|failure| failure.error(Operation::Open, None))?;
        if let Some(liveness) = session.liveness {
            task::spawn(listener::listen(client.clone(), liveness));
        }
        let capabilities = if config.mode == Mode::Session { session_capabilities() } else { capabilities() };
        let cleanup = Cleanup::new(client.clone(), client.clock.clone());
        Ok(Self { client, capabilities, cleanup })
    }
}

impl Store for MysqlStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        self.cleanup.note_claim(claim);
        Box::pin(claiming::claim(&self.client, claim, patience))
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(claiming::turn(&self.client, claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(session::first(renewal::renew(&self.client, claims)))
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(release::release(&self.client, holding))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        Box::pin(renewal::detach(&self.client, claim))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(listing::inspect(&self.client, only))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(listing::list(&self.client, request))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            pruning::prune(&self.client, pruning).await.map_err(|failure| failure.error(Operation::Prune, None))
        })
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(records::force(&*self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(async {
            let outcome = records::downgrade(&Excerpts::around(&self.client, claim.owner()), claim).await;
            self.client.wake_behind(&claim.holding);
            outcome
        })
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(records::resize(&*self.client, name, of))
    }

    fn raise_last_fence<'a>(&'a self, name: &'a LockName, to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(records::raise_last_fence(&*self.client, name, to))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            let demoted = || Failure::unavailable("the server is no longer the primary");
            let stays = self.client.connection.stays_on_primary().await;
            stays
                .and_then(|stays| stays.then_some(()).ok_or_else(demoted))
                .map_err(|failure| failure.error(Operation::Inspect, None))
        })
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async {
            let mut findings = diagnosis::diagnose(&self.client).await?;
            findings.push(cleanup::leftovers(&self.client, &self.cleanup).await);
            Ok(findings)
        })
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.losses.report_to(to);
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.cleanup.close().await;
            self.client.close();
        })
    }
}

impl Cells for MysqlStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(cells::read(&self.client, key))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(cells::read_to_change(&self.client, key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        self.cleanup.note_change(&change.key);
        Box::pin(cells::change(&self.client, change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(cells::differs(&self.client, key, seen))
    }
}

impl TypedStore for MysqlStore {
    type Serves = Correctness;
}

impl Drop for MysqlStore {
    fn drop(&mut self) {
        // The task that polls for the waiters keeps the client alive, so the store must close it.
        self.client.close();
    }
}

impl fmt::Debug for MysqlStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlStore").field("namespace", &self.client.namespace).finish_non_exhaustive()
    }
}
