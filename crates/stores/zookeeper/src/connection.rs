//! Connects to a server of the ensemble, and opens or resumes a session there.
//!
//! Connecting is a set of nested loops, with one function for each: `connect` tries the current password and then the
//! last one that worked, `connect_to_any` tries each host of the URL, and `connect_by_name` each address of that host.
//! For one address, `connect_to` makes the handshake on the connection that `dial` opens.
//!
//! # Design
//!
//! **The client tries the addresses of a name one after the other.** Rejected: trying them in parallel, since a session
//! moves to the server that gets its last `ConnectRequest`, and that may not be the first one to answer.

mod host;

use std::{
    convert::Infallible,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost_core::{
    addresses::resolve,
    answer_limit::AnswerLimit,
    clock::{Clock, Sent},
    error::Error,
    files::Files,
    future::boxed,
    secret::{self, Secret},
    tls::Policy,
};
use futures_util::future::join_all;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use crate::{
    config::ZooKeeperConfig,
    failure::{self, Failure},
    wire::{ConnectResponse, MAX_FRAME_BYTES, Reader, Response, auth_packet, connect_request},
};
use host::{Address, Host, Rejection};

/// The size of a `ConnectResponse` in bytes. Its last field can be missing.
const CONNECT_RESPONSE_BYTES: std::ops::RangeInclusive<usize> = 20..=64;

/// A report of `srvr` has a few hundred bytes.
const MAX_REPORT: u64 = 4096;

#[derive(Clone)]
pub(crate) struct Servers(Arc<Ensemble>);

struct Ensemble {
    hosts: Vec<Host>,
    user: String,
    password: Option<Secret>,
    /// The password of the first login. To ZooKeeper, another password is another user. So the client also logs in with
    /// this one, to keep access to its older nodes.
    first_password: OnceLock<String>,
    tls: Option<Files<ClientConfig>>,
    connect_timeout: Duration,
    /// The host to try first.
    next: AtomicUsize,
}

/// The session that the client wants on a new connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WantedSession<'a> {
    pub(crate) timeout_ms: i32,
    /// The latest transaction that this session has seen. A server with older data refuses the connection.
    pub(crate) last_seen: i64,
    /// Zero for a new session.
    pub(crate) session: i64,
    /// The secret with which the server lets a client resume that session. ZooKeeper calls it the session's password.
    pub(crate) session_key: &'a [u8],
}

/// A connection with a session.
pub(crate) struct Handshake {
    pub(crate) connection: Connection,
    pub(crate) response: ConnectResponse,
    /// The time before the client sent the first byte (T1).
    pub(crate) sent: Sent,
}

impl Servers {
    pub(crate) fn new(config: &ZooKeeperConfig) -> Result<Self, Error> {
        Ok(Self(Arc::new(Ensemble {
            hosts: config.servers.iter().map(|(name, port)| Host::new(name, *port)).collect(),
            user: config.user.clone().unwrap_or_default(),
            password: config.password.clone(),
            first_password: OnceLock::new(),
            tls: config.tls.as_ref().map(Policy::follow).transpose()?,
            connect_timeout: config.connect_timeout,
            // Clients with the same list of servers spread over them.
            next: AtomicUsize::new((fencepost_core::backoff::jitter() * config.servers.len() as f64) as usize),
        })))
    }

    /// Connects to the first server that accepts the client, and tries each one once. `limit` is the time limit for one
    /// try.
    pub(crate) async fn connect(
        &self,
        wanted: WantedSession<'_>,
        limit: Duration,
        clock: &dyn Clock,
    ) -> Result<Handshake, Failure> {
        let attempt = |password| self.connect_to_any(wanted, self.logins(password), limit, clock);
        secret::log_in(self.0.password.as_ref(), attempt).await
    }

    /// The requests that log in.
    fn logins(&self, password: Option<String>) -> Vec<u8> {
        let Some(current) = password else { return Vec::new() };
        let mut passwords = vec![self.0.first_password.get_or_init(|| current.clone()), &current];
        passwords.dedup();
        passwords.iter().flat_map(|password| auth_packet(&format!("{}:{password}", self.0.user))).collect()
    }

