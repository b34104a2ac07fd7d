//! The options with which a store is opened.

use std::{fmt, sync::Arc};

use fencepost_core::{
    clock::{BootClock, Clock},
    error::Error,
    limits::Wait,
    name::Namespace,
    scheme::Scheme,
    secret::Secret,
    store::Store,
    url::StoreUrl,
};

use super::Locks;
use crate::{
    client::Client,
    observe::{ClientMetrics, LeaseMetrics, Observed},
    outage, registry,
    risks::Access,
};

/// The options for opening a store, for when [`Locks::open`] is not enough. Created by [`Locks::builder`].
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::{Locks, Namespace};
/// use std::time::Duration;
///
/// let builder = Locks::builder("memory:shop")
///     .namespace(Namespace::new("billing")?)
///     .wait(Duration::from_secs(30)); // the store may still be starting
/// let locks = builder.open().await?.fenced()?;
/// # Ok(())
/// # }
/// ```
pub struct LocksBuilder<'a> {
    url: &'a str,
    namespace: Option<Namespace>,
    clock: Arc<dyn Clock>,
    scheme: Option<Scheme>,
    layers: Vec<Layer>,
    password: Option<Secret>,
    observed: bool,
    metric_groups: Vec<String>,
    lease_metrics: LeaseMetrics,
    wait: Wait,
    access: Access,
}

type Layer = Box<dyn FnOnce(Arc<dyn Store>) -> Arc<dyn Store> + Send + Sync>;

impl fmt::Debug for LocksBuilder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = StoreUrl::parse(self.url).ok(); // which shows no secret
        f.debug_struct("LocksBuilder").field("url", &url).field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl<'a> LocksBuilder<'a> {
    pub(super) fn new(url: &'a str) -> Self {
        Self {
            url,
            namespace: None,
            clock: BootClock::shared(),
            scheme: None,
            layers: Vec::new(),
            password: None,
            observed: false,
            metric_groups: Vec::new(),
            lease_metrics: LeaseMetrics::Here,
            wait: Wait::Once,
            access: Access::Locking,
        }
    }

    /// Sets the namespace, a prefix for everything in the store, which lets several applications share one server.
    ///
    /// Clients exclude each other only if they use the same namespace. The default is `fencepost`, or the namespace in
    /// the [configuration](crate::config) if you open the store by name. If the CLI would use another one, because of
    /// `FENCEPOST_NAMESPACE` or the configuration, opening fails until you set one here.
    pub fn namespace(mut self, namespace: Namespace) -> Self {
        self.namespace = Some(namespace);
        self
    }

    /// Sets the clock for lease deadlines, which is [`BootClock`] by default.
    ///
    /// In a test, pass a [`ManualClock`](crate::clock::ManualClock) to expire a lease without waiting.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Sets the password, or the access token for Deno KV, and overrides any in the URL.
    ///
    /// For short-lived credentials, pass [`Secret::from_fn`], whose function the client calls at every login. While you
    /// are moving to another store, only the store that the URL names first gets this password.
    ///
    /// ```no_run
    /// # async fn fetch_token() -> std::io::Result<String> { Ok(String::new()) }
    /// # async fn example() -> Result<(), fencepost::Error> {
    /// use fencepost::{Locks, Secret};
    ///
    /// let url = "postgres://app@db.example/shop?sslmode=verify-full";
    /// let locks = Locks::builder(url).password(Secret::from_fn(fetch_token)).open().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn password(mut self, password: impl Into<Secret>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Registers the URL scheme of a store from another crate, so that this builder can open it.
    pub fn scheme(mut self, scheme: Scheme) -> Self {
        self.scheme = Some(scheme);
        self
    }

    /// Wraps the store in a [layer](fencepost_core::layer::StoreLayer) of your own, for example to log calls or inject
    /// faults. The layer that you add last is the outermost.
    pub fn layer<S: Store>(mut self, wrap: impl FnOnce(Arc<dyn Store>) -> S + Send + Sync + 'static) -> Self {
        self.layers.push(Box::new(|store| Arc::new(wrap(store))));
        self
    }

    /// Makes the client report [metrics and traces](crate::observe).
    pub fn observed(mut self) -> Self {
        self.observed = true;
        self
    }

    /// Like [`observed`](Self::observed), but also adds a `group` label to the lock metrics, so that you can tell kinds
    /// of locks apart.
    ///
    /// The label's value is the longest of these prefixes that the lock's name starts with, or `other` if none matches.
    pub fn metric_groups(mut self, prefixes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.metric_groups.extend(prefixes.into_iter().map(Into::into));
        self.observed()
    }

    /// Leaves the metrics of grants, holders, losses and elections to the parent process, so a free lock changes none.
    #[doc(hidden)] // for a private service
    pub fn with_lease_metrics_in_parent(mut self) -> Self {
        self.lease_metrics = LeaseMetrics::InParent;
        self
    }

    /// Sets how long [`open`](Self::open) waits for a store that is unreachable or read-only, as during a restart or a
    /// switchover.
    ///
    /// By default it tries only once. Even [`Wait::Forever`] gives up after
    /// [`OUTAGE_TIMEOUT`](crate::lock::OUTAGE_TIMEOUT).
    pub fn wait(mut self, limit: impl Into<Wait>) -> Self {
        self.wait = limit.into();
        self
    }

    /// Opens even a server that is known to break locks, on which claims then fail.
    #[doc(hidden)] // for the CLI
    pub fn for_inspection(mut self) -> Self {
        self.access = Access::Inspecting;
        self
    }

    /// Connects to the store with these options.
    ///
    /// # Errors
    /// The same as for [`Locks::open`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, because opening takes no lock.
    pub async fn open(self) -> Result<Locks, Error> {
        let open = || {
            registry::open_with(
                self.scheme,
                self.url,
                self.password.clone(),
                self.namespace.clone(),
                self.clock.clone(),
                self.access,
            )
        };
        let mut store = outage::open_within(self.wait, &*self.clock, open).await?;
        let observe = || {
            Arc::new(Observed::with_settings(store.clone(), self.clock.clone(), self.metric_groups, self.lease_metrics))
        };
        let observed = self.observed.then(observe);
        if let Some(observed) = &observed {
            store = observed.clone();
        }
        let store = self.layers.into_iter().fold(store, |store, wrap| wrap(store));
        let client = Client::start(store, self.clock)?;
        if let Some(observed) = &observed {
            client.shared::<ClientMetrics>().turn_on(observed);
        }
        Ok(Locks::on(client))
    }
}
