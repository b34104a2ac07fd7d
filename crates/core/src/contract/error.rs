//! Every store and primitive returns the same [`Error`] type.

// # Design
//
// **`Display` prints the message, all sources and the advice in one line, and `source()` returns `None`.** People read
// the error of a lock in a log line more often than in a debugger, and a reporter that walks the sources would print
// them twice. Rejected: the usual `source()` chain. The price is that nobody can `downcast` a source.
//
// **No type converts into `Error` by `From`.** The compiler infers the error type of `async { …; Ok(()) }.await?` only
// while that holds, and programs rely on it. Other types have a method `into_error`.

use std::{error::Error as StdError, fmt, io};

use crate::{
    claim::{Contention, LossReason},
    name::LockName,
    secret::masked,
};

/// The error of any Fencepost operation.
///
/// Its message says what went wrong and what to do about it, and already includes all underlying causes, so logging it
/// with `{}` is enough. To handle it in code, use three methods:
///
/// - [`kind`](Error::kind) says what went wrong, such as a busy lock or a lost lease.
/// - [`applied`](Error::applied) says whether the operation took effect, which can be unknown after a timeout.
/// - [`retry`](Error::retry) says whether trying again can help.
///
/// A lock that stays busy is an error of the kind [`ErrorKind::Busy`]. Only the `attempt` methods return it as a normal
/// result, in an [`Attempt`](crate::claim::Attempt).
///
/// # Examples
///
/// ```
/// # use fencepost_core::error::{Applied, Error, ErrorKind, Retry};
/// fn describe(error: &Error) -> &'static str {
///     match error.kind() {
///         ErrorKind::Busy => "someone else holds the lock, so the work has not started",
///         ErrorKind::Lost(_) if error.applied() == Applied::Yes => "the work finished too late",
///         ErrorKind::Lost(_) => "the lock was lost, and the work may be partly done",
///         _ if error.retry() == Retry::Later => "the problem may be temporary",
///         _ => "trying again will not help",
///     }
/// }
/// ```
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    applied: Applied,
    retry: Retry,
    owner_is_spent: bool,
    is_read_only: bool,
    is_at_limit: bool,
    is_crowded: bool,
    operation: Operation,
    message: String,
    advice: Option<String>,
    is_url_advice: bool,
    lock: Option<LockName>,
    store: Option<&'static str>,
    contention: Option<Box<Contention>>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// What went wrong, as returned by [`Error::kind`]. More kinds may be added, so include a catch-all when you match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument such as a name, a TTL or a URL is not valid, so nothing was sent to the store.
    InvalidInput,
    /// The store could not be reached or did not answer in time.
    Unavailable,
    /// The store refused access, for example because of a wrong password, an ACL or file permissions.
    PermissionDenied,
    /// The place where the lock's record belongs holds a value that Fencepost did not write.
    ForeignValue,
    /// The name is already in use in an incompatible way: as another kind of lock, as a semaphore with a different
    /// limit, or as an idempotency key with a different payload. An update that refuses the current value also has this
    /// kind.
    Mismatch,
    /// Stored data is damaged or has an unexpected type. Continuing with a damaged lock could issue the same fence
    /// twice.
    Corrupt,
    /// This kind of store does not support what you asked for.
    Unsupported,
    /// The store is set up in a way that would break the lock, such as a read-only replica or a network file system.
    Misconfigured,
    /// The store granted the lock, or a new session for it, but the reply arrived after the lease's deadline. The
    /// client releases it again. If this keeps happening, use a longer TTL.
    LateGrant,
    /// The lease ended before you released it, so another process may hold the lock now.
    Lost(LossReason),
    /// The client was closed.
    Closed,
    /// Another client held the lock until the wait timeout expired. [`Error::contention`] tells you who.
    Busy,
    /// A latch or a barrier stayed closed until the wait timeout expired.
    TimedOut,
    /// An earlier call did the work for this key, but could not store its result.
    ResultNotKept,
    /// Your own database has rejected a statement or ended the transaction. Only the calls for `sqlx` return this.
    Transaction,
}

