//! The store. It passes each operation of the contract to the module that implements it.
//!
//! Every operation but `turn` runs without waiting, unless another process has locked what it needs, or it needs the
//! disk (see [`retry`](crate::retry)). The store tries to lock a file, and never waits for that lock.

use std::{
    os::fd::OwnedFd,
    sync::{Arc, OnceLock},
};

use fencepost_core::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claim, Claimed, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal},
    clock::Clock,
    diagnosis::Finding,
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    listing::{Page, PageRequest},
    name::{LockName, Namespace},
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, LossReporter, Store},
};

use crate::{
    cells, claiming,
    claims::{Claims, HeldBy},
    client::Client,
    config::DirectoryConfig,
    diagnosis,
    directory::{Directory, Site},
    failure::STORE,
    listing, pruning, release, renewal,
    retry::retry,
    shared, waiting,
};

/// Keeps locks in a directory on this host. Each store is a separate client, so two of them exclude each other even within
/// one process.
#[derive(Debug)]
pub(crate) struct DirectoryStore {
    site: Site,
    clock: Arc<dyn Clock>,
    capabilities: Capabilities,
    claims: Arc<Claims>,
    /// Made by the first operation that changes something.
    client: OnceLock<Arc<Client>>,
}

/// Returns what the directory store supports and guarantees, without opening a directory.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        scope: "one host",
        fence: FenceSource::Issued("counter in the lock's file"),
        expires: false,
        freed_on_death: FreedOnDeath::AtOnce,
        wakes_by: "file event",
        order: Order::FirstCome("a stopped waiter keeps its turn; one that meets an error queues again"),
        tells_deletion: true,
        shared: true,
        permits: true,
        cells: true,
        ..Capabilities::new(STORE, "file:/path")
    }
}

impl DirectoryStore {
    /// Opens the subdirectory of `namespace` in the directory that `config` names.
    ///
    /// Missing directories are created with mode 0700 only when you first take a lock or change a cell, so a client
    /// that just reads needs no write permission.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::ForeignValue`] if something else is in the directory's place, with
    /// [`ErrorKind::Misconfigured`] on a network file system that `config` does not accept, or with
    /// [`ErrorKind::Corrupt`] if the file that records the directory's fences is damaged.
    pub(crate) fn open(config: DirectoryConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let store = Self {
            site: Site::of(config, namespace)?,
            clock,
            capabilities: capabilities(),
            claims: Arc::new(Claims::new()),
            client: OnceLock::new(),
        };
        if store.site.is_used() {
            match store.client() {
                // Reading needs no write permission, so only the first claim reports this error.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                opened => drop(opened?),
            }
        }
        Ok(store)
    }

    fn client(&self) -> Result<&Arc<Client>, Error> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let directory = Directory::open(&self.site)?;
        // If two calls come at once, the second one closes what it has opened.
        let client = Client::new(directory, self.clock.clone(), self.claims.clone());
        if !self.site.cleans_up {
            client.cleanup.disable();
        }
        Ok(self.client.get_or_init(|| client))
    }
}

impl Store for DirectoryStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(async move {
            let client = self.client()?;
            client.cleanup.note_claim(claim);
            claiming::claim(client, claim, patience).await
        })
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(async move { waiting::turn(self.client()?, claim).await })
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        let renew = |claim: &Arc<Claim>| self.client().and_then(|client| renewal::renew(client, claim));
        Box::pin(async move { claims.iter().map(renew).collect() })
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(async move {
            let released = release::release(self.client()?, holding).await;
            released.map_err(|failure| failure.into_error(Operation::Release, Some(holding.name())))
        })
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(async move {
            let found = listing::inspect(&self.site.path, only);
            found.map_err(|failure| failure.into_error(Operation::Inspect, only))
        })
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        Box::pin(async move {
            let found = listing::find_holder(&self.site.path, name, owner);
            found.map_err(|failure| failure.into_error(Operation::Inspect, Some(name)))
        })
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async {
            listing::list(&self.site.path, request).map_err(|failure| failure.into_error(Operation::Inspect, None))
        })
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            if matches!(self.site.path.try_exists(), Ok(false)) {
                return Ok(());
            }
            let directory = &self.client()?.directory;
            pruning::prune(directory, pruning).await?;
            cells::pruning::prune(directory, pruning).await
        })
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(async move {
            if matches!(self.site.path.try_exists(), Ok(false)) {
                return Ok(Forced::NotHeld); // the user may have mistyped the path
            }
            let forced = listing::force(self.client()?, name, if_fence).await;
            forced.map_err(|failure| failure.into_error(Operation::Force, Some(name)))
        })
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(async move { renewal::downgrade(self.client()?, claim).await })
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(async move {
            let client = self.client()?;
            let resized = retry(&client.directory, || shared::resize(client, name, of)).await;
            resized.map_err(|failure| failure.into_error(Operation::Resize, Some(name)))
        })
    }

    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let raised = listing::raise_fences(&self.client()?.directory, above).await;
            raised.map_err(|failure| failure.into_error(Operation::Update, None))
        })
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(self)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        Box::pin(async { Ok(diagnosis::of(&self.site)) })
    }

    fn report_losses(&self, to: LossReporter) {
        self.claims.losses.report_to(to);
    }

    fn descriptor(&self, holding: &Holding) -> Option<std::io::Result<OwnedFd>> {
        let mut state = self.claims.state();
        let held = state.held.get_mut(&holding.owner)?;
        held.descriptor_shared = true;
        let file = match &held.by {
            HeldBy::LockFile(lock) => &lock.file,
            HeldBy::Seat(seat) => &seat.file,
        };
        Some(file.try_clone()) // closed on exec, unless the caller changes that
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.claims.close();
            if let Some(client) = self.client.get() {
                client.cleanup.close().await;
            }
        })
    }
}

impl Cells for DirectoryStore {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(async { cells::read(&self.site, key) })
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        Box::pin(async { cells::read_to_change(&self.client()?.directory, key).await })
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        Box::pin(async {
            let client = self.client()?;
            client.cleanup.note_change(&change.key);
            cells::change(&client.directory, change).await
        })
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(cells::changed(&self.site, key, seen))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use fencepost_core::{claim::Claimant, clock::BootClock, limits::Ttl};

    use super::*;
    use crate::os;

    #[tokio::test]
    async fn c1_a_dropped_wait_leaves_no_watch() {
        let directory = tempfile::tempdir().unwrap();
        let config = DirectoryConfig::new(directory.path());
        let store = DirectoryStore::open(config, &Namespace::default(), BootClock::shared()).unwrap();
        let claim = || Claim {
            holding: Holding::exclusive(LockName::new("x").unwrap(), Owner::random().unwrap()),
            ttl: Ttl::DEFAULT,
            claimant: Arc::new(Claimant::here()),
        };
        let held = claim();
        store.claim(&held, Patience::Once).await.unwrap();

        for _ in 0..20 {
            let waiter = claim();
            assert!(matches!(store.claim(&waiter, Patience::Queue).await.unwrap(), Claimed::Queued(_)));
            tokio::select! {
                biased;
                answer = store.turn(&waiter) => panic!("{answer:?}"),
                () = tokio::task::yield_now() => {}
            }
        }
        store.close().await;
        assert_eq!(os::listening(), 0);
    }
}
