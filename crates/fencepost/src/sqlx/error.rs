//! Why a fenced transaction, a transaction lock or `transaction_once` has failed.

use std::{error::Error as StdError, fmt};

use sqlx::error::DatabaseError;

use crate::{
    ErrorKind,
    claim::LossReason,
    error::{Applied, Operation, Retry},
};

/// The error of a fenced transaction, a transaction lock or `transaction_once`.
///
/// Both `sqlx::Error` and `fencepost::Error` convert into it, so you can use `?` on queries and locks in the same
/// function. A web service can answer with its [`status`](Self::status), and [`kind`](Self::kind),
/// [`applied`](Self::applied) and [`retry`](Self::retry) mean the same as for every other error of Fencepost.
///
/// It converts into `sqlx::Error` too, so your work can return `sqlx::Result`. `Error::from` then gets it back.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A newer holder has reached one of the rows, or a row is missing after the lease was lost. The transaction was
    /// rolled back, so take the lock again and repeat the work.
    Stale(String),
    /// A row belongs to a lock that the transaction does not hold.
    WrongLock(String),
    /// The lease has ended, or its store has failed.
    Lease(crate::Error),
    /// The transaction ended during the work, either because the work caught an error such as a deadlock, or because it
    /// committed or rolled back itself. Part of the work may be committed, so don't simply repeat it.
    Aborted,
    /// A row is missing or incorrectly named, its table is not strict, it has a fence from another store, or a transaction was
    /// open. For a transaction lock, a name is not valid, or the lock would protect nothing in this transaction.
    Invalid(String),
    /// The key of `transaction_once` is too long or not valid. Unlike `Invalid`, that is usually the fault of your client.
    InvalidKey(crate::Error),
    /// Any other database error, such as a restart. If a fenced transaction returns it, the work is not committed.
    Database(sqlx::Error),
    /// The connection failed during the commit, so the work is either committed in full or not at all. Find out which
    /// before you repeat it.
    CommitUnknown(sqlx::Error),
    /// The wait timeout has expired, because another client held the lock or another transaction had locked a named row.
    /// The work has not begun.
    Busy(crate::Error),
    /// `transaction_once` has neither done the work nor returned its result. The transaction can go on.
    Refused(Refusal),
}

/// The reason why `transaction_once` neither did the work nor returned its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another transaction is doing the work right now, so try again later.
    InProgress,
    /// The key was already used with a different payload. Retrying will not help.
    OtherPayload,
    /// The work was done, but its result could not be stored.
    ResultNotKept,
}

impl Refusal {
    /// Returns the HTTP status to respond with: 409 while the work is running, 422 for a different payload, and 410 if
    /// the result could not be stored.
    pub fn status(self) -> u16 {
        match self {
            Refusal::InProgress => 409,
            Refusal::OtherPayload => 422,
            Refusal::ResultNotKept => 410,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::InProgress => "another transaction is doing this work now; try again later",
            Refusal::OtherPayload => "another request has used this key; use a new key for a new request",
            Refusal::ResultNotKept => "this work is done, but its result was not stored; look it up in your data",
        })
    }
}

impl Error {
    /// Returns what went wrong. Mistakes in the program or its tables are [`ErrorKind::Misconfigured`], so that only a
    /// bad key, or a bad name of a lease, is [`ErrorKind::InvalidInput`].
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Lease(error) | Error::Busy(error) | Error::InvalidKey(error) => error.kind(),
            Error::Stale(_) => ErrorKind::Lost(LossReason::TakenOver),
            Error::WrongLock(_) | Error::Invalid(_) => ErrorKind::Misconfigured,
            Error::Refused(Refusal::InProgress) => ErrorKind::Busy,
            Error::Refused(Refusal::OtherPayload) => ErrorKind::Mismatch,
            Error::Refused(Refusal::ResultNotKept) => ErrorKind::ResultNotKept,
            Error::CommitUnknown(_) => ErrorKind::Unavailable,
            Error::Database(error) if is_unreachable(error) => ErrorKind::Unavailable,
            Error::Database(_) | Error::Aborted => ErrorKind::Transaction,
        }
    }

    /// Returns whether the work is committed.
    ///
    /// After a broken connection that is unknown, because the error may be that of your own `commit().await?`. The answer
    /// covers only the call that has failed, so it can be `No` even if an earlier call in your function has committed.
    pub fn applied(&self) -> Applied {
        match self {
            Error::Lease(error) if error.operation() == Operation::Run => error.applied(),
            Error::Database(sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed) => Applied::No,
            Error::Database(error) if is_unreachable(error) => Applied::Unknown,
            Error::CommitUnknown(_) | Error::Aborted => Applied::Unknown,
            _ => Applied::No,
        }
    }

    /// Returns whether repeating the call can help, which it also does after a deadlock or a serialization failure. Check
    /// [`applied`](Self::applied) first, unless the work has an idempotency key.
    pub fn retry(&self) -> Retry {
        match (self, self.kind()) {
            (Error::Lease(error), _) => error.retry(),
            (_, ErrorKind::Busy | ErrorKind::Unavailable) => Retry::Later,
            _ if self.is_conflict() => Retry::Later,
            _ => Retry::AfterChange,
        }
    }

    /// Returns the HTTP status to respond with:
    ///
    /// | status | when |
    /// |---|---|
    /// | 400 | the key, or the name of a lease, is not valid |
    /// | 409, 410, 422 | `transaction_once` has [refused](Refusal::status) the call |
    /// | 503 | nothing is committed, and the same request can succeed later |
    /// | 500 | the work may be committed, or the program is at fault |
    pub fn status(&self) -> u16 {
        let is_temporary =
            self.retry() == Retry::Later || matches!(self.kind(), ErrorKind::Lost(_) | ErrorKind::Closed);
        match self {
            Error::Refused(refusal) => refusal.status(),
            _ if self.kind() == ErrorKind::InvalidInput => 400,
            _ if is_temporary && self.applied() == Applied::No => 503,
            _ => 500,
        }
    }

    /// Whether the server has rolled the transaction back in favour of another one.
    pub(super) fn is_conflict(&self) -> bool {
        let Error::Database(sqlx::Error::Database(reply)) = self else { return false };
        // MariaDB's snapshot isolation reports error 1020, which has no SQLSTATE of its own.
        #[cfg(feature = "sqlx-mysql")]
        if reply.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>().is_some_and(|error| error.number() == 1020) {
            return true;
        }
        matches!(reply.code().as_deref(), Some("40001" | "40P01"))
    }
}

