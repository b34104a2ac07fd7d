//! The statements of a fenced transaction on MySQL and MariaDB.
//!
//! # Design
//!
//! **A query with a time limit locks each row before its advance.** MySQL limits only queries in that way. Rejected:
//! `innodb_lock_wait_timeout`, which counts whole seconds, and which a dropped future would leave changed.
//!
//! **The transaction's number shows whether the work has committed,** which MySQL cannot forbid. `fencepost_set_fence`
//! puts that number into `@fencepost_transaction`, so the client calls it before and after the work, and compares.

#![allow(unreachable_pub)] // the types of the sealed trait must be `pub`

use std::time::Duration;

use fencepost_patterns::fenced::setting::{self, Mode};
use sqlx::{Error, MySql, MySqlConnection, Row, error::DatabaseError, mysql::MySqlDatabaseError};

use super::database::{Address, Advance, Dialect, Leases, Part, Rows, Seen, State, TRUE, has_code, run, sql, value};
use crate::store::BoxFuture;

/// The error of `fencepost_set_fence` outside a transaction.
const NO_TRANSACTION: &str = "45FP3";
/// A number that tells servers apart, and changes with a restart: the upper bits of `UUID_SHORT` are the start time.
const SERVER: &str = "CAST(CRC32(CONCAT_WS(':', @@hostname, @@port, @@server_id, UUID_SHORT() >> 24)) AS SIGNED)";

/// What the statements on a row depend on.
pub struct Plan {
    shows_writer: bool,
    /// The longest wait of the advance.
    wait: Duration,
}

impl Dialect for MySql {
    type Plan = Plan;

    const SURVIVES_DROPS: bool = false;
    const IDLE_TIMEOUT: &'static str = "MariaDB's idle_transaction_timeout or MySQL's wait_timeout";
    const READ_TIMEOUTS: &'static str = "SELECT CAST(@@innodb_lock_wait_timeout * 1000 AS SIGNED) \
        /*M! , CAST(@@max_statement_time * 1000 AS SIGNED) */";
    const RAISE_TIMEOUTS: &'static [&'static str] = &[
        "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, \
         MESSAGE_TEXT = 'Lock wait timeout exceeded; try restarting transaction'",
        "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1969, \
         MESSAGE_TEXT = 'Query execution was interrupted (max_statement_time exceeded)'",
    ];

    run!();

    /// Updates and locking reads see the newest rows at every level. If MariaDB's snapshot isolation refuses one, the
    /// advance tries again.
    fn begin_statement() -> &'static str {
        "BEGIN"
    }

    /// On another server, or after a restart, the id can be somebody else's. No session has id 0.
    fn kill_statement(db: &mut MySqlConnection) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async move {
            let read = Part::Sql(format!("SELECT {SERVER}, CAST(CONNECTION_ID() AS SIGNED)"));
            match Self::run(db, vec![read]).await?.concat()[..] {
                [Some(server), Some(id)] => Ok(Some(format!("KILL IF({SERVER} = {server}, {id}, 0)"))),
                _ => Ok(None),
            }
        })
    }

    /// The server reports 1094, or 1095 if the session is another account's.
    fn is_unknown_session(reply: &dyn DatabaseError) -> bool {
        reply.try_downcast_ref::<MySqlDatabaseError>().is_some_and(|reply| matches!(reply.number(), 1094 | 1095))
    }

    fn prepare_advance<'a>(
        db: &'a mut MySqlConnection,
        advance: Advance<'a, Self>,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            let shows_writer = match advance.earlier {
                Some(earlier) => earlier.shows_writer,
                None => can_read_writer(db, &quoted_table(advance.row)).await?,
            };

            set_fence(db, &advance.lease).await?;
            name_locks(db, Mode::Advance, &advance.lease).await?;
            Ok(Plan { shows_writer, wait: advance.wait })
        })
    }

    fn advance<'a>(
        db: &'a mut MySqlConnection,
        row: &'a Address<Self>,
        plan: &'a Plan,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>> {
        Box::pin(async move {
            // MariaDB reads the first comment, and MySQL the second.
            let lock = format!(
                "/*M! SET STATEMENT max_statement_time = {} FOR */ SELECT /*+ MAX_EXECUTION_TIME({}) */ NULL",
                plan.wait.as_secs_f64(),
                plan.wait.as_millis()
            );
            select(db, row, vec![Part::Sql(lock)]).await?;
            Self::run(db, Self::touch(row, plan)).await?;
            select(db, row, vec![Part::Sql(format!("SELECT {}", quoted(&row.column)))]).await
        })
    }

    /// The row names the lock of its fence, and only one holder has that fence.
    fn read<'a>(
        db: &'a mut MySqlConnection,
        row: &'a Address<Self>,
        plan: &'a Plan,
        leases: &'a Leases,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>> {
        let column = quoted(&row.column);
        let mut start = vec![Part::Sql(format!("SELECT {column}, NULL, CAST((FALSE"))];
        for (lock, fence) in leases.iter().filter(|_| plan.shows_writer) {
            start.extend([sql(" OR fencepost_lock = "), Part::Owned(value(lock.clone().into_bytes()))]);
            start.extend([Part::Sql(format!(" AND {column} = ")), Part::Owned(value(*fence))]);
        }
        start.push(sql(") AS SIGNED)"));
        Box::pin(select(db, row, start))
    }

    fn touch<'a>(row: &'a Address<Self>, _: &Plan) -> Vec<Part<'a, Self>> {
        let column = quoted(&row.column);
        with_key(vec![Part::Sql(format!("UPDATE {} SET {column} = {column}", quoted_table(row)))], row)
    }

    fn shows_writer(plan: &Plan) -> bool {
        plan.shows_writer
    }

    /// MariaDB reports 1969, and MySQL 3024.
    fn is_end_of_wait(reply: &dyn DatabaseError) -> bool {
        reply.try_downcast_ref::<MySqlDatabaseError>().is_some_and(|reply| matches!(reply.number(), 1969 | 3024))
    }

    /// The server reports 1054 for a column, and 1305 for a procedure.
    fn is_undefined(reply: &dyn DatabaseError) -> bool {
        reply.try_downcast_ref::<MySqlDatabaseError>().is_some_and(|reply| matches!(reply.number(), 1054 | 1305))
    }

    fn begin_work(db: &mut MySqlConnection, leases: Leases, shows_writer: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            Self::run_text(db, "COMMIT AND CHAIN").await?;
            // On MariaDB, the older routines count each failed statement as a new transaction, so `end_work` needs
            // a savepoint as a second proof that this one is still open. A database has those routines only if all its
            // tables are older ones, and such tables show no writer.
            if !shows_writer {
                Self::run_text(db, "SAVEPOINT fencepost_work").await?;
            }
            Self::state_leases(db, leases).await
        })
    }

    fn end_work(db: &mut MySqlConnection, leases: Leases) -> BoxFuture<'_, Result<State, Error>> {
        Box::pin(async move {
            match state_again(db, &leases).await {
                Ok(true) => Ok(State::Open),
                Ok(false) if Self::run_text(db, "RELEASE SAVEPOINT fencepost_work").await.is_ok() => Ok(State::Open),
                Err(error) if !has_code(&error, NO_TRANSACTION) => Err(error),
                _ => Ok(State::Ended),
            }
        })
    }

    fn state_leases(db: &mut MySqlConnection, leases: Leases) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            set_fence(db, &leases).await?;
            name_locks(db, Mode::Write, &leases).await
        })
    }

    /// The server does that after a deadlock (1213), and after a conflict with MariaDB's snapshot (1020).
    fn has_rolled_back(db: &mut MySqlConnection) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let errors = sqlx::Executor::fetch_all(db, "SHOW ERRORS").await?;
            Ok(errors.iter().any(|error| matches!(error.try_get_unchecked::<u32, _>("Code"), Ok(1020 | 1213))))
        })
    }
}

