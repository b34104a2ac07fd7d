//! Hands a connection of our own to the driver, through a local socket.
//!
//! # Design
//!
//! **The relay does the TLS.** The driver takes neither a stream nor a verifier, so it cannot pin a certificate, read a
//! revocation list, or leave out the name. On a Unix socket it asks the server for TLS and goes on in plain text, which
//! the relay encrypts. Rejected: checking the certificate on a second connection, which proves nothing about the first.

use std::{io, net::Ipv4Addr, sync::Arc};

use fencepost_core::{task, tls};
use mysql_async::{Conn, OptsBuilder, SslOpts, consts::CapabilityFlags};
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use crate::os::PrivateSocket;

/// A packet begins with its length in three bytes, and its number.
const HEADER: usize = 4;
/// The longest packet that the client accepts as a greeting. Another kind of server can seem to announce any length.
const MAX_GREETING: usize = 4096;
/// The length of the packet by which a client asks for TLS. A login is longer.
const SSL_REQUEST: usize = 32;
const PROTOCOL_VERSION: u8 = 10;

/// A connection on which the server has sent its first packet: a greeting, or an error.
pub(super) struct Greeted {
    stream: TcpStream,
    greeting: Vec<u8>,
}

impl Greeted {
    pub(super) async fn read(mut stream: TcpStream) -> io::Result<Self> {
        Ok(Self { greeting: read_packet(&mut stream, MAX_GREETING).await?, stream })
    }

    pub(super) fn offers_tls(&self) -> bool {
        self.capabilities().is_some_and(|flags| flags.contains(CapabilityFlags::CLIENT_SSL))
    }

    /// The capability flags follow the server's version, the connection's number, eight random bytes and a filler.
    fn capabilities(&self) -> Option<CapabilityFlags> {
        let payload = self.greeting[HEADER..].strip_prefix(&[PROTOCOL_VERSION])?;
        let after_version = payload.splitn(2, |byte| *byte == 0).nth(1)?;
        let flags = after_version.get(4 + 8 + 1..)?.first_chunk()?;
        Some(CapabilityFlags::from_bits_truncate(u16::from_le_bytes(*flags).into()))
    }

    /// Through TCP, because the driver trusts a Unix socket with the bare password.
    pub(super) async fn log_in_plain(self, options: OptsBuilder) -> mysql_async::Result<Conn> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let options = options.ip_or_hostname("127.0.0.1").tcp_port(listener.local_addr()?.port());
        let relay = async {
            let (mut driver, _) = listener.accept().await?;
            driver.set_nodelay(true)?;
            driver.write_all(&self.greeting).await?;
            Ok(forward(driver, self.stream))
        };
        log_in(options, relay).await
    }

    pub(super) async fn log_in_encrypted(
        mut self,
        options: OptsBuilder,
        client: Arc<ClientConfig>,
        host: &str,
    ) -> mysql_async::Result<Conn> {
        let socket = PrivateSocket::bind()?;
        let options = options.socket(Some(&socket.path)).ssl_opts(SslOpts::default());
        let relay = async {
            let mut driver = socket.accept().await?;
            driver.write_all(&self.greeting).await?;
            let request = read_packet(&mut driver, SSL_REQUEST).await?;
            self.stream.write_all(&request).await?;
            Ok(forward(driver, tls::handshake(client, host, self.stream).await?))
        };
        log_in(options, relay).await
    }
}

/// Gets the error of a connection to the server. The driver sees only that the relay has hung up.
type Broken = oneshot::Receiver<io::Error>;

async fn log_in(options: OptsBuilder, relay: impl Future<Output = io::Result<Broken>>) -> mysql_async::Result<Conn> {
    let mut login = Conn::new(options);
    let mut broken = tokio::select! {
        biased;
        outcome = &mut login => return outcome,
        broken = relay => broken?,
    };
    login.await.map_err(|error| match error {
        mysql_async::Error::Io(_) => broken.try_recv().map_or(error, Into::into),
        refusal => refusal,
    })
}

/// Copies both ways until one side ends, and then closes the other.
fn forward(
    driver: impl AsyncRead + AsyncWrite + Send + 'static,
    server: impl AsyncRead + AsyncWrite + Send + 'static,
) -> Broken {
    let (report, broken) = oneshot::channel();
    task::spawn(async move {
        let (mut from_driver, mut to_driver) = tokio::io::split(driver);
        let (mut from_server, mut to_server) = tokio::io::split(server);
        let outcome = tokio::select! {
            biased;
            outcome = tokio::io::copy(&mut from_server, &mut to_driver) => outcome,
            outcome = tokio::io::copy(&mut from_driver, &mut to_server) => outcome,
        };
        if let Err(error) = outcome {
            let _ = report.send(error); // nobody listens after the login
        }
    });
    broken
}

async fn read_packet(stream: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; HEADER];
    stream.read_exact(&mut packet).await?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize;
    if length > limit {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the other side does not speak MySQL's protocol"));
    }
    packet.resize(HEADER + length, 0);
    stream.read_exact(&mut packet[HEADER..]).await?;
    Ok(packet)
}
