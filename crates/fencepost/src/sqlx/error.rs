//! Why a fenced transaction, a transaction lock or `transaction_once` has failed.

use std::fmt;

/// The error of a fenced transaction, a transaction lock or `transaction_once`.
///
/// Both `sqlx::Error` and `fencepost::Error` convert into it, so you can use `?` on queries and locks in the same
/// function.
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
    /// A row is missing or incorrectly named, its table is not strict, or a transaction was open. For a transaction lock, a name is not valid,
    /// or the lock would protect nothing in this transaction.
    Invalid(String),
    /// Any other database error, such as a restart. If a fenced transaction returns it, the work is not committed.
    Database(sqlx::Error),
    /// The connection failed during the commit, so the work is either committed in full or not at all. Find out which
    /// before you repeat it.
    CommitUnknown(sqlx::Error),
    /// Another client held the lock until the wait timeout expired. The work has not begun.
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

/// Whether the connection or the server has failed in a way that can follow a successful commit.
pub(super) fn is_disconnect(error: &sqlx::Error) -> bool {
    let Some(reply) = error.as_database_error() else { return true };
    // The SQLSTATE classes with which a server or a pooler can end a session. MySQL's is 70.
    reply.code().is_some_and(|code| ["08", "53", "57P", "58", "70", "XX"].iter().any(|class| code.starts_with(class)))
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let Some(reply) = error.as_database_error() else { return Error::Database(error) };
        match reply.code().as_deref().unwrap_or_default() {
            "FP002" | "45FP2" => Error::Stale(reply.message().to_owned()),
            "FP011" | "45FP5" => Error::WrongLock(reply.message().to_owned()),
            "FP016" => Error::Aborted,
            _ => Error::Database(error),
        }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        if error.kind() == crate::ErrorKind::Busy { Error::Busy(error) } else { Error::Lease(error) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Stale(reason) => {
                write!(
                    f,
                    "{reason}, so the transaction is rolled back; acquire the lock again and repeat the work. If that \
                     fails too, the row has the fence of another lock or store, and you need to reset it as \
                     docs/reference/strict-tables.md says"
                )
            }
            Error::WrongLock(reason) => {
                write!(f, "{reason}, so the transaction is rolled back; name each row with the lease of its own lock")
            }
            Error::Lease(error) | Error::Busy(error) => error.fmt(f),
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

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Lease(error) => error.source(),
            Error::Database(error) | Error::CommitUnknown(error) => error.source(),
            _ => None,
        }
    }
}
