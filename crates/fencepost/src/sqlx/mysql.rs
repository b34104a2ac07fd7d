//! A fenced transaction on MySQL and MariaDB.
//!
//! A transaction *states* its leases by putting their names and fences into user variables, where the triggers of a
//! strict table read them. The client writes those itself rather than call `fencepost_advance` and `fencepost_add_fence`,
//! because a database with only *older tables* lacks those routines. The store's fixture `strict_0_1_2.sql` shows such a
//! table, which understands one lease and does not record who wrote a row.
//!
//! # Design
//!
//! **The transaction's number shows whether the work has committed,** which MySQL cannot forbid. `fencepost_set_fence`
//! puts that number into `@fencepost_transaction`, so the client calls it before and after the work, and compares.

#![allow(unreachable_pub)] // the types of the sealed trait must be `pub`

mod rows;

use fencepost_patterns::fenced::setting::{self, Mode};
use sqlx::{
    AssertSqlSafe, Connection, Encode, Executor, MySql, MySqlConnection, QueryBuilder, Row as _, Type,
    error::DatabaseError, mysql::MySqlDatabaseError,
};

use super::{
    Error,
    call::Call,
    database::{Attempt, Begun, Dialect, NotBegun, State, Value, has_code, numbers, value},
};
use crate::store::BoxFuture;

/// The error of `fencepost_set_fence` outside a transaction.
const NO_TRANSACTION: &str = "45FP3";
/// A number that tells servers apart, and changes with a restart: the upper bits of `UUID_SHORT` are the start time.
const SERVER: &str = "CAST(CRC32(CONCAT_WS(':', @@hostname, @@port, @@server_id, UUID_SHORT() >> 24)) AS SIGNED)";

/// The value of a condition that holds.
const TRUE: i64 = 1;

/// The names and fences of different locks. Never empty.
type Leases = Vec<(String, i64)>;

/// A piece of a statement.
enum Part<'a> {
    Sql(String),
    Value(&'a Value<MySql>),
    Owned(Value<MySql>),
}

impl Dialect for MySql {
    type Key = Value<MySql>;
    /// For each row, whether a query can read who wrote it. A view or a column grant can hide that.
    type Advanced = Vec<bool>;

    const SURVIVES_DROPS: bool = false;
    const READ_TIMEOUTS: &'static str = "SELECT CAST(@@innodb_lock_wait_timeout * 1000 AS SIGNED) \
        /*M! , CAST(@@max_statement_time * 1000 AS SIGNED) */";
    const RAISE_TIMEOUTS: &'static [&'static str] = &[
        "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, \
         MESSAGE_TEXT = 'Lock wait timeout exceeded; try restarting transaction'",
        "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1969, \
         MESSAGE_TEXT = 'Query execution was interrupted (max_statement_time exceeded)'",
    ];

    fn key(key: impl for<'q> Encode<'q, Self> + Type<Self> + Clone + Send + Sync + 'static) -> Value<MySql> {
        value(key)
    }

    fn run_text(db: &mut MySqlConnection, text: String) -> BoxFuture<'_, Result<Vec<Option<i64>>, sqlx::Error>> {
        Box::pin(async move { numbers(&db.fetch_all(AssertSqlSafe(text)).await?) })
    }

    fn begin<'c>(
        db: &'c mut MySqlConnection,
        call: &'c Call<'_, Self>,
        attempt: Attempt,
        kill: &'c mut Option<String>,
    ) -> BoxFuture<'c, Result<Begun<'c, Self>, NotBegun>> {
        Box::pin(async move {
            // Updates and locking reads see the newest rows at every isolation level. If MariaDB's snapshot isolation
            // refuses one, the advance tries again.
            let mut transaction = db.begin().await?;
            let db = &mut *transaction;
            // Outside a transaction, a proxy can run each statement in another session.
            *kill = kill_statement(db).await?;
            set_up(db, call).await?;
            let shows_writer = rows::advance(db, call.rows, attempt.wait).await?;

            db.execute("COMMIT AND CHAIN").await?;
            set_up(db, call).await?;
            // On MariaDB, the older routines count each failed statement as a new transaction, so `end_work` needs
            // a savepoint as a second proof that this one is still open. A database has those routines only if all its
            // tables are older ones, and such tables show no writer.
            if !shows_writer.contains(&true) {
                db.execute("SAVEPOINT fencepost_work").await?;
            }
            state_leases(db, Mode::Write, &leases(call)).await?;
            Ok(Begun { transaction, advanced: shows_writer })
        })
    }

    fn check<'a>(
        db: &'a mut MySqlConnection,
        call: &'a Call<'_, Self>,
        shows_writer: &'a Vec<bool>,
    ) -> BoxFuture<'a, Result<State, Error>> {
        Box::pin(async move {
            let state = end_work(db, &leases(call)).await?;
            if matches!(state, State::Open) {
                rows::check(db, call.rows, shows_writer).await?;
            }
            Ok(state)
        })
    }

    fn state_after_failure<'a>(
        db: &'a mut MySqlConnection,
        call: &'a Call<'_, Self>,
    ) -> BoxFuture<'a, Result<State, sqlx::Error>> {
        Box::pin(async move {
            // The server rolls back after a deadlock (1213), and after a conflict with MariaDB's snapshot (1020).
            let errors = db.fetch_all("SHOW ERRORS").await?;
            if errors.iter().any(|error| matches!(error.try_get_unchecked::<u32, _>("Code"), Ok(1020 | 1213))) {
                return Ok(State::Failed);
            }
            end_work(db, &leases(call)).await
        })
    }

    fn find_cause<'a>(
        db: &'a mut MySqlConnection,
        call: &'a Call<'_, Self>,
        shows_writer: &'a Vec<bool>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            db.execute("ROLLBACK AND CHAIN").await?;
            set_up(db, call).await?;
            let leases = leases(call);
            state_leases(db, Mode::Write, &leases).await?;
            rows::check(db, call.rows, shows_writer).await?;
            // Only a write shows that a table is too old for several leases.
            for row in call.rows.iter().filter(|_| leases.len() > 1) {
                rows::touch(db, &row.address).await.map_err(|error| rows::explain(error, &row.address))?;
            }
            Ok(())
        })
    }

    /// The server reports 1094, or 1095 if the session is another account's.
    fn is_unknown_session(reply: &dyn DatabaseError) -> bool {
        reply.try_downcast_ref::<MySqlDatabaseError>().is_some_and(|reply| matches!(reply.number(), 1094 | 1095))
    }
}