    async fn connect_to_any(
        &self,
        wanted: WantedSession<'_>,
        logins: Vec<u8>,
        limit: Duration,
        clock: &dyn Clock,
    ) -> Result<Handshake, Failure> {
        let opening =
            [connect_request(wanted.timeout_ms, wanted.last_seen, wanted.session, wanted.session_key), logins].concat();
        let count = self.0.hosts.len();
        let first = self.0.next.load(Relaxed);
        let mut reasons = Vec::new();
        let mut misconfigured = Vec::new();

        for place in first..first + count {
            let address = self.0.hosts[place % count].written();
            let limit = limit.min(self.0.connect_timeout);
            // Only a new session is a write, which a slow disk delays.
            let limit = if wanted.session == 0 { AnswerLimit::new(limit) } else { AnswerLimit::fixed(limit) };
            match self.connect_by_name(place % count, &opening, &limit, clock).await {
                Ok(handshake) => {
                    self.0.next.store(place % count, Relaxed);
                    return Ok(handshake);
                }
                Err(Rejection::Misconfigured(failure)) => misconfigured.push(failure),
                Err(Rejection::Unreachable(why) | Rejection::Unavailable(why)) => {
                    reasons.push(format!("{address} {why}"))
                }
            }
            self.0.next.store((place + 1) % count, Relaxed);
        }

        // A minority of misconfigured addresses does not make the error final: the other servers may be in an election.
        if misconfigured.len() > reasons.len() {
            return Err(misconfigured.remove(0));
        }
        reasons.extend(misconfigured.iter().map(|failure| failure.message().to_owned()));
        let message = format!("no ZooKeeper server accepts the connection: {}", reasons.join("; "));
        Err(Failure::unavailable(message)
            .advise_on_url("start servers until a majority runs, or correct the hosts and ports in the URL"))
    }

    /// Makes the server of a failed connection the last one to try. If that server is frozen, a try there would use up
    /// the rest of a short session.
    pub(crate) fn pass_over(&self, failed: &Connection) {
        self.0.hosts[failed.host].pass_over(failed.address);
        let next = (failed.host + 1) % self.0.hosts.len();
        // Another session may have done so already.
        let _ = self.0.next.compare_exchange(failed.host, next, Relaxed, Relaxed);
    }

    /// Tries each address of a host for `limit`.
    async fn connect_by_name(
        &self,
        place: usize,
        opening: &[u8],
        limit: &AnswerLimit,
        clock: &dyn Clock,
    ) -> Result<Handshake, Rejection> {
        let silent = || Rejection::Unavailable(format!("did not answer within {:?}", limit.timeout()));
        let host = &self.0.hosts[place];
        let mut rejections = Vec::new();
        let addresses = timeout(limit.timeout(), resolve(&host.name)).await.map_err(|_| silent())?;
        for ip in host.in_order(addresses) {
            let this_try = host.try_at(ip);
            let handshake = tokio::select! {
                biased;
                handshake = limit.wait(self.connect_to(place, ip, opening, clock)) => handshake,
                never = boxed(self.probe(place, ip, limit)), if limit.can_grow() => match never {},
            };
            match handshake {
                Ok(Ok(handshake)) => {
                    this_try.succeeded();
                    return Ok(handshake);
                }
                Ok(Err(rejection)) => rejections.push(rejection),
                Err(_) => rejections.push(silent()),
            }
        }

        Err(Rejection::of_host(rejections).unwrap_or_else(silent))
    }

    /// Raises `limit` if the handshake is late, but the server reports that it serves clients. A frozen one sends no
    /// report.
    async fn probe(&self, place: usize, ip: Address, limit: &AnswerLimit) -> Infallible {
        tokio::time::sleep(limit.timeout() / 2).await;
        if self.report(place, ip).await.is_some_and(|report| report.contains("\nMode: ")) {
            limit.note_slowness();
        }
        std::future::pending().await
    }

    /// The answer of one server to the command `srvr`.
    async fn report(&self, place: usize, ip: Address) -> Option<String> {
        let mut connection = self.dial(place, ip).await.ok()?;
        connection.writer.write_all(b"srvr").await.ok()?;
        connection.writer.flush().await.ok()?;
        let Frames { reader, received, .. } = &mut connection.frames;
        // A server with TLS can close the connection without a last message.
        let _ = reader.take(MAX_REPORT).read_to_end(received).await;
        Some(String::from_utf8_lossy(received).into_owned())
    }

    /// Asks each address of each host for its `srvr` report. `None` for one that sends none in time.
    pub(crate) async fn reports(&self) -> Vec<(String, Option<String>)> {
        let limit = self.0.connect_timeout;
        let mut servers = Vec::new();
        for (place, host) in self.0.hosts.iter().enumerate() {
            let addresses = timeout(limit, resolve(&host.name)).await.unwrap_or_else(|_| vec![None]);
            servers.extend(addresses.into_iter().map(|ip| (place, ip)));
        }
        let reports =
            join_all(servers.clone().into_iter().map(|(place, ip)| timeout(limit, self.report(place, ip)))).await;
        let names = servers.iter().map(|(place, _)| self.0.hosts[*place].written());
        names.zip(reports.into_iter().map(Result::unwrap_or_default)).collect()
    }

