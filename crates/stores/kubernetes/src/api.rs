//! Requests to the API server: their timeout, and the refusals after which the client sends them again.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use fencepost_core::{
    clock::{self, Clock},
    diagnosis::{Finding, Severity},
    engine::ServerClock,
    error::{Applied, Error, ErrorKind},
    http::{Requests, date, is_server_error, repeat},
    issued::{Issued, Occasion},
    mutex::Mutex,
    plugin::on_thread,
};
use http::{Response, header::RETRY_AFTER};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::de::DeserializeOwned;

use crate::{config::Settings, connection::Connection, failure, kubeconfig::Access, session::Session};

const GROUP: &str = "/apis/coordination.k8s.io/v1";
/// The most concurrent requests. An API server allows 100 streams on a connection by default.
const AT_ONCE: usize = 64;
/// The longest reply in bytes. A listing's page of the largest Leases fits into it.
const MAX_REPLY: usize = 64 << 20;

type Request = http::Request<Vec<u8>>;
/// A request as `kube_core` builds it.
type Built = Result<Request, kube_core::request::Error>;

pub(crate) struct Api {
    pub(crate) namespace: String,
    pub(crate) leases: kube_core::Request,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) time: ServerClock,
    timeout: Duration,
    sessions: Arc<Issued<Session>>,
    requests: Requests,
}

impl Api {
    pub(crate) async fn open(settings: Settings, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        let Settings { timeout, clock_skew, .. } = settings;
        let source = Arc::new(Mutex::new((settings, None)));
        let sessions = Issued::new(clock.clone(), move |occasion| {
            let source = source.clone();
            Box::pin(on_thread(move || {
                let (settings, last) = &mut *source.lock();
                Session::start(reload(settings, last, occasion)?, occasion)
            }))
        })
        .await?;
        let session = sessions.last();
        if session.sends_credentials() && !session.verifies_server {
            tracing::warn!("{}", unverified_server());
        }

        let api = Arc::new(Self {
            namespace: session.namespace.clone(),
            leases: kube_core::Request::new(format!("{GROUP}/namespaces/{}/leases", session.namespace)),
            clock,
            time: ServerClock::new(clock_skew),
            timeout,
            requests: Requests::new(failure::SERVER, AT_ONCE, timeout),
            sessions,
        });

        // Every user who can log in may read this.
        let reply = api.call(Ok(get(GROUP))).await.map_err(Error::not_applied)?;
        api.parse::<serde::de::IgnoredAny>(&reply)?;
        Ok(api)
    }

    pub(crate) fn session(&self) -> Arc<Session> {
        self.sessions.last()
    }

    /// Sends a request, and returns the reply with any status but 401.
    pub(crate) async fn call(self: &Arc<Self>, request: Built) -> Result<Response<Bytes>, Error> {
        let api = self.clone();
        let request = request.map_err(|error| failure::misconfigured(error.to_string()))?;
        self.in_time(self.session().requests.clone(), async move { api.call_with_retries(&request).await }).await
    }

    /// Opens a watch. The caller must keep the connection as long as it reads the body.
    pub(crate) async fn watch(self: &Arc<Self>, request: Built) -> Result<(Incoming, Arc<Connection>), Error> {
        let api = self.clone();
        let request = request.map_err(|error| failure::misconfigured(error.to_string()))?;
        let session = self.session();
        let connection = session.connection_for_watch();
        self.in_time(connection.clone(), async move {
            let reply = api.send(&session, &connection, &request).await?;
            if !reply.status().is_success() {
                return Err(api.refusal(&collect(reply).await?));
            }
            Ok((reply.into_body(), connection))
        })
        .await
    }

    /// The object in a successful reply, or the error for any other.
    pub(crate) fn parse<T: DeserializeOwned>(&self, reply: &Response<Bytes>) -> Result<T, Error> {
        if !reply.status().is_success() {
            return Err(self.refusal(reply));
        }
        serde_json::from_slice(reply.body()).map_err(|_| failure::not_understood())
    }

    fn refusal(&self, reply: &Response<Bytes>) -> Error {
        let error = failure::refused(reply.status().as_u16(), status(reply), &self.namespace);
        if reply.status() == 401 { self.requests.unauthorized(error) } else { error }
    }

