//! Responses that are streams of events (`text/event-stream`).
//!
//! There is no task and no channel. The response's stream polls the handler's future itself, and after each poll it
//! takes the event that the future has left in a shared slot.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::response::{
    IntoResponse, Response,
    sse::{Event, KeepAlive, Sse},
};
use fencepost_core::mutex::Mutex;
use futures_util::Stream;
use serde::Serialize;

/// The events that a future sends. The work runs only while the client is connected: it is dropped with the stream.
struct Events {
    sender: EventSender,
    work: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

/// The slot for the next event, through which the work sends to the client.
#[derive(Clone, Default)]
pub(crate) struct EventSender(Arc<Mutex<Option<Event>>>);

/// Without this header, nginx keeps the events in a buffer.
const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

/// Responds with the events that `work` sends, and with nothing else.
pub(crate) fn stream<W: Future<Output = ()> + Send + 'static>(work: impl FnOnce(EventSender) -> W) -> Response {
    (UNBUFFERED, Sse::new(Events::of(work))).into_response()
}

/// The same, with a heartbeat after each 15 s without an event.
pub(crate) fn stream_kept_alive<W: Future<Output = ()> + Send + 'static>(
    work: impl FnOnce(EventSender) -> W,
) -> Response {
    (UNBUFFERED, Sse::new(Events::of(work)).keep_alive(KeepAlive::default())).into_response()
}

impl Events {
    fn of<W: Future<Output = ()> + Send + 'static>(work: impl FnOnce(EventSender) -> W) -> Self {
        let sender = EventSender::default();
        Self { work: Some(Box::pin(work(sender.clone()))), sender }
    }
}

impl EventSender {
    /// Sends one event. Completes when the connection has taken it, so the work's next step comes after the event.
    pub(crate) async fn send(&self, name: &str, data: &impl Serialize) {
        // Strings, numbers and lists of them always have a form in JSON.
        let data = serde_json::to_string(data).unwrap_or_default();
        *self.0.lock() = Some(Event::default().event(name).data(data));
        // This needs no waker: the stream returns the event, so the connection polls it again for the next one.
        std::future::poll_fn(|_| if self.0.lock().is_none() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Sends a comment as a heartbeat, unless an event is about to leave. It shows each side that the other one is
    /// alive.
    pub(crate) fn send_heartbeat(&self) {
        self.0.lock().get_or_insert(Event::DEFAULT_KEEP_ALIVE);
    }
}

impl Stream for Events {
    type Item = Result<Event, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let ended = match &mut self.work {
            Some(work) => work.as_mut().poll(context).is_ready(),
            None => return Poll::Ready(None),
        };
        if ended {
            self.work = None;
        }
        let event = self.sender.0.lock().take();
        match event {
            Some(event) => Poll::Ready(Some(Ok(event))),
            None if ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}
