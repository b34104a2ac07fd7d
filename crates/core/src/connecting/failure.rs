//! What went wrong between a client and its server. One failure can concern many locks, and becomes an [`Error`] for
//! each.

use std::borrow::Cow;

use futures_util::TryFutureExt;

use crate::{
    error::{Applied, Error, ErrorKind, Operation},
    name::LockName,
    refusal::Refusal,
    store::BoxFuture,
};

/// The store-specific cause of a failure. It decides, for instance, whether the store connects again.
pub trait Cause: Default {
    /// The store's name in messages.
    const STORE: &'static str;

    /// Whether the server takes no writes; see [`Error::is_read_only`].
    fn is_read_only(&self) -> bool {
        false
    }

    /// Whether a limit of the store is reached, so that a request must not try again by itself.
    #[doc(hidden)]
    fn is_at_limit(&self) -> bool {
        false
    }

    /// See [`Error::is_crowded`].
    #[doc(hidden)]
    fn is_crowded(&self) -> bool {
        false
    }
}

/// A failure, in words that a user can act on. They must contain no secret.
#[derive(Clone, Debug)]
pub struct Failure<C> {
    /// The kind of the errors.
    pub kind: ErrorKind,
    /// Whether the request took effect.
    pub applied: Applied,
    /// Whether the server may still apply the request. If not, it can have applied it before.
    pub pending: bool,
    /// The store-specific cause.
    pub cause: C,
    message: Box<str>,
    /// The server's own words.
    quote: Option<Box<str>>,
    advice: Option<Cow<'static, str>>,
    is_url_advice: bool,
    refusal: Option<Refusal>,
}

impl<C: Cause> Failure<C> {
    /// A failure without advice.
    pub fn new(kind: ErrorKind, applied: Applied, message: impl Into<Box<str>>) -> Self {
        let pending = applied == Applied::Unknown;
        let message = message.into();
        let cause = C::default();
        Self { kind, applied, pending, cause, message, quote: None, advice: None, is_url_advice: false, refusal: None }
    }

    /// The server is unreachable, or refuses for now. Nothing was applied.
    pub fn unavailable(message: impl Into<Box<str>>) -> Self {
        Self::new(ErrorKind::Unavailable, Applied::No, message)
    }

    /// The answer is missing, so the server may have applied the request.
    pub fn unanswered(message: impl Into<Box<str>>) -> Self {
        Self::new(ErrorKind::Unavailable, Applied::Unknown, message)
    }

    /// An administrator must change something. Nothing was applied.
    pub fn misconfigured(message: impl Into<Box<str>>) -> Self {
        Self::new(ErrorKind::Misconfigured, Applied::No, message)
    }

    /// The client lacks a permission. Nothing was applied.
    pub fn denied(message: impl Into<Box<str>>) -> Self {
        Self::new(ErrorKind::PermissionDenied, Applied::No, message)
    }

    /// The store was closed, so the client sent nothing.
    pub fn closed() -> Self {
        Self::new(ErrorKind::Closed, Applied::No, format!("this program has closed its connection to {}", C::STORE))
    }

    /// The host refuses the connection.
    pub fn nothing_listens(address: &str) -> Self {
        Self::unavailable(format!("nothing listens at {address}"))
            .advise_on_url("start the server, or correct the host and port in the URL")
    }

    /// The server sent a reply that is not part of its protocol.
    pub fn not_understood() -> Self {
        let message = format!("{} gave an answer that this client does not understand", C::STORE);
        Self::new(ErrorKind::Misconfigured, Applied::Unknown, message)
    }

    /// The change of a cell may have been applied, but another client has written the cell since.
    pub fn overwritten() -> Self {
        Self::unanswered(format!(
            "{} did not answer a change, and another client has changed the value since",
            C::STORE
        ))
    }

    /// The claim does not fit the present use of the name.
    pub fn refused(refusal: Refusal) -> Self {
        let message = "the name is in use as another kind of lock";
        Self { refusal: Some(refusal), ..Self::new(ErrorKind::Mismatch, Applied::No, message) }
    }

