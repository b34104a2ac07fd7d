//! A client's session with the primary of an SQL database: the one server that takes writes. The client finds that
//! server among several, and finds it again after a failure.

use std::{
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    clock::Clock,
    error::ErrorKind,
    exchange::Current,
    failure::{Cause, Failure},
    presence::Presence,
};

/// A caller that gives up sooner has learnt nothing about the server.
const SILENT_AFTER: Duration = Duration::from_millis(100);

/// A store's connection to one server.
pub trait Session {
    /// The causes of the store's failures.
    type Cause: Cause + Clone + Debug + PartialEq;

    /// The cause of a failure because the server takes no writes.
    const READ_ONLY: Self::Cause;

    /// Whether the connection has ended.
    fn is_closed(&self) -> bool;

    /// Whether the server took no writes when the client connected.
    fn is_read_only(&self) -> bool;
}

type Failed<S> = Failure<<S as Session>::Cause>;

/// The current session, and what the client has learnt about its servers.
#[derive(Debug)]
pub struct Primary<S: Session> {
    current: Current<S, S::Cause>,
    /// The server to try first.
    first: AtomicUsize,
    took_writes: AtomicBool,
    clock: Arc<dyn Clock>,
}

impl<S: Session> Primary<S> {
    /// Makes the state of a client that has no session yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            current: Current::new(clock.clone(), S::is_closed),
            first: AtomicUsize::new(0),
            took_writes: AtomicBool::new(false),
            clock,
        }
    }

    /// The current session, or else the one that `connect` makes.
    ///
    /// # Errors
    /// If the store is closed, or the last attempt to connect has failed.
    ///
    /// # Cancel safety
    /// Safe: the next caller makes a new attempt.
    pub async fn session<F>(&self, connect: impl FnOnce() -> F) -> Result<Arc<S>, Failed<S>>
    where
        F: Future<Output = Result<S, Failed<S>>>,
    {
        if let Some(session) = self.current()? {
            return Ok(session);
        }
        let attempt = async { self.current.set(connect().await.map_err(|failure| self.in_context(failure))?) };
        // Boxed: room for a TLS handshake in the future of every statement would cost more than the statement.
        Box::pin(self.current.connect(|| self.current(), attempt)).await
    }

    /// The current session, while it lives.
    ///
    /// # Errors
    /// If the store is closed.
    pub fn current(&self) -> Result<Option<Arc<S>>, Failed<S>> {
        self.current.get()
    }

    /// Drops a session, if it is still the current one. `then` receives it before any task can get the next session.
    pub fn forget(&self, session: &Arc<S>, then: impl FnOnce(Arc<S>)) {
        self.current.forget(session, then);
    }

    /// Drops a session because its server refuses to write. The next connection attempt begins with the next server.
    pub fn move_on(&self, session: &Arc<S>) {
        self.forget(session, |_| _ = self.first.fetch_add(1, Relaxed));
    }

    /// Drops the session, and makes no new one.
    pub fn close(&self) {
        self.current.close();
    }

    /// Connects to the first of `count` servers that takes writes, and begins with the one that did so last. `connect`
    /// gets the number of a server and its part of the time `limit`. A listing needs no writes, so a read-only session
    /// is the last resort, unless a server that was unreachable or refused the login may be the primary.
    ///
    /// # Errors
    /// The most informative of the servers' failures.
    ///
    /// # Cancel safety
    /// As `connect`. If the caller gives up on a server after 100 ms or more, the next call begins with the next
    /// server; if it gives up sooner, with the same one.
    pub async fn dial<F>(
        &self,
        count: usize,
        limit: Duration,
        connect: impl Fn(usize, Duration) -> F,
    ) -> Result<S, Failed<S>>
    where
        F: Future<Output = Result<S, Failed<S>>>,
    {
        let first = self.first.load(Relaxed);
        let mut to_report = None::<Failed<S>>;
        let mut read_only = None;

        for server in (0..count).map(|step| (first + step) % count) {
            let began = self.clock.now();
            // This runs only if the caller drops the future during `connect`, because `stay` disarms it.
            let if_given_up = Presence::until(|| {
                let is_silent = self.clock.now().since(began) >= SILENT_AFTER;
                self.first.store(server + usize::from(is_silent), Relaxed);
            });
            let outcome = connect(server, limit / count as u32).await;
            if_given_up.stay();

            match outcome {
                Ok(session) if session.is_read_only() => read_only = Some(session),
                Ok(session) => {
                    self.first.store(server, Relaxed);
                    self.took_writes.store(true, Relaxed);
                    return Ok(session);
                }
                Err(failure) if to_report.as_ref().is_none_or(|known| weight(failure.kind) > weight(known.kind)) => {
                    to_report = Some(failure);
                }
                Err(_) => {}
            }
        }

        let may_have_missed_primary = to_report.as_ref().is_some_and(|failure| weight(failure.kind) > 0);
        match read_only.filter(|_| !may_have_missed_primary) {
            Some(session) => Ok(session),
            None => Err(to_report.unwrap_or_else(|| Failure::misconfigured("the settings name no server"))),
        }
    }

    /// Whether the client could write at least once.
    pub fn took_writes(&self) -> bool {
        self.took_writes.load(Relaxed)
    }

    /// For a client that could write before, a server that is read-only now is only unavailable for a while.
    pub fn in_context(&self, mut failure: Failed<S>) -> Failed<S> {
        if failure.cause == S::READ_ONLY && self.took_writes() {
            failure.kind = ErrorKind::Unavailable;
        }
        failure
    }
}

