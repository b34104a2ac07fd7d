//! Credentials that a plugin or a service issues for a limited time.
//!
//! # Design
//!
//! **Only the server decides that credentials have expired.** The client fetches new ones in the background, and uses
//! the old ones meanwhile. Rejected: the caches of `kube` and `object_store`. Some minutes before the expiry, they
//! fetch for each request, and fail it if the issuer is down.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio::sync::OwnedMutexGuard;

use crate::{
    backoff::Backoff,
    clock::{Clock, Moment},
    error::Error,
    mutex::Mutex,
    store::BoxFuture,
    task,
};

/// How long before the expiry the client fetches new credentials, unless they last less than twice as long.
const AHEAD: Duration = Duration::from_secs(300);
/// The pause between two fetches doubles from this one up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// Why the client fetches credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The client has no credentials yet.
    First,
    /// The credentials expire soon.
    Expiry,
    /// The server has rejected them.
    Rejection,
}

/// Credentials, and their expiry if they have one.
pub type Fetched<T> = Result<(T, Option<SystemTime>), Error>;

/// The newest credentials of an issuer.
pub struct Issued<T> {
    fetch: Box<dyn Fn(Occasion) -> BoxFuture<'static, Fetched<T>> + Send + Sync>,
    clock: Arc<dyn Clock>,
    state: Mutex<State<T>>,
    /// The task that fetches holds the lock.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

struct State<T> {
    current: Arc<T>,
    /// When to fetch the next credentials.
    due: Moment,
    /// No fetch begins before this moment, so that a failing issuer or a refusing server causes no flood.
    rests_until: Moment,
    pauses: Backoff,
    is_failing: bool,
}

impl<T: Send + Sync + 'static> Issued<T> {
    /// Fetches the first credentials. `fetch` must have a time limit, and no secret in its errors.
    ///
    /// # Errors
    /// Those of `fetch`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn new(
        clock: Arc<dyn Clock>,
        fetch: impl Fn(Occasion) -> BoxFuture<'static, Fetched<T>> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, Error> {
        let (first, expiry) = fetch(Occasion::First).await?;
        let state = State {
            current: Arc::new(first),
            due: due(&*clock, expiry),
            rests_until: clock.now(),
            pauses: Backoff::new(FIRST_PAUSE, MAX_PAUSE),
            is_failing: false,
        };
        Ok(Arc::new(Self { fetch: Box::new(fetch), clock, state: Mutex::new(state), fetching: Arc::default() }))
    }

    /// The newest credentials. It starts nothing, so it needs no runtime.
    pub fn last(&self) -> Arc<T> {
        self.state.lock().current.clone()
    }

    /// The credentials for a request. If they expire soon, the client fetches new ones in the background.
    pub fn current(self: &Arc<Self>) -> Arc<T> {
        let due = self.state.lock().due;
        if due <= self.clock.now()
            && let Ok(turn) = self.fetching.clone().try_lock_owned()
        {
            self.start_fetch(Occasion::Expiry, turn);
        }
        self.last()
    }

    /// Returns other credentials than those that the server has rejected, if the issuer has any.
    ///
    /// # Cancel safety
    /// Safe. The fetch goes on, so a plugin that is slower than one request still serves the next.
    pub async fn replace(self: &Arc<Self>, rejected: &Arc<T>) -> Arc<T> {
        let turn = self.fetching.clone().lock_owned().await;
        if Arc::ptr_eq(&self.last(), rejected) {
            self.start_fetch(Occasion::Rejection, turn);
            drop(self.fetching.lock().await); // waits for that fetch, which holds the lock until it ends
        }
        self.last()
    }

    fn start_fetch(self: &Arc<Self>, occasion: Occasion, turn: OwnedMutexGuard<()>) {
        if self.clock.now() < self.state.lock().rests_until {
            return;
        }
        let this = self.clone();
        task::spawn(async move {
            this.keep((this.fetch)(occasion).await);
            drop(turn);
        });
    }

    fn keep(&self, fetched: Fetched<T>) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        let was_failing = std::mem::replace(&mut state.is_failing, fetched.is_err());
        // Success alone does not reset the pauses, because the server may be rejecting each new credential at once.
        let follows_quiet_period = now.since(state.rests_until) > MAX_PAUSE;
        if fetched.is_ok() && follows_quiet_period {
            state.pauses = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        }

        state.rests_until = now.after(state.pauses.pause());
        match fetched {
            Ok((credentials, expiry)) => {
                state.current = Arc::new(credentials);
                state.due = due(&*self.clock, expiry);
            }
            Err(_) if was_failing => {}
            Err(error) => {
                drop(state); // the program's logger may block
                tracing::warn!(target: "fencepost", "{error}; Fencepost goes on with the credentials that it had before");
            }
        }
    }
}

fn due(clock: &dyn Clock, expiry: Option<SystemTime>) -> Moment {
    let Some(expiry) = expiry else { return Moment::END };
    let left = expiry.duration_since(clock.wall()).unwrap_or_default();
    clock.now().after((left - AHEAD.min(left / 2)).max(FIRST_PAUSE))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;
    use crate::{
        clock::ManualClock,
        error::{ErrorKind, Operation},
    };

    const LIFE: Duration = Duration::from_secs(900);

    /// An issuer that numbers its calls, and fails the second.
    async fn numbers(clock: &Arc<ManualClock>) -> Arc<Issued<u32>> {
        let calls = AtomicU32::new(0);
        let wall = clock.clone();
        let fetch = move |_| -> BoxFuture<'static, Fetched<u32>> {
            Box::pin(std::future::ready(match calls.fetch_add(1, SeqCst) {
                1 => Err(Error::new(ErrorKind::Unavailable, Operation::Open, "down")),
                call => Ok((call, Some(wall.wall() + LIFE))),
            }))
        };
        Issued::new(clock.clone(), fetch).await.unwrap()
    }

    #[tokio::test]
    async fn old_credentials_serve_while_a_refresh_fails() {
        let clock = Arc::new(ManualClock::new());
        let issued = numbers(&clock).await;
        for (later, expected) in [(LIFE / 2, 0), (LIFE / 4, 0), (Duration::ZERO, 0), (FIRST_PAUSE, 2), (LIFE / 2, 2)] {
            clock.advance(later);
            issued.current();
            drop(issued.fetching.lock().await);
            assert_eq!(*issued.last(), expected);
        }
    }

    #[tokio::test]
    async fn many_rejections_cause_one_fetch() {
        let clock = Arc::new(ManualClock::new());
        let issued = numbers(&clock).await;
        let first = issued.last();
        assert_eq!([*issued.replace(&first).await, *issued.replace(&first).await], [0, 0]);
        for _ in 0..2 {
            clock.advance(MAX_PAUSE);
            assert_eq!(*issued.replace(&first).await, 2);
        }
    }
}
