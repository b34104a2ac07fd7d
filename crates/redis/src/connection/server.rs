//! One address: how to connect to it, and why that or a command failed.

use std::time::Duration;

use fencepost_core::{
    clock::{self, Clock},
    error::Error,
    files::Files,
    store::BoxFuture,
    tls,
};
use redis::{
    AsyncConnectionConfig, Client, ProtocolVersion, RedisError, Value,
    aio::{MultiplexedConnection, PubSub, PubSubSink},
    cmd,
};

use super::probe;
use crate::{
    config::RedisConfig,
    failure::{self, Failure, is_refused_by_tls},
};

/// The server at one address.
#[derive(Debug)]
pub(crate) struct Server {
    client: Files<Client>,
    config: RedisConfig,
    /// `HOST:PORT`, for people and for telling servers apart.
    pub(crate) address: String,
}

impl Server {
    pub(crate) fn new(config: &RedisConfig) -> Result<Self, Error> {
        Self::speaking(ProtocolVersion::RESP2, config)
    }

    /// With RESP3, messages arrive between the answers to commands.
    pub(crate) fn speaking(protocol: ProtocolVersion, config: &RedisConfig) -> Result<Self, Error> {
        let files = config.tls.clone().unwrap_or_default();
        let settings = config.clone();
        let client = tls::follow(files.ca, files.client, move || settings.client(protocol))?;
        Ok(Self { client, config: config.clone(), address: config.address() })
    }

    /// A connection for commands.
    #[inline(never)]
    pub(crate) fn connect<'a>(
        &'a self,
        settings: &'a AsyncConnectionConfig,
    ) -> BoxFuture<'a, Result<MultiplexedConnection, Failure>> {
        Box::pin(async move {
            let client = self.client.newest();
            let connecting = client.get_multiplexed_async_connection_with_config(settings);
            let connection = match self.config.tls {
                None => connecting.await,
                Some(_) => tokio::select! {
                    connection = connecting => connection,
                    failure = probe::until_known_without_tls(&self.config) => return Err(failure),
                },
            };
            match connection {
                Ok(connection) => Ok(connection),
                Err(error) => Err(self.why_not_connected(error).await),
            }
        })
    }

    /// A connection for messages.
    pub(crate) async fn open_pubsub(&self) -> Result<PubSub, Failure> {
        match self.client.newest().get_async_pubsub().await {
            Ok(connection) => Ok(connection),
            Err(error) => Err(self.why_not_connected(error).await),
        }
    }

    /// Why no connection could be made. The `redis` crate reports every failure of `AUTH` as a wrong password, so this sends
    /// it once more by itself.
    async fn why_not_connected(&self, error: RedisError) -> Failure {
        let error = match (error.kind(), &self.config.password) {
            (redis::ErrorKind::AuthenticationFailed, Some(password)) => match self.log_in(password).await {
                Ok(()) => {
                    return Failure::unavailable("Redis refused the login at first and accepts it now");
                }
                Err(hung_up) if hung_up.is_connection_dropped() => hung_up,
                Err(refusal) => return failure::login(&refusal, &self.address),
            },
            _ => error,
        };
        let cause = if is_unexplained(&error) { probe::cause(&self.config).await } else { None };
        cause.unwrap_or_else(|| failure::connecting(&error, &self.address, self.config.database))
    }

    async fn log_in(&self, password: &str) -> Result<(), RedisError> {
        let nobody = RedisConfig { user: None, password: None, database: 0, ..self.config.clone() };
        let client = nobody
            .client(ProtocolVersion::RESP2)
            .map_err(|_| RedisError::from((redis::ErrorKind::InvalidClientConfig, "TLS")))?;
        let mut connection = client.get_multiplexed_async_connection().await?;
        cmd("AUTH").arg(&self.config.user).arg(password).query_async(&mut connection).await
    }

    /// Why a command failed. If the error does not say it, a new connection finds out.
    pub(crate) async fn why_failed(&self, error: &RedisError) -> Failure {
        let cause = if is_unexplained(error) { probe::cause(&self.config).await } else { None };
        cause.unwrap_or_else(|| failure::answered(error))
    }
}

/// Whether the error does not say why a connection failed: the server hung up, or sent something that is not its protocol.
pub(crate) fn is_unexplained(error: &RedisError) -> bool {
    let cut = matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse) || error.is_connection_dropped();
    cut && !error.is_connection_refusal() && !error.is_timeout() && !is_refused_by_tls(error)
}

/// A connection for messages can be dead without having been closed. A ping finds out.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(5);

/// Completes when a connection for messages no longer answers within `limit`.
pub(crate) async fn until_dead(mut sink: PubSubSink, clock: &dyn Clock, limit: Duration) {
    loop {
        clock::sleep(clock, PING_EVERY).await;
        if !matches!(tokio::time::timeout(limit, sink.ping::<Value>()).await, Ok(Ok(_))) {
            return;
        }
    }
}