/// Which failure to report if there are several servers: first a wrong password; then an unreachable server, which may
/// be the primary, so that a retry can help; then a replica.
fn weight(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::PermissionDenied => 2,
        ErrorKind::Unavailable => 1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    #[derive(Clone, Copy, Debug, Default, PartialEq)]
    struct AnyCause;

    impl Cause for AnyCause {
        const STORE: &'static str = "a store";
    }

    struct To(usize);

    impl Session for To {
        type Cause = AnyCause;

        const READ_ONLY: AnyCause = AnyCause;

        fn is_closed(&self) -> bool {
            false
        }

        fn is_read_only(&self) -> bool {
            false
        }
    }

    #[tokio::test]
    async fn c1_callers_that_give_up_get_past_a_silent_server() {
        let clock = ManualClock::new();
        let primary = Primary::new(Arc::new(clock.clone()));
        let connect = async |server, _| if server == 0 { std::future::pending().await } else { Ok(To(server)) };
        let dial_for = async |span| {
            tokio::select! {
                biased;
                session = primary.dial(3, Duration::MAX, connect) => Some(session.unwrap().0),
                () = async { clock.advance(span) } => None,
            }
        };
        assert_eq!(dial_for(SILENT_AFTER / 2).await, None);
        assert_eq!(dial_for(SILENT_AFTER).await, None, "the first call was too short to tell");
        assert_eq!(dial_for(SILENT_AFTER).await, Some(1));
        assert_eq!(dial_for(SILENT_AFTER).await, Some(1), "and stay there");
    }

    #[tokio::test]
    async fn c1_a_caller_that_gives_up_does_not_go_back_to_a_server_that_has_failed() {
        let primary = Primary::<To>::new(Arc::new(ManualClock::new()));
        let tried = std::cell::RefCell::new(Vec::new());
        let connect = async |server, _| {
            tried.borrow_mut().push(server);
            if server == 0 { Err(Failure::unavailable("silent")) } else { std::future::pending().await }
        };
        for _ in 0..2 {
            tokio::select! {
                biased;
                _ = primary.dial(2, Duration::MAX, connect) => panic!("no server answers"),
                () = async {} => {}
            }
        }
        assert_eq!(*tried.borrow(), [0, 1, 1]);
    }
}
