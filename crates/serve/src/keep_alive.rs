//! Tells an HTTP client whether it can send another request on its connection.
//!
//! The service refuses some requests without reading their bodies. If such a body has not arrived yet, as is usual with
//! Java's client, hyper closes the connection after the response but doesn't say so. The client's next request would
//! then fail with an unknown outcome, so these responses get `Connection: close`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use axum::body::{Body, HttpBody};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, header};
use hyper::body::Incoming;

/// How long a connection can be idle between requests. A request that leaves just as the service closes the connection
/// fails, so this is longer than the 60 s after which load balancers close it themselves.
pub(crate) const IDLE_LIMIT: Duration = Duration::from_secs(125);
/// Announces a little less than [`IDLE_LIMIT`].
const ANNOUNCED_LIMIT: &str = "timeout=120";

/// Knows whether the service has read one request to its end.
pub(crate) struct KeepAlive {
    is_read: Arc<AtomicBool>,
}

impl KeepAlive {
    /// Returns the request with a body that reports its end.
    pub(crate) fn watch(request: Request<Incoming>) -> (Request<Body>, Self) {
        let is_read = Arc::new(AtomicBool::new(request.body().is_end_stream()));
        let keep_alive = Self { is_read: is_read.clone() };
        let note_end = stream::poll_fn(move |_| {
            is_read.store(true, Relaxed);
            Poll::Ready(None)
        });
        let request = request.map(|body| Body::from_stream(Body::new(body).into_data_stream().chain(note_end)));
        (request, keep_alive)
    }

    pub(crate) fn announce(self, response: &mut HeaderMap) {
        if self.is_read.load(Relaxed) {
            response.insert("keep-alive", HeaderValue::from_static(ANNOUNCED_LIMIT));
        } else {
            response.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}
