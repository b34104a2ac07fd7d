//! What differs between the databases. Statements go through `QueryBuilder`, which both versions of `sqlx` accept.
//!
//! A transaction *states* its leases by putting their names and fences into session settings, where the triggers of a
//! strict table read them. The dialects write those settings themselves rather than call `fencepost_advance` and
//! `fencepost_add_fence`, because a database with only *older tables* lacks those routines. The stores' fixtures
//! `strict_0_1_2.sql` show such a table, which understands one lease and does not record who wrote a row.

#![allow(unreachable_pub)] // the sealed trait and its arguments must be `pub`

use std::time::Duration;

use sqlx::{Encode, Error, QueryBuilder, Type, error::DatabaseError};

use crate::store::BoxFuture;

/// A database that [`fenced`](super::fenced()) supports: `sqlx::Postgres`, or `sqlx::MySql`, which includes MariaDB.
pub trait Database: Dialect {}

impl<DB: Dialect> Database for DB {}

pub trait Dialect: sqlx::Database {
    const QUOTE: &'static str;
    /// Begins a transaction that waits for a concurrent write to its rows, where a snapshot would make it fail.
    const BEGIN: &'static str;
    /// Whether `sqlx` can go on using a connection after the future of a statement was dropped.
    const SURVIVES_DROPS: bool;
    /// The clause of a query that keeps others from changing its rows.
    const LOCKING: &'static str;
    /// An expression that identifies the version of a row, for [`is_own`](Dialect::is_own).
    const VERSION: &'static str;
    /// The setting with which the server ends the transaction of a paused client.
    const IDLE_TIMEOUT: &'static str;
    /// A query for the session's timeouts that end a wait for a row, in milliseconds. Null and 0 mean none.
    const READ_TIMEOUTS: &'static str;
    /// For each of those timeouts, a statement that fails with its error.
    const RAISE_TIMEOUTS: &'static [&'static str];

    /// Runs a statement whose columns are all `BIGINT`.
    fn run<'a>(db: &'a mut Self::Connection, parts: Vec<Part<'a, Self>>) -> BoxFuture<'a, Result<Rows, Error>>;

    /// Runs statements without parameters, in one request.
    fn run_text<'a>(db: &'a mut Self::Connection, text: &'static str) -> BoxFuture<'a, Result<(), Error>>;

    /// A statement with which another connection can end this session, if a dropped call must do that.
    fn kill_statement(_: &mut Self::Connection) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether that statement has failed because the server has no such session for this account.
    fn is_unknown_session(_: &dyn DatabaseError) -> bool {
        false
    }

    /// States one row's lease for its advance, as `fencepost_advance` does, and describes the row's table.
    fn prepare_advance(db: &mut Self::Connection, advance: Advance) -> BoxFuture<'_, Result<Shape, Error>>;

    /// The start of a query with a time limit, if [`prepare_advance`](Dialect::prepare_advance) cannot limit the wait.
    fn select_within(wait: Duration) -> Option<String>;

    /// Whether a statement has run into the time limit that `prepare_advance` or `select_within` has set.
    fn is_end_of_wait(reply: &dyn DatabaseError) -> bool;

    /// Whether a statement has named a column or a procedure that does not exist.
    fn is_undefined(reply: &dyn DatabaseError) -> bool;

    /// Commits the advance, begins the transaction of the work, and states its leases.
    fn begin_work(db: &mut Self::Connection, leases: Leases, shapes: Vec<Shape>) -> BoxFuture<'_, Result<(), Error>>;

    /// Finds out whether the work's transaction is still open, and lifts any ban on committing it. It also states the
    /// leases again, since the work may have bypassed them.
    fn end_work(db: &mut Self::Connection, leases: Leases) -> BoxFuture<'_, Result<State, Error>>;

    /// States the leases for ordinary writes, as `fencepost_add_fence` does.
    fn state_leases(db: &mut Self::Connection, leases: Leases) -> BoxFuture<'_, Result<(), Error>>;

    /// An expression that is 1 if no other holder has written the row since it had `version`. `column` is quoted.
    fn is_own(column: &str, version: i64, leases: &[(String, i64)]) -> Vec<Part<'static, Self>>;

    /// Whether the last statement has failed in a way that rolls its transaction back and leaves none open.
    fn has_rolled_back(db: &mut Self::Connection) -> BoxFuture<'_, Result<bool, Error>>;
}

/// What the advance of one row needs.
pub struct Advance {
    /// The quoted name.
    pub table: String,
    /// From an earlier row of the same table.
    pub known_shape: Option<Shape>,
    pub lease: Leases,
    /// Only the last row has them.
    pub work_leases: Option<Leases>,
    /// The longest wait for a lock.
    pub wait: Duration,
}

/// What this user can do with a table.
#[derive(Clone, Copy)]
pub struct Shape {
    /// Whether a query can read who wrote a row. A view or a column grant can hide it.
    pub shows_writer: bool,
    /// Whether `RETURNING` shows a row as the update leaves it.
    pub returns_row: bool,
}

/// The transaction after the work.
pub enum State {
    Open,
    /// An error has undone it. A commit would seem to succeed.
    Failed,
    /// It has ended, perhaps by a commit.
    Ended,
}

/// The value of a condition that holds. Both databases return it as a number.
pub(super) const TRUE: i64 = 1;

pub type Rows = Vec<Vec<Option<i64>>>;

/// A piece of a statement.
pub enum Part<'a, DB: sqlx::Database> {
    Sql(String),
    Value(&'a Value<DB>),
    Owned(Value<DB>),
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

/// The names and fences of different locks. Never empty.
pub type Leases = Vec<(String, i64)>;

pub(super) fn sql<'a, DB: sqlx::Database>(text: &str) -> Part<'a, DB> {
    Part::Sql(text.to_owned())
}

pub(super) fn has_code(error: &Error, sqlstate: &str) -> bool {
    error.as_database_error().and_then(|reply| reply.code()).is_some_and(|code| code == sqlstate)
}

/// A generic function would need bounds that differ between the versions of `sqlx`.
macro_rules! run {
    () => {
        fn run<'a>(db: &'a mut Self::Connection, parts: Vec<Part<'a, Self>>) -> BoxFuture<'a, Result<Rows, Error>> {
            Box::pin(async move {
                let mut statement = sqlx::QueryBuilder::<Self>::new("");
                for part in parts {
                    match part {
                        Part::Sql(text) => _ = statement.push(text),
                        Part::Value(bind) => bind(&mut statement),
                        Part::Owned(bind) => bind(&mut statement),
                    }
                }
                let rows = statement.build().fetch_all(db).await?;
                let numbers = |row| (0..sqlx::Row::len(row)).map(|column| sqlx::Row::try_get(row, column)).collect();
                rows.iter().map(numbers).collect()
            })
        }

        fn run_text<'a>(db: &'a mut Self::Connection, text: &'static str) -> BoxFuture<'a, Result<(), Error>> {
            Box::pin(async move { sqlx::Executor::execute(db, text).await.map(drop) })
        }
    };
}

pub(super) use run;
