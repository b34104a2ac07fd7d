//! What a program holds: a lock, permits, several locks, a leadership.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencepost::{
    Fence,
    any::{AnyLease, AnyWatcher},
    capabilities::FenceSource,
    claim::Release,
};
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
    guard: Arc<Mutex<AnyLease>>,
    watcher: AnyWatcher,
    /// A store that nobody uses any more closes, and releases its locks.
    _store: Arc<Store>,
}

impl Lease {
    /// Also returns the guard. If Python drops the lease, the client releases the lock only once that is dropped too.
    pub(crate) fn new(guard: AnyLease, fences_from: FenceSource, _store: Arc<Store>) -> (Self, Arc<Mutex<AnyLease>>) {
        let fences = guard.grants().map(|(name, _, fence)| (name.to_string(), fence.map(Fence::get))).collect();
        let (slots, term, watcher) = (guard.slots().to_vec(), guard.term(), AnyWatcher::clone(&guard));
        let no_fences = if let FenceSource::None(why) = fences_from { Some(why) } else { None };
        let guard = Arc::new(Mutex::new(guard));
        let held = Own::new(LeaseState { guard: guard.clone(), watcher, _store });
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
        self.held(py)?.watcher.check().map_err(|error| errors::raised(py, &error))
    }

    /// Records the start of a run under a plain lock.
    fn record_run(&self, py: Python<'_>, period: Span) -> PyResult<Recording> {
        let watcher = &self.held(py)?.watcher;
        Ok(Recording::new(watcher.record_run(Some(period.0)), watcher.first().clone()))
    }

    /// In seconds; `None` if the store does not expire leases.
    fn remaining(&self, py: Python<'_>) -> PyResult<Option<f64>> {
        Ok(self.held(py)?.watcher.remaining().map(|left| left.as_secs_f64()))
    }

    /// Waits at most `within` for a loss or a release. The call returns whether one has happened.
    fn lost(&self, py: Python<'_>, within: Option<Span>) -> PyResult<Call> {
        let watcher = self.held(py)?.watcher.clone();
        let limit = within.map_or(Duration::MAX, |Span(span)| span);
        Ok(Call::new(async move { Ok(timeout(limit, watcher.lost()).await.is_ok()) }))
    }

    /// After a loss: who broke the lock, when and why.
    fn broken_by(&self, py: Python<'_>) -> PyResult<Call> {
        let watcher = self.held(py)?.watcher.clone();
        Ok(Call::new(async move {
            Ok(timeout(REASON_WITHIN, watcher.broken_by()).await.ok().flatten().map(|entry| entry.to_string()))
        }))
    }

    /// The call returns whether the store still had all grants of the lease.
    fn release(&self, py: Python<'_>) -> PyResult<Call> {
        let guard = self.held(py)?.guard.clone();
        Ok(Call::new(async move { Ok(guard.lock().await.release().await? == Release::Released) }).finishing())
    }

    /// Drops the guard, although Python may keep this object. So the client releases the remaining locks in the
    /// background.
    fn abandon(&self) {
        let Some(held) = self.held.get() else { return }; // in the child of a fork
        if let Ok(mut guard) = held.guard.try_lock() {
            guard.abandon();
        } else {
            // A release is under way, so the runtime exists.
            let guard = held.guard.clone();
            let _ = fencepost::blocking::spawn(async move { guard.lock().await.abandon() });
        }
    }

    /// Replaces the leader value.
    fn proclaim(&self, py: Python<'_>, word: String) -> PyResult<Call> {
        let guard = self.held(py)?.guard.clone();
        Ok(Call::new(async move { guard.lock().await.proclaim(word).await }))
    }
}