    async fn in_time<T: Send + 'static>(
        &self,
        connection: Arc<Connection>,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        self.requests.run(Box::pin(work)).await.inspect_err(|error| {
            if error.kind() == ErrorKind::Unavailable && error.applied() == Applied::Unknown {
                connection.reset(); // it may be silent
            }
        })
    }

    /// Repeats a request only if the server has certainly not applied it.
    async fn call_with_retries(&self, request: &Request) -> Result<Response<Bytes>, Error> {
        let deadline = self.clock.now().after(self.timeout);
        let mut handled = BTreeSet::new();
        loop {
            let session = self.sessions.current();
            let reply = self.exchange(&session, request).await?;
            match reply.status().as_u16() {
                401 if handled.insert(401) => drop(self.sessions.replace(&session).await),
                401 => return Err(self.requests.unauthorized(failure::rejected(session.cure))),
                403 if handled.insert(403) => self.check_ready(&session).await?,
                429 => {
                    let seconds = reply.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
                    let pause = Duration::from_secs(seconds.unwrap_or(1).clamp(1, 60));
                    if self.clock.now().after(pause * 2) > deadline {
                        return Ok(reply);
                    }
                    clock::sleep(&*self.clock, pause).await;
                }
                _ => return Ok(reply),
            }
        }
    }

    /// Sends a read again after a server error, or if its connection ends. The API server ends connections on purpose:
    /// after it has rejected a login, and to spread its load.
    async fn exchange(&self, session: &Session, request: &Request) -> Result<Response<Bytes>, Error> {
        let attempt = || async { collect(self.send(session, &session.requests, request).await?).await };
        let is_passing = |outcome: &Result<Response<Bytes>, Error>| match outcome {
            Ok(reply) => request.method().is_safe() && is_server_error(reply.status().as_u16()),
            Err(error) => request.method().is_safe() && error.kind() == ErrorKind::Unavailable,
        };
        repeat(attempt, is_passing).await
    }

    /// A server that has just started forbids everything until it has loaded the Roles. That must not end a waiter.
    async fn check_ready(&self, session: &Session) -> Result<(), Error> {
        let reply = self.exchange(session, &get("/readyz")).await.map_err(Error::not_applied)?;
        match reply.status().as_u16() {
            403 | 500.. => Err(failure::unavailable("the API server forbade the request, and is not ready")
                .not_applied()
                .advise("if this lasts, check the Role, and that this user may get /readyz")),
            _ => Ok(()),
        }
    }

    async fn send(
        &self,
        session: &Session,
        connection: &Connection,
        request: &Request,
    ) -> Result<Response<Incoming>, Error> {
        let request = session.authorize(request.clone().map(Into::into))?;
        let sent = self.clock.now();
        let reply = connection.send(request).await?;
        // Other replies may come from a load balancer, with its own clock.
        if matches!(reply.status().as_u16(), 200 | 201 | 404 | 409) {
            let date = date(reply.headers()).ok_or_else(failure::not_understood)?;
            self.time.observe_date(sent, date.as_secs(), self.clock.now());
        }
        Ok(reply)
    }
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

/// Reads the files again. If they have become unusable or name another server, the client keeps their earlier content.
fn reload(settings: &mut Settings, last: &mut Option<Access>, occasion: Occasion) -> Result<Access, Error> {
    let loaded = settings.load();
    let Some(last) = last else { return Ok(last.insert(loaded?).clone()) };
    match loaded {
        Ok(access) if access.cluster.server == last.cluster.server => *last = access,
        Ok(_) => tracing::warn!("the kubeconfig now names another API server; restart this program to use it"),
        Err(error) if occasion == Occasion::Rejection => tracing::warn!("cannot read the login again: {error}"),
        Err(_) => {}
    }
    Ok(last.clone())
}

/// Why the server has refused a request; empty if the reply is plain text, as with 429.
pub(crate) fn status(reply: &Response<Bytes>) -> Status {
    serde_json::from_slice(reply.body()).unwrap_or_default()
}

fn get(path: &'static str) -> Request {
    let mut request = Request::default();
    *request.uri_mut() = http::Uri::from_static(path);
    request
}

async fn collect(reply: Response<Incoming>) -> Result<Response<Bytes>, Error> {
    let (head, body) = reply.into_parts();
    match Limited::new(body, MAX_REPLY).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(failure::too_large(MAX_REPLY)),
        Err(error) => Err(failure::broken(&*error)),
    }
}

pub(crate) fn unverified_server() -> Finding {
    Finding::ok("tls", "the client does not verify the API server")
        .matters(Severity::Risk, "another host can pose as the server, and read the credentials")
        .change("use https, and `certificate-authority` instead of `insecure-skip-tls-verify`")
}
