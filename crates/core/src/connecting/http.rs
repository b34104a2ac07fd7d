//! What the stores that speak HTTP share: the client, and the limits on its requests.

use std::{
    error::Error as StdError,
    fmt, io, iter,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use hyper::{
    HeaderMap, Request, Response, Uri,
    body::{Body, Incoming},
    header::{DATE, HeaderValue, USER_AGENT},
};
use hyper_rustls::{HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{
    client::legacy::{self, Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, SemaphorePermit},
    time::{sleep, timeout},
};
use tower::{BoxError, ServiceExt, util::BoxCloneSyncService};

use crate::{
    backoff::Backoff,
    clock::{BootClock, Clock, Moment},
    error::{Error, ErrorKind, Operation, chain},
    files::Files,
    mutex::Mutex,
    secret::GRACE,
    store::BoxFuture,
    task::{Home, URGENT},
    tls::Policy,
    url::settings::certificate_advice,
};

const AGENT: &str = concat!("fencepost/", env!("CARGO_PKG_VERSION"));
/// How often [`repeat`] sends a request at most.
const TRIES: u32 = 3;

/// An HTTP client that follows the files of its TLS policy. It repeats no request that it has sent.
pub struct Http<B> {
    server: &'static str,
    client: Files<Client<Connector, B>>,
}

impl<B: Body<Data: Send, Error: StdError + Send + Sync> + Send + Unpin + 'static> Http<B> {
    /// `server` is the name in messages. The client keeps up to `max_idle` unused connections open.
    ///
    /// # Errors
    /// As for [`Policy::client`].
    pub fn new(server: &'static str, tls: Option<Policy>, max_idle: usize) -> Result<Self, Error> {
        let client = Files::read(tls.as_ref().map(Policy::paths).unwrap_or_default(), move || {
            let mut builder = Client::builder(TokioExecutor::new());
            builder.pool_timer(TokioTimer::new()).pool_max_idle_per_host(max_idle);
            connector(tls.as_ref()).map(|connector| builder.build(connector))
        })?;
        Ok(Self { server, client })
    }

    /// Sends a request, and returns the reply whatever its status.
    ///
    /// # Errors
    /// If the connection cannot be made, or breaks.
    ///
    /// # Cancel safety
    /// The connection ends. The server may apply the request.
    pub async fn send(&self, mut request: Request<B>) -> Result<Response<Incoming>, Error> {
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let authority = request.uri().authority().and_then(|authority| authority.as_str().rsplit('@').next());
        let address = authority.unwrap_or_default().to_owned();
        let reply = self.client.newest().request(request).await;
        reply.map_err(
            |error| if error.is_connect() { unreachable(&error, &address) } else { broken(self.server, &error) },
        )
    }
}

/// Limits how many requests of a client run at once, and how long each takes. The engine's renewals have priority.
#[derive(Clone, Debug)]
pub struct Requests(Arc<Limits>);

#[derive(Debug)]
struct Limits {
    server: &'static str,
    timeout: Duration,
    home: Home,
    /// Each running request has one of these.
    permits: Semaphore,
    /// Every request but a renewal needs one of these before it may queue for `permits`. A backlog therefore waits
    /// here, and a renewal goes past it.
    admissions: Semaphore,
    /// How many requests have succeeded. A change shows that the server is alive and accepts the login.
    replies: AtomicU64,
    rejected: Mutex<Option<Rejected>>,
}

/// A period in which the server rejects the login. It ends with the next successful request.
#[derive(Debug)]
struct Rejected {
    since: Moment,
    replies_before: u64,
}

impl Requests {
    /// `server` is the name in messages.
    pub fn new(server: &'static str, at_once: usize, timeout: Duration) -> Self {
        let permits = Semaphore::new(at_once);
        let admissions = Semaphore::new(at_once);
        Self(Arc::new(Limits {
            server,
            timeout,
            home: Home::here(),
            permits,
            admissions,
            replies: AtomicU64::new(0),
            rejected: Mutex::default(),
        }))
    }

    /// Runs a request [apart](Home::apart) from its caller. It waits for its turn while the server replies to others.
    ///
    /// # Errors
    /// Those of the request; `Unavailable` after the timeout; `Closed` after [`close`](Self::close).
    ///
    /// # Cancel safety
    /// The request is dropped too.
    pub async fn run<T: Send + 'static>(&self, request: BoxFuture<'static, Result<T, Error>>) -> Result<T, Error> {
        let limits = self.0.clone();
        let is_urgent = URGENT.try_with(|()| ()).is_ok();
        let reply = self.0.home.apart(async move {
            let _permits = limits.permits(is_urgent).await?;
            let reply = timeout(limits.timeout, request).await.map_err(|_| limits.silent())??;
            limits.replies.fetch_add(1, Relaxed);
            Ok(reply)
        });
        reply.await.ok_or_else(|| self.0.closed().outcome_unknown())?
    }

    /// The error for the status 401. If the login has worked before, that is an outage for a limited time (C4): a
    /// server also answers 401 while its authenticator is down.
    pub fn unauthorized(&self, error: Error) -> Error {
        self.0.unauthorized(error, BootClock.now())
    }

    /// Refuses all requests from now on.
    pub fn close(&self) {
        self.0.admissions.close();
        self.0.permits.close();
    }
}

