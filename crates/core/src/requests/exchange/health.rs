//! How a connection has answered so far, and so how long its next request may take.
//!
//! A *pipelined* connection (Redis, PostgreSQL) sends each request at once. Each caller times its own request, and the
//! timeouts in a row decide when the client gives the connection up.
//!
//! A *queued* connection (MySQL) has a task that sends one request at a time. That task times the request and ends a
//! silent connection, while the callers behind it keep waiting as long as the server answers anybody.

use std::{
    pin::Pin,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use super::rules::{TIMEOUTS_IN_A_ROW, patience};
use crate::{
    answer_limit::AnswerLimit,
    clock::{self, BootClock, Clock},
};

/// The time limit and the timeouts of one connection.
#[derive(Debug)]
pub struct Health {
    limit: AnswerLimit,
    /// The timeouts since the last reply.
    timeouts: AtomicU32,
    /// Only with [`longer_for_first_write`](Self::longer_for_first_write): whether that write is still to come.
    awaits_write: Option<AtomicBool>,
    /// For how long a request waits without a timer of the runtime.
    first_wait: Duration,
    /// Whether the connection serves one request at a time.
    is_queued: bool,
    /// How many requests of that queue the server has answered.
    answered: AtomicU64,
}

/// How long the connections of a client may be silent, if they serve one request at a time.
#[derive(Debug)]
pub struct Silence {
    usual: Duration,
    longest: Duration,
    /// How many changes got no answer since the last one that was applied. Each has left a connection in the server.
    abandoned: AtomicUsize,
}

impl Silence {
    /// A connection may be silent for the `usual` time. For a change, that time grows up to `longest` once several
    /// changes have got no answer, so that the client doesn't fill the server with abandoned connections.
    pub fn new(usual: Duration, longest: Duration) -> Self {
        Self { usual, longest, abandoned: AtomicUsize::new(0) }
    }
}

impl Health {
    /// For a new connection that sends each request at once.
    pub fn pipelined(limit: AnswerLimit) -> Self {
        limit.note_connection();
        Self {
            limit,
            timeouts: AtomicU32::new(0),
            awaits_write: None,
            first_wait: Duration::ZERO,
            is_queued: false,
            answered: AtomicU64::new(0),
        }
    }

    /// For a new connection whose task [serves](Self::serve) one request at a time.
    pub fn queued(limit: AnswerLimit) -> Self {
        Self { is_queued: true, ..Self::pipelined(limit) }
    }

    /// Starts with the usual limit, and saves the longer one of a new connection until the first write is sent. That
    /// suits a server whose reads need no disk.
    pub fn longer_for_first_write(self) -> Self {
        self.limit.note_write(); // returns to the usual limit
        Self { awaits_write: Some(self.limit.can_grow().into()), ..self }
    }

    /// Polls each request again after `span` without an answer, so that it can notice that its connection has ended.
    ///
    /// This first wait uses the boot clock, which sets a kernel timer at most once per `span`. With a timer of Tokio,
    /// the kernel would set and cancel one whenever the runtime waits.
    pub fn with_first_wait(self, span: Duration) -> Self {
        Self { first_wait: span, ..self }
    }

    /// The time limit, for the requests that set the connection up.
    pub fn limit(&self) -> &AnswerLimit {
        &self.limit
    }

    /// How many timeouts the connection has had since its last reply.
    pub fn timeouts(&self) -> u32 {
        self.timeouts.load(Relaxed)
    }

    /// Whether the connection has had so many timeouts that its server may be frozen.
    pub fn is_silent(&self) -> bool {
        self.timeouts() >= TIMEOUTS_IN_A_ROW
    }

    /// For the task of a queued connection: sends one request. `None` if the server stays silent, and the task must end
    /// the connection. `has_changed` says whether a reply is that of a write.
    pub async fn serve<T, E>(
        &self,
        silence: &Silence,
        is_change: bool,
        request: impl Future<Output = Result<T, E>>,
        has_changed: impl FnOnce(&T) -> bool,
    ) -> Option<Result<T, E>> {
        let factor = if is_change { patience(silence.abandoned.load(Relaxed)) } else { 1 };
        let limit = silence.usual.saturating_mul(factor).min(silence.longest).max(self.limit.current());
        let sent = BootClock.now();
        let Ok(result) = tokio::time::timeout(limit, request).await else {
            silence.abandoned.fetch_add(is_change.into(), Relaxed);
            return None;
        };

        self.answered.fetch_add(1, Relaxed);
        if let Ok(reply) = &result {
            let is_write = has_changed(reply);
            if is_write {
                silence.abandoned.store(0, Relaxed);
            }
            if BootClock.now().since(sent) >= self.limit.timeout() {
                self.limit.note_slowness();
            } else if is_write {
                self.limit.note_write();
            }
        }
        Some(result)
    }

    /// Waits for a reply, or returns `None` after a timeout. On a pipelined connection, a request can bring an
    /// `other_limit`, which then applies instead of the connection's.
    pub(super) async fn wait<T>(
        &self,
        other_limit: Option<&AnswerLimit>,
        is_write: bool,
        mut reply: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        if self.is_queued {
            return self.limit.wait_behind(&self.answered, reply).await;
        }
        if is_write
            && other_limit.is_none()
            && self.awaits_write.as_ref().is_some_and(|awaits| awaits.swap(false, Relaxed))
        {
            self.begin_first_write();
        }

        let limit = other_limit.unwrap_or(&self.limit);
        let waited = self.first_wait.min(limit.timeout());
        if !waited.is_zero()
            && let Some(reply) = clock::within(&BootClock, waited, &mut reply).await
        {
            limit.note_answer();
            return Some(reply);
        }

        match limit.wait_rest(waited, reply).await {
            Ok(reply) => Some(reply),
            Err(waited) => {
                // A wait beyond the usual limit counts as two timeouts, or the longer limit would keep the client on a
                // silent connection for longer. With `awaits_write`, only the first write counts twice, and
                // `begin_first_write` has already added its extra timeout.
                let counts_twice = self.awaits_write.is_none() && waited > limit.timeout();
                self.timeouts.fetch_add(1 + u32::from(counts_twice), Relaxed);
                None
            }
        }
    }

    /// Notes a reply that is no error.
    pub(super) fn note_reply(&self, other_limit: Option<&AnswerLimit>, is_write: bool) {
        self.timeouts.store(0, Relaxed);
        if is_write {
            other_limit.unwrap_or(&self.limit).note_write();
        }
    }

    /// Raises the limit, since the speed of the server's disk is still unknown.
    fn begin_first_write(&self) {
        if self.limit.current() == self.limit.timeout() {
            self.limit.note_connection();
            // Counts the extra timeout in advance, because the caller may drop the write before its longer limit.
            self.timeouts.fetch_add(1, Relaxed);
        }
    }
}
