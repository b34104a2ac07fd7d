//! Passwords and tokens that can change while a client runs.
//!
//! # Design
//!
//! **A login bridges both orders of a rotation.** Nobody changes a server and its clients' files at the same instant.
//! If the file comes first, the client falls back on the password that worked last. If the server comes first, its
//! refusal counts as an outage for a limited time. Rejected: waiting without a limit, which hides a revoked login (C4).

use std::{error::Error as StdError, fmt, sync::Arc, thread, time::Duration};

use tokio::sync::oneshot;

pub(crate) use super::masking::has_login;
pub use super::masking::masked;
use crate::{
    clock::{BootClock, Clock, Moment},
    error::{Error, ErrorKind, Operation, chain},
    failure::{Cause, Failure},
    mutex::Mutex,
    store::BoxFuture,
};

/// How long a client that has logged in before waits for a new password. Kubernetes takes a minute or more to update
/// the file of a secret.
pub(crate) const GRACE: Duration = Duration::from_secs(180);
/// The time limit for a password function.
const SUPPLY_WITHIN: Duration = Duration::from_secs(10);

type BoxError = Box<dyn StdError + Send + Sync>;
type Supply = Box<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

/// A password or token for a store, which is either fixed or fetched anew at each login.
///
/// Pass it to `LocksBuilder::password` to keep the password out of the URL. A fixed one converts from a string, and for
/// short-lived tokens there is [`from_fn`](Secret::from_fn). Its `Debug` output never shows the value.
///
/// # Examples
///
/// ```
/// # use fencepost_core::secret::Secret;
/// let fixed = Secret::from("correct horse");
/// let rotating = Secret::from_blocking_fn(|| {
///     std::fs::read_to_string("/run/secrets/token").map(|token| token.trim().to_owned())
/// });
/// ```
#[derive(Clone)]
pub struct Secret(Arc<Source>);

struct Source {
    /// `None` for a fixed text.
    supply: Option<Supply>,
    /// `None` for the user's function.
    initial: Option<String>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    accepted: Option<String>,
    refused_since: Option<Moment>,
    supply_is_failing: bool,
}

impl Secret {
    /// Creates a secret that calls `supply` at each login, for credentials that expire, such as a cloud IAM token.
    ///
    /// The function has at most 10 s, so let it cache a token that is slow to fetch. If it fails, the client tries the
    /// password that worked last. If there is none, the login fails with [`ErrorKind::Unavailable`] and the text of
    /// your error, which therefore must not contain a secret.
    pub fn from_fn<F, E>(supply: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Into<BoxError>,
    {
        let supply: Supply = Box::new(move || {
            let supplied = tokio::time::timeout(SUPPLY_WITHIN, supply());
            Box::pin(async move {
                let outcome =
                    supplied.await.map_err(|_| format!("the password function took over {SUPPLY_WITHIN:?}"))?;
                outcome.map_err(|error| format!("the password function failed: {}", chain(&*error.into())))
            })
        });
        Self::new(Some(supply), None)
    }

    /// Like [`from_fn`](Self::from_fn), for a function that blocks. It runs on its own thread, one call at a time.
    pub fn from_blocking_fn<E: Into<BoxError>>(supply: impl Fn() -> Result<String, E> + Send + Sync + 'static) -> Self {
        // With the mutex, a function that hangs costs one thread, and not one for each login.
        let supply = Arc::new(tokio::sync::Mutex::new(supply));
        Self::from_fn(move || {
            let turn = supply.clone().lock_owned();
            async move {
                let supply = turn.await;
                let (sender, outcome) = oneshot::channel::<Result<String, BoxError>>();
                // Not `spawn_blocking`: a runtime that shuts down would wait for it.
                thread::Builder::new().spawn(move || sender.send(supply().map_err(Into::into)))?;
                outcome.await.map_err(|_| "it panicked")?
            }
        })
    }

    /// For stores: a secret in a file, which contains `initial` now. The client calls `read` at each login.
    pub fn reread(initial: String, read: impl Fn() -> Result<String, Error> + Send + Sync + 'static) -> Self {
        let supply: Supply = Box::new(move || Box::pin(std::future::ready(read().map_err(|error| error.to_string()))));
        Self::new(Some(supply), Some(initial))
    }

    fn new(supply: Option<Supply>, initial: Option<String>) -> Self {
        Self(Arc::new(Source { supply, initial, history: Mutex::default() }))
    }

    /// For stores: the fixed text, or what the file contained at first. `None` for a function.
    pub fn initial(&self) -> Option<String> {
        self.0.initial.clone()
    }

    async fn current(&self) -> Result<String, String> {
        let Some(supply) = &self.0.supply else { return Ok(self.initial().unwrap_or_default()) };
        let supplied = supply().await;
        let was_failing = std::mem::replace(&mut self.0.history.lock().supply_is_failing, supplied.is_err());
        supplied.or_else(|reason| {
            let Some(last) = self.accepted().or_else(|| self.initial()) else { return Err(reason) };
            if !was_failing {
                tracing::warn!(target: "fencepost", "{reason}; Fencepost goes on with the password that it had before");
            }
            Ok(last)
        })
    }

    fn accepted(&self) -> Option<String> {
        self.0.history.lock().accepted.clone()
    }

    fn note_success(&self, password: String) {
        let mut history = self.0.history.lock();
        history.accepted = Some(password);
        history.refused_since = None;
    }

    /// Returns whether a new password may still come.
    fn note_refusal(&self, now: Moment) -> bool {
        let mut history = self.0.history.lock();
        let rotates = self.0.supply.is_some() && history.accepted.is_some();
        rotates && now.since(*history.refused_since.get_or_insert(now)) < GRACE
    }
}

/// For stores: calls `attempt` with the current password, and after a refusal with the one that worked last.
///
/// # Errors
/// Returns the errors of `attempt`. During a rotation, a refusal becomes [`ErrorKind::Unavailable`], so that waiters go
/// on waiting.
///
/// # Cancel safety
/// As `attempt`.
pub async fn log_in<T, E: LoginError, F: Future<Output = Result<T, E>>>(
    secret: Option<&Secret>,
    attempt: impl Fn(Option<String>) -> F,
) -> Result<T, E> {
    let Some(secret) = secret else { return attempt(None).await };
    let mut password = secret.current().await.map_err(E::outage)?;
    // A secret outlives its clients and can be shared between them, so its grace period cannot use a client's clock.
    let now = || BootClock.now();
    let mut fallback = secret.accepted().filter(|accepted| *accepted != password);

    loop {
        let error = match attempt(Some(password.clone())).await {
            Ok(connection) => {
                secret.note_success(password);
                return Ok(connection);
            }
            Err(error) => error,
        };

        let Some(refusal) = error.refusal() else { return Err(error) };
        match fallback.take() {
            Some(accepted) => password = accepted,
            None if secret.note_refusal(now()) => {
                return Err(E::outage(format!("{refusal}; the client waits up to {GRACE:?} for a new password")));
            }
            None => return Err(error),
        }
    }
}

/// The errors of a store's login, as [`log_in`] classifies them.
pub trait LoginError {
    /// The message, if the server refused the login.
    fn refusal(&self) -> Option<String>;

