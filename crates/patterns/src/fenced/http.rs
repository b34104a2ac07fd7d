//! Middleware that makes your own HTTP service check fences. Start with [`FencingLayer`].

// # Design
//
// **The layer keeps the resource locked until the handler has returned.** A check at the start of a request proves
// nothing about the moment in which its handler writes. Rejected: only comparing the fences, as most middleware does:
// a newer fence can arrive and read while an older request is still at work.
//
// **Requests that wait for one resource are tasks in a queue,** and only the first one asks for the record that
// processes share. Rejected: a blocking thread for each, since some hundred requests for one resource would delay the
// requests for all others.

mod records;

use std::{
    fmt, io,
    panic::resume_unwind,
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    clock::{self, BootClock, Clock, Moment},
    fence::{Fence, clock::doubt},
    name::LockName,
    per_lock::PerLock,
};
use http::{Method, Request, Response, StatusCode, request::Parts};
use tokio::{sync::OwnedMutexGuard, task::JoinError};
use tower_layer::Layer;
use tower_service::Service;

use self::records::RecordName;
use super::{Refused, STEP_WITHIN, record::Record};
use crate::file_lock;

/// The name of the header in which clients send their fence.
pub const FENCING_TOKEN: &str = "fencing-token";

/// A tower layer, for axum, hyper and others, that rejects requests from a lock holder that has been overtaken.
///
/// Use it when the resource that a lock protects is your own HTTP service. Clients send their fence in the
/// `Fencing-Token` header, and the layer rejects a request if its resource has seen a newer one. A new holder must
/// **send its token with its first read**, because that is what shuts out older holders.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let directory = directory.path();
/// # async fn update_order() {}
/// use axum::{Router, routing::put};
/// use fencepost::patterns::fenced::http::FencingLayer;
///
/// // One resource per order, however it is spelled: /orders/%31/items belongs to /orders/1.
/// let layer = FencingLayer::open(directory)?.resource(|request| {
///     let order = request.uri.path().split('/').take(3).collect::<Vec<_>>().join("/");
///     percent_encoding::percent_decode_str(&order).decode_utf8_lossy().into_owned()
/// });
/// let app: Router = Router::new().route("/orders/{id}/items", put(update_order)).layer(layer);
/// # Ok(())
/// # }
/// ```
///
/// # Responses
///
/// | request | response |
/// |---|---|
/// | a GET, HEAD or OPTIONS without a token | passed on |
/// | any other method without a token | 428 |
/// | a malformed or repeated token, or a resource name that is empty or too long | 400 |
/// | a token that is older than the resource's newest | 412, with the newest in `Fencing-Token` |
/// | the fence's file cannot be read or written, or the resource stays busy for ten seconds | 503 |
/// | any other request | passed on, after the resource is advanced to its token |
/// | the runtime shuts down while the handler is running | 500, and the outcome is unknown |
///
/// # How requests are serialized
///
/// The layer keeps each resource's newest fence in a file. It syncs that file to disk before it passes a request on,
/// and keeps it locked until the handler returns. So all processes on this host that share the directory handle a
/// resource's requests one at a time, and a newer request cannot start while an older one is still working. Work that a
/// handler queues for later is not covered.
///
/// A handler for a request with a token runs to completion in its own Tokio task, even if the client hangs up or a
/// timeout around this layer expires. Task-locals and the current `tracing` span do not reach that task. Don't put a
/// timeout inside the layer, because it would drop a handler whose statement may still be running, and let the next
/// request in.
#[derive(Clone)]
pub struct FencingLayer {
    directory: Arc<Path>,
    /// The requests of each resource in this process wait here, first come first served.
    queues: Arc<PerLock<tokio::sync::Mutex<()>>>,
    records_of: Arc<RecordsOf>,
}

/// Names the records that a request must pass, in the order in which it locks them.
type RecordsOf = dyn Fn(&Parts) -> Vec<RecordName> + Send + Sync;

/// Exclusive access to a resource: its locked record, and the head of its queue. The record is dropped first.
struct Admitted {
    _record: Record,
    _turn: OwnedMutexGuard<()>,
}

/// The service that a [`FencingLayer`] wraps around yours.
#[derive(Clone, Debug)]
pub struct Fencing<S> {
    inner: S,
    layer: FencingLayer,
}

