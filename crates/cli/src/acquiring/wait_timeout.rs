//! One wait timeout for all the steps before the work begins, from opening the store to acquiring the locks.

use std::time::Duration;

use fencepost::{
    Error, ErrorKind, Wait,
    clock::{BootClock, Clock, Moment, sleep},
    error::Operation,
};
use fencepost_core::backoff::Backoff;

/// How long after the wait timeout this process still awaits the library's result, which names the holder.
const ANSWER_WITHIN: Duration = Duration::from_millis(100);
/// How long after the wait timeout this process may take to remove its records from the store.
const CLEANUP_WITHIN: Duration = Duration::from_millis(300);

/// The wait timeout, from its beginning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitTimeout {
    began: Moment,
    limit: Option<Duration>,
    /// How many replies of the store may still be missing when the wait timeout expires.
    answers: u32,
}

impl WaitTimeout {
    /// Starts the wait timeout.
    pub(crate) fn begin(limit: Option<Duration>) -> Self {
        Self { began: BootClock.now(), limit, answers: 1 }
    }

    /// The same timeout for a request of `locks` locks, which some stores take one after the other.
    pub(super) fn for_locks(self, locks: usize) -> Self {
        Self { answers: locks as u32, ..self }
    }

    /// Whether the user has set a limit.
    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// How long the wait has lasted.
    pub(crate) fn spent(&self) -> Duration {
        BootClock.now().since(self.began)
    }

    /// Awaits `work`, a step before the start of the command, within the wait timeout.
    ///
    /// # Errors
    /// Those of `work`; [`ErrorKind::Unavailable`] when the store has not answered at the end of the wait timeout.
    pub(crate) async fn bound<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.within_limit(work).await?
    }

    /// Like [`bound`](Self::bound), and repeats `call` within the wait timeout while a retry can help. If the timeout
    /// cuts off a repeat, the error is that of the call before it.
    pub(crate) async fn insist<T>(&self, call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let mut last_error = None;
        let calls = repeat(self.began.after(self.limit.unwrap_or_default()), call, &mut last_error);
        self.within_limit(calls).await.map_err(|timeout| last_error.unwrap_or(timeout))?
    }

    async fn within_limit<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        // "Try once" limits the number of tries, not the time of the try. The store has its own time limit for one
        // call.
        let Some(limit) = self.limit.filter(|limit| !limit.is_zero()) else { return Ok(work.await) };
        let left = self.began.after(limit).after(ANSWER_WITHIN * self.answers).since(BootClock.now());
        tokio::select! {
            biased;
            answer = work => Ok(answer),
            // This timer starts after the library's own, even if the process stalls in between. So the library ends
            // first, and it knows the holder or the cause.
            () = async { sleep(&BootClock, left).await } => {
                let message = format!("the store did not answer within the wait timeout of {limit:.1?}");
                Err(Error::new(ErrorKind::Unavailable, Operation::Wait, message).not_applied())
            }
        }
    }

    /// Awaits `cleanup`. With a wait timeout, it gives up shortly after that time; the remaining records then end
    /// with their TTL.
    pub(crate) async fn bound_cleanup<T>(&self, cleanup: impl Future<Output = T>) -> Option<T> {
        let Some(limit) = self.limit else { return Some(cleanup.await) };
        let end = self.began.after(limit).max(BootClock.now());
        tokio::select! {
            biased;
            done = cleanup => Some(done),
            () = BootClock.sleep_until(end.after(CLEANUP_WITHIN)) => None,
        }
    }

    /// The time that remains for the acquire. If opening the store has used it up, the acquire tries once.
    pub(crate) fn left(&self) -> Wait {
        self.limit.map_or(Wait::Forever, |limit| limit.saturating_sub(self.spent()).into())
    }
}

/// Returns the result of `call`. It repeats the call while a retry can help, the last time at `until`.
/// A retry helps, for example, if the server restarts, is read-only during a switchover, or has no free connection.
pub(crate) async fn insist<T>(until: Moment, call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    repeat(until, call, &mut None).await
}

async fn repeat<T>(
    until: Moment,
    call: impl AsyncFn() -> Result<T, Error>,
    last_error: &mut Option<Error>,
) -> Result<T, Error> {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
    loop {
        match call().await {
            Err(error) if error.is_worth_waiting_out() && BootClock.now() < until => {
                *last_error = Some(error);
                let again = BootClock.now().after(backoff.pause());
                BootClock.sleep_until(again.min(until)).await;
            }
            answer => return answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn read_only() -> Error {
        Error::new(ErrorKind::Misconfigured, Operation::Release, "a replica").read_only()
    }

    #[tokio::test]
    async fn a_call_is_repeated_while_the_server_is_read_only() {
        let refusal = Cell::new(Some(read_only()));
        insist(Moment::END, async || refusal.take().map_or(Ok(()), Err)).await.unwrap();
    }

    #[tokio::test]
    async fn c4_a_stall_at_the_start_of_a_wait_hides_no_cause() {
        let wait_timeout = WaitTimeout::begin(Some(ANSWER_WITHIN));
        let library = async {
            let left = ANSWER_WITHIN.saturating_sub(wait_timeout.spent());
            std::thread::sleep(ANSWER_WITHIN * 2);
            sleep(&BootClock, left).await;
            Err::<(), _>(read_only())
        };
        let error = wait_timeout.bound(library).await.unwrap_err();
        assert!(error.is_read_only(), "{error}");
    }

    #[tokio::test]
    async fn c4_a_slow_last_repeat_hides_no_cause() {
        let refusal = Cell::new(Some(read_only()));
        let call = async || match refusal.take() {
            Some(error) => Err::<(), _>(error),
            None => std::future::pending().await,
        };
        let error = WaitTimeout::begin(Some(ANSWER_WITHIN)).insist(call).await.unwrap_err();
        assert!(error.is_read_only(), "{error}");
    }
}
