//! One error type for every store and primitive (C2).
//!
//! # Design
//!
//! **`Display` prints the message, all sources and the advice in one line, and `source()` returns `None`.** People read
//! the error of a lock in a log line more often than in a debugger, and a reporter that walks the sources would print
//! them twice. Rejected: the usual `source()` chain. The price is that nobody can `downcast` a source.
//!
//! **No type converts into `Error` by `From`.** The compiler infers the error type of `async { …; Ok(()) }.await?` only
//! while that holds, and programs rely on it. Other types have a method `into_error`.

use std::{error::Error as StdError, fmt, io};

use crate::{
    claim::{Contention, LossReason},
    name::LockName,
    secret::masked,
};

/// What went wrong, what state the lock is in now, and whether a retry can help.
///
/// A lock that stays busy is an error of the kind [`ErrorKind::Busy`]. Only `attempt` returns it as a result, in an
/// [`Attempt`](crate::claim::Attempt).
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    applied: Applied,
    retry: Retry,
    owner_is_spent: bool,
    is_read_only: bool,
    is_at_limit: bool,
    operation: Operation,
    message: String,
    advice: Option<String>,
    doubts_url: bool,
    lock: Option<LockName>,
    store: Option<&'static str>,
    contention: Option<Box<Contention>>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// The kinds of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The input is invalid. Nothing was sent.
    InvalidInput,
    /// The store could not be reached or did not answer in time.
    Unavailable,
    /// The caller lacks a permission: a wrong password, an ACL, file permissions.
    PermissionDenied,
    /// The store has a foreign value in the place of the lock's record.
    ForeignValue,
    /// The name is in use as another kind of lock, as a semaphore with another limit, or as a key with another payload.
    /// Or an update has refused the present value.
    Mismatch,
    /// The lock's record is damaged. Going on could issue a fence twice.
    Corrupt,
    /// This kind of store does not have what the caller asked for.
    Unsupported,
    /// The store is set up in a way that breaks the lock: a read-only replica, a network file system.
    Misconfigured,
    /// The grant, or a new session for it, arrived after the lease's deadline. The client releases what it got.
    LateGrant,
    /// The lease is lost.
    Lost(LossReason),
    /// The client was closed.
    Closed,
    /// Another client held the lock until the wait timeout expired. [`Error::contention`] names it.
    Busy,
    /// A latch or a barrier stayed closed until the wait timeout expired.
    TimedOut,
    /// An earlier call did the work for this key, but could not store its result.
    ResultNotKept,
}

/// Whether the failed operation took effect in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Applied {
    /// Nothing changed.
    No,
    /// It took effect.
    Yes,
    /// It may have taken effect, or may still do so.
    Unknown,
}

/// Whether trying again can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// The same call may succeed later.
    Later,
    /// It can help only after somebody has changed the input, the permissions or the settings.
    AfterChange,
}

/// The operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Reading names, TTLs, URLs.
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
    /// The kind of failure.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the operation took effect.
    pub fn applied(&self) -> Applied {
        self.0.applied
    }

    /// Whether trying again can help.
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// The operation that failed.
    pub fn operation(&self) -> Operation {
        self.0.operation
    }

    /// The lock, if there is one.
    pub fn lock(&self) -> Option<&LockName> {
        self.0.lock.as_ref()
    }

    /// The store, if the call came that far.
    pub fn store(&self) -> Option<&'static str> {
        self.0.store
    }

    /// What the user should do next, if something helps.
    pub fn advice(&self) -> Option<&str> {
        // A URL that has opened the store is right, and advice to correct it would mislead during an outage.
        if self.0.doubts_url && self.0.operation != Operation::Open {
            return Some("check that the server is running and can be reached");
        }
        self.0.advice.as_deref()
    }

    /// Who holds the lock, if the kind is [`ErrorKind::Busy`].
    pub fn contention(&self) -> Option<&Contention> {
        self.0.contention.as_deref()
    }

    /// Whether the server takes no writes. The URL may name a replica by mistake, or a switchover may be under way. The
    /// client cannot tell which, so it tries again within a wait timeout, whatever [`retry`](Error::retry) says.
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only
    }
}

