//! The probes and the job metrics of `fencepost cron --http`.
//!
//! # Design
//!
//! **A host stays ready during an outage of the store.** A restart would cure nothing, and would end its running jobs.
//! `fencepost_jobs_readable` shows the outage. Rejected: asking the store for each probe, as the service does.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use axum::response::{IntoResponse, Response};
use fencepost::{
    Efficiency, Locks,
    clock::{self, BootClock},
};
use fencepost_core::task;
use futures_util::future::BoxFuture;
use tokio::{
    sync::{Mutex, watch},
    task::JoinSet,
};

use crate::{
    jobs::metrics::{self, READ_WITHIN},
    probes::{self, Pages},
    problem::{Problem, REFUSED_JOB, UNAVAILABLE},
};

/// Answers `/healthz`, `/readyz` and `/metrics` until it is dropped.
#[derive(Debug)]
pub struct CronProbes {
    address: SocketAddr,
    state: Arc<State>,
    _server: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    ready: OnceLock<Ready>,
}

/// What the probes know of a host that can use its store.
#[derive(Debug)]
struct Ready {
    /// Scrapes take turns, since this client also renews the leases of the jobs.
    locks: Mutex<Locks<Efficiency>>,
    refused_jobs: watch::Receiver<BTreeSet<String>>,
}

impl CronProbes {
    /// Listens, and answers from now on.
    ///
    /// # Errors
    /// If the address is in use or not of this host.
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let (listener, address) = probes::bind(address).await?;
        let state = Arc::<State>::default();
        let mut server = JoinSet::new();
        task::spawn_in(&mut server, probes::serve(listener, state.clone(), READ_WITHIN * 2));
        Ok(Self { address, state, _server: server })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// From now on, the metrics come from this store, and the host is ready whenever `refused_jobs` is empty.
    pub fn set_ready(&self, locks: &Locks<Efficiency>, refused_jobs: watch::Receiver<BTreeSet<String>>) {
        self.state.ready.get_or_init(|| Ready { locks: Mutex::new(locks.clone()), refused_jobs });
    }
}

impl Pages for State {
    fn paths(&self) -> &[&str] {
        &["/healthz", "/readyz", "/metrics"]
    }

    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            match path {
                "/metrics" => ([metrics::CONTENT_TYPE], self.metrics().await).into_response(),
                "/readyz" => self.readiness().map(|()| "ok\n").into_response(),
                _ => "ok\n".into_response(),
            }
        })
    }
}

impl State {
    fn readiness(&self) -> Result<(), Problem> {
        let not_yet = || Problem::new(UNAVAILABLE, "this host cannot use the store yet; its log says why");
        let ready = self.ready.get().ok_or_else(not_yet)?;
        if !ready.refused_jobs.borrow().is_empty() {
            let detail = "this host refuses a job because of its time zone; its log says which, and what to do";
            return Err(Problem::new(REFUSED_JOB, detail));
        }
        Ok(())
    }

    async fn metrics(&self) -> String {
        let reading = async {
            let locks = self.ready.get()?.locks.lock().await;
            locks.jobs().read_for_gauges(None).await.ok()
        };
        metrics::to_text(clock::within(&BootClock, READ_WITHIN, reading).await.flatten(), &BootClock)
    }
}
