//! One connection to the API server, which is made again when it breaks.
//!
//! # Design
//!
//! **It speaks HTTP/2 where it can.** Rejected: `kube::Client`, which needs a connection for each watch and each
//! concurrent request (W2), and stops working when the runtime that made it ends.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    error::Error,
    files::Files,
    http::{Connector, plain},
    mutex::Mutex,
};
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{body::Incoming, client::conn::http2};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connection as _, HttpConnector},
    },
    rt::{TokioExecutor, TokioTimer},
};
use rustls::ClientConfig;
use tokio::sync::OnceCell;
use tower::ServiceExt;

use crate::{failure, kubeconfig::Access, tls};

/// A silent connection with open requests gets a ping after this time, and ends after twice this time.
const PING: Duration = Duration::from_secs(5);

pub(crate) struct Connection {
    server: Uri,
    /// `None` for an `http:` server, such as `kubectl proxy`.
    tls: Option<Arc<Files<ClientConfig>>>,
    name: Arc<dyn ResolveServerName + Send + Sync>,
    link: Mutex<Arc<OnceCell<Link>>>,
}

enum Link {
    Http2(http2::SendRequest<Full<Bytes>>),
    /// Through a reverse proxy without HTTP/2.
    Http1(Box<Client<Connector, Full<Bytes>>>),
}

impl Connection {
    pub(crate) fn new(access: Access) -> Result<Self, Error> {
        let server: Uri = access.cluster.server.0.parse().map_err(|_| failure::field("server", "is no address"))?;
        let name = access.cluster.tls_server_name.get().map(|name| name.to_owned().try_into());
        let name: Arc<dyn ResolveServerName + Send + Sync> = match name {
            Some(Ok(name)) => Arc::new(FixedServerNameResolver::new(name)),
            Some(Err(_)) => return Err(failure::field("tls-server-name", "is no host name")),
            None => Arc::new(DefaultServerNameResolver::default()),
        };
        let has_tls = server.scheme_str() != Some("http");
        let tls = has_tls.then(|| tls::follow(access)).transpose()?.map(Arc::new);
        Ok(Self { server, tls, name, link: Mutex::default() })
    }

    /// A separate connection with the same settings.
    pub(crate) fn another(&self) -> Self {
        Self { server: self.server.clone(), tls: self.tls.clone(), name: self.name.clone(), link: Mutex::default() }
    }

    pub(crate) async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        let link = {
            let mut link = self.link.lock();
            if matches!(link.get(), Some(Link::Http2(sender)) if sender.is_closed()) {
                *link = Arc::default();
            }
            link.clone()
        };

        match link.get_or_try_init(|| self.connect()).await? {
            Link::Http2(sender) => sender.clone().send_request(request).await.map_err(|error| {
                // After a GOAWAY, the connection stays open for earlier requests, and refuses new ones.
                let mut current = self.link.lock();
                if Arc::ptr_eq(&current, &link) {
                    *current = Arc::default();
                }
                failure::broken(error)
            }),
            Link::Http1(client) => client.request(request).await.map_err(failure::broken),
        }
    }

    /// Makes the next request connect again. Open requests go on.
    pub(crate) fn reset(&self) {
        *self.link.lock() = Arc::default();
    }

    async fn connect(&self) -> Result<Link, Error> {
        let stream = self.connector(&["h2", "http/1.1"]).oneshot(self.server.clone()).await;
        let stream = stream.map_err(|error| failure::unreachable(&self.server, &*error))?;
        if !stream.connected().is_negotiated_h2() {
            return Ok(Link::Http1(Box::new(Client::builder(TokioExecutor::new()).build(self.connector(&[])))));
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING).keep_alive_timeout(PING);
        let (sender, driver) =
            builder.handshake(stream).await.map_err(|error| failure::unreachable(&self.server, &error))?;
        tokio::spawn(driver); // its errors reach the requests
        Ok(Link::Http2(sender))
    }

    fn connector(&self, protocols: &[&str]) -> Connector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let Some(tls) = &self.tls else { return plain(tcp) };
        let mut tls = ClientConfig::clone(&tls.newest());
        tls.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().into()).collect();
        Connector::new(HttpsConnector::new(tcp, tls, false, self.name.clone()))
    }
}
