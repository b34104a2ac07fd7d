//! A store: how it is opened, opened again in the child of a fork, and closed.

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    Efficiency, Error, ErrorKind, Locks, Namespace, Secret, Wait, blocking,
    clock::{BootClock, Clock},
    config,
    error::Operation,
    fork::PerProcess,
    lock::OUTAGE_TIMEOUT,
    registry,
    url::StoreUrl,
};
use futures_util::future::join_all;
use pyo3::prelude::*;
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    call::{self, Call},
    locked, os, recorder, sandbox,
    spans::Span,
};

/// A shorter wait timeout is for the lock, and must not cut a login short.
const TIME_TO_CONNECT: Duration = Duration::from_secs(2);

pub(crate) struct Store {
    url: String,
    password: Option<Secret>,
    namespace: Namespace,
    /// False if the configuration could not be read yet. It may set a namespace by the time of the connection.
    knows_namespace: bool,
    /// Whether a store without fences is refused.
    fenced: bool,
    /// Whether others on this host may release its locks when this process has ended. With `None`, its descendants
    /// must have ended too.
    takeover: Option<bool>,
    metric_groups: Vec<String>,
    locks: PerProcess<OnceLock<Locks<Efficiency>>>,
    connecting: PerProcess<tokio::sync::Mutex<()>>,
    is_closed: PerProcess<AtomicBool>,
}

/// The stores that must be closed before the process ends.
static OPEN: PerProcess<Mutex<Open>> = PerProcess::new(Mutex::default);

#[derive(Default)]
struct Open {
    stores: Vec<Weak<Store>>,
    /// The tasks that release the last locks of dropped stores.
    closing: Vec<JoinHandle<()>>,
}

fn with_open<T>(change: impl FnOnce(&mut Open) -> T) -> T {
    change(&mut locked(OPEN.get()))
}

impl Store {
    /// Does not connect yet.
    pub(crate) fn new(
        mut url: String,
        namespace: Option<&str>,
        fenced: bool,
        takeover: Option<bool>,
        password: Option<Secret>,
    ) -> Result<Self, Error> {
        let mut namespace = namespace.map(Namespace::new).transpose()?;
        // Resolve the URL now, so that a child of a fork uses the same store after the configuration file has
        // changed. `connect` reports a failure.
        if let Ok(resolved) = config::resolve(&url) {
            resolved.url().clone_into(&mut url);
            if namespace.is_none() {
                namespace = Some(implied_namespace(&resolved)?);
            }
        }

        Ok(Self {
            url,
            knows_namespace: namespace.is_some(),
            namespace: namespace.unwrap_or_default(),
            fenced,
            takeover,
            metric_groups: Vec::new(),
            locks: PerProcess::new(OnceLock::new),
            password,
            connecting: PerProcess::new(Default::default),
            is_closed: PerProcess::new(AtomicBool::default),
        })
    }

    pub(crate) fn with_metric_groups(mut self, prefixes: Vec<String>) -> Self {
        self.metric_groups = prefixes;
        self
    }

