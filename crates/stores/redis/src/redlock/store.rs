//! Opens the store on several independent servers, and dispatches its operations.

use std::{fmt, sync::Arc};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::Clock,
    diagnosis::Finding,
    error::Error,
    fence::Fence,
    future::boxed,
    listing::{Page, PageRequest},
    mutex::Mutex,
    name::{LockName, Namespace},
    pruning::Pruning,
    store::{BoxFuture, LossReporter, Store},
};
use tokio::task::JoinSet;

use super::{
    claiming,
    client::QuorumClient,
    config::{RedlockConfig, STORE},
    diagnosis, listing, losses,
    node::Node,
    opening, release, renewal,
    roster::Roster,
    waiting,
};
use crate::{
    capabilities::SCOPE,
    client::{Client, new_id},
    connection::{Connection, route::Fixed},
    servers::Servers,
};

/// Grants a lock once a majority of independent Redis servers agree. Dropping it stops its background work, so its locks
/// expire after their TTL.
pub(super) struct RedlockStore {
    pub(super) client: QuorumClient,
    capabilities: Capabilities,
    risks: Vec<Finding>,
    /// The tasks that pass on losses. They end with the store.
    losses: Mutex<JoinSet<()>>,
}

impl RedlockStore {
    /// Connects to every server, and logs a warning if a minority is unreachable or their number is a poor choice.
    pub(super) async fn open(
        config: &RedlockConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let quorum = config.quorum()?;
        if let Some(objection) = quorum.objection() {
            tracing::warn!(nodes = quorum.nodes(), "{objection}");
        }

        let id = new_id()?;
        let roster = Arc::new(Roster::default());
        let mut nodes = Vec::new();
        for (index, server) in config.nodes.iter().enumerate() {
            let connection = Arc::new(Connection::new(Fixed::new(server)?, server, clock.clone()).with_fixed_timeout());
            let servers = Servers::One { connection: connection.clone(), sentinels: None };
            let client = Client::new(servers, namespace, &id, config.is_fenced, clock.clone());
            nodes.push(Node::new(index, server.address(), connection, client, roster.clone()));
        }

        let risks = opening::check_servers(&nodes, config, quorum.spare()).await?;
        let client = QuorumClient::new(nodes, quorum, config.restart_guard, clock);
        let capabilities = if config.is_fenced { fenced_capabilities() } else { capabilities() };
        Ok(Self { client, capabilities, risks, losses: Mutex::default() })
    }
}

impl Store for RedlockStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        boxed(claiming::claim(&self.client, claim, patience))
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        boxed(waiting::turn(&self.client, claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(renewal::renew(&self.client, claims))
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(release::release(&self.client, holding))
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        self.client.forget(claim.owner());
        Box::pin(std::future::ready(Ok(None)))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(listing::inspect(&self.client, only))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(listing::list(&self.client, request))
    }

    /// Every key of an unused name expires, as on one server.
    fn prune<'a>(&'a self, _: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(listing::force(&self.client, name, if_fence))
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async { Ok(diagnosis::diagnose(&self.client).await) })
    }

    fn known_risks(&self) -> &[Finding] {
        &self.risks
    }

    fn report_losses(&self, to: LossReporter) {
        let tasks = losses::pass_on(&self.client.nodes, self.client.quorum.spare(), &to);
        *self.losses.lock() = tasks;
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            release::finish_all(&self.client).await;
            self.client.nodes.iter().for_each(|node| node.client.close());
        })
    }
}

impl Drop for RedlockStore {
    fn drop(&mut self) {
        // The listeners hold the clients, not the store.
        self.client.nodes.iter().for_each(|node| node.client.claims.close());
    }
}

impl fmt::Debug for RedlockStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> = self.client.nodes.iter().map(|node| &node.address).collect();
        f.debug_struct("RedlockStore").field("nodes", &nodes).finish_non_exhaustive()
    }
}

/// Returns what Redlock supports and guarantees, without connecting to a server.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Efficiency,
        scope: "tolerates the failure of a minority",
        fence: FenceSource::None(
            "its servers are independent, so they cannot keep a common counter that only rises; to take fences from \
             their clocks instead, add `?fence=clock` to the URL",
        ),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        wakes_by: "messages from a quorum of servers, TTL as backstop; polls where messages are forbidden",
        order: Order::FirstCome("by the waiters' own clocks, except past one whom no quorum reaches"),
        ..Capabilities::new(STORE, "redlock://HOST1,HOST2,HOST3,…")
    }
}

/// Like [`capabilities`], but with `?fence=clock`.
pub fn fenced_capabilities() -> Capabilities {
    Capabilities {
        url: "redlock://HOST1,HOST2,HOST3,…?fence=clock",
        class: Class::Correctness,
        scope: SCOPE,
        fence: FenceSource::Issued("the servers' clocks"),
        ..capabilities()
    }
}
