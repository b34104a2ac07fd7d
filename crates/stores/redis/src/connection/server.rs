//! Connects to one address, and finds out why a connection or a command failed.

use std::{io, time::Duration};

use fencepost_core::{
    clock::{self, Clock},
    error::{Error, ErrorKind, Operation},
    files::Files,
    secret,
    store::BoxFuture,
    tls::Policy,
};
use redis::{
    AsyncConnectionConfig, ProtocolVersion, RedisConnectionInfo, RedisError, RedisResult, Value,
    aio::{PubSub, PubSubSink},
    cmd,
};
use rustls::ClientConfig;

use super::{
    link::{Link, Stream, open_stream},
    probe,
};
use crate::{
    config::RedisConfig,
    failure::{self, Failure, is_refused_by_tls},
};

/// The server at one address.
#[derive(Debug)]
pub(crate) struct Server {
    tls: Option<Files<ClientConfig>>,
    protocol: ProtocolVersion,
    config: RedisConfig,
    /// `HOST:PORT`, for messages and to distinguish servers.
    pub(crate) address: String,
}

impl Server {
    pub(crate) fn new(config: &RedisConfig) -> Result<Self, Error> {
        Self::speaking(ProtocolVersion::RESP2, config)
    }

    /// With RESP3, messages arrive between the answers to commands.
    pub(crate) fn speaking(protocol: ProtocolVersion, config: &RedisConfig) -> Result<Self, Error> {
        let tls = config.tls.as_ref().map(follow).transpose()?;
        Ok(Self { tls, protocol, config: config.clone(), address: config.address() })
    }

    /// A connection for commands.
    #[inline(never)]
    pub(crate) fn connect<'a>(&'a self, settings: &'a AsyncConnectionConfig) -> BoxFuture<'a, Result<Link, Failure>> {
        Box::pin(self.open(move |stream, login| async move { Link::log_in(stream, &login, settings.clone()).await }))
    }

    /// A connection for messages.
    #[inline(never)]
    pub(crate) fn open_pubsub(&self) -> BoxFuture<'_, Result<PubSub, Failure>> {
        Box::pin(self.open(|stream, login| async move { PubSub::new(&login, stream).await }))
    }

    async fn open<T, F: Future<Output = RedisResult<T>>>(
        &self,
        log_in: impl Fn(Stream, RedisConnectionInfo) -> F + Copy,
    ) -> Result<T, Failure> {
        let attempt = |password: Option<String>| async move {
            let connecting =
                self.in_time(async { log_in(self.stream().await?, self.login(password.as_deref())).await });
            let outcome = tokio::select! {
                outcome = connecting => outcome,
                failure = probe::until_known_without_tls(&self.config), if self.tls.is_some() => return Err(failure),
            };
            match outcome {
                Ok(connection) => Ok(connection),
                Err(error) => Err(self.why_not_connected(error, password.as_deref()).await),
            }
        };
        secret::log_in(self.config.password.as_ref(), attempt).await
    }

    async fn stream(&self) -> io::Result<Stream> {
        open_stream(&self.config, self.tls.as_ref().map(Files::newest)).await
    }

    async fn in_time<T>(&self, connecting: impl Future<Output = RedisResult<T>>) -> RedisResult<T> {
        tokio::time::timeout(self.config.connect_timeout, connecting).await.map_err(io::Error::from)?
    }

    fn login(&self, password: Option<&str>) -> RedisConnectionInfo {
        let mut login = RedisConnectionInfo::default().set_db(self.config.database.into()).set_protocol(self.protocol);
        login = match self.tls {
            None => login.set_skip_set_lib_name(),
            // A server refuses a missing client certificate only after the first command. With a name, that command is
            // a part of connecting, whose error then has the reason. A user who may not set a name can connect too.
            Some(_) => login.set_lib_name("fencepost", env!("CARGO_PKG_VERSION")),
        };
        if let Some(user) = &self.config.user {
            login = login.set_username(user);
        }
        if let Some(password) = password {
            login = login.set_password(password);
        }
        login
    }

    /// Why no connection could be made. The `redis` crate reports every failure of `AUTH` as a wrong password, so this
    /// sends it once more by itself.
    async fn why_not_connected(&self, error: RedisError, password: Option<&str>) -> Failure {
        let error = match (error.kind(), password) {
            (redis::ErrorKind::AuthenticationFailed, Some(password)) => {
                match self.in_time(self.send_auth(password)).await {
                    Ok(()) => {
                        return Failure::unavailable("Redis refused the login at first and accepts it now");
                    }
                    Err(hung_up) if hung_up.is_connection_dropped() || hung_up.is_timeout() => hung_up,
                    Err(refusal) => return failure::login(&refusal, &self.address, password),
                }
            }
            _ => error,
        };
        let cause = if is_unexplained(&error) { probe::cause(&self.config).await } else { None };
        cause.unwrap_or_else(|| failure::connecting(&error, &self.address, self.config.database))
    }

    async fn send_auth(&self, password: &str) -> RedisResult<()> {
        let nobody = RedisConnectionInfo::default().set_skip_set_lib_name();
        let settings = AsyncConnectionConfig::new().set_response_timeout(None);
        let mut connection = Link::log_in(self.stream().await?, &nobody, settings).await?;
        cmd("AUTH").arg(&self.config.user).arg(password).query_async(&mut connection).await
    }

    /// Why a command failed. If the error does not say it, a new connection finds out.
    pub(crate) async fn why_failed(&self, error: &RedisError) -> Failure {
        let cause = if is_unexplained(error) { probe::cause(&self.config).await } else { None };
        cause.unwrap_or_else(|| failure::answered(error))
    }
}

/// Loads the files of TLS. If the URL names none, an error concerns the system's CAs, so it is not reported as invalid
/// input.
fn follow(tls: &Policy) -> Result<Files<ClientConfig>, Error> {
    tls.follow().map_err(|error| match tls.paths()[..] {
        [] if error.kind() == ErrorKind::InvalidInput => {
            Failure::misconfigured(error.to_string()).error(Operation::Open, None)
        }
        _ => error,
    })
}

/// Whether the error does not say why a connection failed: the server hung up, or sent something that is not its
/// protocol.
pub(crate) fn is_unexplained(error: &RedisError) -> bool {
    let cut = matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse) || error.is_connection_dropped();
    cut && !error.is_connection_refusal() && !error.is_timeout() && !is_refused_by_tls(error)
}

/// How often the client pings a connection for messages, which can be dead without having been closed.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(5);

/// Completes when a connection for messages no longer answers within `limit`. It pings only while `is_needed`.
pub(crate) async fn until_dead(mut sink: PubSubSink, clock: &dyn Clock, limit: Duration, is_needed: impl Fn() -> bool) {
    loop {
        clock::sleep(clock, PING_EVERY).await;
        if is_needed() && !matches!(tokio::time::timeout(limit, sink.ping::<Value>()).await, Ok(Ok(_))) {
            return;
        }
    }
}
