//! A ticket shop that runs on several hosts. Its data is in PostgreSQL, and its locks are in Redis.

mod background;
mod cache;
mod database;
mod failure;
mod health;
mod idempotency_key;
mod payments;
mod sales;
mod transfers;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    routing::{get, post},
};
use fencepost::{Correctness, Locks};
use metrics_exporter_prometheus::PrometheusBuilder;
use redis::aio::ConnectionManager;
use sqlx::PgPool;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// How long a request waits for a lock.
const WAIT: Duration = Duration::from_secs(5);
/// How long a lock outlives a dead or frozen instance.
const TTL: Duration = Duration::from_secs(5);
/// How long a shutdown waits for requests and the job, and then again for payments.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The README describes each setting.
pub struct Settings {
    pub listen: String,
    pub database_url: String,
    pub store_url: String,
    pub redis_url: String,
    pub provider_url: String,
    pub report_schedule: String,
}

struct Shop {
    locks: Locks<Correctness>,
    pool: PgPool,
    redis: ConnectionManager,
    provider: payments::Provider,
}

/// Serves until SIGTERM or SIGINT.
pub async fn serve(settings: Settings) -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();

    let metrics = PrometheusBuilder::new().install_recorder()?;
    let pool = database::open(&settings.database_url, &settings.store_url).await?;
    let store = Locks::builder(&settings.store_url).metric_groups(["shows/"]);
    let shop = Arc::new(Shop {
        locks: store.open().await?.fenced()?,
        pool,
        redis: redis::Client::open(settings.redis_url)?.get_connection_manager().await?,
        provider: payments::Provider::new(settings.provider_url)?,
    });
    tokio::spawn(background::drain_histograms(metrics.clone()));
    let routes = Router::new()
        .route("/sales", post(sales::sell))
        .route("/transfers", post(transfers::transfer))
        .route("/payments", post(payments::pay))
        .route("/sold", get(cache::sold))
        .route("/ready", get(health::ready))
        .route("/metrics", get(async move || metrics.render()))
        .with_state(shop.clone());

    let stop = cancel_at_signal()?;
    let listener = TcpListener::bind(&settings.listen).await?;
    let address = listener.local_addr()?.to_string();
    tracing::info!("listening on http://{address}");

    let outcome = tokio::try_join!(
        answer_requests(listener, routes, &stop),
        background::write_reports(&shop, &settings.report_schedule, &stop),
        background::lead(&shop, &address, &stop),
    );
    // Waits for the payments whose clients have hung up, and then releases all locks.
    shop.locks.close_with_timeout(STOP_TIMEOUT).await;
    outcome.map(drop)
}

async fn answer_requests(listener: TcpListener, routes: Router, stop: &CancellationToken) -> anyhow::Result<()> {
    let deadline = async {
        stop.cancelled().await;
        sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        served = axum::serve(listener, routes).with_graceful_shutdown(stop.clone().cancelled_owned()) => served?,
        () = deadline => tracing::warn!("the service stops, although some requests have not finished"),
    }
    Ok(())
}

fn cancel_at_signal() -> std::io::Result<CancellationToken> {
    let stop = CancellationToken::new();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind)?;
        let stop = stop.clone();
        tokio::spawn(async move {
            signals.recv().await;
            stop.cancel();
        });
    }
    Ok(stop)
}
