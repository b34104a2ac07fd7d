//! What differs between the databases. Statements go through `QueryBuilder`, which both versions of `sqlx` accept.

#![allow(unreachable_pub)] // the sealed trait and its arguments must be `pub`

use fencepost_patterns::fenced::setting::{self, Mode};
use sqlx::{Encode, Error, QueryBuilder, Row, Type};

use crate::store::BoxFuture;

/// A database that has strict tables: `sqlx::Postgres`, or `sqlx::MySql`, which includes MariaDB.
pub trait Database: Dialect {}

impl<DB: Dialect> Database for DB {}

pub trait Dialect: sqlx::Database {
    const QUOTE: &'static str;
    /// A statement after which a commit fails, if the server has one.
    const FORBID_COMMIT: Option<&'static str>;
    /// The statement that undoes it.
    const ALLOW_COMMIT: Option<&'static str>;
    /// An expression that identifies the version of a row, for [`is_own`](Dialect::is_own).
    const VERSION: &'static str;

    /// Runs a statement whose columns are all `BIGINT`.
    fn run<'a>(db: &'a mut Self::Connection, parts: Vec<Part<'a, Self>>) -> BoxFuture<'a, Result<Rows, Error>>;

    /// Lets the transaction wait for a concurrent write to its rows, where a snapshot would make it fail.
    fn read_committed(db: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>>;

    /// Does what `fencepost_advance` and `fencepost_add_fence` do, also where only 0.1.2 has installed its routines.
    /// Returns a number that identifies the transaction.
    fn state_leases(db: &mut Self::Connection, mode: Mode, leases: Leases) -> BoxFuture<'_, Result<i64, Error>>;

    /// Whether this user can read who wrote the rows of a table, whose name is quoted. A view or a column grant can hide it.
    fn shows_writer(db: &mut Self::Connection, table: String) -> BoxFuture<'_, Result<bool, Error>>;

    /// An expression that is 1 if no other holder has written the row since it had `version`. `column` is quoted.
    fn is_own(column: &str, version: i64, leases: &[(String, i64)]) -> Vec<Part<'static, Self>>;

    /// Whether the last statement has failed in a way that rolls its transaction back and leaves none open.
    fn has_rolled_back(db: &mut Self::Connection) -> BoxFuture<'_, Result<bool, Error>>;

    /// Marks the transaction, if the number from [`state_leases`](Dialect::state_leases) can change while it lasts.
    fn set_mark(db: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>>;

    /// Whether the open transaction is the marked one.
    fn has_mark(db: &mut Self::Connection) -> BoxFuture<'_, bool>;
}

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

/// Runs the statement, if the database has one for this step.
pub(super) async fn run_optional<DB: Dialect>(db: &mut DB::Connection, statement: Option<&str>) -> Result<(), Error> {
    let Some(statement) = statement else { return Ok(()) };
    DB::run(db, vec![sql(statement)]).await.map(drop)
}

fn sql<'a, DB: sqlx::Database>(text: &str) -> Part<'a, DB> {
    Part::Sql(text.to_owned())
}

fn transaction_id(rows: &Rows) -> Result<i64, Error> {
    rows.first().and_then(|row| row[0]).ok_or(Error::RowNotFound)
}

/// A generic function would need bounds that differ between the versions of `sqlx`.
macro_rules! run {
    () => {
        fn run<'a>(db: &'a mut Self::Connection, parts: Vec<Part<'a, Self>>) -> BoxFuture<'a, Result<Rows, Error>> {
            Box::pin(async move {
                let mut statement = QueryBuilder::<Self>::new("");
                for part in parts {
                    match part {
                        Part::Sql(text) => _ = statement.push(text),
                        Part::Value(bind) => bind(&mut statement),
                        Part::Owned(bind) => bind(&mut statement),
                    }
                }
                let rows = statement.build().fetch_all(db).await?;
                rows.iter().map(|row| (0..row.len()).map(|column| row.try_get(column)).collect()).collect()
            })
        }
    };
}

#[cfg(feature = "sqlx-postgres")]
impl Dialect for sqlx::Postgres {
    const QUOTE: &'static str = "\"";
    /// The query of such a cursor runs during the commit. It fails, and its error quotes this text.
    /// <https://www.postgresql.org/docs/current/sql-declare.html>
    const FORBID_COMMIT: Option<&'static str> =
        Some("DECLARE fencepost_no_commit CURSOR WITH HOLD FOR SELECT current_setting('leave the commit to `fenced`')");
    const ALLOW_COMMIT: Option<&'static str> = Some("CLOSE fencepost_no_commit");
    const VERSION: &'static str = "xmin::text::bigint";

    run!();

    fn read_committed(db: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Self::run(db, vec![sql("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")]).await.map(drop) })
    }

