//! The probes and metrics for load balancers, Kubernetes and Prometheus.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{extract::State, response::IntoResponse};
use fencepost::{
    LockName,
    clock::{self, Clock},
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use crate::{
    app::App,
    auth::Access,
    jobs,
    problem::{self, Problem},
};

/// The store must answer a probe within this time.
const READY_WITHIN: Duration = Duration::from_secs(2);
/// How often the recorder folds its samples into histograms.
const SUM_UP_EVERY: Duration = Duration::from_secs(10);
/// The upper bounds of the histograms, in seconds: from a free lock on this host to a long job.
const BUCKETS: [f64; 13] = [0.001, 0.005, 0.02, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14400.0];

/// Whether the process lives
#[utoipa::path(get, path = "/healthz", tag = "operate",
    responses((status = 200, description = "It does", content_type = "text/plain", body = String)))]
pub(crate) async fn healthz() -> &'static str {
    "ok\n"
}

/// Whether the service grants locks: the store answers, and the service is not stopping
///
/// A full service stays ready, so that renewals and releases reach it. Its answer then begins with `full`.
#[utoipa::path(get, path = "/readyz", tag = "operate",
    responses(
        (status = 200, description = "It does", content_type = "text/plain", body = String),
        (status = 503, description = "It does not", content_type = "application/problem+json", body = Problem),
    ))]
pub(crate) async fn readyz(State(app): State<Arc<App>>) -> Result<&'static str, Problem> {
    app.stopping.refuse()?;
    let any = LockName::new("readyz")?;
    match clock::within(&**app.locks.clock(), READY_WITHIN, app.locks.store().inspect(Some(&any))).await {
        Some(Ok(_)) if app.is_full() => Ok("full: the service only renews and releases locks\n"),
        Some(Ok(_)) => Ok("ok\n"),
        Some(Err(error)) => Err(Problem::new(problem::UNAVAILABLE, error.to_string())),
        None => Err(Problem::new(problem::UNAVAILABLE, "the store did not answer within 2 s")),
    }
}

/// The metrics of this process and of all jobs, for Prometheus
#[utoipa::path(get, path = "/metrics", tag = "operate",
    responses((status = 200, description = "The metrics", content_type = "text/plain", body = String)))]
pub(crate) async fn metrics(State(app): State<Arc<App>>, access: Access) -> impl IntoResponse {
    let of_locks = recorder().map(PrometheusHandle::render).unwrap_or_default();
    let of_jobs = jobs::metrics::render(&app, &access).await;
    let of_elections = app.leaderships.render(&access, app.locks.clock().now());
    let text = [of_locks, app.capacity_metrics(), of_jobs, of_elections].concat();
    ([jobs::metrics::CONTENT_TYPE], text)
}

/// Folds the samples into histograms, until this future is dropped. Otherwise the recorder would keep each sample until
/// the next scrape.
pub(crate) async fn sum_up(clock: &dyn Clock) {
    loop {
        clock::sleep(clock, SUM_UP_EVERY).await;
        if let Some(recorder) = recorder() {
            recorder.run_upkeep();
        }
    }
}

/// The process's recorder; `None` if the program has installed another one.
pub(crate) fn recorder() -> Option<&'static PrometheusHandle> {
    static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    let install = || {
        let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &BUCKETS);
        builder.ok()?.install_recorder().ok()
    };
    RECORDER.get_or_init(install).as_ref()
}
