//! Serves all requests of a private service's parent on one connection, in [frames](crate::frames).
//!
//! Each request runs as a task, and gets exactly one reply, in any order. The connection's own task reads all requests
//! that have arrived, and writes all replies that are ready, so under load one system call serves many. Closing the
//! connection cancels its requests, as it does in HTTP.
//!
//! # Design
//!
//! **The handlers are those of HTTP**, so no rule is written twice. A valid `take` or `release` calls its handler
//! directly, because the router would cost more than the lock does. Everything else goes through the router. Rejected:
//! HTTP/2, whose streams and headers cost Node more CPU time than a lock in Redis.

use std::{collections::HashMap, sync::Arc};

use axum::{
    Router, body,
    extract::State,
    response::{IntoResponse, Response},
};
use fencepost::LockName;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::oneshot,
    task::JoinSet,
};
use tower_service::Service as _;

use crate::{
    app::App,
    auth::Access,
    caller::Caller,
    capacity,
    connection::Peer,
    frames::{self, Frame, Malformed, Outbox, Reply, Request},
    input::{Body, MAX_BODY, Name},
    leases, names,
    problem::{self, Problem},
};

/// The room for one read, in bytes.
const READ_AT_ONCE: usize = 64 * 1024;
/// Beyond the limit, this many renewals and releases can be open. After that, the service reads no further requests.
const SPARE_REQUESTS: usize = 10_000;

/// Serves the connection until the client closes it or breaks the format.
pub(crate) async fn answer(app: Arc<App>, router: Router, stream: impl AsyncRead + AsyncWrite, peer: Peer) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut requests = Requests::new(app, router, peer);
    let mut outbox = Outbox::default();
    let mut input = Vec::new();

    loop {
        let backlog = outbox.backlog();
        let has_room = requests.running.len() + backlog < requests.most + SPARE_REQUESTS;
        let unwritten = outbox.unwritten();
        input.reserve(READ_AT_ONCE);
        tokio::select! {
            biased;
            Some(first) = requests.running.join_next() => {
                let mut next = Some(first);
                while let Some(ended) = next {
                    // A handler has panicked, and its client must not wait for ever.
                    let Ok(reply) = ended else { return };
                    requests.cancellers.remove(&reply.id);
                    outbox.push(reply);
                    next = requests.running.try_join_next();
                }
            }
            written = writer.write(unwritten), if !unwritten.is_empty() => match written {
                Ok(count) if count > 0 => outbox.note_written(count),
                // The client has gone, but its last requests may still be unread.
                _ => outbox = Outbox::default(),
            },
            read = reader.read_buf(&mut input), if has_room => {
                if !read.is_ok_and(|count| count > 0) || requests.start_all(&mut input).is_err() {
                    break;
                }
            }
        }
    }

    // Each request still begins, so that a result which the client has sent as its last act is recorded.
    requests.cancellers.clear();
    while requests.running.join_next().await.is_some() {}
}

/// The open requests of one connection.
struct Requests {
    app: Arc<App>,
    router: Router,
    when_full: Router,
    peer: Peer,
    /// Each open request counts as a connection would.
    most: usize,
    running: JoinSet<Reply>,
    /// Dropping a sender cancels the request with that id. The id stays until the request has its reply.
    cancellers: HashMap<u64, Option<oneshot::Sender<()>>>,
}

impl Requests {
    fn new(app: Arc<App>, router: Router, peer: Peer) -> Self {
        let when_full = capacity::when_full(&app, router.clone());
        let most = app.max_connections();
        Self { app, router, when_full, peer, most, running: JoinSet::new(), cancellers: HashMap::new() }
    }

    /// Follows the whole frames in `input`, and removes them.
    fn start_all(&mut self, input: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut rest = input.as_slice();
        while let Some(frame) = frames::take(&mut rest)? {
            match frame {
                Frame::Cancel(id) => drop(self.cancellers.get_mut(&id).and_then(Option::take)),
                // The client could not tell the two replies apart (O2).
                Frame::Request(request) if self.cancellers.contains_key(&request.id) => return Err(Malformed),
                Frame::Request(request) => self.start(&request),
            }
        }
        let taken = input.len() - rest.len();
        input.drain(..taken);
        Ok(())
    }

    fn start(&mut self, request: &Request<'_>) {
        let app = self.app.clone();
        let is_full = self.running.len() >= self.most;
        let grants_locks = !is_full && app.stopping.at().is_none();
        if grants_locks && let Some((name, taking)) = parse(request, "/v1/locks/-/take?name=") {
            let caller = Caller { app, name, access: Access::default(), peer: self.peer.clone() };
            self.spawn(request, leases::take(caller, Body(taking)));
        } else if let Some((name, mine)) = parse(request, "/v1/locks/-/release?name=") {
            self.spawn(request, leases::release(State(app), Name(name), Body(mine)));
        } else {
            let mut router = if is_full { self.when_full.clone() } else { self.router.clone() };
            let routed = self.as_http(request).map(|request| router.call(request));
            self.spawn(request, async { Ok::<_, Problem>(routed?.await) });
        }
    }

    fn as_http(&self, request: &Request<'_>) -> Result<http::Request<body::Body>, Problem> {
        let head = http::Request::builder().method(request.method).uri(request.target);
        let built = head.header(CONTENT_TYPE, "application/json").extension(self.peer.clone());
        let built = built.body(body::Body::from(request.body.to_vec()));
        let mut request = built.map_err(|error| Problem::field("", error.to_string()))?;
        names::prepare(&mut request);
        Ok(request)
    }

    fn spawn(&mut self, request: &Request<'_>, handler: impl Future<Output: IntoResponse> + Send + 'static) {
        let id = request.id;
        let is_urgent = request.target == "/v1/leases/renew";
        let (canceller, cancelled) = oneshot::channel();
        self.cancellers.insert(id, Some(canceller));
        // In a box, since every step of spawning would copy the handler's large future.
        let handler = Box::pin(handler);
        self.running.spawn(async move {
            let response = tokio::select! {
                biased;
                response = handler => unless_stream(response.into_response()),
                _ = cancelled => Problem::cancelled().into_response(),
            };
            let status = response.status();
            // The body is in memory, so reading it cannot fail.
            let body = body::to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
            Reply { id, status, body, is_urgent }
        });
    }
}

/// The name and the body of a request to `route`. Whatever is wrong or unusual is left to the router.
fn parse<T: DeserializeOwned>(request: &Request<'_>, route: &str) -> Option<(LockName, T)> {
    let name = request.target.strip_prefix(route).filter(|name| !name.contains(['&', '+', '#']))?;
    if request.method != "POST" || !request.body.starts_with(b"{") || request.body.len() > MAX_BODY {
        return None;
    }
    let name = LockName::new(percent_decode_str(name).decode_utf8().ok()?).ok()?;
    Some((name, serde_json::from_slice(request.body).ok()?))
}

/// A stream would never end. Dropping it releases its lock.
fn unless_stream(response: Response) -> Response {
    if response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        return Problem::new(problem::UNSUPPORTED, "a stream of events needs an HTTP connection").into_response();
    }
    response
}
