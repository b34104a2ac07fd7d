//! The memory store supports every feature, and also serves as the reference for how a [`Store`] must behave.
//!
//! Most tests simply open `memory:NAME`. For more control, create a [`MemorySpace`], which plays the part of the
//! server, and give each simulated process its own [`MemoryStore`]. They share locks, queues and fences, and nothing
//! else. Leases expire by the space's clock, so with a [`ManualClock`](crate::clock::ManualClock) a test never has to
//! wait.
//!
//! Waiters are served in order, and fences keep rising for as long as the space exists. A released lock is offered to
//! the next waiter, and passes on if that waiter does not confirm it within [`CONFIRM_WITHIN`].

mod cells;
mod table;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use table::{LockTable, Turn};

use crate::{
    capabilities::{Capabilities, Class, FenceSource, FreedOnDeath, Order},
    cells::Cells,
    claim::{Claim, Claimed, Forced, Grant, Holding, LockState, Patience, Release, Renewal},
    clock::{BootClock, Clock, Moment, Sent, wall_unix_ms},
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    fork::PerProcess,
    listing::{Page, PageRequest},
    mutex::Mutex,
    name::{LockName, Namespace},
    pruning::Pruning,
    purpose::{Correctness, TypedStore},
    refusal::Refusal,
    scheme::{Opening, Scheme},
    store::{BoxFuture, LossReporter, Losses, Store},
};

/// How long a waiter has to confirm a lock that a release has handed to it. A dead waiter delays the queue by this
/// time.
pub const CONFIRM_WITHIN: Duration = Duration::from_millis(500);

/// `memory:NAME`. Within a process, all openings of a name in a namespace share one space. It lives as long as the
/// process, and uses the clock of the first opening.
pub const SCHEME: Scheme = Scheme { names: &["memory"], capabilities, open };

/// The facts about the memory store.
pub fn capabilities() -> Capabilities {
    Capabilities {
        class: Class::Correctness,
        scope: "one process",
        fence: FenceSource::Issued("a counter for each lock"),
        expires: true,
        freed_on_death: FreedOnDeath::AfterTtl,
        wakes_by: "a message to the next waiter",
        order: Order::FirstCome(""),
        tells_deletion: true,
        shared: true,
        permits: true,
        several: true,
        cells: true,
        in_process: true,
        ..Capabilities::new("memory", "memory:NAME")
    }
}

/// The in-memory equivalent of a server, which holds the locks of several [`MemoryStore`] clients. Clones share them.
#[derive(Clone, Debug)]
pub struct MemorySpace {
    table: Arc<Mutex<LockTable>>,
    cell_table: Arc<cells::CellTable>,
    clock: Arc<dyn Clock>,
}

impl MemorySpace {
    /// Creates an empty space that uses the machine's clock.
    pub fn new() -> Self {
        Self::with_clock(BootClock::shared())
    }

    /// Creates an empty space whose leases expire by `clock`.
    pub fn with_clock(clock: Arc<dyn Clock>) -> Self {
        Self { table: Arc::default(), cell_table: Arc::default(), clock }
    }

    /// Returns the space behind the URL `memory:NAME`, so that a test can inspect what the code under test does there.
    ///
    /// If the space does not exist yet, it is created with a [`BootClock`].
    pub fn named(namespace: &Namespace, name: &str) -> Self {
        shared_space(namespace, name, BootClock::shared)
    }

    /// Creates a new client that uses the space's clock.
    pub fn client(&self) -> MemoryStore {
        self.client_with_clock(self.clock.clone())
    }

    /// Creates a new client with its own `clock`, to simulate a machine whose clock differs from the store's.
    pub fn client_with_clock(&self, clock: Arc<dyn Clock>) -> MemoryStore {
        let client = Client { losses: Losses::default(), closed: AtomicBool::new(false) };
        MemoryStore { space: self.clone(), clock, client: Arc::new(client), capabilities: capabilities() }
    }

    /// Deletes the records of a lock's holders, as an administrator could. Their clients report the loss, and later
    /// fences are still higher.
    pub fn delete(&self, name: &LockName) {
        self.table.lock().evict(self.now(), name);
    }

    /// Returns the total number of holders and waiters.
    pub fn records(&self) -> usize {
        self.table.lock().records(self.now())
    }

    fn now(&self) -> Moment {
        self.clock.now()
    }
}

impl Default for MemorySpace {
    fn default() -> Self {
        Self::new()
    }
}

/// One client of a [`MemorySpace`], which stands for one process in a test.
#[derive(Debug)]
pub struct MemoryStore {
    space: MemorySpace,
    clock: Arc<dyn Clock>,
    client: Arc<Client>,
    capabilities: Capabilities,
}

/// A client as the space knows it: where to report its losses, and whether it is closed.
#[derive(Debug)]
struct Client {
    losses: Losses,
    closed: AtomicBool,
}

impl MemoryStore {
    /// Creates a client for a new, empty space.
    pub fn new() -> Self {
        MemorySpace::new().client()
    }

    /// Returns the space that this client belongs to.
    pub fn space(&self) -> &MemorySpace {
        &self.space
    }

