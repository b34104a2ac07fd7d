//! The four requests to a bucket. Their paths are relative to the prefix.

use std::{fmt, sync::Arc, time::Duration};

use fencepost_core::{
    clock::Clock,
    engine::ServerClock,
    error::Error,
    http::{Http, Requests},
    issued::Issued,
    mutex::Mutex,
    secret::log_in,
    url::settings::invalid,
};
use http::{Request, header::IF_MATCH};
use object_store::{
    GetOptions, PutMode, PutPayload, UpdateVersion, client::HttpRequestBody, list::PaginatedListOptions, path::Path,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    client::Client,
    config::Config,
    credentials::Login,
    failure::{Failure, not_understood},
    identity::{self, Issuer},
    transport::{Expires, Peer, Transport},
};

/// Concurrent requests of one client. Each needs a connection.
pub(crate) const AT_ONCE: usize = 16;
const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

pub(crate) struct Connection {
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) time: Arc<ServerClock>,
    pub(crate) requests: Requests,
    transport: Transport,
    clients: Clients,
}

enum Clients {
    /// The client whose credentials the server accepted last.
    Accepted(Mutex<Option<Arc<Client>>>),
    Issued(Arc<Issued<Client>>),
}

pub(crate) struct Stored {
    pub(crate) body: Vec<u8>,
    pub(crate) etag: String,
    /// The header `Last-Modified`, since 1970.
    pub(crate) modified: Option<Duration>,
    pub(crate) is_versioned: bool,
    /// Whether a lifecycle rule will delete the object.
    pub(crate) expires: bool,
}

impl Connection {
    pub(crate) async fn open(config: Config, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        let store = config.service.name();
        let time = Arc::new(ServerClock::new(config.clock_skew));
        let http = Arc::new(Http::new(store, config.tls.clone(), AT_ONCE)?);
        let transport = Transport { http, peer: Peer::Storage { time: time.clone(), clock: clock.clone() } };
        let requests = Requests::new(store, AT_ONCE, config.timeout);
        if matches!(config.login, Login::Instance) {
            identity::warn_of_unused(config.service);
        }

        let clients = if matches!(config.login, Login::Given) {
            Clients::Accepted(Mutex::default())
        } else {
            let issuer = Arc::new(Issuer::new(config.clone(), transport.clone()));
            let issued = Issued::new(clock.clone(), move |occasion| {
                let issuer = issuer.clone();
                Box::pin(async move { issuer.fetch(occasion).await })
            });
            Clients::Issued(issued.await.map_err(|error| error.in_store(store))?)
        };
        Ok(Arc::new(Self { config, clock, time, requests, transport, clients }))
    }

    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Result<Option<Stored>, Error> {
        let get = |client: Arc<Client>, key: Path| async move {
            let reply = client.storage().get_opts(&key, GetOptions::default()).await;
            let Some(reply) = none_if(Failure::is_missing, reply)? else { return Ok(None) };
            Ok(Some(Stored {
                etag: strong_etag(reply.meta.e_tag.clone())?,
                modified: reply.meta.last_modified.timestamp().try_into().ok().map(Duration::from_secs),
                is_versioned: reply.meta.version.as_ref().is_some_and(|version| version != "null"),
                expires: reply.extensions.get::<Expires>().is_some(),
                body: reply.bytes().await?.into(),
            }))
        };
        self.call(self.key(path)?, get).await.map_err(Error::not_applied)
    }

    /// Writes an object that has this ETag, or does not exist. Returns the new ETag, or `None` after a conflict.
    pub(crate) async fn put(
        self: &Arc<Self>,
        path: &str,
        expected: Option<&str>,
        body: impl Into<PutPayload>,
    ) -> Result<Option<String>, Error> {
        let update = |etag: &str| PutMode::Update(UpdateVersion { e_tag: Some(etag.to_owned()), version: None });
        let request = (self.key(path)?, body.into(), expected.map_or(PutMode::Create, update));
        self.call(request, |client, (key, body, mode)| async move {
            let reply = none_if(Failure::is_conflict, client.storage().put_opts(&key, body, mode.into()).await)?;
            Ok(reply.map(|reply| strong_etag(reply.e_tag)).transpose()?)
        })
        .await
    }

