//! The requests for the locks of a store.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use fencepost::{
    Attempt, Efficiency, Error, LockName, Locks, Ttl, Wait,
    fork::PerProcess,
    lock::{self, RwLock},
};
use pyo3::prelude::*;

use crate::{
    call::Call,
    errors,
    lease::{Guard, Lease},
    locked,
    password::Password,
    spans::Span,
    store::Store,
};

/// Locks on one store. The child of a fork opens the store again.
#[pyclass(frozen, weakref, module = "fencepost._native")]
pub(crate) struct Client(pub(crate) Arc<Store>);

#[pyfunction]
pub(crate) fn is_lock_name(name: &str) -> bool {
    LockName::new(name).is_ok()
}

/// The options that all requests have.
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

/// Sets the options of a request. The library's requests have no common type.
macro_rules! with_options {
    ($request:expr, $options:expr) => {{
        let (mut request, options): (_, crate::client::Options) = ($request, $options);
        if let Some(ttl) = options.ttl {
            request = request.ttl(ttl.0);
        }
        if let Some(wait) = options.wait {
            request = request.wait(wait.0);
        }
        if let Some(limit) = options.max_hold {
            request = request.max_hold(limit.0);
        }
        options.labels.into_iter().fold(request, |request, (key, value)| request.label(key, value))
    }};
}
pub(crate) use with_options;

/// A call that returns a `Lease` or raises `Busy`.
fn acquire<L, F>(
    store: &Arc<Store>,
    name: String,
    mut options: Options,
    attempt: impl FnOnce(Locks<Efficiency>, Options) -> F + Send + 'static,
) -> Call
where
    L: Into<Guard> + Send + 'static,
    F: Future<Output = Result<Attempt<L>, Error>> + Send,
{
    let store = store.clone();
    let attempt = async move {
        let locks = store.locks_within(&mut options.wait).await?;
        let fences = locks.capabilities().fence;
        Ok((attempt(locks, options).await?, fences, store))
    };
    Call::translated(attempt, move |py, (attempt, fences, store)| match attempt {
        Attempt::Acquired(held) => Ok(Py::new(py, Lease::new(held.into(), fences, store))?.into_any()),
        Attempt::Busy(busy) => Err(errors::busy(py, &name, &busy)),
    })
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

    fn lock(&self, name: String, options: Options) -> Call {
        acquire(&self.0, name.clone(), options, |locks, options| with_options!(locks.lock(name), options).attempt())
    }

    fn permits(&self, name: String, limit: u32, count: u32, options: Options) -> Call {
        acquire(&self.0, name.clone(), options, move |locks, options| {
            with_options!(locks.semaphore(name, limit).permits(count), options).attempt()
        })
    }

    fn several(&self, names: Vec<String>, options: Options) -> Call {
        acquire(&self.0, names.join(", "), options, |locks, options| {
            with_options!(locks.several(names), options).attempt()
        })
    }

    fn read(&self, owner: &ReadWrite, name: String, options: Options) -> Call {
        let owner = owner.0.clone();
        acquire(&self.0, name.clone(), options, move |locks, options| {
            with_options!(owner.on(&locks, || locks.read_write(name)).read(), options).attempt()
        })
    }

    fn write(&self, owner: &ReadWrite, name: String, options: Options) -> Call {
        let owner = owner.0.clone();
        acquire(&self.0, name.clone(), options, move |locks, options| {
            with_options!(owner.on(&locks, || locks.read_write(name)).write(), options).attempt()
        })
    }

    fn enter(&self, owner: &Reentrant, name: String, options: Options) -> Call {
        let owner = owner.0.clone();
        acquire(&self.0, name.clone(), options, |locks, options| async move {
            let ttl = options.ttl.map_or(Ttl::DEFAULT.get(), |ttl| ttl.0);
            let wait = options.wait.map_or(Wait::Forever, |wait| wait.0.into());
            owner.on(&locks, || locks.reentrant()).lock(&name).ttl(ttl).wait(wait).attempt().await
        })
    }

    fn campaign(&self, name: String, word: String, priority: Option<i32>, options: Options) -> Call {
        acquire(&self.0, name.clone(), options, move |locks, options| async move {
            let mut campaign = locks.election(name)?.campaign(word);
            if let Some(priority) = priority {
                campaign = campaign.priority(priority);
            }
            with_options!(campaign, options).attempt().await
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

    fn close(&self) -> Call {
        let store = self.0.clone();
        Call::new(async move {
            store.close().await;
            Ok(())
        })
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