/// On another server, or after a restart, the id can be somebody else's. No session has id 0.
async fn kill_statement(db: &mut MySqlConnection) -> Result<Option<String>, sqlx::Error> {
    match run(db, vec![Part::Sql(format!("SELECT {SERVER}, CAST(CONNECTION_ID() AS SIGNED)"))]).await?[..] {
        [Some(server), Some(id)] => Ok(Some(format!("KILL IF({SERVER} = {server}, {id}, 0)"))),
        _ => Ok(None),
    }
}

async fn set_up(db: &mut MySqlConnection, call: &Call<'_, MySql>) -> Result<(), sqlx::Error> {
    if let Some(setup) = call.setup {
        setup().execute(db).await?;
    }
    Ok(())
}

fn leases(call: &Call<'_, MySql>) -> Leases {
    call.fences().into_iter().map(|(lock, fence)| (lock.to_owned(), fence)).collect()
}

/// Finds out whether the work's transaction is still open. It also states the leases again, since the work may have
/// bypassed them.
async fn end_work(db: &mut MySqlConnection, leases: &Leases) -> Result<State, sqlx::Error> {
    match state_again(db, leases).await {
        Ok(true) => Ok(State::Open),
        Ok(false) if db.execute("RELEASE SAVEPOINT fencepost_work").await.is_ok() => Ok(State::Open),
        Err(error) if !has_code(&error, NO_TRANSACTION) => Err(error),
        _ => Ok(State::Ended),
    }
}

async fn state_leases(db: &mut MySqlConnection, mode: Mode, leases: &Leases) -> Result<(), sqlx::Error> {
    set_fence(db, leases).await?;
    name_locks(db, mode, leases).await
}

/// States the leases again, and returns whether the transaction is still the one in which they were last stated.
async fn state_again(db: &mut MySqlConnection, leases: &Leases) -> Result<bool, sqlx::Error> {
    set_fence(db, leases).await?;
    let is_same =
        "SELECT CAST(CAST(@fencepost_transaction AS SIGNED) = CAST(@fencepost_stated_in AS SIGNED) AS SIGNED)";
    let rows = run(db, vec![sql(is_same)]).await?;
    name_locks(db, Mode::Write, leases).await?;
    Ok(rows == [Some(TRUE)])
}

async fn set_fence(db: &mut MySqlConnection, leases: &Leases) -> Result<(), sqlx::Error> {
    let first = Part::Owned(value(leases[0].1));
    run(db, vec![sql("CALL fencepost_set_fence("), first, sql(")")]).await.map(drop)
}

/// Writes the leases into `@fencepost_leases`, and must follow [`set_fence`]. To save a round trip, it also copies the
/// transaction's number into `@fencepost_stated_in` for [`state_again`]. With several leases, it then clears
/// `@fencepost_transaction`, so that older tables, which understand only one lease, reject all writes.
async fn name_locks(db: &mut MySqlConnection, mode: Mode, leases: &Leases) -> Result<(), sqlx::Error> {
    let start =
        sql("SELECT CAST(@fencepost_transaction AS SIGNED), CONCAT(CAST(@fencepost_transaction AS SIGNED), CAST(");
    let setting = Part::Owned(value(setting::text(mode, leases).into_bytes()));
    let end = match leases.len() {
        1 => " AS BINARY)) INTO @fencepost_stated_in, @fencepost_leases",
        _ => " AS BINARY)), NULL INTO @fencepost_stated_in, @fencepost_leases, @fencepost_transaction",
    };
    run(db, vec![start, setting, sql(end)]).await.map(drop)
}

/// Runs a statement, and returns the values of its `BIGINT` columns, row after row.
async fn run(db: &mut MySqlConnection, parts: Vec<Part<'_>>) -> Result<Vec<Option<i64>>, sqlx::Error> {
    let mut statement = QueryBuilder::new("");
    for part in parts {
        match part {
            Part::Sql(text) => _ = statement.push(text),
            Part::Value(bind) => bind(&mut statement),
            Part::Owned(bind) => bind(&mut statement),
        }
    }
    numbers(&statement.build().fetch_all(db).await?)
}

fn sql(text: &str) -> Part<'static> {
    Part::Sql(text.to_owned())
}