    fn state_leases(db: &mut Self::Connection, mode: Mode, leases: Leases) -> BoxFuture<'_, Result<i64, Error>> {
        Box::pin(async move {
            let setting = value(setting::text(mode, &leases));
            let start = sql("SELECT txid_current() FROM set_config('fencepost.fence', txid_current() || ");
            transaction_id(&Self::run(db, vec![start, Part::Value(&setting), sql(", true)")]).await?)
        })
    }

    fn shows_writer(db: &mut Self::Connection, table: String) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let start = sql("SELECT 1::bigint FROM pg_catalog.pg_class WHERE oid = pg_catalog.to_regclass(");
            let end = sql(") AND relkind IN ('r', 'p') AND pg_catalog.has_table_privilege(oid, 'SELECT')");
            Ok(!Self::run(db, vec![start, Part::Owned(value(table)), end]).await?.is_empty())
        })
    }

    /// A transaction sees a row whose writer is in progress only if it is that writer. The triggers have checked that
    /// write, unless the work has bypassed them. The row then keeps the fence of a newer holder.
    fn is_own(column: &str, version: i64, leases: &[(String, i64)]) -> Vec<Part<'static, Self>> {
        let fences: Vec<i64> = leases.iter().map(|(_, fence)| *fence).collect();
        vec![
            sql("CASE WHEN xmin::text::bigint = "),
            Part::Owned(value(version)),
            Part::Sql(format!(" THEN 1::bigint WHEN {column} = ANY (")),
            Part::Owned(value(fences)),
            sql(") AND txid_status(txid_current() - age(xmin)) = 'in progress' THEN 1 END"),
        ]
    }

    /// A failed transaction stays open here.
    fn has_rolled_back(_: &mut Self::Connection) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    fn set_mark(_: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn has_mark(_: &mut Self::Connection) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

#[cfg(feature = "sqlx-mysql")]
impl Dialect for sqlx::MySql {
    const QUOTE: &'static str = "`";
    const FORBID_COMMIT: Option<&'static str> = None;
    const ALLOW_COMMIT: Option<&'static str> = None;
    const VERSION: &'static str = "CAST(0 AS SIGNED)";

    run!();

    /// Updates and locking reads see the newest rows at every level. If MariaDB's snapshot isolation refuses one, the
    /// advance tries again.
    fn read_committed(_: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn state_leases(db: &mut Self::Connection, mode: Mode, leases: Leases) -> BoxFuture<'_, Result<i64, Error>> {
        Box::pin(async move {
            let first = value(leases[0].1);
            Self::run(db, vec![sql("CALL fencepost_set_fence("), Part::Value(&first), sql(")")]).await?;
            let id = transaction_id(&Self::run(db, vec![sql("SELECT CAST(@fencepost_transaction AS SIGNED)")]).await?)?;
            let setting = value(format!("{id}{}", setting::text(mode, &leases)).into_bytes());
            let end = match leases.len() {
                1 => " INTO @fencepost_leases",
                _ => ", NULL INTO @fencepost_leases, @fencepost_transaction",
            };
            Self::run(db, vec![sql("SELECT "), Part::Value(&setting), sql(end)]).await?;
            Ok(id)
        })
    }

    /// A table of 0.1.2 lacks the column too.
    fn shows_writer(db: &mut Self::Connection, table: String) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            match Self::run(db, vec![Part::Sql(format!("SELECT fencepost_lock FROM {table} LIMIT 0"))]).await {
                Err(Error::Database(_)) => Ok(false),
                read => read.map(|_| true),
            }
        })
    }

    /// The row names the lock of its fence, and only one holder has that fence.
    fn is_own(column: &str, _: i64, leases: &[(String, i64)]) -> Vec<Part<'static, Self>> {
        let mut parts = vec![sql("CAST((FALSE")];
        for (lock, fence) in leases {
            parts.extend([sql(" OR fencepost_lock = "), Part::Owned(value(lock.clone().into_bytes()))]);
            parts.extend([Part::Sql(format!(" AND {column} = ")), Part::Owned(value(*fence))]);
        }
        parts.push(sql(") AS SIGNED)"));
        parts
    }

    /// The server does that after a deadlock (1213), and after a conflict with MariaDB's snapshot (1020).
    fn has_rolled_back(db: &mut Self::Connection) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let errors = sqlx::Executor::fetch_all(db, "SHOW ERRORS").await?;
            Ok(errors.iter().any(|error| matches!(error.try_get_unchecked::<u32, _>("Code"), Ok(1020 | 1213))))
        })
    }

    /// On MariaDB, the routines of 0.1.2 count each failed statement as a new transaction.
    fn set_mark(db: &mut Self::Connection) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { sqlx::Executor::execute(db, "SAVEPOINT fencepost_work").await.map(drop) })
    }

    fn has_mark(db: &mut Self::Connection) -> BoxFuture<'_, bool> {
        Box::pin(async move { sqlx::Executor::execute(db, "RELEASE SAVEPOINT fencepost_work").await.is_ok() })
    }
}
