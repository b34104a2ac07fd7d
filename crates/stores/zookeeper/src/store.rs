//! The store over a ZooKeeper ensemble.
//!
//! # Design
//!
//! **The client takes several locks one after the other.** One transaction can create all nodes, but cannot have the
//! condition that no claim is before them. Rejected: a node with a fixed name in each lock as that condition, which
//! every plain lock would have to make as well.

use std::sync::Arc;

use fencepost_core::{
    capabilities::Capabilities,
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::Clock,
    diagnosis::Finding,
    error::{Error, Operation},
    failure::with_context,
    fence::Fence,
    limits::Ttl,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    pruning::Pruning,
    store::{BoxFuture, Guard, LossReporter, Store},
    task,
};

use crate::{
    claiming,
    client::{Client, on_another_connection},
    config::{Recipe, ZooKeeperConfig},
    diagnosis,
    guard::ZooKeeperGuard,
    listing, permits, release, renewal, upkeep,
};

/// Keeps locks in a ZooKeeper ensemble, and uses the transaction that created a lock's node as its fence. Dropping it
/// stops its background work, so its locks end with their sessions.
#[derive(Debug)]
pub(crate) struct ZooKeeperStore {
    client: Arc<Client>,
    capabilities: Capabilities,
}

impl ZooKeeperStore {
    /// Opens a session with the default TTL, and checks that the chroot exists.
    pub(crate) async fn open(
        config: &ZooKeeperConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let client = Arc::new(Client::new(config, namespace, clock)?);
        task::spawn(upkeep::run(Arc::downgrade(&client)));
        let checked = async { client.check_chroot(&*client.sessions.get(Ttl::DEFAULT).await?).await };
        checked.await.map_err(|failure| failure.error(Operation::Open, None))?;
        // Curator's mutex has neither readers nor permits.
        let own = config.recipe == Recipe::Fencepost;
        Ok(Self { client, capabilities: Capabilities { shared: own, permits: own, ..crate::capabilities() } })
    }
}

impl Store for ZooKeeperStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        with_context(Operation::Claim, Some(claim.name()), claiming::claim(&self.client, claim, patience))
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        with_context(Operation::Wait, Some(claim.name()), claiming::turn(&self.client, claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async move {
            let renewed = renewal::renew(&self.client, claims).await.into_iter().zip(claims);
            let named = renewed
                .map(|(renewed, claim)| renewed.map_err(|failure| failure.error(Operation::Renew, Some(claim.name()))));
            named.collect()
        })
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        with_context(Operation::Release, Some(holding.name()), release::release(&self.client, holding))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        with_context(Operation::Inspect, only, on_another_connection(move || listing::inspect(&self.client, only)))
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        with_context(Operation::Inspect, None, self.client.expect_majority())
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        with_context(Operation::Inspect, None, on_another_connection(move || listing::list(&self.client, request)))
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        // The servers delete the container of an unused lock by themselves.
        with_context(Operation::Prune, None, self.client.prune_cells(pruning))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        with_context(Operation::Force, Some(name), listing::force(&self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        with_context(
            Operation::Renew,
            Some(claim.name()),
            on_another_connection(|| renewal::downgrade(&self.client, claim)),
        )
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        with_context(Operation::Resize, Some(name), permits::resize(&self.client, name, of))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        with_context(Operation::Open, None, on_another_connection(|| diagnosis::diagnose(&self.client)))
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.listener.losses.report_to(to);
    }

    fn guard(&self, holding: &Holding) -> Option<Guard> {
        let path = self.client.claims.held(&holding.owner)?.path()?;
        Some(Box::new(ZooKeeperGuard { path }))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.client.close())
    }
}

impl Cells for ZooKeeperStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), on_another_connection(|| self.client.read_cell(key)))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), self.client.read_to_change(key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        with_context(Operation::Update, Some(&change.key), self.client.change_cell(change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, Some(key), on_another_connection(move || self.client.until_changed(key, seen)))
    }
}