    /// Whether the URL names a kind of store that this build has.
    pub(crate) fn is_known(&self) -> bool {
        StoreUrl::parse(&self.url).is_ok_and(|url| registry::capabilities_of(&url).is_some())
    }

    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.url == other.url && self.namespace == other.namespace
    }

    /// The locks of this process. The first call connects.
    pub(crate) async fn locks(self: &Arc<Self>) -> Result<Locks<Efficiency>, Error> {
        self.locks_within(&mut Some(Span(Duration::ZERO))).await
    }

    /// The same, but it waits for an unreachable store, and deducts that time from `wait`.
    pub(crate) async fn locks_within(self: &Arc<Self>, wait: &mut Option<Span>) -> Result<Locks<Efficiency>, Error> {
        if let Some(locks) = sandbox::stand_in(self, &self.namespace)? {
            return Ok(locks);
        }
        match self.locks.get().get() {
            // While it closes, this client still serves the work that is running, and refuses the rest by itself.
            Some(locks) => Ok(locks.clone()),
            None if self.is_closed.get().load(Relaxed) => {
                let message = "this program has closed its connection to the store";
                Err(Error::new(ErrorKind::Closed, Operation::Open, message)
                    .not_applied()
                    .advise("open the store again"))
            }
            None => Box::pin(self.connect_in_turn(wait)).await,
        }
    }

    /// One caller connects for all. A caller whose time ends before that makes one try of its own.
    async fn connect_in_turn(self: &Arc<Self>, wait: &mut Option<Span>) -> Result<Locks<Efficiency>, Error> {
        let began = BootClock.now();
        let limit = wait.map_or(OUTAGE_TIMEOUT, |wait| wait.0);
        let left = || limit.saturating_sub(BootClock.now().since(began));
        let _turn = timeout(limit.max(TIME_TO_CONNECT), self.connecting.get().lock()).await;
        let locks = match self.locks.get().get() {
            Some(locks) => locks,
            None => {
                let opened = self.connect(if left() < TIME_TO_CONNECT { Wait::Once } else { left().into() }).await?;
                self.locks.get().get_or_init(|| opened)
            }
        };
        *wait = wait.map(|_| Span(left()));
        Ok(locks.clone())
    }

    async fn connect(self: &Arc<Self>, wait: Wait) -> Result<Locks<Efficiency>, Error> {
        let namespace = match self.knows_namespace {
            true => self.namespace.clone(),
            false => implied_namespace(&config::resolve(&self.url)?)?,
        };
        let mut builder = Locks::builder(&self.url).namespace(namespace).wait(wait).metric_groups(&self.metric_groups);
        if let Some(password) = &self.password {
            builder = builder.password(password.clone());
        }

        let locks = builder.open().await?;
        locks.jobs().report_only_if(recorder::is_in_use);
        if self.fenced {
            locks.clone().fenced()?;
        }
        if self.is_closed.get().load(Relaxed) {
            locks.close().await; // another thread has closed the store meanwhile
        }

        with_open(|open| {
            open.stores.retain(|store| store.strong_count() > 0);
            open.stores.push(Arc::downgrade(self));
        });
        let locks = locks.for_efficiency();
        Ok(match self.takeover {
            None => locks,
            Some(true) => locks.with_immediate_takeover(),
            Some(false) => locks.without_takeover(),
        })
    }

    /// See [`Locks::close_as`].
    pub(crate) async fn close(self: &Arc<Self>, worker: Option<usize>, stop_timeout: Option<Duration>) {
        if let Ok(Some(locks)) = sandbox::stand_in(self, &self.namespace) {
            return locks.close_as(worker, stop_timeout).await;
        }
        self.is_closed.get().store(true, Relaxed);
        if let Some(locks) = self.locks.get().get() {
            locks.close_as(worker, stop_timeout).await;
        }
    }

    /// The directories with its locks. During a move there can be two.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let Ok(mut url) = StoreUrl::parse(&self.url) else { return Vec::new() };
        let other =
            url.take("moving_to").or_else(|| url.take("moving_from")).and_then(|other| StoreUrl::parse(&other).ok());
        let directories = other.into_iter().chain([url]).filter(|url| url.scheme() == "file");
        directories.filter_map(|url| os::lock_directory(url.path(), &self.namespace)).collect()
    }
}

fn implied_namespace(store: &config::Resolved) -> Result<Namespace, Error> {
    store.implied_namespace(|name| format!("`fencepost.open(url, namespace={name:?})`"))
}

/// Closes the store in the background. Locks that were dropped just before are still released.
impl Drop for Store {
    fn drop(&mut self) {
        crate::forks::notice_fork();
        let Some(locks) = self.locks.get().get().cloned() else { return };
        let Ok(closing) = blocking::spawn(async move { locks.close_as(None, None).await }) else { return };
        with_open(|open| {
            open.closing.retain(|closing| !closing.is_finished());
            open.closing.push(closing);
        });
    }
}

/// Releases everything that this process holds, and closes all stores, because the process ends.
#[pyfunction]
pub(crate) fn close_all() -> Call {
    call::process_ends();
    Call::new(async {
        let Open { stores, closing } = with_open(std::mem::take);
        let stores: Vec<_> = stores.iter().filter_map(Weak::upgrade).collect();
        join_all(stores.iter().map(|store| store.close(None, None))).await;
        join_all(closing).await;
        Ok(())
    })
}
