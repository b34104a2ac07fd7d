//! Opens the store on one Redis server, a master behind sentinels or a cluster, and dispatches its operations.

use std::{fmt, sync::Arc};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::{BootClock, Clock},
    diagnosis::Finding,
    error::{Error, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    pruning::Pruning,
    purpose::{Efficiency, TypedStore},
    store::{BoxFuture, LossReporter, Store},
};

use crate::{
    cells, claiming,
    client::{Client, new_id},
    cluster::{Cluster, ClusterConfig, Subscriptions},
    config::{RedisConfig, SecuredConfig, secured},
    connection::{Connection, route::Fixed},
    diagnosis::{self, opening},
    failure::{Failure, STORE},
    listing, permits, release, renewal,
    sentinel::{SecuredSentinels, SentinelConfig, Sentinels},
    servers::Servers,
};

/// A store that keeps locks on one Redis server, on a master behind sentinels, or in a cluster. Its locks are for
/// [`Efficiency`] only, unless you call [`with_clock_fences`](Self::with_clock_fences).
///
/// `Locks::open` creates one from a URL. To configure it in code, open it yourself and pass it to `Locks::with_store`.
/// Dropping it stops its background work, so its locks expire after their TTL.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # mod fencepost { pub use fencepost_core::name::Namespace; pub mod stores { pub use fencepost_redis as redis; } }
/// use fencepost::{Namespace, stores::redis::{RedisConfig, RedisStore}};
///
/// let config = RedisConfig { database: 2, ..RedisConfig::new("10.0.0.5", 6379) };
/// let store = RedisStore::open(&config, &Namespace::default()).await?;
/// let fenced = store.with_clock_fences(); // if the locks protect data
/// # Ok(()) }
/// ```
pub struct RedisStore {
    pub(crate) client: Arc<Client>,
    pub(crate) capabilities: Capabilities,
}

impl RedisStore {
    /// Connects to a single server, and logs a warning if its settings allow it to evict locks.
    ///
    /// # Errors
    /// The error's [kind](fencepost_core::error::ErrorKind) is `Unavailable` if the server cannot be reached in time,
    /// `PermissionDenied` if the login is rejected, `InvalidInput` if a setting or TLS file is unusable, and
    /// `Misconfigured` if the server is a sentinel, a cluster node or a writable replica.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open(config: &RedisConfig, namespace: &Namespace) -> Result<Self, Error> {
        Self::open_with_clock(config, namespace, BootClock::shared()).await
    }

    /// Like [`open`](Self::open), but measures leases on `clock`, such as a test clock. Give `Locks` the same one.
    ///
    /// # Errors
    /// The same as for [`open`](Self::open).
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open_with_clock(
        config: &RedisConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        Self::open_secured(&config.secured(), namespace, clock).await
    }

    pub(crate) async fn open_secured(
        config: &SecuredConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let connection = Arc::new(Connection::new(Fixed::new(config)?, config, clock.clone()));
        opening::check_server(&connection).await.map_err(failed)?;
        Self::over(Servers::One { connection, sentinels: None }, namespace, clock, capabilities())
    }

    /// Connects to the master that the sentinels name, and follows it through failovers. Unless you are testing, pass
    /// [`BootClock::shared`] as the `clock`.
    ///
    /// # Errors
    /// The same as for [`open`](Self::open). The kind is also `Misconfigured` if the sentinels don't know the service.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open_watched(
        config: &SentinelConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        Self::open_secured_sentinels(&config.secured(), namespace, clock).await
    }

    pub(crate) async fn open_secured_sentinels(
        config: &SecuredSentinels,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let sentinels = Arc::new(Sentinels::new(config)?);
        let connection = Arc::new(Connection::new(sentinels.clone(), &config.master, clock.clone()));
        opening::check_server(&connection).await.map_err(failed)?;
        sentinels.watch(&connection, &clock);
        let servers = Servers::One { connection, sentinels: Some(sentinels) };
        Self::over(servers, namespace, clock, sentinel_capabilities())
    }

    /// Connects to the masters of a cluster, and follows its slots when they move. Unless you are testing, pass
    /// [`BootClock::shared`] as the `clock`.
    ///
    /// # Errors
    /// Like those of [`open`](Self::open), except that `Misconfigured` means that the servers are not a cluster.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open_cluster(
        config: &ClusterConfig,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        Self::open_secured_cluster(&secured(&config.nodes), namespace, clock).await
    }

    pub(crate) async fn open_secured_cluster(
        nodes: &[SecuredConfig],
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let cluster = Cluster::open(nodes, clock.clone()).await.map_err(failed)?;
        opening::check_masters(cluster.masters().await.unwrap_or_default()).await;
        let servers = Servers::Cluster { cluster: Box::new(cluster), subscriptions: Subscriptions::new() };
        Self::over(servers, namespace, clock, cluster_capabilities())
    }

    fn over(
        servers: Servers,
        namespace: &Namespace,
        clock: Arc<dyn Clock>,
        capabilities: Capabilities,
    ) -> Result<Self, Error> {
        Ok(Self { client: Client::new(servers, namespace, &new_id()?, clock), capabilities })
    }
}

fn failed(failure: Failure) -> Error {
    failure.error(Operation::Open, None)
}

fn update_failed(failure: &Failure, key: &LockName) -> Error {
    failure.error(Operation::Update, Some(key))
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

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(async move {
            let states = listing::inspect(&self.client, only).await;
            states.map_err(|failure| failure.error(Operation::Inspect, only))
        })
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async {
            listing::list(&self.client, request).await.map_err(|failure| failure.error(Operation::Inspect, None))
        })
    }

    /// Every key of an unused name expires. Until then, its last fence guards against a clock that is set back (F4).
    fn prune<'a>(&'a self, _: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(async move {
            let forced = listing::force(&self.client, name, if_fence).await;
            forced.map_err(|failure| failure.error(Operation::Force, Some(name)))
        })
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(renewal::downgrade(&self.client, claim))
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(permits::resize(&self.client, name, of))
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            listing::expect_master(&self.client).await.map_err(|failure| failure.error(Operation::Inspect, None))
        })
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(diagnosis::diagnose(&self.client))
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
        Box::pin(async move { cells::read(&self.client, key).await.map_err(|failure| update_failed(&failure, key)) })
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        Box::pin(async move {
            cells::change(&self.client, change).await.map_err(|failure| update_failed(&failure, &change.key))
        })
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            cells::until_changed(&self.client, key, seen).await.map_err(|failure| update_failed(&failure, key))
        })
    }
}

impl TypedStore for RedisStore {
    type Serves = Efficiency;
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

/// Returns what a single Redis server supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Efficiency,
        fence: FenceSource::None(
            "its replication is asynchronous, so a failover or a restart could set a counter back; to take fences from \
             the server's clock instead, add `?fence=clock` to the URL",
        ),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        wakes_by: "message from the release, TTL as backstop; polls where messages are forbidden",
        order: Order::FirstCome("except past a waiter who cannot be reached, and after a manual deletion"),
        shared: true,
        permits: true,
        several: true,
        cells: true,
        ..Capabilities::new(STORE, "redis://HOST:PORT")
    }
}

/// Like [`capabilities`], but for a master behind sentinels.
pub fn sentinel_capabilities() -> Capabilities {
    Capabilities { url: "redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE", ..capabilities() }
}

/// Like [`capabilities`], but for a cluster.
pub fn cluster_capabilities() -> Capabilities {
    // Names have slots of their own, and one script has one slot.
    Capabilities { url: "redis+cluster://NODE,NODE", several: false, ..capabilities() }
}