impl Limits {
    /// Waits for the request's turn, and gives up only if no other request has succeeded during a whole timeout.
    async fn permits(&self, is_urgent: bool) -> Result<(SemaphorePermit<'_>, Option<SemaphorePermit<'_>>), Error> {
        let mut permits = std::pin::pin!(async {
            let admission = if is_urgent { None } else { Some(self.admissions.acquire().await.ok()?) };
            Some((self.permits.acquire().await.ok()?, admission))
        });
        loop {
            let replies = self.replies.load(Relaxed);
            match timeout(self.timeout, &mut permits).await {
                Ok(permits) => return permits.ok_or_else(|| self.closed()),
                Err(_) if self.replies.load(Relaxed) != replies => {}
                Err(_) => return Err(self.silent().not_applied()),
            }
        }
    }

    fn unauthorized(&self, error: Error, now: Moment) -> Error {
        if error.kind() != ErrorKind::PermissionDenied {
            return error;
        }
        let replies = self.replies.load(Relaxed);
        let mut rejected = self.rejected.lock();
        rejected.take_if(|period| period.replies_before != replies);
        let since = rejected.get_or_insert(Rejected { since: now, replies_before: replies }).since;
        if replies == 0 || now.since(since) >= GRACE {
            return error;
        }
        unavailable(format!("{error}; this login has worked before, so the client tries for up to {GRACE:?}"))
            .not_applied()
    }

    fn silent(&self) -> Error {
        unavailable(format!("{} did not answer in time", self.server))
            .advise(format!("if it is only slow, raise the URL option `timeout`, which is {:?}", self.timeout))
    }

    fn closed(&self) -> Error {
        let message = format!("this program has closed its connection to {}", self.server);
        Error::new(ErrorKind::Closed, Operation::Open, message).not_applied()
    }
}

/// Sends a request up to three times, with short pauses, while `is_passing` reports a transient failure. Clouds fail a
/// small share of requests in normal use, and a job that tries only once must not be skipped for that.
///
/// # Cancel safety
/// As `send`.
pub async fn repeat<T, F: Future<Output = T>>(send: impl Fn() -> F, is_passing: impl Fn(&T) -> bool) -> T {
    let mut pauses = Backoff::new(Duration::from_millis(50), Duration::from_millis(100));
    for _ in 1..TRIES {
        let outcome = send().await;
        if !is_passing(&outcome) {
            return outcome;
        }
        drop(outcome);
        sleep(pauses.pause()).await;
    }
    send().await
}

/// Whether this status can be transient, and means that the server has not applied the request.
pub fn is_turned_away(status: u16) -> bool {
    matches!(status, 401 | 429)
}

/// Whether this status is a transient server error. The server may have applied the request.
pub fn is_server_error(status: u16) -> bool {
    matches!(status, 408 | 500 | 502..=504)
}

/// The header `Date`, as the time since 1970.
pub fn date(headers: &HeaderMap) -> Option<Duration> {
    httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()
}