    /// Makes a transient error, with nothing applied.
    fn outage(message: String) -> Self;
}

impl<C: Cause> LoginError for Failure<C> {
    fn refusal(&self) -> Option<String> {
        (self.kind == ErrorKind::PermissionDenied).then(|| self.message().to_owned())
    }

    fn outage(message: String) -> Self {
        Self::unavailable(message)
    }
}

impl LoginError for Error {
    fn refusal(&self) -> Option<String> {
        (self.kind() == ErrorKind::PermissionDenied).then(|| self.to_string())
    }

    fn outage(message: String) -> Self {
        Self::new(ErrorKind::Unavailable, Operation::Open, message).not_applied()
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self::new(None, Some(text))
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// A secret equals only its clones.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Secret {}

// A panic of the function leaves the history whole. Without these, a `StoreUrl` could not cross `catch_unwind`.
impl std::panic::UnwindSafe for Secret {}
impl std::panic::RefUnwindSafe for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c4_only_a_secret_that_has_worked_and_can_change_is_waited_for_and_not_for_ever() {
        let now = BootClock::shared().now();
        let rotating = Secret::reread("one".into(), || Ok("one".into()));
        assert!(!rotating.note_refusal(now));
        rotating.note_success("one".into());
        assert!(rotating.note_refusal(now) && rotating.note_refusal(now.after(GRACE / 2)));
        assert!(!rotating.note_refusal(now.after(GRACE)));
        rotating.note_success("two".into());
        assert!(rotating.note_refusal(now.after(GRACE * 2)));

        let fixed = Secret::from("one");
        fixed.note_success("one".into());
        assert!(!fixed.note_refusal(now));
    }

    #[tokio::test(start_paused = true)]
    async fn a_function_that_hangs_gives_way_to_the_password_that_worked() {
        let secret = Secret::from_fn(std::future::pending::<Result<String, String>>);
        assert_eq!(secret.current().await.unwrap_err(), "the password function took over 10s");
        secret.note_success("one".into());
        assert_eq!(secret.current().await.unwrap(), "one");
    }

    #[tokio::test]
    async fn a_blocking_function_that_panics_is_an_error() {
        let secret = Secret::from_blocking_fn::<String>(|| panic!("no vault"));
        assert_eq!(secret.current().await.unwrap_err(), "the password function failed: it panicked");
    }
}