/// Locks the row, with a query that begins with `start`.
async fn select<'a>(
    db: &'a mut MySqlConnection,
    row: &'a Address<MySql>,
    mut start: Vec<Part<'a, MySql>>,
) -> Result<Vec<Seen>, Error> {
    start.push(Part::Sql(format!(" FROM {}", quoted_table(row))));
    let mut query = with_key(start, row);
    query.push(sql(" LIMIT 2 FOR UPDATE"));
    Ok(Seen::all(&MySql::run(db, query).await?))
}

/// Appends the `WHERE` clause that finds the row.
fn with_key<'a>(mut parts: Vec<Part<'a, MySql>>, row: &'a Address<MySql>) -> Vec<Part<'a, MySql>> {
    for (place, (column, value)) in row.key.iter().enumerate() {
        let word = if place == 0 { "WHERE" } else { "AND" };
        parts.extend([Part::Sql(format!(" {word} {} = ", quoted(column))), Part::Value(value)]);
    }
    parts
}

fn quoted_table(row: &Address<MySql>) -> String {
    row.table.splitn(2, '.').map(quoted).collect::<Vec<_>>().join(".")
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Whether the column `fencepost_lock` is readable. A view or a grant can hide it, and an older table has none.
async fn can_read_writer(db: &mut MySqlConnection, table: &str) -> Result<bool, Error> {
    match MySql::run(db, vec![Part::Sql(format!("SELECT fencepost_lock FROM {table} LIMIT 0"))]).await {
        Err(Error::Database(_)) => Ok(false),
        read => read.map(|_| true),
    }
}

/// States the leases again, and returns whether the transaction is still the one in which they were last stated.
async fn state_again(db: &mut MySqlConnection, leases: &Leases) -> Result<bool, Error> {
    set_fence(db, leases).await?;
    let is_same =
        "SELECT CAST(CAST(@fencepost_transaction AS SIGNED) = CAST(@fencepost_stated_in AS SIGNED) AS SIGNED)";
    let rows = MySql::run(db, vec![sql(is_same)]).await?;
    name_locks(db, Mode::Write, leases).await?;
    Ok(rows.concat() == [Some(TRUE)])
}

async fn set_fence(db: &mut MySqlConnection, leases: &Leases) -> Result<(), Error> {
    let first = Part::Owned(value(leases[0].1));
    MySql::run(db, vec![sql("CALL fencepost_set_fence("), first, sql(")")]).await.map(drop)
}

/// Writes the leases into `@fencepost_leases`, and must follow [`set_fence`]. To save a round trip, it also copies the
/// transaction's number into `@fencepost_stated_in` for [`state_again`]. With several leases, it then clears
/// `@fencepost_transaction`, so that older tables, which understand only one lease, reject all writes.
async fn name_locks(db: &mut MySqlConnection, mode: Mode, leases: &Leases) -> Result<(), Error> {
    let start =
        sql("SELECT CAST(@fencepost_transaction AS SIGNED), CONCAT(CAST(@fencepost_transaction AS SIGNED), CAST(");
    let setting = Part::Owned(value(setting::text(mode, leases).into_bytes()));
    let end = match leases.len() {
        1 => " AS BINARY)) INTO @fencepost_stated_in, @fencepost_leases",
        _ => " AS BINARY)), NULL INTO @fencepost_stated_in, @fencepost_leases, @fencepost_transaction",
    };
    MySql::run(db, vec![start, setting, sql(end)]).await.map(drop)
}
