//! The requests for the locks of a store.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use fencepost::{
    Attempt, Efficiency, Error, LockName, Locks,
    any::{self, AnyRequest},
    claim::Mode,
    election::Campaign,
    fork::PerProcess,
    lock::{self, RwLock},
};
use pyo3::{intern, prelude::*, sync::PyOnceLock};

use crate::{call::Call, errors, lease::Lease, locked, password::Password, spans::Span, store::Store};

/// Locks on one store. The child of a fork opens the store again.
#[pyclass(frozen, weakref, module = "fencepost._native")]
pub(crate) struct Client(pub(crate) Arc<Store>);

#[pyfunction]
pub(crate) fn is_lock_name(name: &str) -> bool {
    LockName::new(name).is_ok()
}

/// The options that all requests have.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) ttl: Option<Span>,
    pub(crate) wait: Option<Span>,
    pub(crate) max_hold: Option<Span>,
    pub(crate) labels: Vec<(String, String)>,
}

/// Not derived, because that would turn a `ValueError` into a `TypeError`.
impl<'py> FromPyObject<'_, 'py> for Options {
    type Error = PyErr;

    fn extract(given: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        given.extract().map(|(ttl, wait, max_hold, labels)| Self { ttl, wait, max_hold, labels })
    }
}

impl From<Options> for any::Options {
    fn from(Options { ttl, wait, max_hold, labels }: Options) -> Self {
        let [ttl, wait, max_hold] = [ttl, wait, max_hold].map(|span| span.map(|Span(span)| span));
        Self { ttl, wait: wait.map(Into::into), max_hold, labels }
    }
}

/// Identifies the asyncio task that is running, or else the thread. With gevent, the thread's id is a greenlet's.
fn worker(py: Python<'_>) -> PyResult<usize> {
    static MODULES: PyOnceLock<[Py<PyModule>; 2]> = PyOnceLock::new();
    let import = |name| py.import(name).map(Bound::unbind);
    let [asyncio, threading] =
        MODULES.get_or_try_init(py, || PyResult::Ok([import("asyncio")?, import("threading")?]))?;
    if asyncio.call_method0(py, intern!(py, "_get_running_loop"))?.is_none(py) {
        return threading.call_method0(py, intern!(py, "get_ident"))?.extract(py);
    }
    Ok(asyncio.call_method0(py, intern!(py, "current_task"))?.as_ptr().addr())
}