    fn open_for(&self, operation: Operation) -> Result<(), Error> {
        if self.client.closed.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Closed, operation, "the client was closed")
                .not_applied()
                .in_store(self.capabilities.store));
        }
        Ok(())
    }

    fn try_claim(&self, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
        self.open_for(Operation::Claim)?;
        let counted_from = Sent::now(&*self.clock);
        let wall = wall_unix_ms(&*self.space.clock);
        let mut table = self.space.table.lock();
        let answer = table.claim(self.space.now(), wall, claim, patience, &self.client, counted_from);
        answer.map_err(|refusal| self.refused(Operation::Claim, refusal, claim.name()))
    }

    async fn wait(&self, claim: &Claim) -> Result<Grant, Error> {
        loop {
            self.open_for(Operation::Wait)?;
            // Before the step that confirms an offer, which is what the grant counts from (T1).
            let counted_from = Sent::now(&*self.clock);
            let turn = self.space.table.lock().turn(self.space.now(), claim, counted_from);
            let (offered, look_again) = match turn {
                Turn::Granted(grant) => return Ok(grant),
                Turn::Wait { offered, look_again } => (offered, look_again),
                Turn::Gone => {
                    let message = "this client has lost its place in the queue";
                    return Err(Error::new(ErrorKind::Unavailable, Operation::Wait, message)
                        .not_applied()
                        .on_lock(claim.name())
                        .in_store(self.capabilities.store));
                }
            };

            match look_again {
                Some(at) => tokio::select! {
                    () = offered.notified() => {}
                    () = self.space.clock.sleep_until(at) => {}
                },
                None => offered.notified().await,
            }
        }
    }

    fn refused(&self, operation: Operation, refusal: Refusal, name: &LockName) -> Error {
        refusal.error(operation, name).in_store(self.capabilities.store)
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl TypedStore for MemoryStore {
    type Serves = Correctness;
}

impl Store for MemoryStore {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        Box::pin(async move { self.try_claim(claim, patience) })
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        Box::pin(self.wait(claim))
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        Box::pin(async move {
            let counted_from = Sent::now(&*self.clock);
            let one = |claim: &Arc<Claim>| {
                self.open_for(Operation::Renew)?;
                Ok(self.space.table.lock().renew(self.space.now(), claim, counted_from))
            };
            claims.iter().map(one).collect()
        })
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Release)?;
            Ok(self.space.table.lock().release(self.space.now(), holding))
        })
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Inspect)?;
            Ok(self.space.table.lock().inspect(self.space.now(), only))
        })
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Inspect)?;
            Ok(self.space.table.lock().list(self.space.now(), request))
        })
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.open_for(Operation::Prune)?;
            self.space.table.lock().prune(self.space.now(), wall_unix_ms(&*self.space.clock), pruning);
            self.space.cell_table.prune(self.space.now(), pruning);
            Ok(())
        })
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Force)?;
            Ok(self.space.table.lock().force(self.space.now(), name, if_fence))
        })
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Renew)?;
            let counted_from = Sent::now(&*self.clock);
            Ok(self.space.table.lock().downgrade(self.space.now(), claim, counted_from))
        })
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(async move {
            self.open_for(Operation::Resize)?;
            let answer = self.space.table.lock().resize(self.space.now(), name, of);
            answer.map_err(|refusal| self.refused(Operation::Resize, refusal, name))
        })
    }

    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.open_for(Operation::Update)?;
            if above.get() > Fence::MAX - u64::from(u32::MAX) {
                let message = "the fence is so high that few or none could follow it";
                return Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied());
            }
            self.space.table.lock().raise_fences(above);
            Ok(())
        })
    }

    fn cells(&self) -> Option<&dyn Cells> {
        Some(&self.space)
    }

    fn report_losses(&self, to: LossReporter) {
        self.client.losses.report_to(to);
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.client.closed.store(true, Ordering::Release);
        self.space.table.lock().wake_waiters_of(&self.client);
        Box::pin(std::future::ready(()))
    }
}

type Spaces = HashMap<(String, String), MemorySpace>;

static SPACES: PerProcess<Mutex<Spaces>> = PerProcess::new(Mutex::default);

fn shared_space(namespace: &Namespace, name: &str, clock: impl FnOnce() -> Arc<dyn Clock>) -> MemorySpace {
    let key = (namespace.as_str().to_owned(), name.to_owned());
    let mut spaces = SPACES.get().lock();
    spaces.entry(key).or_insert_with(|| MemorySpace::with_clock(clock())).clone()
}

fn open(opening: Opening) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> {
    Box::pin(async move {
        let name = opening.url.path().to_owned();
        if !opening.url.hosts().is_empty() || name.is_empty() {
            let message = "a memory store needs a name, as in `memory:tests`";
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Open, message).not_applied());
        }
        opening.url.finish("no options")?;
        let space = shared_space(&opening.namespace, &name, || opening.clock.clone());
        Ok(Arc::new(space.client_with_clock(opening.clock)) as Arc<dyn Store>)
    })
}
