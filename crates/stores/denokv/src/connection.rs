//! The KV Connect protocol: Protobuf over HTTP.
//!
//! # Design
//!
//! **The requests are this crate's own.** Rejected: the crate `denokv_remote`, the client inside Deno. It repeats a
//! write whose reply was lost, without telling its caller, which then takes its own change for another client's. It
//! also hides the header `Date`, by which leases end.

use std::{
    fmt,
    sync::{Arc, Once},
    time::Duration,
};

use fencepost_core::{
    clock::{BootClock, Clock, Moment},
    diagnosis::{Finding, Severity},
    engine::ServerClock,
    error::{Error, ErrorKind},
    http::{Http, Requests, date, is_server_error, is_turned_away, repeat},
    record::Now,
    secret::{self, Secret},
    url::StoreUrl,
};
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, LOCATION},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use prost::Message;
use tokio::sync::Mutex;
use url::Url;

use crate::{
    config::DenoKvConfig,
    failure::{STORE, broken, malformed, misconfigured, refused, unavailable},
    keys,
    messages::{
        AtomicWrite, AtomicWriteOutput, CHECK_FAILURE, Check, DELETE, KvEntry, Mutation, READ_DISABLED, ReadRange,
        SUCCESS, SnapshotRead, SnapshotReadOutput, WRITE_DISABLED, Watch, WatchKey, set,
    },
    route::{PROTOCOL, Proxy, Route, bearer},
};

/// The server reads so many ranges of keys in one request, and checks so many keys.
pub(crate) const MAX_KEYS: usize = 10;
/// Requests of one client at the same time. Each needs a connection.
const AT_ONCE: usize = 8;
/// The longest reply: a listing of many locks.
const MAX_ANSWER: usize = 128 * 1024 * 1024;
const MAX_REDIRECTS: usize = 5;

/// The versionstamp of a value, which you pass to [`Database::set`] to write only if the value is unchanged.
pub type Stamp = [u8; 10];

/// A client that reads and writes plain Deno KV values.
pub struct Database {
    http: Http<Full<Bytes>>,
    url: String,
    token: Option<Secret>,
    pub(crate) timeout: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) time: ServerClock,
    requests: Requests,
    route: Mutex<Option<Arc<Route>>>,
    skew_warning: Once,
    pub(crate) watch_warning: Once,
}

impl Database {
    /// Connects to the server at `url`.
    pub async fn open_url(url: StoreUrl) -> Result<Arc<Self>, Error> {
        let database = Arc::new(Self::new(&DenoKvConfig::from_url(url)?, BootClock::shared())?);
        database.connect().await?;
        Ok(database)
    }

    /// Returns the bytes and the version of a value, or `None` if the key is missing. `key` lists the parts of the key.
    ///
    /// # Errors
    /// Fails if the server is unreachable or refuses the request.
    pub async fn get(self: &Arc<Self>, key: &[&str]) -> Result<Option<(Vec<u8>, Stamp)>, Error> {
        let key = keys::key(key);
        let mut read = self.read(vec![ReadRange { end: [&key[..], &[0]].concat(), start: key, limit: 1 }]).await?;
        let found = read.pop().and_then(|mut range| range.pop());
        found
            .map(|found| Ok((found.value, found.versionstamp.try_into().map_err(|_| malformed("a version"))?)))
            .transpose()
    }

    /// Writes `value` if the key still has the version `found`, where `None` means that the key must be missing.
    ///
    /// A `value` of `None` deletes the key. You get the new version, or `None` if the check failed.
    ///
    /// # Errors
    /// Fails if the server is unreachable or refuses the request. If only the reply was lost, the write has taken
    /// effect, so check [`Error::applied`].
    pub async fn set(
        self: &Arc<Self>,
        key: &[&str],
        found: Option<Stamp>,
        value: Option<&[u8]>,
    ) -> Result<Option<Stamp>, Error> {
        let key = keys::key(key);
        let check = Check { key: key.clone(), versionstamp: found.map(Vec::from).unwrap_or_default() };
        let delete = Mutation { key: key.clone(), mutation_type: DELETE, ..Mutation::default() };
        self.write(vec![check], vec![value.map_or(delete, |value| set(key, value))]).await
    }
}

impl Database {
    pub(crate) fn new(config: &DenoKvConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        Ok(Self {
            http: Http::new(STORE, config.tls.clone(), 1)?,
            url: config.http_url.clone(),
            token: config.token.clone(),
            timeout: config.timeout,
            clock,
            time: ServerClock::default(),
            requests: Requests::new(STORE, AT_ONCE, config.timeout),
            route: Mutex::default(),
            skew_warning: Once::new(),
            watch_warning: Once::new(),
        })
    }