/// Whether a failed operation took effect, as returned by [`Error::applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Applied {
    /// The operation changed nothing.
    No,
    /// The operation took effect despite the error.
    Yes,
    /// The operation may have taken effect, or may still do so, as after a request that got no reply.
    Unknown,
}

/// Whether it is worth trying again, as returned by [`Error::retry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// The problem may be temporary, so the same call can succeed later.
    Later,
    /// Repeating the same call will not help until something has changed, such as the input, the permissions or the
    /// settings. A lost lease also counts as this, because it stays lost and you have to take the lock again.
    AfterChange,
}

/// The operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Parsing a name, a TTL or a URL.
    Parse,
    /// Opening a store.
    Open,
    /// Taking a lock or a place in its queue.
    Claim,
    /// Waiting in the queue.
    Wait,
    /// Extending a lease.
    Renew,
    /// Releasing a lock.
    Release,
    /// Listing holders and waiters.
    Inspect,
    /// Breaking a lock by force.
    Force,
    /// Changing the limit of a semaphore.
    Resize,
    /// Reading or changing a cell.
    Update,
    /// Running the caller's work under the lease.
    Run,
    /// Removing the records of unused names.
    Prune,
}

impl Error {
    /// Returns what went wrong.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether the operation took effect. Check this before you repeat anything that must not happen twice.
    pub fn applied(&self) -> Applied {
        self.0.applied
    }

    /// Returns whether trying again can help.
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// Returns the operation that failed.
    pub fn operation(&self) -> Operation {
        self.0.operation
    }

    /// Returns the name of the lock that the error concerns, if any.
    pub fn lock(&self) -> Option<&LockName> {
        self.0.lock.as_ref()
    }

    /// Returns the name of the store, if the call got far enough to involve one.
    pub fn store(&self) -> Option<&'static str> {
        self.0.store
    }

    /// Returns advice on what to do next, if there is any. The error's message already includes it.
    pub fn advice(&self) -> Option<&str> {
        // A URL that has opened the store is right, and advice to correct it would mislead during an outage.
        if self.0.is_url_advice && self.0.operation != Operation::Open {
            return Some("check that the server is running and can be reached");
        }
        self.0.advice.as_deref()
    }

    /// Returns who holds the lock, if the kind is [`ErrorKind::Busy`].
    pub fn contention(&self) -> Option<&Contention> {
        self.0.contention.as_deref()
    }

    /// Returns whether the server refused the operation because it is read-only.
    ///
    /// The URL may point to a replica by mistake, or a switchover may be in progress. The client cannot tell which, so
    /// it keeps trying until the wait timeout expires, whatever [`retry`](Error::retry) says.
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only
    }
}

/// # For authors of stores
///
/// You only need these methods to create errors in a store or a layer of your own.
impl Error {
    /// Creates an error whose outcome is [`Applied::Unknown`] until you set it. `kind` determines whether a retry can
    /// help.
    pub fn new(kind: ErrorKind, operation: Operation, message: impl Into<String>) -> Self {
        let retry = match kind {
            ErrorKind::Unavailable | ErrorKind::LateGrant | ErrorKind::Busy | ErrorKind::TimedOut => Retry::Later,
            _ => Retry::AfterChange,
        };

        Self(Box::new(Inner {
            kind,
            applied: Applied::Unknown,
            retry,
            owner_is_spent: false,
            is_read_only: false,
            is_at_limit: false,
            is_crowded: false,
            operation,
            message: message.into(),
            advice: None,
            is_url_advice: false,
            lock: None,
            store: None,
            contention: None,
            source: None,
        }))
    }

    /// Records that the operation changed nothing.
    pub fn not_applied(mut self) -> Self {
        self.0.applied = Applied::No;
        self
    }

    /// Records that the operation took effect.
    pub fn applied_in_full(mut self) -> Self {
        self.0.applied = Applied::Yes;
        self
    }

    /// Records that the outcome is unknown, for example because an earlier attempt of the same call may have succeeded.
    pub fn outcome_unknown(mut self) -> Self {
        self.0.applied = Applied::Unknown;
        self
    }

