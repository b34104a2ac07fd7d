//! A connection for commands on a stream of our own. The `redis` crate's streams cannot be given a TLS verifier.

use std::{
    io,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use fencepost_core::{addresses::resolve, task, tls};
use futures_util::future::select_ok;
use redis::{
    AsyncConnectionConfig, Cmd, Pipeline, RedisConnectionInfo, RedisFuture, RedisResult, Value,
    aio::{ConnectionLike, MultiplexedConnection},
};
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinHandle,
};

use crate::{config::RedisConfig, os};

/// A connection that ends with its last clone, even if a silent server still owes answers.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(super) connection: MultiplexedConnection,
    pub(super) driver: Arc<Driver>,
}

/// The task that reads and writes the stream. It ends when the stream does.
#[derive(Debug)]
pub(super) struct Driver(JoinHandle<()>);

impl Driver {
    pub(super) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Link {
    pub(super) async fn log_in(
        stream: Stream,
        login: &RedisConnectionInfo,
        settings: AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let (connection, work) = MultiplexedConnection::new_with_config(login, stream, settings).await?;
        Ok(Self { connection, driver: Arc::new(Driver(task::spawn(work))) })
    }
}

pub(super) type Stream = Box<dyn Duplex>;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// Connects to the socket, or to the first of the host's addresses that answers.
pub(super) async fn open_stream(config: &RedisConfig, tls: Option<Arc<ClientConfig>>) -> io::Result<Stream> {
    if config.is_socket() {
        return Ok(Box::new(os::connect_to_socket(&config.host).await?));
    }
    let addresses = resolve(&config.host).await.into_iter();
    let (stream, _) =
        select_ok(addresses.map(|address| Box::pin(tls::dial(&config.host, address, config.port)))).await?;
    Ok(match tls {
        Some(client) => Box::new(tls::handshake(client, &config.host, stream).await?),
        None => Box::new(stream),
    })
}

impl ConnectionLike for Link {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.connection.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.connection.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }
}

impl Deref for Link {
    type Target = MultiplexedConnection;

    fn deref(&self) -> &Self::Target {
        &self.connection
    }
}

impl DerefMut for Link {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.connection
    }
}