    /// Deletes an object that has this ETag, and returns whether it did.
    pub(crate) async fn delete(self: &Arc<Self>, path: &str, etag: &str) -> Result<bool, Error> {
        let key = self.key(path)?;
        let url = format!("{}/{}", self.config.bucket_url, utf8_percent_encode(key.as_ref(), ESCAPED_IN_URL));
        let request = Request::delete(url).header(IF_MATCH, etag).body(HttpRequestBody::empty());
        self.call((self.clone(), request.map_err(not_understood)?), |client, (this, mut request)| async move {
            client.sign(&mut request, &this.config.region_or_account).await?;
            Ok(none_if(Failure::is_conflict, this.transport.send(request).await)?.is_some())
        })
        .await
    }

    /// Returns a page of paths, and the cursor of the next page.
    pub(crate) async fn list(
        self: &Arc<Self>,
        start: &str,
        cursor: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), Error> {
        let prefix = self.config.prefix.as_str();
        let delimiter = Some("/".into());
        let options =
            PaginatedListOptions { delimiter, max_keys: Some(1000), page_token: cursor, ..Default::default() };
        let page = self.call((format!("{prefix}{start}"), options), |client, (start, options)| async move {
            Ok(client.storage().list_paginated(Some(&start), options).await?)
        });
        let page = page.await.map_err(Error::not_applied)?;
        let paths = page.result.objects.iter().filter_map(|object| object.location.as_ref().strip_prefix(prefix));
        Ok((paths.map(str::to_owned).collect(), page.page_token))
    }

    fn key(&self, path: &str) -> Result<Path, Error> {
        let text = format!("{}{path}", self.config.prefix);
        let key = Path::parse(&text).ok().filter(|key| key.as_ref() == text && (1..=1024).contains(&text.len()));
        key.ok_or_else(|| invalid("an object's key can have up to 1,024 bytes, and no empty part, `.` or `..`"))
    }

    /// Sends a request. If the server refuses the credentials, it reads them again and repeats the request.
    async fn call<R, T, F>(self: &Arc<Self>, request: R, send: fn(Arc<Client>, R) -> F) -> Result<T, Error>
    where
        R: Clone + Send + Sync + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let this = self.clone();
        let reply = self.requests.run(Box::pin(async move {
            let send = |client| send(client, request.clone());
            let reply = match &this.clients {
                Clients::Accepted(accepted) => this.with_secret(accepted, send).await,
                Clients::Issued(issued) => with_issued(issued, send).await,
            };
            reply.map_err(|failure| {
                // An issuer replaces expired credentials, perhaps only after an outage of its own.
                let is_issued = matches!(this.clients, Clients::Issued(_));
                let can_pass = failure.is_unauthorized() || is_issued && failure.is_bad_login();
                let error = failure.explain(&this.config);
                if can_pass { this.requests.unauthorized(error) } else { error }
            })
        }));
        reply.await.map_err(|error| error.in_store(self.config.service.name()))
    }

    async fn with_secret<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        accepted: &Mutex<Option<Arc<Client>>>,
        send: impl Fn(Arc<Client>) -> F,
    ) -> Result<T, Failure> {
        let last = accepted.lock().clone();
        if let Some(client) = last {
            match send(client).await {
                Err(failure) if failure.is_bad_login() => {}
                reply => return reply,
            }
        }

        let attempt = |credentials: Option<String>| {
            let client = Client::new(&self.config, self.transport.clone(), &credentials.unwrap_or_default());
            async {
                let client = Arc::new(client?);
                let reply = send(client.clone()).await?;
                *accepted.lock() = Some(client);
                Ok(reply)
            }
        };
        log_in(self.config.secret.as_ref(), attempt).await
    }
}

async fn with_issued<T, F: Future<Output = Result<T, Failure>>>(
    issued: &Arc<Issued<Client>>,
    send: impl Fn(Arc<Client>) -> F,
) -> Result<T, Failure> {
    let client = issued.current();
    match send(client.clone()).await {
        Err(failure) if failure.is_bad_login() => {}
        reply => return reply,
    }
    send(issued.replace(&client).await).await
}

fn none_if<T>(is_expected: fn(&Failure) -> bool, reply: Result<T, impl Into<Failure>>) -> Result<Option<T>, Failure> {
    match reply.map_err(Into::into) {
        Err(failure) if is_expected(&failure) => Ok(None),
        reply => reply.map(Some),
    }
}

/// A weak ETag, as from a proxy that compresses, never meets a condition.
fn strong_etag(etag: Option<String>) -> Result<String, Error> {
    etag.filter(|etag| !etag.is_empty() && !etag.starts_with("W/"))
        .ok_or_else(|| not_understood("the reply has no strong ETag"))
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}
