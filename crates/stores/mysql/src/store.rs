//! The store: each operation of the contract, handed to the file that does it.

use std::{fmt, sync::Arc};

use fencepost_core::{
    capabilities::{Capabilities, FenceSource, FreedOnDeath},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Contention, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal},
    cleanup::Cleanup,
    clock::Clock,
    diagnosis::Finding,
    engine,
    error::{Error, Operation},
    failure::with_context,
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    owner::Owner,
    pruning::Pruning,
    record::records,
    store::{BoxFuture, LossReporter, Store},
    task,
};

use crate::{
    cells, claiming, cleanup,
    client::Client,
    config::{Mode, MysqlConfig},
    diagnosis,
    excerpt::Excerpts,
    failure::{self, STORE},
    holder, listener, listing, pruning, release, renewal,
    session::Lane,
};

/// Keeps locks in a MySQL or MariaDB table. Dropping it stops its background work, so its locks expire after their TTL,
/// or end at once in session mode.
pub(crate) struct MysqlStore {
    client: Arc<Client>,
    capabilities: Capabilities,
    cleanup: Cleanup,
    risk: Option<Finding>,
}

/// Returns what the store in its default mode supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        scope: "one primary, or semi-synchronous replicas",
        fence: FenceSource::Issued("the clock and the last fence in the lock's row"),
        wakes_by: "GET_LOCK on the one before; polls behind a proxy",
        reads_at_once: 1000, // they share a few queries
        ..engine::capabilities(STORE, "mysql://HOST/DATABASE")
    }
}

/// Like [`capabilities`], but for `mode=session`, where a lock also ends with its connection.
pub fn session_capabilities() -> Capabilities {
    Capabilities {
        url: "mysql://HOST/DATABASE?mode=session",
        scope: "while the session lives",
        freed_on_death: FreedOnDeath::AtOnce,
        ..capabilities()
    }
}

impl MysqlStore {
    /// Connects to the primary, which must have Fencepost's tables.
    pub(crate) async fn open(
        config: &MysqlConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let client = Client::new(config, namespace, clock)?;
        let session = client.connection.session().await.map_err(|failure| failure.error(Operation::Open, None))?;
        if session.server.lacks_tables {
            client.close();
            return Err(failure::no_tables().error(Operation::Open, None));
        }
        let risk = diagnosis::replica::risk(&client).await.map_err(|failure| failure.error(Operation::Open, None))?;
        if let Some(liveness) = session.liveness {
            task::spawn(listener::listen(client.clone(), liveness));
        }
        let capabilities = if config.mode == Mode::Session { session_capabilities() } else { capabilities() };
        let cleanup = Cleanup::new(client.clone(), client.clock.clone());
        if !config.cleans_up {
            cleanup.disable();
        }
        Ok(Self { client, capabilities, cleanup, risk })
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

    fn peek<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Contention>, Error>> {
        Box::pin(Lane::Urgent.carry(claiming::peek(&self.client, claim)))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(Lane::Urgent.carry(renewal::renew(&self.client, claims)))
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(Lane::Release.carry(release::release(&self.client, holding)))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        Box::pin(renewal::detach(&self.client, claim))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        with_context(Operation::Inspect, only, listing::inspect(&self.client, only))
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        with_context(Operation::Inspect, Some(name), holder::find(&self.client, name, owner))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        with_context(Operation::Inspect, None, listing::list(&self.client, request))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Prune, None, pruning::prune(&self.client, pruning))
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
        with_context(Operation::Inspect, None, listing::expect_primary(&self.client))
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        with_context(Operation::Open, None, async {
            let mut findings = diagnosis::diagnose(&self.client).await?;
            findings.push(cleanup::leftovers(&self.client, &self.cleanup).await);
            Ok(findings)
        })
    }

    fn known_risks(&self) -> &[Finding] {
        self.risk.as_slice()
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
        with_context(Operation::Update, Some(key), cells::read(&self.client, key))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), cells::read_to_change(&self.client, key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        self.cleanup.note_change(&change.key);
        with_context(Operation::Update, Some(&change.key), cells::change(&self.client, change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, Some(key), cells::differs(&self.client, key, seen))
    }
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
