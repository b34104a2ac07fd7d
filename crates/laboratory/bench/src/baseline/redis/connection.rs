//! The connections and keys that the baselines of Redis share.

use fencepost::{Error, ErrorKind, error::Operation, store::BoxFuture};
use fencepost_redis::internal::RedisConfig;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, IntoConnectionInfo, RedisConnectionInfo, RedisError,
    aio::MultiplexedConnection, io::tcp::TcpSettings,
};

/// A value of the size of an owner token.
pub(super) const VALUE: &str = "0123456789012345678901234567890123456789";
pub(super) const TTL_MS: &str = "30000";

pub(crate) fn connect(config: &RedisConfig) -> BoxFuture<'_, Result<MultiplexedConnection, RedisError>> {
    Box::pin(async move {
        let settings = AsyncConnectionConfig::new()
            .set_pipeline_buffer_size(1024) // as the store does
            .set_connection_timeout(Some(config.connect_timeout))
            .set_response_timeout(Some(config.timeout));
        client(config)?.get_multiplexed_async_connection_with_config(&settings).await
    })
}

pub(super) fn client(config: &RedisConfig) -> Result<Client, RedisError> {
    let mut login = RedisConnectionInfo::default().set_db(config.database.into()).set_skip_set_lib_name();
    if let Some(user) = &config.user {
        login = login.set_username(user);
    }
    if let Some(password) = password(config) {
        login = login.set_password(password);
    }
    let address = match config.host.clone() {
        socket if config.is_socket() => ConnectionAddr::Unix(socket.into()),
        host => ConnectionAddr::Tcp(host, config.port),
    };
    let tcp = TcpSettings::default().set_nodelay(true);
    Client::open(address.into_connection_info()?.set_redis_settings(login).set_tcp_settings(tcp))
}

/// The password as it was at the start. A benchmark is too short to follow a rotation.
pub(super) fn password(config: &RedisConfig) -> Option<String> {
    config.password.as_ref()?.initial()
}

/// A key that differs from those of locks, so that no listing shows it as a lock.
pub(super) fn key(prefix: &str, name: &str) -> String {
    format!("{prefix}floor:{{{name}}}")
}

pub(crate) fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Run, "the bare commands failed").caused_by(source)
}
