//! The state that all requests share.

use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use fencepost::{
    Efficiency, Locks,
    clock::{self, Moment},
    observe::DetachedLosses,
};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::sync::watch;

use crate::{
    cancellable::Cancellable, config::Config, known_leases::KnownLeases, leaderships::Leaderships, problem::Problem,
    rewriting::Warnings, session_leases::SessionLeases, stopping::Stopping, streams::Streams, token_file::TokenFile,
    usage::Usage, watcher::Watcher,
};

/// How many leases of its parent a private service releases at a time.
const RELEASES_AT_ONCE: usize = 256;
/// How long an ending private service waits for [`App::record`]. A closing client waits as long for its releases.
const RECORD_WITHIN: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) locks: Locks<Efficiency>,
    pub(crate) config: Config,
    pub(crate) stopping: Stopping,
    pub(crate) tokens: Option<TokenFile>,
    pub(crate) session_leases: SessionLeases,
    pub(crate) known_leases: KnownLeases,
    pub(crate) streams: Streams,
    pub(crate) cancellable: Cancellable,
    pub(crate) usage: Usage,
    pub(crate) watcher: Watcher,
    pub(crate) warnings: Warnings,
    pub(crate) leaderships: Leaderships,
    pub(crate) losses: DetachedLosses,
    /// Whether the stop may free leases before the end that their clients know.
    is_hurried: AtomicBool,
    /// Whether the parent of this private service has ended, so that the stop releases its leases.
    releases_at_end: AtomicBool,
    /// Has a receiver for each task of [`App::record`].
    recordings: watch::Sender<()>,
}

impl App {
    pub(crate) fn new(locks: Locks<Efficiency>, config: Config, stopping: Stopping, tokens: Option<TokenFile>) -> Self {
        Self {
            losses: locks.detached_losses(),
            locks,
            config,
            stopping,
            tokens,
            session_leases: SessionLeases::default(),
            known_leases: KnownLeases::default(),
            streams: Streams::default(),
            cancellable: Cancellable::default(),
            usage: Usage::default(),
            watcher: Watcher::default(),
            warnings: Warnings::default(),
            leaderships: Leaderships::default(),
            is_hurried: AtomicBool::new(false),
            releases_at_end: AtomicBool::new(false),
            recordings: watch::Sender::new(()),
        }
    }

    /// Runs a request that records the end of some work. It goes on if its client leaves, because the next holder would
    /// otherwise repeat that work.
    pub(crate) async fn record<T: Send + 'static>(
        &self,
        request: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Problem> {
        let pending = self.recordings.subscribe();
        tokio::spawn(request.inspect(|_| drop(pending))).await.map_err(|_| Problem::stopping())
    }

    /// Keeps the final releases of a private service from overtaking [`App::record`]. `false` if the time ran out.
    pub(crate) async fn await_recordings(&self) -> bool {
        !self.releases_at_end.load(SeqCst)
            || clock::within(&**self.locks.clock(), RECORD_WITHIN, self.recordings.closed()).await.is_some()
    }

    /// Whether a stopping service must go on, because it has leases that would end with this process and that their
    /// clients can still release.
    pub(crate) fn must_wait(&self) -> bool {
        self.session_leases.count() > 0
            && self.locks.capabilities().grants_end_with_process()
            && !self.releases_at_end.load(SeqCst)
    }

    /// The end of the last lease that a stop has to wait for, even beyond the grace.
    pub(crate) fn promised_until(&self) -> Option<Moment> {
        self.session_leases.last_end().filter(|_| self.must_wait() && !self.is_hurried.load(SeqCst))
    }

    /// Lets the service stop at the end of the grace, whatever it has promised.
    pub(crate) fn hurry(&self) {
        self.is_hurried.store(true, SeqCst);
    }

    pub(crate) fn release_leases_at_end(&self) {
        self.releases_at_end.store(true, SeqCst);
    }

    /// The latest end that a renewal may promise. If leases end with this process, that is the end of a stop's grace.
    pub(crate) fn renews_until(&self) -> Moment {
        self.stopping.at().filter(|_| self.locks.capabilities().grants_end_with_process()).unwrap_or(Moment::END)
    }

    /// Stops renewing the detached leases that the service keeps. They end after their TTL, or now if the store has no
    /// TTLs.
    pub(crate) async fn leave(&self) {
        if self.releases_at_end.load(SeqCst) {
            self.release_leases_of_parent().await;
        }
        let left = self.session_leases.take_all();
        if !left.is_empty() && !self.locks.capabilities().expires {
            let count = left.len();
            tracing::warn!(target: "fencepost", "the service releases the leases that their clients still hold: {count}");
            return; // dropping the leases releases them
        }
        for lease in left {
            if let Err(error) = lease.detach().await {
                tracing::debug!(%error, "a lease has ended with the service");
            }
        }
    }

    async fn release_leases_of_parent(&self) {
        let mut running = FuturesUnordered::new();
        for lease in self.known_leases.take_all() {
            if running.len() == RELEASES_AT_ONCE {
                running.next().await;
            }
            running.push(async move {
                // After a failure, the cleaner goes on while the client of the store closes.
                let _ = match lease.term {
                    Some(term) => self.resign(lease.holding.name(), &lease.holding.owner, term).await,
                    None => self.release_holding(&lease.holding).await,
                };
            });
        }
        while running.next().await.is_some() {}
    }
}
