//! The grants and waiters of this client, and the files that it keeps open.
//!
//! # Design
//!
//! **The store keeps the files of up to 64 released locks open.** Opening and closing are half the cost of a lock. But
//! closing the file is also what wakes a waiter. So a release first unlocks, then looks at the file, and closes it if a
//! waiter has marked it; a waiter that marks it later finds the lock free. An open file may have been moved in the
//! meantime. So each claim compares it with the file at the path, and the store checks every 20 ms that the path still
//! leads to the same directory. Rejected: keeping the file open when somebody waits, and waking the waiter by another
//! event.

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use fencepost_core::{
    claim::{Contention, Grant, LossReason},
    mutex::Mutex,
    owner::{Owner, OwnerMap},
    store::Losses,
};
use tokio::sync::SetOnce;

use crate::{
    keys::LockPaths,
    lockfile::{LockFile, identity_at},
    queue::{EmptyQueue, Ticket},
    record::Identity,
    seats::Seat,
    watch::DirectoryWatch,
};

/// How many files of released locks stay open. A process that may open few files needs them for other things.
static MAX_IDLE: LazyLock<usize> = LazyLock::new(|| {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    files.map_or(64, |files| (files / 16).min(64) as usize)
});

#[derive(Debug)]
pub(crate) struct Claims {
    state: Mutex<State>,
    /// How often the watch has reported a removal. It lets a claim notice a removal between its check of the path and
    /// its entry in `held`.
    removals: AtomicU64,
    pub(crate) losses: Losses,
    pub(crate) closed: SetOnce<()>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The entries are boxed, since a map has up to twice the capacity that it needs.
    pub(crate) held: OwnerMap<Box<HeldFile>>,
    pub(crate) waiting: OwnerMap<Ticket>,
    /// The files of released locks, kept open for the next claim.
    idle: HashMap<PathBuf, LockFile>,
    /// Alive while a task [keeps the watches in place](crate::holding).
    pub(crate) monitor: Weak<()>,
    pub(crate) watch: Option<DirectoryWatch>,
    /// The watches of the directories in which this client has [seats](crate::seats). They start once a grant has
    /// lasted long enough.
    pub(crate) seat_watches: HashMap<PathBuf, WatchedSeats>,
}

/// The seats of this client at one lock.
#[derive(Debug, Default)]
pub(crate) struct WatchedSeats {
    pub(crate) owners: HashSet<Owner>,
    /// `None` if the kernel had no watch left.
    pub(crate) watch: Option<DirectoryWatch>,
}

/// The outcome of one try to take a lock.
pub(crate) enum Tried {
    Taken(Taken),
    Busy(Contention),
}

/// A lock that was just taken.
pub(crate) struct Taken {
    pub(crate) by: HeldBy,
    /// The lock's file.
    pub(crate) at: Identity,
    pub(crate) grant: Grant,
    /// The [number of removals](Claims::removals) before the lock was taken.
    pub(crate) removals: u64,
}

/// The open file whose lock is the grant.
#[derive(Debug)]
pub(crate) enum HeldBy {
    /// The lock's own file, for an exclusive grant.
    LockFile(LockFile),
    /// A seat, for a reader or permits.
    Seat(Seat),
}

#[derive(Debug)]
pub(crate) struct HeldFile {
    pub(crate) by: HeldBy,
    pub(crate) at: Identity,
    pub(crate) paths: LockPaths,
    pub(crate) grant: Grant,
    /// Whether another process may have a copy of the descriptor. Closing ours then causes no file event.
    pub(crate) descriptor_shared: bool,
    pub(crate) lost: bool,
    /// The queue in which the holder waited. Dropping it removes the queue if it is empty.
    _queue: Option<EmptyQueue>,
}

impl HeldFile {
    pub(crate) fn new(paths: &LockPaths, taken: Taken, queue: Option<EmptyQueue>) -> Self {
        let Taken { by, at, grant, .. } = taken;
        Self { by, at, paths: paths.clone(), grant, descriptor_shared: false, lost: false, _queue: queue }
    }
}

impl Claims {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), removals: AtomicU64::new(0), losses: Losses::default(), closed: SetOnce::new() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn granted(&self, owner: &Owner) -> Option<Grant> {
        self.state().held.get(owner).map(|held| held.grant.clone())
    }

    /// The slots of this client's seat with that inode, if it belongs to the lock's file `at`.
    pub(crate) fn slots_of_seat(&self, owner: &Owner, inode: u64, at: Identity) -> Option<Arc<[u32]>> {
        let state = self.state();
        let held = state.held.get(owner).filter(|held| held.at == at)?;
        matches!(&held.by, HeldBy::Seat(seat) if seat.inode == inode).then(|| held.grant.slots.clone())
    }

    /// The number of a waiter's ticket, while it waits.
    pub(crate) fn ticket_number(&self, owner: &Owner) -> Option<u64> {
        self.state().waiting.get(owner).map(|ticket| ticket.number)
    }

    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(SeqCst)
    }

    pub(crate) fn count_removal(&self) {
        self.removals.fetch_add(1, SeqCst);
    }

    /// Reports the loss of a grant whose file is no longer at its path.
    pub(crate) fn check(&self, owner: &Owner, held: &mut HeldFile) {
        // A file that cannot be examined does not count as removed.
        let mut gone = matches!(identity_at(&held.paths.file), Ok(at) if at != Some(held.at));
        if let HeldBy::Seat(seat) = &held.by {
            gone = gone || !seat.in_place();
        }
        if gone && !held.lost {
            held.lost = true;
            self.losses.lost(*owner, LossReason::Deleted);
        }
    }

    pub(crate) fn take_idle(&self, file: &Path) -> Option<LockFile> {
        self.state().idle.remove(file)
    }

    /// Keeps the file of a free lock open.
    pub(crate) fn keep_idle(&self, file: PathBuf, lock: LockFile) {
        let mut state = self.state();
        if self.is_closed() {
            return;
        }
        if state.idle.len() >= *MAX_IDLE
            && let Some(other) = state.idle.keys().next().cloned()
        {
            state.idle.remove(&other);
        }
        state.idle.insert(file, lock);
    }

    pub(crate) fn close_idle(&self) {
        let _idle = std::mem::take(&mut self.state().idle);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Leaves all queues, and ends the watches. Grants stay held until they are released or the client ends.
    pub(crate) fn close(&self) {
        let _ = self.closed.set(());
        let mut state = self.state();
        let watches = (state.watch.take(), std::mem::take(&mut state.seat_watches));
        let files = (std::mem::take(&mut state.waiting), std::mem::take(&mut state.idle));
        drop(state);
        drop((watches, files));
    }
}
