//! What a program holds: a lock, permits, several locks, a leadership.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost::{
    Efficiency, Error, ErrorKind, LeaseWatcher,
    capabilities::FenceSource,
    claim::Release,
    election::Leadership,
    error::Operation,
    lock::{Counted, Entry, Exclusive, Hold, Several, Shared},
};
use futures_util::future::{join_all, select_all};
use pyo3::prelude::*;
use tokio::{sync::Mutex, time::timeout};

use crate::{call::Call, errors, forks::Own, recording::Recording, spans::Span, store::Store};

/// How long an exception waits for the reason of a break. In real time, since the clock of a test can stand still.
const REASON_WITHIN: Duration = Duration::from_millis(500);

/// A lease for Python. If it is dropped, the client releases it in the background.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Lease {
    held: Own<LeaseState>,
    /// The locks with their fences, as far as the store issues them.
    #[pyo3(get)]
    fences: HashMap<String, Option<u64>>,
    #[pyo3(get)]
    slots: Vec<u32>,
    #[pyo3(get)]
    term: Option<u64>,
    /// Why the store issues no fences, if it issues none.
    #[pyo3(get)]
    no_fences: Option<&'static str>,
    /// For how many seconds the lock was held before Python got the lease. That time counts for `max_hold`.
    #[pyo3(get)]
    held_for: f64,
}

struct LeaseState {
    guard: Arc<Mutex<Guard>>,
    watchers: Vec<LeaseWatcher>,
    /// A store that nobody uses any more closes, and releases its locks.
    _store: Arc<Store>,
}

/// The guards of the library.
pub(crate) enum Guard {
    Lock(LibraryLease<Exclusive>),
    Reader(LibraryLease<Shared>),
    Permits(LibraryLease<Counted>),
    Several(Several<Efficiency>),
    Leader(Leadership<Efficiency>),
    Entry(Entry<Efficiency>),
    /// A leadership or an entry that was given up, or a guard that was dropped.
    Ended,
}

type LibraryLease<H> = fencepost::Lease<Efficiency, H>;

macro_rules! guards {
    ($($guard:ident: $held:ty),*) => {
        $(impl From<$held> for Guard {
            fn from(held: $held) -> Self {
                Self::$guard(held)
            }
        })*
    };
}
guards!(Lock: LibraryLease<Exclusive>, Reader: LibraryLease<Shared>, Permits: LibraryLease<Counted>);
guards!(Several: Several<Efficiency>, Leader: Leadership<Efficiency>, Entry: Entry<Efficiency>);

impl Guard {
    /// Returns whether the store still had all its grants.
    async fn release(&mut self) -> Result<bool, Error> {
        let outcome = match self {
            Self::Lock(lease) => lease.release().await?,
            Self::Reader(lease) => lease.release().await?,
            Self::Permits(lease) => lease.release().await?,
            Self::Several(several) => {
                let outcomes = several.release().await?;
                return Ok(outcomes.iter().all(|(_, outcome)| *outcome == Release::Released));
            }
            Self::Leader(_) | Self::Entry(_) => match std::mem::replace(self, Self::Ended) {
                Self::Leader(leadership) => leadership.resign().await?,
                Self::Entry(entry) => entry.leave().await?.unwrap_or(Release::Released),
                _ => Release::AlreadyExpired,
            },
            Self::Ended => Release::AlreadyExpired,
        };
        Ok(outcome == Release::Released)
    }
}

/// The watchers of a guard's leases, and the fence of each lock.
fn watchers_and_fences<'a, H: Hold>(
    leases: impl IntoIterator<Item = &'a LibraryLease<H>>,
) -> (Vec<LeaseWatcher>, HashMap<String, Option<u64>>) {
    let mut watchers = Vec::new();
    let mut fences = HashMap::new();
    for lease in leases {
        watchers.push(lease.watcher());
        let fence = lease.issued_fence().map(fencepost::Fence::get);
        fences.extend(lease.names().map(|name| (name.to_string(), fence)));
    }
    (watchers, fences)
}

impl Lease {
    pub(crate) fn new(guard: Guard, fences_from: FenceSource, store: Arc<Store>) -> Self {
        Self::shared(guard, fences_from, store).0
    }