impl FencingLayer {
    /// Creates a layer that stores its fences in `directory`, which is created if necessary.
    ///
    /// By default, a resource is the whole decoded path, so `/a@b` and `/a%40b` share a fence. If several paths lead to
    /// the same data, name it in [`resource`](Self::resource). Put the layer on the outermost router, since a nested
    /// one sees the path without its prefix.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = directory.into();
        std::fs::create_dir_all(&directory)?;
        let records_of = Arc::new(|request: &Parts| records::of_path(request.uri.path()));
        Ok(Self { directory: directory.into(), queues: Arc::default(), records_of })
    }

    /// Sets the function that decides which resource a request belongs to.
    ///
    /// It must return the same name for all requests that touch the same data. A name can have up to 200 bytes, where
    /// each byte other than a letter, a digit, `-` or `_` counts as three.
    pub fn resource(mut self, of: impl Fn(&Parts) -> String + Send + Sync + 'static) -> Self {
        self.records_of = Arc::new(move |request| vec![RecordName::new(of(request))]);
        self
    }

    /// Locks the resource and advances it to the request's fence. Returns `None` for a request that needs no fence.
    async fn admit(&self, request: &Parts) -> Result<Option<Vec<Admitted>>, Denied> {
        let mut tokens = request.headers.get_all(FENCING_TOKEN).into_iter();
        let fence = match (tokens.next(), tokens.next()) {
            (None, _) if [Method::GET, Method::HEAD, Method::OPTIONS].contains(&request.method) => return Ok(None),
            (None, _) => return Err(Denied::Missing),
            (Some(token), None) => {
                let digits = token.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
                digits.and_then(|text| text.parse().ok()).and_then(Fence::new).ok_or(Denied::Malformed)?
            }
            (Some(_), Some(_)) => return Err(Denied::Malformed),
        };

        let until = BootClock.now().after(STEP_WITHIN);
        let mut admitted = Vec::new();
        for record in (self.records_of)(request) {
            admitted.push(self.admit_to(&record, fence, until).await?);
        }
        Ok(Some(admitted))
    }

    async fn admit_to(&self, record: &RecordName, fence: Fence, until: Moment) -> Result<Admitted, Denied> {
        let name = record.file_stem().map_err(|_| Denied::Unnamed)?;
        let queue = self.queues.get(&LockName::new(&name).map_err(|_| Denied::Unnamed)?);
        let turn = tokio::select! {
            biased;
            turn = queue.lock_owned() => turn,
            () = BootClock.sleep_until(until) => return Err(Denied::Broken(file_lock::timed_out().into())),
        };

        let mut pauses = Backoff::new(Duration::from_micros(500), Duration::from_millis(10));
        loop {
            match tokio::task::spawn_blocking({
                let (record, directory) = (record.clone(), self.directory.clone());
                move || record.lock_and_advance(&directory, fence)
            })
            .await
            {
                Ok(Ok(Some(record))) => return Ok(Admitted { _record: record, _turn: turn }),
                // Another process has locked the record.
                Ok(Ok(None)) if BootClock.now() < until => clock::sleep(&BootClock, pauses.pause()).await,
                Ok(Ok(None)) => return Err(Denied::Broken(file_lock::timed_out().into())),
                Ok(Err(Refused::Stale { seen })) => return Err(Denied::Stale(seen)),
                Ok(Err(refused)) => return Err(Denied::Broken(refused)),
                Err(error) => return Err(Denied::Broken(io::Error::other(error).into())),
            }
        }
    }
}

/// Why a request is not passed on.
#[derive(Debug)]
enum Denied {
    Missing,
    Malformed,
    Unnamed,
    Stale(Fence),
    Broken(Refused<io::Error>),
}

impl Denied {
    fn response<B: From<String>>(self) -> Response<B> {
        let (status, message) = match &self {
            Denied::Missing => {
                (StatusCode::PRECONDITION_REQUIRED, "the request needs the header Fencing-Token\n".to_owned())
            }
            Denied::Malformed => {
                let message = "the header Fencing-Token must be one whole number from 1 to 2^63 - 1\n";
                (StatusCode::BAD_REQUEST, message.to_owned())
            }
            Denied::Unnamed => {
                let message = "the name of the resource must have 1 to 200 bytes, where each byte other than a letter, a digit, \
                            `-` or `_` counts as three; nothing was done\n";
                (StatusCode::BAD_REQUEST, message.to_owned())
            }
            Denied::Stale(seen) => {
                let message = format!(
                    "the Fencing-Token is stale: the newer fence {seen} was seen, so the lock has passed on, \
                     or another lock has written here{}\n",
                    doubt(*seen)
                );
                (StatusCode::PRECONDITION_FAILED, message)
            }
            Denied::Broken(refused) => (StatusCode::SERVICE_UNAVAILABLE, format!("{refused}; nothing was done\n")),
        };

        let mut response = Response::new(B::from(message));
        *response.status_mut() = status;
        if let Denied::Stale(seen) = self {
            response.headers_mut().insert(FENCING_TOKEN, seen.get().into());
        }
        response
    }
}

/// The response for a handler that the runtime has dropped during its shutdown.
fn unknown_outcome<B: From<String>>() -> Response<B> {
    let message = "the service stopped during the request, which may have taken effect\n";
    let mut response = Response::new(B::from(message.to_owned()));
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

impl<S> Layer<S> for FencingLayer {
    type Service = Fencing<S>;

    fn layer(&self, inner: S) -> Fencing<S> {
        Fencing { inner, layer: self.clone() }
    }
}

impl<S, A, B> Service<Request<A>> for Fencing<S>
where
    S: Service<Request<A>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    A: Send + 'static,
    B: From<String> + Send + 'static,
{
    type Response = Response<B>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<B>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        // `poll_ready` has prepared `self.inner` and not its clone, so the request takes the original.
        let copy = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, copy);
        let layer = self.layer.clone();

        Box::pin(async move {
            let (head, body) = request.into_parts();
            let admitted = match layer.admit(&head).await {
                Ok(Some(admitted)) => admitted,
                Ok(None) => return inner.call(Request::from_parts(head, body)).await,
                Err(denied) => return Ok(denied.response()),
            };

            // A server drops this future when the client hangs up. The handler's statements can go on, so its task
            // keeps the lock.
            let handler = tokio::spawn(async move {
                let response = inner.call(Request::from_parts(head, body)).await;
                drop(admitted); // the record was locked until here
                response
            });

            match handler.await.map_err(JoinError::try_into_panic) {
                Ok(response) => response,
                Err(Ok(panic)) => resume_unwind(panic),
                Err(Err(_)) => Ok(unknown_outcome()),
            }
        })
    }
}

impl fmt::Debug for FencingLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FencingLayer").field("directory", &self.directory).finish_non_exhaustive()
    }
}