/// Whether the error is that of a connection or a pool, and not of a statement or its result.
fn is_unreachable(error: &sqlx::Error) -> bool {
    use sqlx::Error::{Database, Io, PoolClosed, PoolTimedOut, Protocol, Tls, WorkerCrashed};
    matches!(error, Database(_) | Io(_) | Tls(_) | Protocol(_) | PoolTimedOut | PoolClosed | WorkerCrashed)
        && is_disconnect(error)
}

/// Whether the connection or the server has failed in a way that can follow a successful commit.
pub(super) fn is_disconnect(error: &sqlx::Error) -> bool {
    let Some(reply) = error.as_database_error() else { return true };
    // The SQLSTATE classes with which a server or a pooler can end a session. MySQL's is 70.
    reply.code().is_some_and(|code| ["08", "53", "57P", "58", "70", "XX"].iter().any(|class| code.starts_with(class)))
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let sqlx::Error::Database(reply) = error else { return Error::Database(error) };
        let reply = match reply.try_downcast::<Carried>() {
            Ok(carried) => return carried.error,
            Err(reply) => reply,
        };
        match reply.code().as_deref().unwrap_or_default() {
            "FP002" | "45FP2" => Error::Stale(reply.message().to_owned()),
            "FP011" | "45FP5" => Error::WrongLock(reply.message().to_owned()),
            "FP016" => Error::Aborted,
            _ => Error::Database(sqlx::Error::Database(reply)),
        }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        if error.kind() == ErrorKind::Busy { Error::Busy(error) } else { Error::Lease(error) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Stale(reason) => {
                write!(f, "{reason}, so the transaction is rolled back; acquire the lock again and repeat the work")
            }
            Error::WrongLock(reason) => {
                write!(f, "{reason}, so the transaction is rolled back; name each row with the lease of its own lock")
            }
            Error::Lease(error) | Error::Busy(error) | Error::InvalidKey(error) => error.fmt(f),
            Error::Aborted => f.write_str(
                "the transaction has ended during the work, so `fenced` could not check it, and it cannot undo any \
                 later statements, or on MySQL what the work has committed itself; return database errors from the \
                 work, and leave the commit to `fenced`",
            ),
            Error::Invalid(message) => f.write_str(message),
            Error::Refused(refusal) => refusal.fmt(f),
            Error::Database(error) => error.fmt(f),
            Error::CommitUnknown(error) => write!(
                f,
                "the commit got no reply ({error}), so the work may or may not be committed; read the data before you \
                 repeat it"
            ),
        }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Error::Database(error) | Error::CommitUnknown(error) => Some(error),
            _ => None,
        }
    }
}

impl From<Error> for sqlx::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Database(error) => error,
            error => Carried { message: error.to_string(), error }.into(),
        }
    }
}

/// One of our errors inside a `sqlx::Error`.
#[derive(Debug)]
struct Carried {
    message: String,
    error: Error,
}

impl fmt::Display for Carried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Carried {}

impl DatabaseError for Carried {
    fn message(&self) -> &str {
        &self.message
    }

    fn kind(&self) -> sqlx::error::ErrorKind {
        sqlx::error::ErrorKind::Other
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        self
    }
}