    /// Learns where the database is, and whether a proxy is on the way.
    pub(crate) async fn connect(self: &Arc<Self>) -> Result<Proxy, Error> {
        let database = self.clone();
        self.requests.run(Box::pin(async move { Ok(database.route().await?.proxy) })).await
    }

    pub(crate) async fn read(self: &Arc<Self>, ranges: Vec<ReadRange>) -> Result<Vec<Vec<KvEntry>>, Error> {
        let reply = self.call::<SnapshotReadOutput>("snapshot_read", &SnapshotRead { ranges }).await?;
        if reply.read_disabled || reply.status == READ_DISABLED || !reply.read_is_strongly_consistent {
            self.forget_route();
            return Err(unavailable("this server of Deno KV serves no consistent reads now").not_applied());
        }
        Ok(reply.ranges.into_iter().map(|range| range.values).collect())
    }

    /// Makes all changes, or none if a check fails. Returns the new version.
    pub(crate) async fn write(
        self: &Arc<Self>,
        checks: Vec<Check>,
        mutations: Vec<Mutation>,
    ) -> Result<Option<Stamp>, Error> {
        let request = AtomicWrite { checks, mutations };
        let reply = self.call::<AtomicWriteOutput>("atomic_write", &request).await?;
        match reply.status {
            SUCCESS => reply.versionstamp.try_into().map(Some).map_err(|_| malformed("it has no version")),
            CHECK_FAILURE => Ok(None),
            WRITE_DISABLED => {
                self.forget_route();
                Err(unavailable("this server of Deno KV takes no writes now").not_applied())
            }
            status => Err(malformed(format!("the write has the status {status}"))),
        }
    }

    /// Asks for a message about each change of a key.
    pub(crate) async fn watch(self: Arc<Self>, key: Vec<u8>) -> Result<Incoming, Error> {
        let database = self.clone();
        let request = Watch { keys: vec![WatchKey { key }] }.encode_to_vec();
        self.requests.run(Box::pin(async move { Ok(database.send("watch", request).await?.into_body()) })).await
    }

    /// The server's time now.
    pub(crate) fn now(&self) -> Now {
        self.time.now(&*self.clock).unwrap_or_default()
    }

    /// Reports if the header `Date` contradicts the server's own time.
    pub(crate) fn proxy_skew(&self) -> Option<Finding> {
        let seconds = self.time.proxy_skew()?.as_secs();
        (seconds > 0).then(|| {
            let found = format!("a proxy writes the header `Date`, at least {seconds} s off the clock of Deno KV");
            Finding::ok("proxy", found)
                .matters(Severity::Risk, "the locks of dead holders come free later by as much")
                .change("let the proxy pass the server's header on; in nginx: `proxy_pass_header Date;`")
        })
    }

    /// Refuses all requests from now on.
    pub(crate) fn close(&self) {
        self.requests.close();
    }

    async fn call<A: Message + Default>(
        self: &Arc<Self>,
        operation: &'static str,
        request: &impl Message,
    ) -> Result<A, Error> {
        let database = self.clone();
        let request = request.encode_to_vec();
        let body = self.requests.run(Box::pin(async move { database.exchange(operation, request).await })).await?;
        A::decode(body).map_err(|error| malformed(error.to_string()))
    }

    async fn exchange(&self, operation: &str, request: Vec<u8>) -> Result<Bytes, Error> {
        let body = self.send(operation, request).await?.into_body();
        let body = Limited::new(body, MAX_ANSWER).collect().await.map_err(|error| broken(&*error))?;
        Ok(body.to_bytes())
    }

    async fn send(&self, operation: &str, body: Vec<u8>) -> Result<Response<Incoming>, Error> {
        let body = Bytes::from(body);
        let attempt = || async { self.send_by(&*self.route().await?, operation, body.clone()).await };
        let reply = match attempt().await {
            // The server has applied nothing, and a new login may bring a token that it accepts.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => attempt().await,
            reply => reply,
        };
        reply.map_err(|error| self.requests.unauthorized(error))
    }

