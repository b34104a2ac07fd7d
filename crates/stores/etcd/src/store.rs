//! The store over an etcd cluster.

use std::sync::Arc;

use fencepost_core::{
    capabilities::Capabilities,
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal},
    clock::Clock,
    diagnosis::Finding,
    error::{Error, Operation},
    failure::with_context,
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, Guard, LossReporter, Store},
    task,
};
use futures_util::TryFutureExt;

use crate::{
    api::exactly, claiming, client::Client, config::EtcdConfig, detaching, diagnosis, guard::EtcdGuard, listing,
    permits, release, renewal,
};

/// Keeps locks in an etcd cluster, and uses the revision that created a holder's key as its fence. Dropping it stops its
/// background work, so its locks expire after their TTL.
#[derive(Debug)]
pub(crate) struct EtcdStore {
    client: Arc<Client>,
    capabilities: Capabilities,
}

impl EtcdStore {
    /// Connects to one of the members, and checks that the cluster has a majority and that you may read the namespace.
    pub(crate) async fn open(config: &EtcdConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let client = Arc::new(Client::new(config, namespace, clock)?);
        // Reads a single key. For a range, the server would scan every lock since its last compaction.
        let first_read = client.connection.range(exactly(&client.keys.all())).await;
        first_read.map_err(|failure| failure.error(Operation::Open, None).not_applied())?;
        task::spawn(diagnosis::warn_of_other_recipe(client.clone()));
        Ok(Self { client, capabilities: crate::capabilities_of(config.recipe) })
    }
}

impl Store for EtcdStore {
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

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        with_context(Operation::Renew, Some(claim.name()), detaching::detach(&self.client, claim))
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

    /// An unused name has no key. Compacting the history is the job of the cluster, which other programs share.
    fn prune<'a>(&'a self, _: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        with_context(Operation::Force, Some(name), listing::force(&self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        with_context(Operation::Renew, Some(claim.name()), renewal::downgrade(&self.client, claim))
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        with_context(Operation::Resize, Some(name), permits::resize(&self.client, name, of))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        with_context(Operation::Open, None, diagnosis::diagnose(&self.client))
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.claims.losses.report_to(to);
    }

    fn guard(&self, holding: &Holding) -> Option<Guard> {
        let (keys, create_revision) = self.client.claims.held_keys(&holding.owner)?;
        Some(Box::new(EtcdGuard { keys, create_revision }))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.client.sessions.close().await;
            self.client.connection.close();
        })
    }
}

impl Drop for EtcdStore {
    fn drop(&mut self) {
        // Tasks in the background share the client, and end when it is closed.
        self.client.sessions.abandon();
        self.client.connection.close();
    }
}

impl Cells for EtcdStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), self.client.read_cell(key).map_ok(|(cell, _)| cell))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        with_context(Operation::Update, Some(&change.key), self.client.change_cell(change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, Some(key), self.client.until_changed(key, seen))
    }
}
