//! Keeps a client's reads from holding up its renewals (R1).
//!
//! Most stores send all requests of a client over one connection, so the reply to a renewal waits behind every reply
//! that was asked for earlier. A thousand reads of a large cell would keep it waiting for longer than a lease lasts.
//! This layer therefore makes reads wait in the client, where a renewal can pass them:
//!
//! - A [`Window`] limits how many calls are in flight, by the size of their replies.
//! - Calls that would get the same reply [share one request](SharedCalls), so a crowd at one cell does not fill the
//!   window for long.
//!
//! Changes of cells have windows too, because a conflict returns the whole cell. A wait for a change has none, since it
//! can last for hours. Instead, a store reads only the version of the cell meanwhile, or has a window of its own.
//!
//! # Design
//!
//! **The limit is in the client, above all stores.** Rejected: a second connection for reads, which servers limit; a
//! priority for renewals in each store, which cannot pass replies that the server has already sent.
//!
//! **Each kind of cell has its own windows.** So large results of `once` delay no leader value or heartbeat, and the
//! small cells of jobs open no window for large ones.

mod shared_calls;

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{
    cells::{Cell, Cells, Change, Changed, Version},
    claim::{Claimant, Holder, LockState},
    clock::Clock,
    error::{Error, Operation},
    layer::StoreLayer,
    listing::{Page, PageRequest},
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    store::{BoxFuture, Store},
    task::Home,
    window::Window,
};

use self::shared_calls::SharedCalls;

/// The primitives have fewer kinds of cells than this. Only a caller of the bare store can make up more.
const MAX_KINDS: usize = 64;
/// About how many bytes a store sends for a holder or a waiter, without its labels.
const CLAIM_BYTES: usize = 300;

#[derive(Debug)]
pub(super) struct Paced {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    home: Arc<Home>,
    cell_reads: WindowsByKind,
    cell_changes: WindowsByKind,
    lock_reads: Arc<Window>,
    listings: Arc<Window>,
    shared_reads: SharedCalls<LockName, Option<Cell>>,
    shared_reads_to_change: SharedCalls<LockName, Option<Cell>>,
    shared_lock_reads: SharedCalls<LockName, Vec<LockState>>,
    shared_watches: SharedCalls<(LockName, Option<Version>), ()>,
}

/// One way to read one name from the store.
struct Read<T> {
    operation: Operation,
    send: SendRead<T>,
    bytes_of: fn(&T) -> usize,
}

type SendRead<T> = for<'a> fn(&'a dyn Store, &'a LockName) -> BoxFuture<'a, Result<T, Error>>;

impl Paced {
    /// Returns `store` itself if it lives in this process, where nothing waits for a connection.
    pub(super) fn around(store: Arc<dyn Store>, clock: &Arc<dyn Clock>, home: &Arc<Home>) -> Arc<dyn Store> {
        if store.capabilities().in_process {
            return store;
        }
        Arc::new(Self {
            store,
            clock: clock.clone(),
            home: home.clone(),
            cell_reads: WindowsByKind::default(),
            cell_changes: WindowsByKind::default(),
            lock_reads: Window::new(clock.clone()),
            listings: Window::new(clock.clone()),
            shared_reads: SharedCalls::default(),
            shared_reads_to_change: SharedCalls::default(),
            shared_lock_reads: SharedCalls::default(),
            shared_watches: SharedCalls::default(),
        })
    }

    /// Sends the read at once if the window has room. Otherwise it shares a request with the other reads of this name
    /// that wait.
    async fn read_paced<T: Clone + Send + Sync + 'static>(
        &self,
        name: &LockName,
        window: Arc<Window>,
        shared: &SharedCalls<LockName, T>,
        Read { operation, send, bytes_of }: Read<T>,
    ) -> Result<T, Error> {
        if let Some(turn) = window.try_enter() {
            return turn.run(send(&*self.store, name), bytes_of).await;
        }
        let call = |joinable| {
            let (store, window, name) = (self.store.clone(), window.clone(), name.clone());
            async move {
                let turn = window.enter(operation, Some(&name)).await?;
                // A later caller could get a reply that is older than its own call.
                drop(joinable);
                turn.run(send(&*store, &name), bytes_of).await
            }
        };
        shared.join(&self.home, name.clone(), call).await
    }
}