    /// Records that the outcome is unknown if an earlier attempt of the same call was `unclear`.
    pub fn after_unclear(self, unclear: bool) -> Self {
        if unclear { self.outcome_unknown() } else { self }
    }

    /// Marks the owner token as spent, so that the client releases its claim and repeats it with a new token.
    ///
    /// A store must call this if it has sent a release as part of the claim, because a copy of that release may still
    /// be on its way and would delete a new grant.
    pub fn spending_owner(mut self) -> Self {
        self.0.owner_is_spent = true;
        self
    }

    /// Returns whether the error was marked with [`spending_owner`](Error::spending_owner).
    pub fn owner_is_spent(&self) -> bool {
        self.0.owner_is_spent
    }

    /// Records that the server is [read-only](Error::is_read_only).
    pub fn read_only(mut self) -> Self {
        self.0.is_read_only = true;
        self
    }

    /// Marks the error as the refusal of a full queue. A caller that went on claiming would add to its load.
    pub(crate) fn at_limit(mut self) -> Self {
        self.0.is_at_limit = true;
        self
    }

    /// Records that the store is healthy, and the request has only lost its races against other clients of the lock.
    pub(crate) fn crowded(mut self) -> Self {
        self.0.is_crowded = true;
        self
    }

    /// Whether the request failed only because of other clients of the lock, so that the error is no sign of an outage.
    #[doc(hidden)]
    pub fn is_crowded(&self) -> bool {
        self.0.is_crowded
    }

    /// Whether a caller with a wait timeout tries again: a retry can help and no queue is full, or the server is
    /// read-only.
    #[doc(hidden)]
    pub fn is_worth_waiting_out(&self) -> bool {
        (self.retry() != Retry::AfterChange && !self.0.is_at_limit) || self.is_read_only()
    }

    /// Sets whether the operation took effect.
    pub fn with_applied(mut self, applied: Applied) -> Self {
        self.0.applied = applied;
        self
    }

    /// Sets the advice, a sentence that tells the user what to do next.
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.0.advice = Some(advice.into());
        self.0.is_url_advice = false;
        self
    }

    /// Like [`advise`](Error::advise), for advice to correct the URL. It is given only while the store is being opened.
    pub(crate) fn advise_on_url(self, advice: impl Into<String>) -> Self {
        let mut error = self.advise(advice);
        error.0.is_url_advice = true;
        error
    }

    /// Sets the operation that failed.
    pub fn during(mut self, operation: Operation) -> Self {
        self.0.operation = operation;
        self
    }

    /// Sets the lock that the error concerns.
    pub fn on_lock(mut self, name: &LockName) -> Self {
        self.0.lock = Some(name.clone());
        self
    }

    /// Like [`on_lock`](Error::on_lock), but does nothing for `None`.
    pub fn about(self, lock: Option<&LockName>) -> Self {
        if let Some(name) = lock { self.on_lock(name) } else { self }
    }

    /// Sets the store, using the name from its capabilities.
    pub fn in_store(mut self, store: &'static str) -> Self {
        self.0.store = Some(store);
        self
    }

    /// Sets the underlying cause. Its text becomes part of the message, so it must not contain a secret.
    pub fn caused_by(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// The same error for one more caller. The copy has only the text of the cause.
    #[doc(hidden)] // for stores
    pub fn copied(&self) -> Self {
        let Inner { message, advice, lock, contention, source, .. } = &*self.0;
        let source = source.as_deref().map(|source| chain(source).into());
        Self(Box::new(Inner {
            message: message.clone(),
            advice: advice.clone(),
            lock: lock.clone(),
            contention: contention.clone(),
            source,
            ..*self.0
        }))
    }
}

impl Contention {
    /// Converts this into an error of the kind [`ErrorKind::Busy`].
    pub fn into_error(self) -> Error {
        let error = Error::new(ErrorKind::Busy, Operation::Claim, self.to_string());
        let mut error = error.not_applied().about(self.lock.as_ref()).advise("try again later, or wait longer");
        error.0.contention = Some(Box::new(self));
        error
    }
}