/// The error for a connection that broke, for instance in the body of a reply.
pub fn broken(server: &str, error: &dyn StdError) -> Error {
    unavailable(format!("the connection to {server} broke: {}", chain(error)))
}

/// Opens connections, with or without TLS.
pub type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

/// Returns a connector that needs no provider of cryptography, and refuses `https:` addresses.
pub fn plain(mut tcp: HttpConnector) -> Connector {
    tcp.enforce_http(true);
    Connector::new(tcp.map_response(MaybeHttpsStream::Http).map_err(BoxError::from))
}

fn connector(tls: Option<&Policy>) -> Result<Connector, Error> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(Duration::from_secs(10)));
    let Some(tls) = tls else { return Ok(plain(tcp)) };
    // With HTTP/2, a request that times out would leave its silent connection to all later ones.
    let builder = HttpsConnectorBuilder::new().with_tls_config(tls.client()?).https_or_http().enable_http1();
    Ok(Connector::new(builder.wrap_connector(tcp)))
}

fn unreachable(error: &legacy::Error, address: &str) -> Error {
    // The outer error's text has no details, so the message uses its source.
    let text = error.source().map_or_else(|| error.to_string(), chain);
    if causes(error).filter_map(|cause| cause.downcast_ref()).any(is_tls_refusal) {
        let advice = certificate_advice(&text)
            .unwrap_or("name the server's CA with `ca`; for a server without TLS, drop the `s` from the scheme");
        let message = format!("no TLS connection to {address}: {text}");
        return Error::new(ErrorKind::Misconfigured, Operation::Open, message).not_applied().advise(advice);
    }
    let is_refused = |cause: &io::Error| cause.kind() == io::ErrorKind::ConnectionRefused;
    let message = if causes(error).filter_map(|cause| cause.downcast_ref()).any(is_refused) {
        format!("nothing listens at {address}")
    } else {
        format!("no connection to {address}: {text}")
    };
    unavailable(message).not_applied().advise_on_url("start the server, or correct the host and port in the URL")
}

/// The error and all its causes. `io::Error::source` skips the error that it wraps, so this asks for that one.
fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as _),
        None => error.source(),
    })
}

/// Whether one side has refused the other in the handshake, or the server does not speak TLS. A retry cannot help.
fn is_tls_refusal(error: &rustls::Error) -> bool {
    use rustls::Error::{
        AlertReceived, InvalidCertRevocationList, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
    };
    matches!(
        error,
        InvalidCertificate(_)
            | InvalidCertRevocationList(_)
            | NoCertificatesPresented
            | AlertReceived(_)
            | InvalidMessage(_)
    )
}

fn unavailable(message: String) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Open, message)
}

impl<B> fmt::Debug for Http<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Http").field(&self.server).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn c4_a_401_is_an_outage_only_after_a_login_and_not_for_ever() {
        let requests = Requests::new("the server", 1, GRACE);
        let began = BootClock.now();
        let is_outage = |after| {
            let denied = Error::new(ErrorKind::PermissionDenied, Operation::Open, "rejected");
            requests.0.unauthorized(denied, began.after(after)).kind() == ErrorKind::Unavailable
        };
        assert!(!is_outage(Duration::ZERO));
        for start in [GRACE, GRACE * 3] {
            requests.run(Box::pin(async { Ok(()) })).await.unwrap();
            assert!(is_outage(start) && is_outage(start + GRACE / 2) && !is_outage(start + GRACE));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn r1_a_renewal_passes_the_requests_that_wait() {
        const TAKES: Duration = Duration::from_secs(1);
        let requests = Requests::new("the server", 2, 3 * TAKES);
        let request = || {
            requests.run(Box::pin(async {
                sleep(TAKES).await;
                Ok(())
            }))
        };
        let renewal = async {
            sleep(TAKES / 2).await;
            timeout(2 * TAKES, URGENT.scope((), request())).await
        };
        let (others, renewal) = tokio::join!(join_all((0..20).map(|_| request())), renewal);
        assert!(matches!(renewal, Ok(Ok(()))) && others.iter().all(Result::is_ok));
    }
}
