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
    observe::{ClientMetrics, Observed},
    outage, registry,
};

/// Opens [`Locks`]. Made by [`Locks::builder`].
pub struct LocksBuilder<'a> {
    url: &'a str,
    namespace: Option<Namespace>,
    clock: Arc<dyn Clock>,
    scheme: Option<Scheme>,
    layers: Vec<Layer>,
    password: Option<Secret>,
    observed: bool,
    metric_groups: Vec<String>,
    wait: Wait,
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
            wait: Wait::Once,
        }
    }

    /// The prefix of everything that the store keeps. The default is `fencepost`, or for a store that you open by
    /// its name, the namespace of the [configuration](crate::config).
    ///
    /// The library does not obey `FENCEPOST_NAMESPACE`. Without this call, it warns if that names another namespace.
    pub fn namespace(mut self, namespace: Namespace) -> Self {
        self.namespace = Some(namespace);
        self
    }

    /// The clock that the client reads deadlines on. The default is [`BootClock`].
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// The password, or the token of Deno KV, in place of the URL's. The client calls a function at each login, so
    /// short-lived tokens work. During a move, only the store that the URL names first gets it.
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

    /// Adds the scheme of a store from another crate, which exports it.
    pub fn scheme(mut self, scheme: Scheme) -> Self {
        self.scheme = Some(scheme);
        self
    }

    /// Wraps the store in a [layer](fencepost_core::layer::StoreLayer) of your own. The last layer is the outermost.
    pub fn layer<S: Store>(mut self, wrap: impl FnOnce(Arc<dyn Store>) -> S + Send + Sync + 'static) -> Self {
        self.layers.push(Box::new(|store| Arc::new(wrap(store))));
        self
    }

    /// Reports [metrics and traces](crate::observe).
    pub fn observed(mut self) -> Self {
        self.observed = true;
        self
    }

    /// Like [`observed`](Self::observed), and gives the metrics of locks the label `group`. Its value is the longest of
    /// these prefixes that the lock's name begins with, or else `other`.
    pub fn metric_groups(mut self, prefixes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.metric_groups.extend(prefixes.into_iter().map(Into::into));
        self.observed()
    }

    /// How long opening waits for a store that is unreachable or read-only, as during a restart or a switchover. The
    /// default is one try. [`Wait::Forever`] gives up after [`OUTAGE_TIMEOUT`](crate::lock::OUTAGE_TIMEOUT).
    pub fn wait(mut self, limit: impl Into<Wait>) -> Self {
        self.wait = limit.into();
        self
    }

    /// Opens the store.
    ///
    /// # Errors
    /// As for [`Locks::open`].
    ///
    /// # Cancel safety
    /// Safe: opening claims nothing.
    pub async fn open(self) -> Result<Locks, Error> {
        #[cfg(feature = "_tls")]
        fencepost_core::tls::install_fallback_provider();
        let open = || {
            registry::open_with(
                self.scheme,
                self.url,
                self.password.clone(),
                self.namespace.clone(),
                self.clock.clone(),
            )
        };
        let mut store = outage::open_within(self.wait, &*self.clock, open).await?;
        let observe = || Arc::new(Observed::with_groups(store.clone(), self.clock.clone(), self.metric_groups));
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