/// Lets work under a lock return an [`io::Result`]. Call `downcast` on its error to get the original one back.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Busy => io::ErrorKind::ResourceBusy,
            ErrorKind::InvalidInput => io::ErrorKind::InvalidInput,
            ErrorKind::PermissionDenied => io::ErrorKind::PermissionDenied,
            ErrorKind::TimedOut => io::ErrorKind::TimedOut,
            ErrorKind::Unsupported => io::ErrorKind::Unsupported,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = &*self.0;
        if let Some(lock) = &inner.lock {
            // An update concerns a cell, although its name has the type of a lock's.
            let what = if inner.operation == Operation::Update { "cell" } else { "lock" };
            write!(f, "{what} {lock:?}: ")?;
        }

        // Messages and servers quote names and keys, which can contain a password.
        f.write_str(&masked(&inner.message))?;
        let mut below = inner.source.as_deref().map(|source| source as &dyn StdError);
        while let Some(source) = below {
            write!(f, ": {}", masked(&source.to_string()))?;
            below = source.source();
        }

        if inner.applied == Applied::Unknown && inner.operation.changes_anything() {
            match inner.operation {
                Operation::Claim | Operation::Wait => f.write_str(" (the store may have granted the lock)")?,
                operation => write!(f, " (the {operation} may have taken effect)")?,
            }
        }
        if let Some(advice) = self.advice() {
            write!(f, "; {}", masked(advice))?;
        }
        Ok(())
    }
}

/// Starts with the readable message, because this is what `main` and `unwrap` print.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { kind, applied, retry, operation, .. } = &*self.0;
        write!(f, "{self} [{kind:?}, operation: {operation:?}, applied: {applied:?}, retry: {retry:?}]")
    }
}

impl Operation {
    /// Whether there is anything in the store that its failure could leave in doubt.
    fn changes_anything(self) -> bool {
        match self {
            Self::Claim | Self::Wait | Self::Renew | Self::Release => true,
            Self::Force | Self::Resize | Self::Update | Self::Prune => true,
            Self::Parse | Self::Open | Self::Inspect | Self::Run => false,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::Parse => "input",
            Operation::Open => "opening",
            Operation::Claim => "claim",
            Operation::Wait => "wait",
            Operation::Renew => "renewal",
            Operation::Release => "release",
            Operation::Inspect => "listing",
            Operation::Force => "break",
            Operation::Prune => "pruning",
            Operation::Resize => "change of the limit",
            Operation::Update => "update",
            Operation::Run => "work",
        })
    }
}

impl StdError for Error {
    // The message already carries the whole chain; a source as well would print it twice in
    // every reporter that walks sources.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        None
    }
}

/// Formats another library's error and all its sources as one line, for use in a message.
pub fn chain(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    let mut below = error.source();
    while let Some(source) = below {
        let more = source.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        below = source.source();
    }
    one_line(&text)
}

/// Makes foreign text safe for a message, by keeping its first 300 characters and replacing control characters.
pub fn one_line(text: &str) -> String {
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c2_only_an_operation_that_writes_is_reported_as_unknown() {
        let message = |operation| Error::new(ErrorKind::Unavailable, operation, "no answer").to_string();
        assert_eq!(message(Operation::Release), "no answer (the release may have taken effect)");
        assert_eq!(message(Operation::Inspect), "no answer");
    }

    #[test]
    fn no_part_of_an_error_shows_a_password() {
        let url = "postgres://app:tulip77@db/shop";
        let error = Error::new(ErrorKind::Busy, Operation::Claim, url).caused_by(url).advise(url);
        let error = error.on_lock(&LockName::new(url).unwrap());
        assert_eq!(format!("{error:?}").matches("postgres://app:***@db/shop").count(), 4);
        assert_eq!(error.lock().unwrap().to_string(), url);
    }

    #[test]
    fn a_cell_is_not_called_a_lock() {
        let name = LockName::new("x").unwrap();
        let message =
            |operation| Error::new(ErrorKind::Unavailable, operation, "no").not_applied().on_lock(&name).to_string();
        assert_eq!([message(Operation::Update), message(Operation::Claim)], ["cell \"x\": no", "lock \"x\": no"]);
    }
}
