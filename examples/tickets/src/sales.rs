//! Sells each seat once, and one seat for each order: a fenced transaction, an idempotency key and a rate limit.

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State, http::StatusCode};
use fencepost::{
    patterns::rate::{self, Decision, Rate},
    sqlx::{Row, transaction_once},
};
use serde::{Deserialize, Serialize};
use sqlx::{PgConnection, PgPool};

use crate::{Shop, TTL, WAIT, failure::Failure, idempotency_key::IdempotencyKey};

#[derive(Deserialize, Serialize)]
pub struct Order {
    show: i64,
    buyer: String,
}

#[derive(Deserialize, Serialize)]
pub struct Ticket {
    seat: i64,
}

pub async fn sell(
    State(shop): State<Arc<Shop>>,
    IdempotencyKey(key): IdempotencyKey,
    Json(order): Json<Order>,
) -> Result<Json<Ticket>, Failure> {
    if order.buyer.len() > 256 || order.buyer.contains(['\0', '/']) {
        return Err(Failure::Refused(StatusCode::BAD_REQUEST, "a buyer has at most 256 bytes, and no NUL or slash"));
    }
    limit_rate(&shop, &order.buyer).await?;

    let key = format!("sales/{}/{key}", order.buyer); // two buyers can choose the same key
    let once = transaction_once(&key).fingerprint_json(&order)?;
    find_show(&shop.pool, order.show).await?;

    // If the client hangs up, the call is dropped, which releases the lock.
    let lock = shop.locks.lock(format!("shows/{}", order.show)).ttl(TTL).wait(WAIT);
    let show = Row::of("shows").key("id", order.show);
    // `transaction_once` is inside, so that the key commits together with the sale.
    let sale = async |db: &mut PgConnection| once.run(db, async |db| take_seat(db, &order).await).await;
    Ok(Json(lock.run_fenced(&shop.pool, [show], sale).await?))
}

async fn find_show(pool: &PgPool, show: i64) -> Result<(), Failure> {
    let query = sqlx::query("SELECT FROM shows WHERE id = $1").bind(show);
    let found = query.fetch_optional(pool).await?;
    found.map(drop).ok_or(Failure::Refused(StatusCode::NOT_FOUND, "there is no such show"))
}

async fn take_seat(db: &mut PgConnection, order: &Order) -> Result<Ticket, Failure> {
    let read = sqlx::query_scalar("SELECT free_seats FROM shows WHERE id = $1");
    let seat: i64 = read.bind(order.show).fetch_one(&mut *db).await?;
    if seat == 0 {
        return Err(Failure::Refused(StatusCode::CONFLICT, "the show is sold out"));
    }

    // The named row comes first, so that the next holder waits for it and for nothing else.
    let update = sqlx::query("UPDATE shows SET free_seats = $2 WHERE id = $1");
    update.bind(order.show).bind(seat - 1).execute(&mut *db).await?;
    let insert = sqlx::query("INSERT INTO sales (show, seat, buyer) VALUES ($1, $2, $3)");
    insert.bind(order.show).bind(seat).bind(&order.buyer).execute(db).await?;
    Ok(Ticket { seat })
}

/// All instances together allow a buyer 5 orders at once, and then 10 more in each hour.
async fn limit_rate(shop: &Shop, buyer: &str) -> Result<(), Failure> {
    let orders = Rate::new(10, Duration::from_secs(3600), 5)?;
    match rate::redis::ask(&mut shop.redis.clone(), &format!("orders:{buyer}"), orders, 1).await {
        Ok(Decision::Through { .. }) => Ok(()),
        Ok(Decision::Denied { retry_in }) => Err(Failure::RateLimited(retry_in)),
        Err(error) => Err(Failure::TryAgain(error.into())),
    }
}
