//! Why a connection fails at an address where something listens: the server is full, it is not Redis, or only one side
//! speaks TLS. The `redis` crate reports all of these as a broken connection.

use std::time::Duration;

use fencepost_core::store::BoxFuture;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    time::timeout,
};

use super::link::{Stream, open_stream};
use crate::{
    config::RedisConfig,
    failure::{self, Failure},
};

/// The limit for each step. A server that rejects every client sends the reason at once.
const STEP: Duration = Duration::from_millis(250);
/// The limit for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(1);
/// More than the line in which Redis says that it is in protected mode.
const MAX_LINE_BYTES: u64 = 2000;

/// The first byte of an alert record (RFC 8446, 5.1).
const TLS_ALERT: char = '\u{15}';
/// The first byte of a handshake record.
const TLS_HANDSHAKE: char = '\u{16}';

/// What a server does on a plain connection without a login.
#[derive(Debug, PartialEq, Eq)]
enum Reply {
    /// It rejects every client, with this code and text.
    Rejected(String, String),
    /// It answers `PING` like Redis, perhaps with an error.
    Redis,
    /// It sends this line, which is not the protocol of Redis.
    Foreign(String),
    /// It closes the connection without an answer, or after a TLS alert.
    HungUp,
}

/// Connects once more, without a login, and finds the reason. `None` if a Redis answers, or if there is no answer.
#[inline(never)]
pub(crate) fn cause(config: &RedisConfig) -> BoxFuture<'_, Option<Failure>> {
    Box::pin(async move {
        let address = config.address();
        match (reply(config).await?, &config.tls) {
            (Reply::Redis | Reply::Rejected(..), Some(_)) => Some(failure::without_tls(&address)),
            (Reply::Redis, None) => None,
            (Reply::Rejected(code, text), None) => Some(failure::refused(&code, &text).at(&address)),
            (Reply::Foreign(text), _) => Some(failure::not_redis(&address, &text)),
            (Reply::HungUp, tls) if speaks_tls(config).await => tls.is_none().then(|| failure::with_tls(&address)),
            (Reply::HungUp, _) => Some(failure::hung_up(&address)),
        }
    })
}

/// Completes if the server does not speak TLS. A Redis without TLS takes the first message of the handshake for half a
/// line and waits for the rest, so the handshake would last until the time limit.
pub(crate) async fn until_known_without_tls(config: &RedisConfig) -> Failure {
    tokio::time::sleep((config.connect_timeout / 2).min(Duration::from_secs(1))).await;
    match reply(config).await {
        Some(Reply::Redis | Reply::Rejected(..)) => failure::without_tls(&config.address()),
        _ => std::future::pending().await,
    }
}

async fn reply(config: &RedisConfig) -> Option<Reply> {
    let stream = timeout(STEP, open_stream(config, None)).await.ok()?.ok()?;
    let mut stream = BufReader::new(stream);
    // The client reads before it sends. If a server hangs up with unread data, its last words can be lost.
    if let Ok(greeting) = timeout(STEP, line(&mut stream)).await {
        return Some(match greeting.strip_prefix('-').and_then(|refusal| refusal.split_once(' ')) {
            Some((code, text)) => Reply::Rejected(code.to_owned(), text.to_owned()),
            None if greeting.is_empty() => Reply::HungUp,
            None => Reply::Foreign(greeting),
        });
    }
    stream.write_all(b"PING\r\n").await.ok()?;
    let answer = timeout(STEP, line(&mut stream)).await.ok()?;
    Some(match answer.chars().next() {
        None | Some(TLS_ALERT) => Reply::HungUp,
        Some('+' | '-') => Reply::Redis,
        Some(_) => Reply::Foreign(answer),
    })
}

/// The first line, or a part of it if the server hangs up.
async fn line(stream: &mut BufReader<Stream>) -> String {
    let mut line = Vec::new();
    // A connection reset ends the line too.
    let _ = stream.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await;
    String::from_utf8_lossy(&line).into_owned()
}

/// Whether the server answers the first message of a TLS handshake. The handshake goes no further.
async fn speaks_tls(config: &RedisConfig) -> bool {
    let first_byte = async {
        let mut stream = open_stream(config, None).await.ok()?;
        stream.write_all(&client_hello(&config.host)?).await.ok()?;
        stream.read_u8().await.ok().map(char::from)
    };
    matches!(timeout(HANDSHAKE, first_byte).await, Ok(Some(TLS_ALERT | TLS_HANDSHAKE)))
}

/// The first message of a handshake. It has no CAs: reading those of the system would block the runtime after each
/// failure.
fn client_hello(host: &str) -> Option<Vec<u8>> {
    let builder = ClientConfig::builder_with_provider(fencepost_core::tls::provider().ok()?);
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let mut hello = Vec::new();
    ClientConnection::new(config.into(), host.to_owned().try_into().ok()?).ok()?.write_tls(&mut hello).ok()?;
    Some(hello)
}