    /// Also returns the guard. If Python drops the lease, the client releases the lock only once that is dropped too.
    pub(crate) fn shared(guard: Guard, fences_from: FenceSource, _store: Arc<Store>) -> (Self, Arc<Mutex<Guard>>) {
        let (watchers, fences) = match &guard {
            Guard::Lock(lease) => watchers_and_fences([lease]),
            Guard::Reader(lease) => watchers_and_fences([lease]),
            Guard::Permits(lease) => watchers_and_fences([lease]),
            Guard::Several(several) => watchers_and_fences(several.leases()),
            Guard::Leader(leadership) => watchers_and_fences([leadership.lease()]),
            Guard::Entry(entry) => watchers_and_fences([entry.lease()]),
            Guard::Ended => Default::default(),
        };
        let slots = if let Guard::Permits(lease) = &guard { lease.slots().to_vec() } else { Vec::new() };
        let term = if let Guard::Leader(leadership) = &guard { Some(leadership.term()) } else { None };
        let no_fences = if let FenceSource::None(why) = fences_from { Some(why) } else { None };
        let guard = Arc::new(Mutex::new(guard));
        let held = Own::new(LeaseState { guard: guard.clone(), watchers, _store });
        (Self { held, fences, slots, term, no_fences, held_for: 0.0 }, guard)
    }

    /// The same lease, whose holder has paused before its work.
    pub(crate) fn after_pause(self, pause: Duration) -> Self {
        Self { held_for: pause.as_secs_f64(), ..self }
    }

    fn held(&self, py: Python<'_>) -> PyResult<&LeaseState> {
        self.held.get().ok_or_else(|| errors::lost_by_fork(py))
    }
}

#[pymethods]
impl Lease {
    /// Raises `Lost` if it is lost.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        let checked = self.held(py)?.watchers.iter().try_for_each(LeaseWatcher::check);
        checked.map_err(|error| errors::raised(py, &error))
    }

    /// Records the start of a run under a plain lock.
    fn record_run(&self, py: Python<'_>, period: Span) -> PyResult<Recording> {
        match self.held(py)?.guard.try_lock().as_deref() {
            Ok(Guard::Lock(lease)) => Ok(Recording::new(lease.record_run(Some(period.0)), lease.watcher())),
            _ => Err(pyo3::exceptions::PyRuntimeError::new_err("only a held lock can record a run")),
        }
    }

    /// In seconds; `None` if the store does not expire leases.
    fn remaining(&self, py: Python<'_>) -> PyResult<Option<f64>> {
        let watchers = &self.held(py)?.watchers;
        Ok(watchers.iter().filter_map(LeaseWatcher::remaining).min().map(|left| left.as_secs_f64()))
    }

    /// Waits at most `within` for a loss or a release. The call returns whether one has happened.
    fn lost(&self, py: Python<'_>, within: Option<Span>) -> PyResult<Call> {
        let watchers = self.held(py)?.watchers.clone();
        Ok(Call::new(async move {
            let first = select_all(watchers.iter().map(|watcher| Box::pin(watcher.lost())));
            Ok(timeout(within.map_or(Duration::MAX, |Span(span)| span), first).await.is_ok())
        }))
    }

    /// After a loss: who broke the lock, when and why.
    fn broken_by(&self, py: Python<'_>) -> PyResult<Call> {
        let watchers = self.held(py)?.watchers.clone();
        Ok(Call::new(async move {
            let entries = join_all(watchers.iter().map(|watcher| timeout(REASON_WITHIN, watcher.broken_by()))).await;
            Ok(entries.into_iter().find_map(|entry| Some(entry.ok()??.to_string())))
        }))
    }

    /// The call returns whether the store still had all grants of the lease.
    fn release(&self, py: Python<'_>) -> PyResult<Call> {
        let guard = self.held(py)?.guard.clone();
        Ok(Call::new(async move { guard.lock().await.release().await }).finishing())
    }

    /// Drops the guard, although Python may keep this object. So the client releases the remaining locks in the
    /// background.
    fn abandon(&self) {
        let Some(held) = self.held.get() else { return }; // in the child of a fork
        if let Ok(mut guard) = held.guard.try_lock() {
            *guard = Guard::Ended;
        } else {
            // A release is under way, so the runtime exists.
            let guard = held.guard.clone();
            let _ = fencepost::blocking::spawn(async move { *guard.lock().await = Guard::Ended });
        }
    }

    /// Replaces the leader value.
    fn proclaim(&self, py: Python<'_>, word: String) -> PyResult<Call> {
        let guard = self.held(py)?.guard.clone();
        Ok(Call::new(async move {
            match &*guard.lock().await {
                Guard::Leader(leadership) => leadership.proclaim(word).await,
                _ => Err(Error::new(ErrorKind::Closed, Operation::Update, "this lease leads nothing").not_applied()),
            }
        }))
    }
}
