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
    /// What [`prepare_advance`](Dialect::prepare_advance) has found out about a table, for the statements on its row.
    type Plan: Send + Sync;

    /// Whether `sqlx` can go on using a connection after the future of a statement was dropped.
    const SURVIVES_DROPS: bool;
    /// The setting with which the server ends the transaction of a paused client.
    const IDLE_TIMEOUT: &'static str;
    /// A query for the session's timeouts that end a wait for a row, in milliseconds. Null and 0 mean none.
    const READ_TIMEOUTS: &'static str;
    /// For each of those timeouts, a statement that fails with its error.
    const RAISE_TIMEOUTS: &'static [&'static str];

    /// Begins a transaction that waits for a concurrent write to its rows, where a snapshot would make it fail.
    fn begin_statement() -> &'static str;

    /// Whether that statement has failed because a transaction was open already.
    fn is_open_transaction(_: &dyn DatabaseError) -> bool {
        false
    }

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
    fn prepare_advance<'a>(
        db: &'a mut Self::Connection,
        advance: Advance<'a, Self>,
    ) -> BoxFuture<'a, Result<Self::Plan, Error>>;

    /// Updates the row, so that it gets the stated fence. Returns what [`read`](Dialect::read) would.
    fn advance<'a>(
        db: &'a mut Self::Connection,
        row: &'a Address<Self>,
        plan: &'a Self::Plan,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>>;

    /// Locks and returns at most two rows with this key. `leases` are those under which the work may have written it.
    fn read<'a>(
        db: &'a mut Self::Connection,
        row: &'a Address<Self>,
        plan: &'a Self::Plan,
        leases: &'a Leases,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>>;

    /// A statement that updates the row without changing a value, so that the table's trigger checks and sets its fence.
    fn touch<'a>(row: &'a Address<Self>, plan: &Self::Plan) -> Vec<Part<'a, Self>>;

    /// Whether the advance has run into its time limit.
    fn is_end_of_wait(reply: &dyn DatabaseError) -> bool;

    /// Whether a statement has named a column or a procedure that does not exist.
    fn is_undefined(reply: &dyn DatabaseError) -> bool;

    /// Whether a query can read who wrote a row. A view or a column grant can hide it.
    fn shows_writer(plan: &Self::Plan) -> bool;

    /// Commits the advance, begins the transaction of the work, and states its leases. `shows_writer` says whether one
    /// of the named tables does.
    fn begin_work(db: &mut Self::Connection, leases: Leases, shows_writer: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Finds out whether the work's transaction is still open, and lifts any ban on committing it. It also states the
    /// leases again, since the work may have bypassed them.
    fn end_work(db: &mut Self::Connection, leases: Leases) -> BoxFuture<'_, Result<State, Error>>;

    /// States the leases for ordinary writes, as `fencepost_add_fence` does.
    fn state_leases(db: &mut Self::Connection, leases: Leases) -> BoxFuture<'_, Result<(), Error>>;

    /// Whether the last statement has failed in a way that rolls its transaction back and leaves none open.
    fn has_rolled_back(db: &mut Self::Connection) -> BoxFuture<'_, Result<bool, Error>>;
}

/// What the advance of one row needs.
pub struct Advance<'a, DB: Dialect> {
    pub row: &'a Address<DB>,
    /// From an earlier row of the same table.
    pub earlier: Option<&'a DB::Plan>,
    pub lease: Leases,
    /// Only the last row has them.
    pub work_leases: Option<Leases>,
    /// The longest wait for a lock.
    pub wait: Duration,
}

/// Where a row is. The names have no quotes.
pub struct Address<DB: sqlx::Database> {
    /// `TABLE` or `SCHEMA.TABLE`.
    pub table: String,
    /// The column with the fence.
    pub column: String,
    pub key: Vec<(String, Value<DB>)>,
}

/// A row as a statement has found it.
pub struct Seen {
    pub fence: i64,
    /// Changes with each write. `None` if the database or the table does not show it.
    pub version: Option<i64>,
    /// Whether the row shows that this holder has written it, in a way that the triggers have checked.
    pub is_own: bool,
}

impl Seen {
    /// Reads the columns in the order of the fields. A fence that is null counts as 0.
    pub(super) fn all(rows: &Rows) -> Vec<Self> {
        let seen = |row: &Vec<Option<i64>>| {
            let column = |place: usize| row.get(place).copied().flatten();
            Self { fence: column(0).unwrap_or(0), version: column(1), is_own: column(2) == Some(TRUE) }
        };
        rows.iter().map(seen).collect()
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
