//! The store that a run works on, its baseline, and the names that it uses.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fencepost::{
    Efficiency, Error, Locks, Namespace,
    clock::{self, BootClock},
    lock::Owner,
    registry::open_store,
    store::Store,
    url::StoreUrl,
};

use crate::{
    baseline::{Baseline, Commands, PeerCommand, schemes},
    distance,
    plan::Plan,
    report::{Outcome, Report, SCHEMA},
};

#[derive(Debug)]
pub(crate) struct Target {
    /// The store's URL, and those of [`Plan::beside`].
    urls: Vec<String>,
    shown: String,
    namespace: Namespace,
    pub(crate) baseline: Option<Baseline>,
    /// Whether the server has other clients, whose requests it would count with ours.
    in_use: bool,
    prefix: String,
    names: AtomicU64,
}

impl Target {
    pub(crate) async fn open(plan: &Plan) -> Result<Self, Error> {
        let shown = StoreUrl::parse(&plan.url)?.to_string();
        let placed = |url: &String| match plan.distance {
            Some(round_trip) => distance::put(url, round_trip),
            None => Ok(url.clone()),
        };
        let urls = std::iter::once(&plan.url).chain(&plan.beside).map(placed).collect::<Result<Vec<_>, _>>()?;
        let url = StoreUrl::parse(&urls[0])?;
        let (baseline, namespace) = schemes::open(&url, &plan.namespace).await.map_err(|error| url.redact(error))?;

        // The prefix is random, so that two concurrent runs share no lock.
        let prefix = format!("bench/{:.8}", Owner::random()?.to_string());
        let mut target = Self { urls, shown, namespace, baseline, in_use: false, prefix, names: AtomicU64::new(0) };
        // If the server refuses to report its counts, only the work that counts commands fails.
        let is_busy = async || matches!(target.is_quiet().await, Ok(false));
        let in_use = is_busy().await && is_busy().await;
        target.in_use = in_use;
        // Fails at once if the store is unreachable.
        target.client().await?.close().await;
        Ok(target)
    }

    /// Opens a new client. Efficiency locks cost the same as correctness locks.
    pub(crate) async fn client(&self) -> Result<Locks<Efficiency>, Error> {
        self.client_of(&self.urls[0]).await
    }

    /// The same on one of these [urls](Self::urls).
    pub(crate) async fn client_of(&self, url: &str) -> Result<Locks<Efficiency>, Error> {
        let locks = Locks::builder(url).namespace(self.namespace.clone()).open().await?;
        Ok(locks.for_efficiency())
    }

    /// The store's URL first, then those beside it.
    pub(crate) fn urls(&self) -> &[String] {
        &self.urls
    }

    pub(crate) async fn store(&self) -> Result<Arc<dyn Store>, Error> {
        open_store(&self.urls[0], self.namespace.clone(), BootClock::shared()).await
    }

    /// A name that nobody has used.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.prefix, self.names.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn names(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.name()).collect()
    }

    /// The server's command counters, if the store has a server that reports them.
    pub(crate) async fn commands(&self) -> Result<Option<Commands>, Error> {
        match &self.baseline {
            Some(baseline) if !self.in_use => baseline.commands().await,
            _ => Ok(None),
        }
    }

    /// Whether the server's counters stay almost unchanged for a moment. A store without counters counts as quiet.
    pub(crate) async fn is_quiet(&self) -> Result<bool, Error> {
        let Some(before) = self.commands().await? else { return Ok(true) };
        clock::sleep(&BootClock, Duration::from_millis(50)).await;
        Ok(self.commands().await?.is_none_or(|after| after.since(before).scripts <= 5))
    }

    /// Why there are no counts of commands.
    pub(crate) fn uncounted(&self) -> &'static str {
        match &self.baseline {
            None => "no commands counted: there is no baseline for this store",
            Some(_) if self.in_use => "no commands counted: the server has other clients",
            Some(baseline) => baseline.uncounted,
        }
    }

    /// The usual alternative to `fencepost run` on this store.
    pub(crate) fn beside(&self, name: &str) -> Option<PeerCommand> {
        let beside = self.baseline.as_ref()?.beside.as_ref()?;
        Some(beside(name))
    }

    /// The names of the counts of [`commands`](Target::commands).
    pub(crate) fn counted(&self) -> [&'static str; 2] {
        self.baseline.as_ref().map_or(["", ""], |baseline| baseline.counted)
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(crate) fn finish(self, outcomes: Vec<Outcome>) -> Report {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        Report { schema: SCHEMA, store: self.shown.clone(), cores, outcomes }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some(directory) = self.baseline.as_ref().and_then(|baseline| baseline.leftovers.as_ref()) {
            // If this fails, a few kilobytes of files remain. They hold no lock.
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}