    async fn dial(&self, place: usize, ip: Address) -> Result<Connection, Rejection> {
        let host = &self.0.hosts[place];
        let address = &host.written();
        let stream = match ip {
            Some(ip) => TcpStream::connect((ip, host.port)).await,
            None => TcpStream::connect((host.name.as_str(), host.port)).await,
        };
        let stream = stream.map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => Rejection::Unreachable("refuses connections".to_owned()),
            _ => Rejection::Unreachable(format!("cannot be reached: {error}")),
        })?;
        let _ = stream.set_nodelay(true);

        Ok(Connection::over(
            place,
            ip,
            match &self.0.tls {
                None => Box::new(stream),
                Some(tls) => {
                    let name = ServerName::try_from(host.name.clone())
                        .map_err(|_| Rejection::Unavailable("has no valid host name".into()))?;
                    let secured = TlsConnector::from(tls.newest()).connect(name, stream).await;
                    Box::new(secured.map_err(|error| match error.kind() {
                        // The client cannot tell a server that is starting or shutting down from a port without TLS.
                        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                            let message = "closes the connection in the TLS handshake, because it is starting, or because \
                                        the port has no TLS and the URL must begin with `zookeeper:`";
                            Rejection::Unavailable(message.to_owned())
                        }
                        _ => Rejection::Misconfigured(failure::tls(address, &error)),
                    })?)
                }
            },
        ))
    }

    async fn connect_to(
        &self,
        place: usize,
        ip: Address,
        opening: &[u8],
        clock: &dyn Clock,
    ) -> Result<Handshake, Rejection> {
        let address = &self.0.hosts[place].written();
        let mut connection = self.dial(place, ip).await?;
        let sent = Sent::now(clock);
        connection.writer.write_all(opening).await.map_err(closed)?;
        connection.writer.flush().await.map_err(closed)?;
        let garbled = || Rejection::Misconfigured(failure::other_protocol(address));
        let frame = loop {
            match connection.frames.next_within(*CONNECT_RESPONSE_BYTES.end()) {
                Err(Garbled) => return Err(garbled()),
                Ok(Some(frame)) if CONNECT_RESPONSE_BYTES.contains(&frame.len()) => break frame,
                Ok(Some(_)) => return Err(garbled()),
                Ok(None) => connection.frames.read().await.map_err(closed)?,
            }
        };
        let response = ConnectResponse::read(&mut Reader::new(&frame)).ok_or_else(garbled)?;
        return Ok(Handshake { connection, response, sent });

        fn closed(_: io::Error) -> Rejection {
            Rejection::Unavailable(
                "closes the connection, because it has no quorum, is starting or has old data, or this host has reached `maxClientCnxns`".to_owned(),
            )
        }
    }
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection that carries frames.
pub(crate) struct Connection {
    pub(crate) frames: Frames,
    pub(crate) writer: WriteHalf<Box<dyn Stream>>,
    /// The index of the connection's host in the URL.
    host: usize,
    address: Address,
}

/// The frames that arrive.
pub(crate) struct Frames {
    reader: ReadHalf<Box<dyn Stream>>,
    received: Vec<u8>,
    /// How many bytes of `received` are in frames that `next` has returned.
    used: usize,
}

/// The bytes that arrive are no frame.
#[derive(Debug)]
pub(crate) struct Garbled;

impl Connection {
    fn over(host: usize, address: Address, stream: Box<dyn Stream>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self { frames: Frames { reader, received: Vec::with_capacity(4096), used: 0 }, writer, host, address }
    }
}

impl Frames {
    /// Waits for more bytes. Cancel safe.
    pub(crate) async fn read(&mut self) -> io::Result<()> {
        self.received.drain(..self.used);
        self.used = 0;
        match self.reader.read_buf(&mut self.received).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// The body of the next frame, if all of it is here.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<u8>>, Garbled> {
        self.next_within(MAX_FRAME_BYTES)
    }

    fn next_within(&mut self, longest: usize) -> Result<Option<Vec<u8>>, Garbled> {
        let unused = &self.received[self.used..];
        let Some((length, rest)) = unused.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(i32::from_be_bytes(*length)).map_err(|_| Garbled)?;
        if length > longest {
            return Err(Garbled);
        }
        let frame = rest.get(..length).map(<[u8]>::to_vec);
        if frame.is_some() {
            self.used += 4 + length;
        }
        Ok(frame)
    }
}