/// # For authors of stores
///
/// These methods make an error.
impl Error {
    /// A new error. Its outcome is [`Applied::Unknown`] unless another method says otherwise. Its kind decides whether
    /// a retry can help.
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
            operation,
            message: message.into(),
            advice: None,
            doubts_url: false,
            lock: None,
            store: None,
            contention: None,
            source: None,
        }))
    }

    /// Sets the outcome: the store has changed nothing.
    pub fn not_applied(mut self) -> Self {
        self.0.applied = Applied::No;
        self
    }

    /// Sets the outcome: the operation took effect.
    pub fn applied_in_full(mut self) -> Self {
        self.0.applied = Applied::Yes;
        self
    }

    /// Sets the outcome to unknown: this try changed nothing, but an earlier one of the same call may have.
    pub fn outcome_unknown(mut self) -> Self {
        self.0.applied = Applied::Unknown;
        self
    }

    /// Sets the outcome to unknown if an earlier try of the same call was `unclear`.
    pub fn after_unclear(self, unclear: bool) -> Self {
        if unclear { self.outcome_unknown() } else { self }
    }

    /// Marks the owner token as spent: the client releases its claim, and repeats the claim with a new token. A store
    /// must call this if it has sent a release within the claim. A copy of that release may still be on its way, and
    /// would delete a new grant.
    pub fn spending_owner(mut self) -> Self {
        self.0.owner_is_spent = true;
        self
    }

    /// See [`spending_owner`](Error::spending_owner).
    pub fn owner_is_spent(&self) -> bool {
        self.0.owner_is_spent
    }

    /// Marks the error as that of a server that takes no writes.
    pub fn read_only(mut self) -> Self {
        self.0.is_read_only = true;
        self
    }

    /// Marks the error as the refusal of a full queue. A caller that went on claiming would add to its load.
    pub(crate) fn at_limit(mut self) -> Self {
        self.0.is_at_limit = true;
        self
    }

    /// Whether a caller with a wait timeout tries again: a retry can help and no queue is full, or the server is
    /// read-only.
    #[doc(hidden)]
    pub fn is_worth_waiting_out(&self) -> bool {
        (self.retry() != Retry::AfterChange && !self.0.is_at_limit) || self.is_read_only()
    }

    /// Sets the outcome.
    pub fn with_applied(mut self, applied: Applied) -> Self {
        self.0.applied = applied;
        self
    }

    /// Adds what the user should do next, as a sentence.
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.0.advice = Some(advice.into());
        self.0.doubts_url = false;
        self
    }

    /// Like [`advise`](Error::advise), for advice to correct the URL. It is given only while the store is being opened.
    pub(crate) fn advise_on_url(self, advice: impl Into<String>) -> Self {
        let mut error = self.advise(advice);
        error.0.doubts_url = true;
        error
    }

    /// Sets the operation that failed.
    pub fn during(mut self, operation: Operation) -> Self {
        self.0.operation = operation;
        self
    }

    /// Adds the lock.
    pub fn on_lock(mut self, name: &LockName) -> Self {
        self.0.lock = Some(name.clone());
        self
    }

    /// Adds the lock, if there is one.
    pub fn about(self, lock: Option<&LockName>) -> Self {
        if let Some(name) = lock { self.on_lock(name) } else { self }
    }

    /// Adds the store, by the name in its capabilities.
    pub fn in_store(mut self, store: &'static str) -> Self {
        self.0.store = Some(store);
        self
    }

    /// Adds the error that caused it. Its text becomes part of the message, so it must contain no secret.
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
    /// An error of the kind [`ErrorKind::Busy`].
    pub fn into_error(self) -> Error {
        let error = Error::new(ErrorKind::Busy, Operation::Claim, self.to_string());
        let mut error = error.not_applied().about(self.lock.as_ref()).advise("try again later, or wait longer");
        error.0.contention = Some(Box::new(self));
        error
    }
}

/// So that work under a lock can return an [`io::Result`]. [`io::Error::downcast`] returns the original.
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

/// `main` and `unwrap` print this, so it begins with the text for people.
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

/// An error of other code, with all that caused it, for a message.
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

/// The beginning of a text that other code wrote, for a message: without line breaks and other control characters.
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
