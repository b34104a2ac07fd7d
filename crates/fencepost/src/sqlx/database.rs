//! What differs between the databases.
//!
//! PostgreSQL advances and checks the rows by itself, in functions that come with a strict table. On MySQL, the client
//! takes those steps for one row after the other.

#![allow(unreachable_pub)] // the sealed trait and its arguments must be `pub`

use std::time::Duration;

use sqlx::{Encode, QueryBuilder, Type, error::DatabaseError};

use super::{Error, call::Call};
use crate::store::BoxFuture;

/// A database that [`fenced`](super::fenced()) supports: `sqlx::Postgres`, or `sqlx::MySql`, which includes MariaDB.
pub trait Database: Dialect {}

impl<DB: Dialect> Database for DB {}

pub trait Dialect: sqlx::Database {
    /// The value of one column of a row's key.
    type Key: Send + Sync;
    /// What the check before the commit needs to know of the advance.
    type Advanced: Send + Sync;

    /// Whether `sqlx` can go on using a connection after the future of a statement was dropped.
    const SURVIVES_DROPS: bool;
    /// A query for the session's timeouts that end a wait for a row, in milliseconds. Null and 0 mean none.
    const READ_TIMEOUTS: &'static str;
    /// For each of those timeouts, a statement that fails with its error.
    const RAISE_TIMEOUTS: &'static [&'static str];

    fn key(value: impl for<'q> Encode<'q, Self> + Type<Self> + Clone + Send + Sync + 'static) -> Self::Key;

    /// Runs statements without parameters in one request, and returns the values of their `BIGINT` columns.
    fn run_text(db: &mut Self::Connection, text: String) -> BoxFuture<'_, Result<Vec<Option<i64>>, sqlx::Error>>;

    /// Advances the rows in a transaction of their own, and begins that of the work.
    /// If a dropped call has to end this session, it first puts the statement for that into `kill`.
    fn begin<'c>(
        db: &'c mut Self::Connection,
        call: &'c Call<'_, Self>,
        attempt: Attempt,
        kill: &'c mut Option<String>,
    ) -> BoxFuture<'c, Result<Begun<'c, Self>, NotBegun>>;

    /// Locks the rows, and fails if a newer holder has reached one. The work may commit only if this returns `Open`.
    fn check<'a>(
        db: &'a mut Self::Connection,
        call: &'a Call<'_, Self>,
        advanced: &'a Self::Advanced,
    ) -> BoxFuture<'a, Result<State, Error>>;

    /// Finds out what has become of the transaction after the work has failed.
    fn state_after_failure<'a>(
        db: &'a mut Self::Connection,
        call: &'a Call<'_, Self>,
    ) -> BoxFuture<'a, Result<State, sqlx::Error>>;

    /// Rolls the work back, and repeats the check in a new transaction, which the caller rolls back too.
    fn find_cause<'a>(
        db: &'a mut Self::Connection,
        call: &'a Call<'_, Self>,
        advanced: &'a Self::Advanced,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Whether the statement in `kill` has failed because the server has no such session for this account.
    fn is_unknown_session(_: &dyn DatabaseError) -> bool {
        false
    }
}

/// One attempt to advance the rows.
#[derive(Clone, Copy)]
pub struct Attempt {
    /// How long it waits for a locked row.
    pub wait: Duration,
    /// How long the earlier attempts have taken, with their pauses.
    pub waited: Duration,
}

/// The transaction of the work, after the advance has committed.
pub struct Begun<'c, DB: Dialect> {
    pub transaction: sqlx::Transaction<'c, DB>,
    pub advanced: DB::Advanced,
}

/// Why the work has not begun.
pub enum NotBegun {
    /// The attempt is over. `obstacle` says what is in the way, and what to do about it.
    Blocked {
        lock: String,
        obstacle: String,
    },
    Failed(Error),
}

impl<E: Into<Error>> From<E> for NotBegun {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The transaction after the work.
pub enum State {
    Open,
    /// An error has undone it. A commit would seem to succeed.
    Failed,
    /// It has ended, perhaps by a commit.
    Ended,
}

/// Where a row is. The names have no quotes.
pub struct Address<DB: Dialect> {
    /// `TABLE` or `SCHEMA.TABLE`.
    pub table: String,
    /// The column with the fence.
    pub column: String,
    pub key: Vec<(String, DB::Key)>,
}

/// Adds a parameter to a statement.
pub type Value<DB> = Box<dyn Fn(&mut QueryBuilder<DB>) + Send + Sync>;

pub(super) fn value<DB: sqlx::Database>(
    value: impl for<'q> Encode<'q, DB> + Type<DB> + Clone + Send + Sync + 'static,
) -> Value<DB> {
    Box::new(move |statement| {
        statement.push_bind(value.clone());
    })
}

/// Reads rows whose columns are all `BIGINT`.
pub(super) fn numbers<R: sqlx::Row>(rows: &[R]) -> Result<Vec<Option<i64>>, sqlx::Error>
where
    usize: sqlx::ColumnIndex<R>,
    i64: for<'r> sqlx::Decode<'r, R::Database> + Type<R::Database>,
{
    rows.iter().flat_map(|row| (0..row.len()).map(|column| row.try_get(column))).collect()
}

pub(super) fn has_code(error: &sqlx::Error, sqlstate: &str) -> bool {
    error.as_database_error().and_then(|reply| reply.code()).is_some_and(|code| code == sqlstate)
}
