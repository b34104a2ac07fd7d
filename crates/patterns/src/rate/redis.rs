//! Rate limits in Redis, with one key per limit.
//!
//! ```no_run
//! # async fn example(mut redis: redis::aio::MultiplexedConnection) -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::patterns::rate::{Rate, redis::ask};
//! use std::time::Duration;
//!
//! let logins = Rate::new(5, Duration::from_secs(60), 5)?; // at most 10 in any minute
//! ask(&mut redis, "rate:logins:ann", logins, 1).await?.into_result()?;
//! # Ok(())
//! # }
//! ```

use std::sync::LazyLock;

use redis::{ErrorKind, RedisError, RedisResult, aio::ConnectionLike};

use super::{
    Decision, Rate,
    shared_keys::{self, SharedKey},
};
use crate::script::Script;

static RATE: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("../scripts/rate.lua")));

/// Asks whether `count` requests for `key` are allowed now, and if so counts them all.
///
/// `key` is used as it is, so give it a prefix that sets it apart from your other keys. It expires once the whole burst
/// is available again.
///
/// # Errors
/// Fails if the key holds a value that was not written by a rate limit, and leaves that value unchanged.
/// Also fails if this process keeps using the key with two rates.
///
/// # Cancel safety
/// If you drop the future or the connection fails, the request may or may not have been counted.
pub async fn ask<C: ConnectionLike>(connection: &mut C, key: &str, rate: Rate, count: u32) -> RedisResult<Decision> {
    if let Some(denied) = rate.deny_above_burst(count) {
        return Ok(denied);
    }
    shared_keys::before_request(key, rate).map_err(refusal)?;
    let interval = rate.interval_micros();
    let burst = rate.burst_micros();
    let (through, micros, is_clamped): (bool, i64, bool) =
        RATE.on(&[key]).arg(interval).arg(burst).arg(count).invoke(connection).await?;
    if is_clamped {
        shared_keys::after_clamping(key, rate).map_err(refusal)?;
        rate.warn_of_clamping();
    }
    Ok(rate.decide(through, micros))
}

fn refusal(shared: SharedKey) -> RedisError {
    RedisError::from((ErrorKind::InvalidClientConfig, "the rate limit cannot hold", shared.to_string()))
}
