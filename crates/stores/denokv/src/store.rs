//! Opens the store.

use std::sync::Arc;

use fencepost_core::{
    capabilities::Capabilities,
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::{BootClock, Clock},
    diagnosis::Finding,
    engine::{self, Engine},
    error::Error,
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    pruning::Pruning,
    purpose::{Correctness, TypedStore},
    store::{BoxFuture, LossReporter, Store},
};

use crate::{
    backend::DenoKv,
    config::{DenoKvConfig, SecuredConfig},
    connection::Database,
    failure::STORE,
};

/// A store that keeps locks in Deno KV, and issues a fence with every grant.
///
/// `Locks::open` creates one from a URL. To configure it in code, open it yourself and pass it to `Locks::with_store`.
/// Dropping it stops its background work, so its locks expire after their TTL.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # mod fencepost { pub use fencepost_core::name::Namespace; pub mod stores { pub use fencepost_denokv as denokv; } }
/// use fencepost::{Namespace, stores::denokv::{DenoKvConfig, DenoKvStore}};
///
/// let config = DenoKvConfig::new("10.0.0.5:4512", std::env::var("DENO_KV_ACCESS_TOKEN")?);
/// let store = DenoKvStore::open(&config, &Namespace::default()).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct DenoKvStore {
    engine: Engine<DenoKv>,
}

/// Returns what Deno KV supports and guarantees, without connecting to it.
pub fn capabilities() -> Capabilities {
    Capabilities {
        scope: "one server",
        wakes_by: "a watch of one key for each client",
        ..engine::capabilities(STORE, "denokv://HOST:PORT")
    }
}

impl DenoKvStore {
    /// Connects to the server, and logs in with the access token.
    ///
    /// # Errors
    /// The error's [kind](fencepost_core::error::ErrorKind) is `Unavailable` if the server cannot be reached in time,
    /// `PermissionDenied` if the token is rejected, `InvalidInput` if a setting or TLS file is unusable, and
    /// `Misconfigured` if the server redirects to another origin or sends no `Date` header, for example.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open(config: &DenoKvConfig, namespace: &Namespace) -> Result<Self, Error> {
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
        config: &DenoKvConfig,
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
        let database = Arc::new(Database::new(config, clock.clone())?);
        database.connect().await.map_err(|error| error.in_store(STORE))?;
        let backend = DenoKv { database, namespace: namespace.clone() };
        Ok(Self { engine: Engine::new(backend, capabilities(), clock) })
    }
}

// Not through `StoreLayer`: a program that imports both traits would have to qualify its calls.
impl Store for DenoKvStore {
    fn capabilities(&self) -> &Capabilities {
        self.engine.capabilities()
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        self.engine.claim(claim, patience)
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        self.engine.turn(claim)
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        self.engine.renew(claims)
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        self.engine.release(holding)
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        self.engine.detach(claim)
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        self.engine.inspect(only)
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        self.engine.list(request)
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        self.engine.prune(pruning)
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        self.engine.force(name, if_fence)
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        self.engine.downgrade(claim)
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        self.engine.resize(name, of)
    }

    fn raise_last_fence<'a>(&'a self, name: &'a LockName, to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        self.engine.raise_last_fence(name, to)
    }

    fn cells(&self) -> Option<&dyn Cells> {
        self.engine.cells()
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        self.engine.diagnose()
    }

    fn report_losses(&self, to: LossReporter) {
        self.engine.report_losses(to)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.engine.close()
    }
}

impl Cells for DenoKvStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        self.engine.read(key)
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        self.engine.change(change)
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        self.engine.changed(key, seen)
    }
}

impl TypedStore for DenoKvStore {
    type Serves = Correctness;
}
