//! The outcomes of work that is done once.

use std::fmt;

use fencepost_core::{
    claim::{Claimant, Contention},
    error::{Error, ErrorKind, Operation},
};

/// What happened in a call to [`Once::run`](super::Once::run) or [`Once::spawn`](super::Once::spawn).
///
/// Those calls return `Ok` even if the work failed or was refused. So either match on this value, or call
/// [`into_result`](Ran::into_result) if you only need the result. The compiler warns you if you do neither:
///
/// ```compile_fail
/// #[deny(unused_must_use)]
/// async fn bill(locks: &fencepost::Locks<fencepost::Efficiency>) -> Result<(), fencepost::Error> {
///     let work = async { Ok::<_, fencepost::Error>(()) };
///     locks.once("invoice/1001").spawn(work).await?; // add `.into_result()?`
///     Ok(())
/// }
/// ```
#[derive(Debug)]
#[must_use = "the work may have failed or not run: match on this, or call `into_result`"]
pub enum Ran<T, E> {
    /// This call did the work, and its result is stored for later calls.
    Now(T),
    /// This call did the work, but later calls will not get its result.
    NotKept {
        /// The result of the work.
        value: T,
        /// Why it was not stored, which determines what later calls will find.
        why: NotKept,
    },
    /// An earlier call did the work, and this is its result.
    Repeated(Kept<T>),
    /// This call did not do the work, and has no result either.
    Refused(Refusal),
    /// This call ran the work, and it failed. The key is free again, so a later call retries it.
    Failed(E),
}

/// The stored result of an earlier call, along with who did the work and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept<T> {
    /// The result of the work.
    pub value: T,
    /// The client that did the work, for display.
    pub by: Claimant,
    /// When the work ended, in milliseconds since 1970, on the clock of the client that did it.
    pub at_unix_ms: u64,
}

/// The reason why a call neither did the work nor got its result.
///
/// In a web handler, respond with [`status`](Refusal::status), which follows the IETF's draft for the
/// [`Idempotency-Key` header](https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/).
#[derive(Debug)]
pub enum Refusal {
    /// Another caller is doing the work right now, so try again later.
    InProgress(Box<Contention>),
    /// The key was already used with a different [payload](super::Once::fingerprint). Retrying will not help.
    OtherPayload,
    /// The work was done, but its result could not be stored, because it was too long or could not be written as JSON.
    ResultNotKept {
        /// The client that did the work, for display.
        by: Claimant,
        /// When the work ended, in milliseconds since 1970, on the clock of the client that did it.
        at_unix_ms: u64,
    },
}

/// The reason why the result of finished work was not stored.
#[derive(Debug)]
pub enum NotKept {
    /// The result is longer than [`MAX_CELL_BYTES`](crate::cell::MAX_CELL_BYTES) or the server's limit, or cannot be
    /// written as JSON. The store still remembers that the work is done, so later calls get [`Refusal::ResultNotKept`].
    Unfit(Error),
    /// The lease ended during the work, and another client did the work too and stored its result first.
    AnotherWas,
    /// The store did not confirm the write, so a later call may do the work again.
    Unknown(Error),
}

impl<T, E: From<Error>> Ran<T, E> {
    /// Returns the result of the work, whether this call or an earlier one did it.
    ///
    /// It also returns a result that could not be stored for later calls, about which the call has logged a warning.
    ///
    /// # Errors
    /// Returns the work's own error, or the [`Refusal`] converted by [`Refusal::into_error`].
    pub fn into_result(self) -> Result<T, E> {
        match self {
            Ran::Now(value) | Ran::Repeated(Kept { value, .. }) | Ran::NotKept { value, .. } => Ok(value),
            Ran::Refused(refusal) => Err(refusal.into_error().into()),
            Ran::Failed(error) => Err(error),
        }
    }
}

/// What to do about a result that cannot be stored.
pub(crate) const RETURN_PLAIN_DATA: &str = "return a small value that serde can read back, such as `Ok(order.id)`, and \
                                            give each field that it may skip `#[serde(default)]`";

impl NotKept {
    pub(super) fn warn(&self) {
        match self {
            NotKept::Unfit(_) => tracing::warn!("the work is done, but {self}; {RETURN_PLAIN_DATA}"),
            _ => tracing::warn!("the work is done, but {self}"),
        }
    }
}

impl Refusal {
    /// Converts the refusal into an error of the kind [`ErrorKind::Busy`], [`ErrorKind::Mismatch`] or
    /// [`ErrorKind::ResultNotKept`].
    pub fn into_error(self) -> Error {
        let kind = match self {
            Refusal::InProgress(contention) => return contention.into_error(),
            Refusal::OtherPayload => ErrorKind::Mismatch,
            Refusal::ResultNotKept { .. } => ErrorKind::ResultNotKept,
        };
        Error::new(kind, Operation::Run, self.to_string()).not_applied()
    }

    /// Returns the HTTP status to respond with: 409 while the work is running, 422 for a different payload, and 410 if
    /// the result could not be stored.
    pub fn status(&self) -> u16 {
        match self {
            Refusal::InProgress(_) => 409,
            Refusal::OtherPayload => 422,
            Refusal::ResultNotKept { .. } => 410,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::InProgress(busy) => match &busy.holder {
                Some(holder) => write!(f, "{} is doing this work now; try again later", holder.claimant),
                None => f.write_str("another client is doing this work now; try again later"),
            },
            Refusal::OtherPayload => f.write_str("another request has used this key; use a new key for a new request"),
            Refusal::ResultNotKept { by, .. } => {
                write!(
                    f,
                    "{by} has run this work but left no result, for example because that was too long or the work's \
                     transaction was rolled back; the work is not done again"
                )
            }
        }
    }
}

impl fmt::Display for NotKept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotKept::Unfit(error) => {
                write!(f, "the result cannot be stored, so a repeated request gets no result: {error}")
            }
            NotKept::AnotherWas => {
                f.write_str("the lease had ended, another client did the work as well, and its result is stored")
            }
            NotKept::Unknown(error) => {
                write!(f, "the result may not be stored, so a repeated request may do the work again: {error}")
            }
        }
    }
}
