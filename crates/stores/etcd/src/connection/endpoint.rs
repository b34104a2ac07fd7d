//! How the client reaches one member.
//!
//! # Design
//!
//! **The client makes the TLS handshake itself.** Rejected: tonic's TLS, which refuses client certificates of X.509
//! version 1.

use std::{io, sync::Arc, time::Duration};

use fencepost_core::{error::Error, store::BoxFuture, tls, url::settings};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{self, Channel, Uri};
use tower::{ServiceExt, service_fn};

use crate::config::EtcdConfig;

/// The time between two pings. Members close a connection that pings more often than every five seconds
/// (`--grpc-keepalive-min-time`).
const PING_EVERY: Duration = Duration::from_secs(6);
const HTTP_2: &[u8] = b"h2";

#[derive(Clone)]
pub(super) struct Endpoint {
    grpc: transport::Endpoint,
    tls: Option<Encryption>,
}

#[derive(Clone)]
struct Encryption {
    client: Arc<ClientConfig>,
    server_name: String,
    connect_timeout: Duration,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// One for each member, with the TLS files as they are now.
pub(super) fn endpoints(config: &EtcdConfig) -> Result<Vec<Endpoint>, Error> {
    let client = config.tls.as_ref().map(tls::Policy::client).transpose()?.map(|mut client| {
        client.alpn_protocols = vec![HTTP_2.to_vec()];
        Arc::new(client)
    });
    config.members.iter().map(|address| Endpoint::new(config, address, client.clone())).collect()
}

impl Endpoint {
    fn new(config: &EtcdConfig, address: &str, client: Option<Arc<ClientConfig>>) -> Result<Self, Error> {
        let invalid = || settings::invalid("the connection cannot be set up with these settings");
        let uri = |scheme| format!("{scheme}://{address}").parse::<Uri>().map_err(|source| invalid().caused_by(source));
        // With `https` here, tonic would make a second handshake.
        let grpc = transport::Endpoint::from(uri("http")?)
            .connect_timeout(config.connect_timeout)
            // A frozen member or a firewall that forgot the connection answers no ping, and calls end with it.
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(config.timeout)
            .keep_alive_while_idle(false)
            .tcp_nodelay(true);
        let Some(client) = client else { return Ok(Self { grpc, tls: None }) };
        let host = grpc.uri().host().unwrap_or_default().trim_matches(['[', ']']);
        let server_name = config.server_name.as_deref().unwrap_or(host).to_owned();
        rustls::pki_types::ServerName::try_from(&*server_name).map_err(|source| invalid().caused_by(source))?;
        let tls = Encryption { client, server_name, connect_timeout: config.connect_timeout };
        Ok(Self { grpc: grpc.origin(uri("https")?), tls: Some(tls) })
    }

    pub(super) async fn connect(&self) -> Result<Channel, transport::Error> {
        match self.tls.clone() {
            Some(tls) => self.grpc.connect_with_connector(service_fn(move |uri| tls.clone().connect(uri))).await,
            None => self.grpc.connect().await,
        }
    }

    /// A channel that connects at its first use, and waits for the answer to a ping for `patience`.
    pub(super) fn connect_lazy(&self, patience: Duration) -> Channel {
        let grpc = self.grpc.clone().keep_alive_timeout(patience);
        match self.tls.clone() {
            Some(tls) => grpc.connect_with_connector_lazy(service_fn(move |uri| tls.clone().connect(uri))),
            None => grpc.connect_lazy(),
        }
    }
}

impl Encryption {
    fn connect(self, uri: Uri) -> BoxFuture<'static, io::Result<TokioIo<Box<dyn Stream>>>> {
        Box::pin(async move {
            let mut tcp = HttpConnector::new();
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(Some(self.connect_timeout));
            let stream = tcp.oneshot(uri).await.map_err(io::Error::other)?.into_inner();
            let stream = tls::handshake(self.client, &self.server_name, stream).await?;
            if stream.get_ref().1.alpn_protocol() != Some(HTTP_2) {
                return Err(io::Error::other("the server does not offer HTTP/2"));
            }
            Ok(TokioIo::new(Box::new(stream) as Box<dyn Stream>))
        })
    }
}