    /// Sets the cause.
    pub fn because(self, cause: C) -> Self {
        Self { cause, ..self }
    }

    /// Adds the server's own words.
    pub fn quoting(self, quote: impl Into<Box<str>>) -> Self {
        Self { quote: Some(quote.into()), ..self }
    }

    /// Adds what the user should do next.
    pub fn advise(self, advice: impl Into<Cow<'static, str>>) -> Self {
        Self { advice: Some(advice.into()), is_url_advice: false, ..self }
    }

    /// Like [`advise`](Self::advise), for advice to correct the URL. It is given only while the store is being opened.
    #[doc(hidden)] // for stores
    pub fn advise_on_url(self, advice: &'static str) -> Self {
        Self { is_url_advice: true, ..self.advise(advice) }
    }

    /// Takes the advice of the failure that has caused this one.
    pub fn advise_as(self, other: &Self) -> Self {
        Self { advice: other.advice.clone(), is_url_advice: other.is_url_advice, ..self }
    }

    /// Adds what happened next.
    pub fn then(self, next: &str) -> Self {
        Self { message: format!("{}, and {next}", self.message).into(), ..self }
    }

    /// Adds the address of the server, unless the message has it.
    pub fn at(self, address: &str) -> Self {
        if self.message.contains(address) {
            return self;
        }
        Self { message: format!("{address}: {}", self.message).into(), ..self }
    }

    /// States that the server has not applied the request, and will not.
    pub fn not_applied(self) -> Self {
        Self { applied: Applied::No, pending: false, ..self }
    }

    /// States that the server will not apply the request from now on. It may have done so before.
    pub fn no_longer_pending(self) -> Self {
        Self { pending: false, ..self }
    }

    /// States that an earlier try of the same request may take effect.
    pub fn outcome_unknown(self) -> Self {
        Self { applied: Applied::Unknown, pending: true, ..self }
    }

    /// Like [`outcome_unknown`](Self::outcome_unknown), if an earlier try was `unclear`.
    pub fn after_unclear(self, unclear: bool) -> Self {
        if unclear { self.outcome_unknown() } else { self }
    }

    /// Like [`outcome_unknown`](Self::outcome_unknown), if the `first` try may have taken effect.
    pub fn after(self, first: &Self) -> Self {
        self.after_unclear(first.applied != Applied::No)
    }

    /// What happened, without advice.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The server's own words, if the failure has them.
    pub fn quote(&self) -> Option<&str> {
        self.quote.as_deref()
    }

    /// What the user should do next, if something helps.
    pub fn advice(&self) -> Option<&str> {
        self.advice.as_deref()
    }

    /// Whether the claim does not fit the present use of the name.
    pub fn is_refusal(&self) -> bool {
        self.refusal.is_some()
    }

    /// The error of one operation on one lock.
    pub fn error(&self, operation: Operation, name: Option<&LockName>) -> Error {
        if let (Some(refusal), Some(name)) = (self.refusal, name) {
            return refusal.error(operation, name).in_store(C::STORE);
        }
        let mut error = Error::new(self.kind, operation, self.message()).with_applied(self.applied);
        if let Some(quote) = self.quote() {
            error = error.caused_by(quote);
        }
        if let Some(advice) = self.advice() {
            error = if self.is_url_advice { error.advise_on_url(advice) } else { error.advise(advice) };
        }
        if self.cause.is_read_only() {
            error = error.read_only();
        }
        if self.cause.is_at_limit() {
            error = error.at_limit();
        }
        if self.cause.is_crowded() {
            error = error.crowded();
        }
        error.in_store(C::STORE).about(name)
    }
}

/// Boxes the future of a store's operation, and turns its failure into an error that names the operation and the lock.
pub fn with_context<'a, T, C: Cause>(
    operation: Operation,
    name: Option<&'a LockName>,
    work: impl Future<Output = Result<T, Failure<C>>> + Send + 'a,
) -> BoxFuture<'a, Result<T, Error>> {
    // An `async` block would store the future twice.
    Box::pin(work.map_err(move |failure| failure.error(operation, name)))
}
