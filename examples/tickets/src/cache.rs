//! Caches the number of sold tickets in Redis. One instance at a time refills the cache, in a task of its own.

use std::{sync::Arc, time::Duration};

use anyhow::anyhow;
use axum::{Json, extract::State};
use fencepost::Acquired;
use redis::AsyncCommands;

use crate::{Shop, TTL, failure::Failure};

/// How long the cached number counts as fresh.
const FRESH_SECONDS: u64 = 10;

pub async fn sold(State(shop): State<Arc<Shop>>) -> Result<Json<i64>, Failure> {
    let cached = shop.redis.clone().mget(&["sold", "sold:fresh"]).await;
    let cached = cached.map_err(|error| Failure::TryAgain(error.into()));
    let (sold, fresh): (Option<i64>, Option<bool>) = cached?;

    if fresh.is_none() {
        // The task goes on when this handler has returned or is dropped.
        tokio::spawn(async move {
            if let Err(error) = refill(&shop).await {
                tracing::warn!("the cache is not refilled: {error:#}");
            }
        });
    }
    sold.map(Json).ok_or_else(|| Failure::TryAgain(anyhow!("the cache is still empty")))
}

async fn refill(shop: &Shop) -> anyhow::Result<()> {
    let lock = shop.locks.lock("sold").ttl(TTL).wait(Duration::ZERO);
    let Acquired(_lease) = lock.attempt().await? else {
        return Ok(()); // another task is refilling the cache
    };

    // The previous holder may have refilled it since the handler looked.
    let mut redis = shop.redis.clone();
    if redis.exists("sold:fresh").await? {
        return Ok(());
    }

    let count = sqlx::query_scalar("SELECT count(*) FROM sales");
    let sold: i64 = count.fetch_one(&shop.pool).await?;
    let () = redis.set("sold", sold).await?;
    Ok(redis.set_ex("sold:fresh", true, FRESH_SECONDS).await?)
}
