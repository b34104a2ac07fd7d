//! The routes that only a private service has: its part of the parent's metrics, and on `memory:`, the controls for the
//! parent's tests. Only the clients for Node and Java call them, so `/openapi.json` leaves them out.

use std::{sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::State,
    routing::{get, post},
};
use fencepost::{LockName, SkippingClock, breaks::Note, claim::Forced, clock};
use http::StatusCode;
use metrics_exporter_prometheus::PrometheusHandle;
use serde::{Deserialize, Serialize};

use crate::{
    app::App,
    config::Config,
    health,
    input::{Body, Span},
    jobs::metrics::of_each_job,
    problem::{INVALID, Problem},
};

/// A clock ends after 584 years, and all its sleeps with it.
const MAX_AHEAD: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The parent waits 5 s for the metrics, and must learn within that time that the store doesn't answer.
const READ_JOBS_WITHIN: Duration = Duration::from_secs(3);

pub(crate) fn routes(config: &Config) -> Router<Arc<App>> {
    let Some(private) = &config.private else { return Router::new() };
    let router = Router::new().route("/v1/private/metrics", get(metrics).post(metrics));
    let Some(clock) = private.test_clock.clone() else { return router };
    router
        .route("/v1/private/advance", post(move |Body(Advance { by })| async move { advance(&clock, by.into()) }))
        .route("/v1/private/end-lease", post(end_lease))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Scrape {
    /// The names of the parent's scheduled jobs. It sends them each time, since it may have restarted this service.
    #[serde(default)]
    jobs: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Metrics {
    /// The value of the label `store`, for the series that the parent counts itself.
    store: &'static str,
    /// In Prometheus's text format.
    text: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Advance {
    by: Span,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct EndLease {
    name: String,
}

/// Unlike `/metrics`, this asks the store only about the parent's own jobs.
async fn metrics(State(app): State<Arc<App>>, Body(Scrape { jobs }): Body<Scrape>) -> Json<Metrics> {
    let store = app.locks.capabilities().store;
    let mut text = health::recorder().map(PrometheusHandle::render).unwrap_or_default();
    if !jobs.is_empty() {
        let clock = &**app.locks.clock();
        let reading = clock::within(clock, READ_JOBS_WITHIN, app.locks.jobs().read_for_gauges(Some(&jobs))).await;
        let reading = reading.and_then(Result::ok);
        text += &format!("fencepost_jobs_readable{{store=\"{store}\"}} {}\n", u8::from(reading.is_some()));
        text += &of_each_job(&reading.unwrap_or_default(), clock);
    }
    Json(Metrics { store, text })
}

fn advance(clock: &SkippingClock, by: Duration) -> Result<StatusCode, Problem> {
    if clock.ahead().saturating_add(by) > MAX_AHEAD {
        return Err(Problem::new(INVALID, "a store's time can move by 100 years in all; pass a shorter time"));
    }
    clock.skip(by);
    Ok(StatusCode::NO_CONTENT)
}

/// Unlike `break`, this logs no warning.
async fn end_lease(
    State(app): State<Arc<App>>,
    Body(EndLease { name }): Body<EndLease>,
) -> Result<StatusCode, Problem> {
    let name = LockName::new(name)?;
    match app.locks.breaks().force(&name, None, &Note::new(None)?.by("a test")).await? {
        Forced::Broken(_) => Ok(StatusCode::NO_CONTENT),
        Forced::NotHeld | Forced::OtherFence(_) => {
            let message = format!(
                "nobody holds {name}, so there is no lease to end; wait until the work has begun, and write once/KEY \
                 for a key of once"
            );
            Err(Problem::new(INVALID, message))
        }
    }
}
