//! Opens the store, and dispatches its operations.

use std::{fmt, sync::Arc};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal},
    cleanup::Cleanup,
    clock::Clock,
    diagnosis::Finding,
    error::{Error, Operation},
    failure::with_context,
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, LossReporter, Store},
};

use crate::{
    cells, claiming, cleanup,
    client::{Client, Messages},
    config::PostgresConfig,
    diagnosis,
    failure::{self, Failure, STORE},
    listing, pruning,
    record::one_value,
    release, renewal,
    statements::Statement,
    waiting,
};

/// Keeps locks in a PostgreSQL table. Dropping it stops its background work, so its locks expire after their TTL, or end
/// at once in session mode.
pub(crate) struct PostgresStore {
    client: Arc<Client>,
    capabilities: Capabilities,
    cleanup: Cleanup,
}

/// Returns what the store in its default mode supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        scope: "one primary, or synchronous standbys",
        fence: FenceSource::Issued("counter in the lock's row"),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        wakes_by: "NOTIFY from the release, TTL as backstop; polls behind a pooler",
        order: Order::FirstCome("except past a waiter who cannot be reached"),
        tells_deletion: true,
        shared: true,
        permits: true,
        several: true,
        cells: true,
        reads_at_once: 250,
        ..Capabilities::new(STORE, "postgres://HOST/DATABASE")
    }
}

/// Like [`capabilities`], but for `mode=session`, where a lock lasts as long as its connection.
pub fn session_capabilities() -> Capabilities {
    Capabilities {
        url: "postgres://HOST/DATABASE?mode=session",
        scope: "while the session lives",
        expires: false,
        freed_on_death: FreedOnDeath::AtOnce,
        wakes_by: "NOTIFY from the release; a look every 200 ms for a holder that died",
        ..capabilities()
    }
}

impl PostgresStore {
    /// Connects to the primary, and checks that it has Fencepost's tables.
    pub(crate) async fn open(
        config: &PostgresConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let client = Client::new(config, namespace, clock)?;
        let capabilities = if client.in_session { session_capabilities() } else { capabilities() };
        let cleanup = Cleanup::new(client.clone(), client.clock.clone());
        if !config.cleans_up {
            cleanup.disable();
        }
        let store = Self { client, capabilities, cleanup }; // after an error, dropping it ends the background work
        store.connect().await.map_err(|failure| failure.error(Operation::Open, None))?;
        Ok(store)
    }

    async fn connect(&self) -> Result<(), Failure> {
        let session = self.client.connection.session().await?;
        // A server that is read-only grants nothing, and still has locks to list.
        if self.client.in_session && !session.read_only { self.begin_session().await } else { Ok(()) }
    }

    /// Lets grants depend on the session, and checks that the server has really given it its advisory lock.
    async fn begin_session(&self) -> Result<(), Failure> {
        let _listening = waiting::keep_listening(&self.client);
        let session = match waiting::messages(&self.client).await? {
            Messages::Dropped => {
                let message = "the connection goes through a pooler, which shares sessions, so that a session cannot hold \
                            a lock";
                return Err(
                    Failure::misconfigured(message).advise("connect directly to PostgreSQL, or use `mode=lease`")
                );
            }
            messages => messages.session().cloned().ok_or_else(failure::session_ended)?,
        };

        let number = self.client.number().unwrap_or_default();
        if one_value(&self.client.connection.send(&session, Statement::HasSessionLock, &[&number]).await?)? {
            return Ok(());
        }

        let message = "this database granted an advisory lock that the connection does not hold";
        Err(Failure::misconfigured(message)
            .advise("use `mode=lease`, because this is not PostgreSQL or a proxy changes the statements"))
    }
}

impl Store for PostgresStore {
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
        Box::pin(renewal::renew(&self.client, claims))
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(release::release(&self.client, holding))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        // The grant of a session still needs this client's connection.
        if !self.client.in_session {
            self.client.claims.remove(&claim.holding);
        }
        Box::pin(std::future::ready(Ok(None)))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        with_context(Operation::Inspect, only, listing::inspect(&self.client, only))
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        with_context(Operation::Inspect, Some(name), listing::find_holder(&self.client, name, owner))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        with_context(Operation::Inspect, None, listing::list(&self.client, request))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Prune, None, pruning::prune(&self.client, pruning))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        with_context(Operation::Force, Some(name), listing::force(&self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(renewal::downgrade(&self.client, claim))
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(listing::resize(&self.client, name, of))
    }

    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, None, listing::raise_fences(&self.client, above))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        with_context(Operation::Inspect, None, self.client.connection.expect_primary())
    }

    fn known_risks(&self) -> &[Finding] {
        self.client.connection.second_set.get().map_or(&[], std::slice::from_ref)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        with_context(Operation::Open, None, async {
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

impl Cells for PostgresStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), cells::read(&self.client, key))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(cells::read_to_change(&self.client, key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        self.cleanup.note_change(&change.key);
        with_context(Operation::Update, Some(&change.key), cells::change(&self.client, change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, Some(key), cells::changed(&self.client, key, seen))
    }
}

impl Drop for PostgresStore {
    fn drop(&mut self) {
        // The listener holds the client, not the store.
        self.client.close();
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").field("namespace", &self.client.namespace).finish_non_exhaustive()
    }
}
