//! Waits out a store that is unreachable, overloaded or read-only: when to try again, when to warn, when to give up.
//!
//! # Design
//!
//! **Opening pauses in proportion to the time that its failed tries took.** A server often goes on with a login that
//! the client has given up, so a quick retry adds to the load that caused the timeout. A refused connection costs the
//! server nothing, and the client repeats it within a second. Rejected: longer pauses for all failures, which would
//! delay every job after a restart of the server.

use std::time::Duration;

use fencepost_core::{
    backoff::{Backoff, jitter},
    clock::{self, Clock, Moment},
    error::{Error, ErrorKind, Operation},
    limits::Wait,
    mutex::Mutex,
};

/// How long a request without a wait timeout keeps retrying while the store is unreachable or read-only.
pub const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A shorter outage is not worth a mail from cron.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// The longest pause between two tries to open a store.
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// The time for the answer to a try at the very end of the wait timeout.
const LAST_ANSWER_WITHIN: Duration = Duration::from_millis(100);

/// The failures of one wait since the store's last answer.
#[derive(Default)]
pub(crate) struct Outage {
    /// When the first try began, if the store has never answered in this wait.
    first_try: Option<Moment>,
    first_failure: Option<Moment>,
    pub(crate) backoff: Backoff,
}

/// When a client last warned of an outage. Its waiters share this, so that a thousand of them log one line.
#[derive(Debug, Default)]
pub(crate) struct LastWarning(Mutex<Option<Moment>>);

impl Outage {
    pub(crate) fn since(first_try: Moment) -> Self {
        Self { first_try: Some(first_try), ..Self::default() }
    }

    /// Decides whether the wait goes on after `error`, and logs why. The caller ends a wait that has a limit.
    pub(crate) fn tolerate(&mut self, error: &Error, wait: Wait, now: Moment, last_warning: &LastWarning) -> bool {
        if error.is_crowded() {
            self.first_failure = None; // the store has answered
        }
        let has_time = match wait {
            Wait::Once => false,
            Wait::AtMost(_) => true,
            Wait::Forever => now.since(self.first_failure.unwrap_or(now)) < OUTAGE_TIMEOUT,
        };
        let goes_on = has_time && error.is_worth_waiting_out();
        if goes_on {
            self.log(error, now, last_warning);
        }
        goes_on
    }

    /// Records a failure after which the wait goes on, and warns once the outage has lasted a while.
    pub(crate) fn log(&mut self, error: &Error, now: Moment, last_warning: &LastWarning) {
        let is_first = self.first_failure.is_none();
        let first_failure = *self.first_failure.get_or_insert(now);
        if now.since(self.first_try.unwrap_or(first_failure)) >= WARN_AFTER && last_warning.renew(now) {
            tracing::warn!("still waiting for the store: {error}");
        } else if is_first {
            tracing::info!("{error}; the client tries again");
        }
    }
}

impl LastWarning {
    /// Returns whether it is time for another warning.
    pub(crate) fn renew(&self, now: Moment) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|last| now.since(last) >= OUTAGE_TIMEOUT);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// Calls `open` until it succeeds or `wait` is over. The error is that of the last try that came to an end.
pub(crate) async fn open_within<T, F>(wait: Wait, clock: &dyn Clock, open: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let began = clock.now();
    let limit = if let Wait::AtMost(limit) = wait { Some(limit) } else { None };
    let left = || limit.map(|limit| limit.saturating_sub(clock.now().since(began)));
    let last_warning = LastWarning::default();
    let mut outage = Outage::since(began);
    let mut last_error = None;
    let mut scaled_average = Duration::ZERO;

    loop {
        let sent = clock.now();
        let outcome = match left() {
            Some(left) => clock::within(clock, left.saturating_add(LAST_ANSWER_WITHIN), open()).await,
            None => Some(open().await),
        };
        let error = match outcome {
            Some(Ok(store)) => return Ok(store),
            Some(Err(error)) => error,
            None => return Err(last_error.unwrap_or_else(|| no_answer(limit.unwrap_or_default()))),
        };

        let left = left().unwrap_or(Duration::MAX);
        if left.is_zero() || !outage.tolerate(&error, wait, clock.now(), &last_warning) {
            return Err(error);
        }

        // Eight times the moving average of the tries' lengths, which starts at zero and gives the latest try a weight
        // of a quarter. The pause that follows from it leaves half of the remaining wait timeout for the next try.
        scaled_average = scaled_average * 3 / 4 + clock.now().since(sent) * 2;
        let proportional_pause = scaled_average.min(MAX_PAUSE).min(left / 2).mul_f64(jitter());
        clock::sleep(clock, outage.backoff.pause().max(proportional_pause).min(left)).await;
        last_error = Some(error);
    }
}

fn no_answer(limit: Duration) -> Error {
    let message = format!("the store did not answer within the wait timeout of {limit:.1?}");
    Error::new(ErrorKind::Unavailable, Operation::Open, message).not_applied()
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use fencepost_core::{
        clock::ManualClock,
        failure::{Cause, Failure},
    };
    use futures_util::FutureExt;

    use super::*;

    /// Opens with tries that fail after `span`. Returns their number, the whole time in seconds, and the error.
    fn fail(wait: Wait, span: Duration, error: fn() -> Error) -> (u32, u64, String) {
        let clock = ManualClock::new();
        let began = clock.now();
        let tries = Cell::new(0);
        let mut opening = pin!(open_within::<(), _>(wait, &clock, || async {
            tries.set(tries.get() + 1);
            clock::sleep(&clock, span).await;
            Err(error())
        }));
        loop {
            if let Some(outcome) = opening.as_mut().now_or_never() {
                return (tries.get(), clock.now().since(began).as_secs(), outcome.unwrap_err().to_string());
            }
            clock.advance(Duration::from_millis(50));
        }
    }

    #[test]
    fn timeouts_are_repeated_seldom_and_refusals_often() {
        let wait = Wait::AtMost(Duration::from_secs(600));
        let error = || Error::new(ErrorKind::Unavailable, Operation::Open, "the cause");
        let (tries, seconds, message) = fail(wait, Duration::from_secs(2), error);
        assert!(tries < 120, "{tries}");
        assert_eq!((seconds, &*message), (600, "the cause"));
        assert!(fail(wait, Duration::ZERO, error).0 > 500);
    }

    #[derive(Default)]
    struct Crowd;

    impl Cause for Crowd {
        const STORE: &'static str = "a store";

        fn is_crowded(&self) -> bool {
            true
        }
    }

    #[test]
    fn c2_a_wait_without_a_limit_outlasts_a_crowd_but_not_an_outage_after_it() {
        let clock = ManualClock::new();
        let unavailable = || Error::new(ErrorKind::Unavailable, Operation::Claim, "the cause").not_applied();
        let crowded = || Failure::<Crowd>::unavailable("a crowd").error(Operation::Claim, None);
        let mut outage = Outage::since(clock.now());
        let mut tolerates_later = |error: Error| {
            clock.advance(OUTAGE_TIMEOUT * 2 / 3);
            outage.tolerate(&error, Wait::Forever, clock.now(), &LastWarning::default())
        };
        assert!((0..5).all(|_| tolerates_later(crowded())));
        assert!(tolerates_later(unavailable()));
        assert!(!tolerates_later(unavailable()));
    }

    #[test]
    fn c4_a_wait_without_a_limit_fails_on_a_server_that_stays_read_only() {
        let read_only = || Error::new(ErrorKind::Misconfigured, Operation::Open, "a replica").read_only();
        assert!(matches!(fail(Wait::Forever, Duration::ZERO, read_only).1, 30..=31));
    }
}
