//! Opens the store on one Redis server, a master behind sentinels or a cluster, and dispatches its operations.

use std::{fmt, sync::Arc};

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
    name::LockName,
    owner::Owner,
    pruning::Pruning,
    scheme::Opening,
    store::{BoxFuture, LossReporter, Store},
    tls::Policy,
    url::settings::fences_from_clock,
};

use crate::{
    capabilities::{
        capabilities, cluster_capabilities, fenced_capabilities, fenced_cluster_capabilities,
        fenced_sentinel_capabilities, sentinel_capabilities,
    },
    cells, claiming,
    client::{Client, new_id},
    cluster::{Cluster, ClusterConfig, Subscriptions},
    config::RedisConfig,
    connection::{Connection, route::Fixed},
    diagnosis::{
        self,
        opening::{self, Survey},
    },
    failure::Failure,
    listing, permits, release, renewal,
    sentinel::{SentinelConfig, Sentinels},
    servers::Servers,
};

/// Keeps locks on one Redis server, on a master behind sentinels, or in a cluster. Dropping it stops its background
/// work, so its locks expire after their TTL.
pub(crate) struct RedisStore {
    pub(crate) client: Arc<Client>,
    capabilities: Capabilities,
    risks: Vec<Finding>,
}

impl RedisStore {
    /// Connects to the servers that the URL names, and checks their settings. Also returns how it uses TLS.
    pub(crate) async fn open(Opening { mut url, namespace, clock }: Opening) -> Result<(Self, Option<Policy>), Error> {
        let is_fenced = fences_from_clock(&mut url)?;
        let ((servers, survey), tls) = match url.scheme().split_once('+') {
            Some((_, "sentinel")) => {
                let config = SentinelConfig::from_url(url)?;
                (behind_sentinels(&config, &clock).await?, config.master.tls)
            }
            Some((_, "cluster")) => {
                let config = ClusterConfig::from_url(url)?;
                (cluster(&config, &clock).await?, config.nodes[0].tls.clone())
            }
            _ => {
                let config = RedisConfig::from_url(url)?;
                (one_server(&config, &clock).await?, config.tls)
            }
        };

        let [plain, fenced] = match servers {
            Servers::One { sentinels: None, .. } => [capabilities, fenced_capabilities],
            Servers::One { sentinels: Some(_), .. } => [sentinel_capabilities, fenced_sentinel_capabilities],
            Servers::Cluster { .. } => [cluster_capabilities, fenced_cluster_capabilities],
        };
        let client = Client::new(servers, &namespace, &new_id()?, is_fenced, clock);
        let risks = survey.risks(&client).await.map_err(failed)?;
        Ok((Self { client, capabilities: if is_fenced { fenced() } else { plain() }, risks }, tls))
    }
}

async fn one_server(config: &RedisConfig, clock: &Arc<dyn Clock>) -> Result<(Servers, Survey), Error> {
    let connection = Arc::new(Connection::new(Fixed::new(config)?, config, clock.clone()));
    let survey = opening::check_server(&connection).await.map_err(failed)?;
    Ok((Servers::One { connection, sentinels: None }, survey))
}

async fn behind_sentinels(config: &SentinelConfig, clock: &Arc<dyn Clock>) -> Result<(Servers, Survey), Error> {
    let sentinels = Arc::new(Sentinels::new(config)?);
    let connection = Arc::new(Connection::new(sentinels.clone(), &config.master, clock.clone()));
    let survey = opening::check_server(&connection).await.map_err(failed)?;
    sentinels.watch(&connection, clock);
    Ok((Servers::One { connection, sentinels: Some(sentinels) }, survey))
}

async fn cluster(config: &ClusterConfig, clock: &Arc<dyn Clock>) -> Result<(Servers, Survey), Error> {
    // Wrong TLS settings must fail here, because the cluster would take them for a node that is unreachable.
    Fixed::new(&config.nodes[0])?;
    let cluster = Cluster::open(&config.nodes, clock.clone()).await.map_err(failed)?;
    let survey = opening::check_masters(cluster.masters().await.unwrap_or_default()).await;
    Ok((Servers::Cluster { cluster: Box::new(cluster), subscriptions: Subscriptions::new() }, survey))
}

fn failed(failure: Failure) -> Error {
    failure.error(Operation::Open, None)
}

impl Store for RedisStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        claiming::claim(&self.client, claim, patience)
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(claiming::turn(&self.client, claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async move {
            let claims: Vec<&Claim> = claims.iter().map(|claim| &**claim).collect();
            renewal::renew(&self.client, &claims).await
        })
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(release::release(&self.client, holding))
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        with_context(Operation::Inspect, Some(name), listing::find_holder(&self.client, name, owner))
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        with_context(Operation::Inspect, only, listing::inspect(&self.client, only))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        with_context(Operation::Inspect, None, listing::list(&self.client, request))
    }

    /// Every key of an unused name expires. Until then, its last fence guards against a clock that is set back (F4).
    fn prune<'a>(&'a self, _: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        with_context(Operation::Force, Some(name), listing::force(&self.client, name, if_fence))
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(renewal::downgrade(&self.client, claim))
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        with_context(Operation::Resize, Some(name), permits::resize(&self.client, name, of))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        with_context(Operation::Inspect, None, listing::expect_master(&self.client))
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        with_context(Operation::Open, None, diagnosis::diagnose(&self.client))
    }

    fn known_risks(&self) -> &[Finding] {
        &self.risks
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.claims.losses.report_to(to);
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.client.close() })
    }
}

impl Cells for RedisStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        with_context(Operation::Update, Some(key), cells::read(&self.client, key))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        with_context(Operation::Update, Some(&change.key), cells::change(&self.client, change))
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        with_context(Operation::Update, Some(key), cells::until_changed(&self.client, key, seen))
    }
}

impl Drop for RedisStore {
    fn drop(&mut self) {
        // The listener holds the client, not the store.
        self.client.claims.close();
    }
}

impl fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStore").field("keys", &self.client.keys).finish_non_exhaustive()
    }
}