impl StoreLayer for Paced {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        let Some(name) = only else {
            return Box::pin(async {
                let turn = self.listings.enter(Operation::Inspect, None).await?;
                turn.run(self.store.inspect(None), |locks| bytes_of_locks(locks)).await
            });
        };
        let read = Read::<Vec<LockState>> {
            operation: Operation::Inspect,
            send: |store, name| store.inspect(Some(name)),
            bytes_of: |locks| bytes_of_locks(locks),
        };
        Box::pin(self.read_paced(name, self.lock_reads.clone(), &self.shared_lock_reads, read))
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async {
            let turn = self.listings.enter(Operation::Inspect, None).await?;
            turn.run(self.store.list(request), |page| bytes_of_locks(&page.locks)).await
        })
    }

    /// A service calls this to renew a detached lease, so it must not wait.
    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        self.store.find_holder(name, owner)
    }

    fn cells(&self) -> Option<&dyn Cells> {
        self.store.cells().map(|_| self as _)
    }
}

impl Cells for Paced {
    fn read<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        let read = Read::of_cell(|store, key| cells_of(store).read(key));
        Box::pin(self.read_paced(key, self.cell_reads.of(key, &self.clock), &self.shared_reads, read))
    }

    fn read_to_change<'a>(&'a self, key: &'a LockName) -> BoxFuture<'a, Result<Option<Cell>, Error>> {
        let read = Read::of_cell(|store, key| cells_of(store).read_to_change(key));
        Box::pin(self.read_paced(key, self.cell_reads.of(key, &self.clock), &self.shared_reads_to_change, read))
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Changed, Error>> {
        let written = change.value.as_ref().map_or(0, |value| value.len());
        let bytes_of = move |changed: &Changed| match changed {
            Changed::Conflict(Some(found)) => written + found.value.len(),
            Changed::Conflict(None) | Changed::Done(_) => written,
        };
        Box::pin(async move {
            let window = self.cell_changes.of(&change.key, &self.clock);
            let turn = window.enter(Operation::Update, Some(&change.key)).await?;
            turn.run(cells_of(&*self.store).change(change), bytes_of).await
        })
    }

    fn changed<'a>(&'a self, key: &'a LockName, seen: Option<Version>) -> BoxFuture<'a, Result<(), Error>> {
        let watch = move |joinable| {
            let (store, key) = (self.store.clone(), key.clone());
            async move {
                let _joinable_to_the_end = joinable;
                cells_of(&*store).changed(&key, seen).await
            }
        };
        Box::pin(self.shared_watches.join(&self.home, (key.clone(), seen), watch))
    }
}

impl Read<Option<Cell>> {
    fn of_cell(send: SendRead<Option<Cell>>) -> Self {
        Self { operation: Operation::Update, send, bytes_of: |cell| cell.as_ref().map_or(0, |cell| cell.value.len()) }
    }
}

fn cells_of(store: &dyn Store) -> &dyn Cells {
    store.cells().expect("the layer offers cells only if its store has them")
}

fn bytes_of_locks(locks: &[LockState]) -> usize {
    let bytes_of = |claimant: &Claimant| {
        CLAIM_BYTES + claimant.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
    };
    let holders = locks.iter().flat_map(|lock| &lock.holders).map(|holder| &holder.claimant);
    let waiters = locks.iter().flat_map(|lock| &lock.waiters).map(|waiter| &waiter.claimant);
    holders.chain(waiters).map(bytes_of).sum()
}

/// A window for each [kind](LockName::of_kind) of cell.
#[derive(Debug, Default)]
struct WindowsByKind(Mutex<HashMap<String, Arc<Window>>>);

impl WindowsByKind {
    fn of(&self, key: &LockName, clock: &Arc<dyn Clock>) -> Arc<Window> {
        let mut windows = self.0.lock();
        let kind = key.as_str().split_once('/').map_or("", |(kind, _)| kind);
        if let Some(window) = windows.get(kind) {
            return window.clone();
        }
        let kind = if windows.len() < MAX_KINDS { kind } else { "" };
        windows.entry(kind.to_owned()).or_insert_with(|| Window::new(clock.clone())).clone()
    }
}
