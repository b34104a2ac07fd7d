//! The bare hand-over: a script passes the lock on and publishes that, and the waiter confirms it with another call.

use fencepost::{Error, lock::Owner};
use fencepost_redis::internal::RedisConfig;
use futures_util::{StreamExt, TryFutureExt};
use redis::cmd;
use tokio::sync::Mutex;

use super::connection::{TTL_MS, VALUE, client, connect, failed, key};
use crate::{
    baseline::{CONFIRMED, Measured},
    samples::now,
};

pub(super) async fn measured(config: &RedisConfig, prefix: String) -> Result<Measured, Error> {
    let (mut holder, waiter) = tokio::try_join!(connect(config), connect(config)).map_err(failed)?;
    let script = include_str!("pass_on.lua");
    let hash: String = cmd("SCRIPT").arg("LOAD").arg(script).query_async(&mut holder).await.map_err(failed)?;
    let channel = format!("{prefix}floor:{}", Owner::random()?);
    let mut messages = client(config).map_err(failed)?.get_async_pubsub().await.map_err(failed)?;
    messages.subscribe(&channel).await.map_err(failed)?;
    let connections = Mutex::new((holder, waiter, messages));

    Ok(Measured::new(CONFIRMED, async move |name, until, samples| {
        let (holder, waiter, messages) = &mut *connections.lock().await;
        let key = key(&prefix, name);
        cmd("SET").arg(&key).arg(VALUE).arg("PX").arg(TTL_MS).exec_async(holder).await.map_err(failed)?;
        let confirm = cmd("EVALSHA").arg(&hash).arg(1).arg(&key).arg(VALUE).arg(VALUE).clone();
        let release = confirm.clone().arg(&channel).clone();

        loop {
            let turn = async {
                messages.on_message().next().await.ok_or_else(|| failed("the connection for messages ended"))?;
                confirm.exec_async(waiter).await.map_err(failed)
            };
            samples.hand_over(release.exec_async(holder).map_err(failed), turn).await?;
            if now() >= until {
                return Ok(());
            }
        }
    }))
}
