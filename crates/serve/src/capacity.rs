//! The limits of the service, and what it does and reports when it is full.
//!
//! # Design
//!
//! **A full service stays ready.** A load balancer would otherwise send it no renewals and releases, which are what
//! empties it, and all replicas tend to fill up together. Rejected: status 503 for `/readyz`.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Router,
    extract::{Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use fencepost_core::capabilities::FreedOnDeath;
use http::{HeaderValue, header};

use crate::{
    app::App,
    names::NamedPath,
    problem::{FULL, Problem},
    usage::{Refusals, Usage},
};

/// The most detached leases that the service keeps itself.
const MAX_LEASES: usize = 100_000;
/// How often the log says that the service is full.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The operations on a name that a full service still serves. None of them waits or takes a lock. The empty one is
/// a `GET` of the name itself, with which an operator finds the holder that everybody waits for.
const SERVED_OPERATIONS: [&str; 11] =
    ["", "/renew", "/check", "/release", "/resign", "/keep", "/keep-late", "/leave", "/finish", "/break", "/leader"];
/// The other paths that it serves. A failed probe would restart the service, and end its locks.
const SERVED_PATHS: [&str; 7] =
    ["/v1/leases/renew", "/v1/leases/release", "/v1/cancel", "/healthz", "/readyz", "/metrics", "/v1/private/metrics"];

/// The router for the connections beyond the limit.
pub(crate) fn when_full(app: &Arc<App>, router: Router) -> Router {
    router.layer(middleware::from_fn_with_state(app.clone(), on_spare_connection))
}

async fn on_spare_connection(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let is_served = match NamedPath::of(&request) {
        Some(path) => SERVED_OPERATIONS.contains(&path.operation),
        None => SERVED_PATHS.contains(&request.uri().path()),
    };
    let mut response = if is_served {
        next.run(request).await
    } else {
        let most = app.max_connections();
        let detail = format!("the limit is {most} connections; try again later, or start another service");
        app.refuse(&app.usage.over_connections, detail).into_response()
    };
    // The next request gets a connection within the limit, if there is room by then.
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

impl App {
    /// Fails if the service cannot hold another lease.
    pub(crate) fn has_room(&self) -> Result<(), Problem> {
        self.has_room_for(1)
    }

    pub(crate) fn has_room_for(&self, leases: usize) -> Result<(), Problem> {
        let most = self.max_leases();
        if self.session_leases.count() + leases <= most {
            return Ok(());
        }
        let detail = format!("the limit is {most} leases; release some, or start another service");
        Err(self.refuse(&self.usage.over_leases, detail))
    }

    /// Whether the service refuses to take further locks. The connection of the request that asks does not count.
    pub(crate) fn is_full(&self) -> bool {
        self.usage.connections.load(Relaxed) > self.max_connections()
            || self.session_leases.count() >= self.max_leases()
    }

    pub(crate) fn max_connections(&self) -> usize {
        within_file_limit(self.config.connections)
    }

    /// The use of both limits, for Prometheus.
    pub(crate) fn capacity_metrics(&self) -> String {
        let Usage { connections, over_connections, over_leases } = &self.usage;
        let family = |name: &str, kind: &str, help: &str, connections: u64, leases: u64| {
            format!(
                "# HELP {name} {help}\n# TYPE {name} {kind}\n\
                 {name}{{resource=\"connections\"}} {connections}\n{name}{{resource=\"leases\"}} {leases}\n"
            )
        };
        let gauge = |name, help, connections: usize, leases: usize| {
            family(name, "gauge", help, connections as u64, leases as u64)
        };

        [
            gauge(
                "fencepost_service_used",
                "How many are in use",
                connections.load(Relaxed),
                self.session_leases.count(),
            ),
            gauge("fencepost_service_limit", "How many the service allows", self.max_connections(), self.max_leases()),
            family(
                "fencepost_service_refused_total",
                "counter",
                "Requests that the service refused because it was full",
                over_connections.count.load(Relaxed),
                over_leases.count.load(Relaxed),
            ),
        ]
        .concat()
    }

    fn max_leases(&self) -> usize {
        // The directory store keeps a file open for each lease. It has this capability even during a move between
        // two stores, which is why we don't go by the store's name.
        let may_have_files = self.locks.capabilities().freed_on_death == FreedOnDeath::AtOnce;
        if may_have_files { within_file_limit(MAX_LEASES) } else { MAX_LEASES }
    }

    fn refuse(&self, refusals: &Refusals, detail: String) -> Problem {
        refusals.count.fetch_add(1, Relaxed);
        let now = self.locks.clock().now();
        let mut warned_at = refusals.warned_at.lock();
        if warned_at.is_none_or(|at| now.since(at) >= WARN_EVERY) {
            *warned_at = Some(now);
            tracing::warn!(target: "fencepost", "the service is full, and only renews and releases locks: {detail}");
        }
        Problem::new(FULL, detail)
    }
}

/// Limits `wanted` to a quarter of the files that this process may open. On the directory store, the detached leases
/// need one quarter. The connections need two, since each can also have a lock's file. The rest is for the spare
/// connections and for the service itself.
pub(crate) fn within_file_limit(wanted: usize) -> usize {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    files.and_then(|files| usize::try_from(files / 4).ok()).map_or(wanted, |files| wanted.min(files))
}
