//! Tells a load balancer whether this instance can reach the store.

use std::{sync::Arc, time::Duration};

use axum::{extract::State, http::StatusCode};
use tokio::time::timeout;

use crate::Shop;

pub async fn ready(State(shop): State<Arc<Shop>>) -> StatusCode {
    let probe = async { shop.locks.cell::<()>("ready")?.read().await };
    match timeout(Duration::from_millis(500), probe).await {
        Ok(Ok(_)) => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}
