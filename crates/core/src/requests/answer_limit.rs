//! How long a client waits for an answer on one connection.
//!
//! The timeouts of the stores are short, so that a holder finds a new primary before its lease ends. But a slow disk or
//! a distant replica can make each write take longer than that, and then no repeat of the request succeeds either.
//!
//! # Design
//!
//! **The limit grows only where the server has shown that it lives.** That is a new connection until its first quick
//! write, and a connection that has answered late. A healthy connection that falls silent keeps the short timeout, and
//! that is the usual failover. Rejected: longer default timeouts, which would delay every failover; a limit that grows
//! only after a timeout, since a job that tries once has failed by then.

use std::{
    pin::{Pin, pin},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;

use crate::{
    clock::{BootClock, Clock, Moment},
    host::mutex::Mutex,
    requests::presence::Presence,
};

/// The shortest default timeout of a store. A user who sets less wants quick failures, so such a timeout never grows.
const GROWS_FROM: Duration = Duration::from_secs(2);
/// The limit on a new connection: a write of 3 s, and a margin.
const WHEN_NEW: Duration = Duration::from_secs(5);
/// The limit on a slow connection: a write of 3 s behind another one, and a margin.
const WHEN_SLOW: Duration = Duration::from_secs(7);
/// How long a connection counts as new or slow. A lease with the default TTL is renewed twice in this time.
const REMEMBER_FOR: Duration = Duration::from_secs(30);

/// The time limit for the answers on one connection.
#[derive(Debug)]
pub struct AnswerLimit {
    timeout: Duration,
    can_grow: bool,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Usual,
    /// No write has shown yet how fast the server is.
    New {
        until: Moment,
    },
    /// The client has given up a request, and has had no answer since.
    Silent,
    Slow {
        until: Moment,
    },
}

impl AnswerLimit {
    /// A limit that begins at the store's `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { can_grow: timeout >= GROWS_FROM, ..Self::fixed(timeout) }
    }

    /// A limit that never grows.
    pub fn fixed(timeout: Duration) -> Self {
        Self { timeout, can_grow: false, state: Mutex::new(State::Usual) }
    }

    /// The limit on a healthy connection.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether the limit can exceed the timeout.
    pub fn can_grow(&self) -> bool {
        self.can_grow
    }

    /// The limit at this moment.
    pub fn current(&self) -> Duration {
        match *self.state.lock() {
            State::New { until } if self.can_grow && BootClock.now() < until => self.timeout.max(WHEN_NEW),
            State::Slow { until } if self.can_grow && BootClock.now() < until => self.timeout.max(WHEN_SLOW),
            _ => self.timeout,
        }
    }

    /// Notes that the server has accepted a new connection.
    pub fn note_connection(&self) {
        *self.state.lock() = State::New { until: BootClock.now().after(REMEMBER_FOR) };
    }

    /// Notes that the server has answered a write. A slow connection stays slow, since a write that changes nothing is
    /// quick on any disk.
    pub fn note_write(&self) {
        let mut state = self.state.lock();
        if matches!(*state, State::New { .. }) {
            *state = State::Usual;
        }
    }

    /// Notes an answer within the timeout. After a request that the client gave up, it shows that the server was only
    /// slow.
    pub fn note_answer(&self) {
        if matches!(*self.state.lock(), State::Silent) {
            self.note_slowness();
        }
    }

    /// Notes that the server lives, but needs longer than the timeout.
    pub fn note_slowness(&self) {
        *self.state.lock() = State::Slow { until: BootClock.now().after(REMEMBER_FOR) };
    }

    /// Waits for an answer, and notes how fast it came.
    ///
    /// # Errors
    /// No answer came within the returned time.
    pub async fn wait<T>(&self, answer: impl Future<Output = T>) -> Result<T, Duration> {
        self.wait_rest(Duration::ZERO, answer).await
    }

    /// As [`wait`](Self::wait), for a caller that has waited for some time already.
    ///
    /// # Errors
    /// No answer came within the returned time, which includes `waited`.
    pub async fn wait_rest<T>(&self, waited: Duration, answer: impl Future<Output = T>) -> Result<T, Duration> {
        let mut answer = pin!(answer);
        if let Ok(answer) = tokio::time::timeout(self.timeout.saturating_sub(waited), &mut answer).await {
            self.note_answer();
            return Ok(answer);
        }
        // Unless an answer comes, this guard marks the connection as silent, so that the next request does not wait
        // long again. It is a guard because a caller with a shorter limit may drop this future.
        let silence_guard = Presence::until(|| *self.state.lock() = State::Silent);
        tokio::select! {
            biased;
            answer = answer => {
                silence_guard.stay(); // disarms it
                self.note_slowness();
                Ok(answer)
            }
            waited = self.expired_after(self.timeout) => Err(waited),
        }
    }

    /// Waits for an answer of a server that works in order. `answers` counts all its answers. `None` if it gives none
    /// within the limit. The wait behind other requests does not count: under load, each would otherwise reach the
    /// server just as its time is up.
    pub async fn wait_behind<T>(
        &self,
        answers: &AtomicU64,
        mut answer: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        loop {
            let before = answers.load(Relaxed);
            tokio::select! {
                biased;
                answer = &mut answer => return Some(answer),
                _ = self.expired() => {}
            }
            if answers.load(Relaxed) == before {
                return None;
            }
        }
    }

    /// Completes when a request that begins now has reached the limit, which can grow meanwhile. Returns that limit.
    pub async fn expired(&self) -> Duration {
        sleep(self.timeout).await;
        self.expired_after(self.timeout).await
    }

    async fn expired_after(&self, mut waited: Duration) -> Duration {
        loop {
            let rest = self.current().saturating_sub(waited);
            if rest.is_zero() {
                return waited;
            }
            sleep(rest).await;
            waited += rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn connected(limit: AnswerLimit) -> AnswerLimit {
        limit.note_connection();
        limit
    }

    async fn seconds_of_silence(limit: &AnswerLimit) -> u64 {
        limit.wait(pending::<()>()).await.unwrap_err().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_healthy_connection_that_falls_silent_keeps_its_timeout() {
        let limit = connected(AnswerLimit::new(2 * SECOND));
        limit.note_write();
        assert_eq!([seconds_of_silence(&limit).await, seconds_of_silence(&limit).await], [2, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_gets_more_time_until_it_falls_silent() {
        let limit = connected(AnswerLimit::new(2 * SECOND));
        limit.wait(sleep(3 * SECOND)).await.unwrap();
        limit.note_write();
        limit.wait(sleep(6 * SECOND)).await.unwrap();
        assert_eq!([seconds_of_silence(&limit).await, seconds_of_silence(&limit).await], [7, 2]);
        limit.wait(async {}).await.unwrap();
        limit.wait(sleep(6 * SECOND)).await.expect("an answer after a timeout shows that the server lives");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_dropped_after_the_timeout_ends_the_longer_limit() {
        let limit = connected(AnswerLimit::new(2 * SECOND));
        tokio::time::timeout(3 * SECOND, limit.wait(pending::<()>())).await.unwrap_err();
        assert_eq!(seconds_of_silence(&limit).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn short_fixed_and_long_timeouts_stay_as_they_are() {
        for limit in [AnswerLimit::new(SECOND), AnswerLimit::fixed(2 * SECOND), AnswerLimit::new(9 * SECOND)] {
            let limit = connected(limit);
            assert_eq!(seconds_of_silence(&limit).await, limit.timeout().as_secs());
        }
    }
}