    async fn send_by(&self, route: &Route, operation: &str, body: Bytes) -> Result<Response<Incoming>, Error> {
        let mut request = Request::new(Full::from(body));
        *request.uri_mut() =
            format!("{}/{operation}", route.url).parse().map_err(|_| malformed("it names no address"))?;
        request.headers_mut().extend(route.headers.iter().cloned());
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let reply = self.post(request).await;
        if reply.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            self.forget_route(); // its token may have expired
        }
        reply
    }

    /// Does not wait for the mutex: a caller that stops polling would keep it from all others (R1). If another request
    /// has it, the next failure tries again.
    fn forget_route(&self) {
        if let Ok(mut known) = self.route.try_lock() {
            *known = None;
        }
    }

    /// The metadata exchange, unless its reply is known.
    async fn route(&self) -> Result<Arc<Route>, Error> {
        let mut known = self.route.lock().await;
        if let Some(route) = known.as_ref().filter(|route| self.clock.now() < route.until) {
            return Ok(route.clone());
        }
        let sent = self.clock.now();
        let (base, reply) = secret::log_in(self.token.as_ref(), |token| self.ask_for_metadata(token)).await?;
        let (head, body) = reply.into_parts();
        let body = Limited::new(body, MAX_ANSWER).collect().await.map_err(|error| broken(&*error))?;
        let route = Route::parse(&base, &head.headers, &body.to_bytes(), sent)?;
        let own_time = if let Proxy::Checked(time) = route.proxy { Some(time) } else { None };
        self.time.observe_origin(sent, own_time, self.clock.now());
        if let Some(finding) = self.proxy_skew() {
            self.skew_warning.call_once(|| tracing::warn!("{finding}"));
        }
        Ok(known.insert(Arc::new(route)).clone())
    }

    /// Follows redirects within the origin, and returns the last URL with its reply.
    async fn ask_for_metadata(&self, token: Option<String>) -> Result<(Url, Response<Incoming>), Error> {
        let token = bearer(&token.unwrap_or_default())?;
        let mut url: Url = self.url.parse().map_err(|_| malformed("the URL names no address"))?;
        for _ in 0..=MAX_REDIRECTS {
            let mut request = Request::new(Full::from(format!("{{\"supportedVersions\":[{PROTOCOL}]}}")));
            *request.uri_mut() = url.as_str().parse().map_err(|_| malformed("it names no address"))?;
            request.headers_mut().insert(AUTHORIZATION, token.clone());
            request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            let sent = self.clock.now();
            let reply = self.request(request).await?;
            let location = reply.headers().get(LOCATION).and_then(|location| location.to_str().ok());
            let Some(location) = location.filter(|_| reply.status().is_redirection()) else {
                return Ok((url, self.accept(reply, sent, Some(token)).await?));
            };

            let origin = url.origin();
            url = url.join(location).map_err(|_| malformed("it names no address"))?;
            if url.origin() != origin {
                break; // the token is only for the server that the user has named
            }
        }

        let message = format!("the server redirects clients to {}{}", url.origin().ascii_serialization(), url.path());
        Err(misconfigured(message).advise("if you trust that address, name it in the URL, with `denokvs:` for https"))
    }

    async fn post(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        let sent = self.clock.now();
        let token = request.headers().get(AUTHORIZATION).cloned();
        self.accept(self.request(request).await?, sent, token).await
    }

    async fn request(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        *request.method_mut() = Method::POST;
        let is_safe = !request.uri().path().ends_with("/atomic_write");
        let is_passing = |reply: &Result<Response<Incoming>, Error>| {
            let status = reply.as_ref().map_or(0, |reply| reply.status().as_u16());
            is_turned_away(status) || is_safe && is_server_error(status)
        };
        repeat(|| self.http.send(request.clone()), is_passing).await
    }

    /// Checks the status of a reply, and learns the time from it.
    async fn accept(
        &self,
        reply: Response<Incoming>,
        sent: Moment,
        token: Option<HeaderValue>,
    ) -> Result<Response<Incoming>, Error> {
        let status = reply.status();
        if status != StatusCode::OK {
            let text = Limited::new(reply.into_body(), 10_000).collect().await;
            let text = text.map(|text| text.to_bytes()).unwrap_or_default();
            return Err(refused(status, &text, token.as_ref().and_then(|token| token.to_str().ok())));
        }
        let undated = || {
            misconfigured("the replies of Deno KV have no header `Date`, by which leases end")
                .advise("let the proxy in front of the server pass it on")
        };
        self.time.observe_date(sent, date(reply.headers()).ok_or_else(undated)?.as_secs(), self.clock.now());
        Ok(reply)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("url", &self.url).finish_non_exhaustive()
    }
}