impl Client {
    /// A call that returns a `Lease` or raises `Busy`.
    fn acquire(
        &self,
        py: Python<'_>,
        name: String,
        mut options: Options,
        request: impl FnOnce(&Locks<Efficiency>, &str) -> Result<AnyRequest, Error> + Send + 'static,
    ) -> PyResult<Call> {
        let (store, worker) = (self.0.clone(), worker(py)?);
        let attempt = async move {
            let locks = store.locks_within(&mut options.wait).await?;
            let attempt = request(&locks, &name)?.attempt(options.into()).await?;
            Ok((attempt, name, locks.capabilities().fence, store))
        };
        Ok(Call::translated(attempt, move |py, (attempt, name, fences, store)| match attempt {
            Attempt::Acquired(held) => {
                held.assign(worker);
                Ok(Py::new(py, Lease::new(held, fences, store).0)?.into_any())
            }
            Attempt::Busy(busy) => Err(errors::busy(py, &name, &busy)),
        }))
    }
}

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (url, namespace, fenced, takeover, password, metric_groups = Vec::new()))]
    fn new(
        py: Python<'_>,
        url: String,
        namespace: Option<&str>,
        fenced: bool,
        takeover: Option<bool>,
        password: Option<Password>,
        metric_groups: Vec<String>,
    ) -> PyResult<Self> {
        let store = Store::new(url, namespace, fenced, takeover, password.map(|password| password.0))
            .map_err(|error| errors::raised(py, &error))?;
        Ok(Self(Arc::new(store.with_metric_groups(metric_groups))))
    }

    fn connect(&self, mut wait: Option<Span>) -> Call {
        let store = self.0.clone();
        Call::new(async move { store.locks_within(&mut wait).await.map(drop) })
    }

    fn is_known(&self) -> bool {
        self.0.is_known()
    }

    fn has_same_store(&self, other: &Self) -> bool {
        self.0.is_same_as(&other.0)
    }

    fn directories(&self) -> Vec<PathBuf> {
        self.0.directories()
    }

    fn lock(&self, py: Python<'_>, name: String, options: Options) -> PyResult<Call> {
        self.acquire(py, name, options, |locks, name| Ok(AnyRequest::Lock(locks.lock_in(name, Mode::Exclusive))))
    }

    fn permits(&self, py: Python<'_>, name: String, limit: u32, count: u32, options: Options) -> PyResult<Call> {
        let mode = Mode::Permits { count, of: limit };
        self.acquire(py, name, options, move |locks, name| Ok(AnyRequest::Lock(locks.lock_in(name, mode))))
    }

    fn several(&self, py: Python<'_>, names: Vec<String>, options: Options) -> PyResult<Call> {
        self.acquire(py, names.join(", "), options, |locks, _| Ok(AnyRequest::Several(locks.several(names))))
    }

    fn read(&self, py: Python<'_>, owner: &ReadWrite, name: String, options: Options) -> PyResult<Call> {
        let owner = owner.0.clone();
        self.acquire(py, name, options, move |locks, name| {
            Ok(AnyRequest::Lock(owner.on(locks, || locks.read_write(name)).read().in_any_mode()))
        })
    }

    fn write(&self, py: Python<'_>, owner: &ReadWrite, name: String, options: Options) -> PyResult<Call> {
        let owner = owner.0.clone();
        self.acquire(py, name, options, move |locks, name| {
            Ok(AnyRequest::Lock(owner.on(locks, || locks.read_write(name)).write().in_any_mode()))
        })
    }

    fn enter(&self, py: Python<'_>, owner: &Reentrant, name: String, options: Options) -> PyResult<Call> {
        let owner = owner.0.clone();
        self.acquire(py, name, options, move |locks, name| {
            Ok(AnyRequest::Entry(owner.on(locks, || locks.reentrant()).lock(name)))
        })
    }

    fn campaign(
        &self,
        py: Python<'_>,
        name: String,
        word: String,
        priority: Option<i32>,
        options: Options,
    ) -> PyResult<Call> {
        self.acquire(py, name, options, move |locks, name| {
            let campaign = locks.election(name)?.campaign(word);
            Ok(AnyRequest::Campaign(priority.into_iter().fold(campaign, Campaign::priority)))
        })
    }

    /// The holders and waiters of the lock `name`, or of all locks, as JSON.
    fn inspect(&self, name: Option<String>) -> Call {
        let store = self.0.clone();
        Call::new(async move {
            let name = name.map(LockName::new).transpose()?;
            let states = store.locks().await?.store().inspect(name.as_ref()).await?;
            Ok(errors::json(&states))
        })
    }

    /// Releases the locks of the calling thread or task, and gives other work `stop_timeout` to finish.
    #[pyo3(signature = (stop_timeout = None))]
    fn close(&self, py: Python<'_>, stop_timeout: Option<Span>) -> PyResult<Call> {
        let (store, worker) = (self.0.clone(), worker(py)?);
        Ok(Call::new(async move {
            store.close(Some(worker), stop_timeout.map(|Span(span)| span)).await;
            Ok(())
        }))
    }
}

/// One owner of a read-write lock.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct ReadWrite(Arc<Owner<RwLock<Efficiency>>>);

#[pymethods]
impl ReadWrite {
    #[new]
    fn new() -> Self {
        Self(Owner::new())
    }
}

/// One owner of re-entrant locks.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Reentrant(Arc<Owner<lock::Reentrant<Efficiency>>>);

#[pymethods]
impl Reentrant {
    #[new]
    fn new() -> Self {
        Self(Owner::new())
    }
}

/// An owner belongs to one connection. The child of a fork has another connection, and so has each test of a user.
struct Owner<T>(PerProcess<Mutex<Option<Connected<T>>>>);

type Connected<T> = (Locks<Efficiency>, Arc<T>);

impl<T> Owner<T> {
    fn new() -> Arc<Self> {
        Arc::new(Self(PerProcess::new(Mutex::default)))
    }

    fn on(&self, locks: &Locks<Efficiency>, make: impl FnOnce() -> T) -> Arc<T> {
        let mut owner = locked(self.0.get());
        owner.take_if(|(known, _)| !Arc::ptr_eq(known.store(), locks.store()));
        owner.get_or_insert_with(|| (locks.clone(), Arc::new(make()))).1.clone()
    }
}
