//! A gateway in front of an HTTP server. It refuses or delays single requests, as the front end of a cloud does.

use std::{
    fmt, io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy, split},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, pem::PemObject},
    },
};

use crate::StoreServer;

/// What a [`Gateway`] does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Treatment {
    /// Passes it on.
    Pass,
    /// Answers with this status. The server never sees it.
    Refuse(u16),
    /// Passes it on after this delay.
    Delay(Duration),
}

/// Chooses the treatment of a request. Its argument is whether the request is a write.
type Plan = Arc<Mutex<Box<dyn FnMut(bool) -> Treatment + Send>>>;

/// A gateway that accepts HTTP/1.1 without TLS on a free port. It ends when dropped.
pub struct Gateway {
    address: SocketAddr,
    plan: Plan,
    _accepting: JoinSet<()>,
}

impl Gateway {
    /// Starts a gateway for this server. Call it inside a runtime.
    pub fn before(server: &dyn StoreServer) -> io::Result<Self> {
        let tls = server.authority().as_deref().map(connector).transpose()?;
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let plan: Plan = Arc::new(Mutex::new(Box::new(|_| Treatment::Pass)));
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(TcpListener::from_std(listener)?, server.address(), tls, plan.clone()));
        Ok(Self { address, plan, _accepting: accepting })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A URL of [`StoreServer::url_at`] for a client of a gateway.
    pub fn without_tls(url: &str) -> String {
        url.replace("=https://", "=http://")
    }

    /// Decides about each request from now on. `plan` gets whether the request is a write.
    pub fn plan(&self, plan: impl FnMut(bool) -> Treatment + Send + 'static) {
        *self.plan.lock().expect("no plan panics") = Box::new(plan);
    }
}

fn connector(ca: &Path) -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates([CertificateDer::from_pem_file(ca).map_err(io::Error::other)?]);
    #[allow(deprecated)] // since rustls 0.23.48, because `ring` has no post-quantum algorithms
    let config = ClientConfig::builder_with_provider(ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}

async fn accept(listener: TcpListener, server: SocketAddr, tls: Option<TlsConnector>, plan: Plan) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let tls = tls.clone();
        let plan = plan.clone();
        connections.spawn(async move {
            let stream = TcpStream::connect(server).await?;
            stream.set_nodelay(true).and(client.set_nodelay(true))?;
            match tls {
                Some(tls) => relay(client, tls.connect(server.ip().into(), stream).await?, &plan).await,
                None => relay(client, stream, &plan).await,
            }
        });
    }
}

/// A client sends a request only after the last reply, so a refusal never comes in the middle of one.
async fn relay(client: TcpStream, server: impl AsyncRead + AsyncWrite, plan: &Plan) -> io::Result<()> {
    let (from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = split(server);
    let status = tokio::select! {
        copied = copy(&mut from_server, &mut to_client) => return copied.map(drop),
        status = pass_requests(BufReader::new(from_client), to_server, plan) => status?,
    };
    to_client
        .write_all(format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\nconnection: close\r\n\r\n").as_bytes())
        .await
}

/// Returns the status of the first request to refuse.
async fn pass_requests(
    mut client: BufReader<impl AsyncRead + Unpin>,
    mut server: impl AsyncWrite + Unpin,
    plan: &Plan,
) -> io::Result<u16> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if client.read_line(&mut head).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut request = head.clone().into_bytes();
        (&mut client).take(length.unwrap_or(0)).read_to_end(&mut request).await?;

        // Deno KV reads by POST too.
        let is_write = head.starts_with("PUT") || head.starts_with("DELETE") || head.contains("/atomic_write ");
        let treatment = plan.lock().expect("no plan panics")(is_write);
        match treatment {
            Treatment::Pass => {}
            Treatment::Refuse(status) => return Ok(status),
            Treatment::Delay(delay) => tokio::time::sleep(delay).await,
        }
        server.write_all(&request).await?;
        server.flush().await?;
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Gateway").field(&self.address).finish()
    }
}
