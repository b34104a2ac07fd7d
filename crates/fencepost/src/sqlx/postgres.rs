//! A fenced transaction on PostgreSQL, whose functions take the steps (`fenced::postgres` in the patterns).
//!
//! It needs four requests for any number of rows: `BEGIN`, one that advances them and begins the work, the check, and the
//! commit. A pooler sees no end of a transaction between them, and keeps the session.
//!
//! # Design
//!
//! **`BEGIN` has a request of its own,** because `sqlx` drops the rows of the request that begins a transaction, and the
//! check needs those of the advance. Rejected: keeping them in a setting of the session, where a call that fails or is
//! dropped would leave its keys to the session's next user.

#![allow(unreachable_pub)] // the types of the sealed trait must be `pub`

use std::{
    collections::{BTreeMap, HashSet},
    sync::LazyLock,
};

use fencepost_patterns::fenced::postgres::{
    ADVANCE_AGAIN, ADVANCE_ROWS, BEGIN_WORK, CHECK_ROWS, IS_OUTSIDE, Statement,
};
use serde_json::json;
use sqlx::{
    AssertSqlSafe, Connection, Decode, Encode, Executor, PgConnection, Postgres, QueryBuilder, Row as _, Type,
    TypeInfo,
    encode::IsNull,
    postgres::{PgArgumentBuffer, PgDatabaseError, PgRow},
};

use super::{
    Error,
    call::Call,
    database::{Attempt, Begun, Dialect, NotBegun, State, Value, has_code, numbers, value},
};
use crate::store::BoxFuture;

/// Begins the advance, and fails if its commit would also commit what somebody has left open on the pool's connection.
static BEGIN: LazyLock<String> = LazyLock::new(|| {
    let refusal = "SELECT pg_catalog.current_setting(CASE WHEN NOT is_outside THEN 'a transaction is open' END)";
    format!("BEGIN ISOLATION LEVEL READ COMMITTED; {refusal} FROM ({}) AS request", IS_OUTSIDE.text())
});

const IN_FAILED_TRANSACTION: &str = "25P02";
const ACTIVE_TRANSACTION: &str = "25001";
const UNKNOWN_SETTING: &str = "42704";
const UNKNOWN_SCHEMA: &str = "3F000";
const UNDEFINED_FUNCTION: &str = "42883";
const UNCHECKED: &str = "FP016";

/// The functions take a key as text, and a request with several statements can have no parameters.
pub enum Key {
    Text(String),
    /// Only the server can write this type as text, which costs a request.
    Binary(Value<Postgres>),
}

impl Dialect for Postgres {
    type Key = Key;
    /// What the function of the advance has returned.
    type Advanced = String;

    const SURVIVES_DROPS: bool = true;
    const READ_TIMEOUTS: &'static str = "\
        SELECT (extract(epoch FROM pg_catalog.current_setting(name, true)::interval) OPERATOR(pg_catalog.*) 1000)::bigint \
        FROM (VALUES ('lock_timeout'), ('statement_timeout'), ('transaction_timeout')) AS timeouts (name)";
    const RAISE_TIMEOUTS: &'static [&'static str] = &[
        "DO $$ BEGIN RAISE 'canceling statement due to lock timeout' USING ERRCODE = '55P03'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to statement timeout' USING ERRCODE = '57014'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to transaction timeout' USING ERRCODE = '25P04'; END $$",
    ];

    fn key(key: impl for<'q> Encode<'q, Self> + Type<Self> + Clone + Send + Sync + 'static) -> Key {
        text_of(&key).map_or_else(|| Key::Binary(value(key)), Key::Text)
    }

    fn run_text(db: &mut PgConnection, text: String) -> BoxFuture<'_, Result<Vec<Option<i64>>, sqlx::Error>> {
        Box::pin(async move { numbers(&db.fetch_all(AssertSqlSafe(text)).await?) })
    }

    fn begin<'c>(
        db: &'c mut PgConnection,
        call: &'c Call<'_, Self>,
        attempt: Attempt,
        _: &'c mut Option<String>,
    ) -> BoxFuture<'c, Result<Begun<'c, Self>, NotBegun>> {
        Box::pin(async move {
            let json = describe(db, call, attempt).await?;
            let advance = fill(if attempt.waited.is_zero() { ADVANCE_ROWS } else { ADVANCE_AGAIN }, call, &json);
            let advance = format!("{advance}; COMMIT; BEGIN");
            let begin_work = fill(BEGIN_WORK, call, &json);
            let requests =
                if call.setup.is_some() { vec![advance, begin_work] } else { vec![format!("{advance}; {begin_work}")] };

            let mut transaction = db.begin_with(BEGIN.as_str()).await.map_err(explain_begin)?;
            let mut rows = Vec::new();
            for request in requests {
                if let Some(setup) = call.setup {
                    setup().execute(&mut *transaction).await?;
                }
                let reply = (&mut *transaction).fetch_all(AssertSqlSafe(request)).await;
                rows.extend(reply.map_err(|error| explain_advance(error, call))?);
            }
            Ok(Begun { transaction, advanced: first_value(&rows)? })
        })
    }

    fn check<'a>(
        db: &'a mut PgConnection,
        call: &'a Call<'_, Self>,
        advanced: &'a String,
    ) -> BoxFuture<'a, Result<State, Error>> {
        Box::pin(async move {
            let doubts: Option<String> = match db.fetch_all(AssertSqlSafe(fill(CHECK_ROWS, call, advanced))).await {
                Ok(rows) => first_value(&rows)?,
                Err(error) => return state_of(error).map_err(explain_refusal),
            };
            let mut doubts: BTreeMap<String, String> = match doubts {
                Some(doubts) => serde_json::from_str(&doubts).map_err(|error| sqlx::Error::Decode(error.into()))?,
                None => BTreeMap::new(),
            };
            for row in call.rows {
                if doubts.remove(row.lock()).is_some() {
                    row.confirm_lease().await?;
                }
            }
            Ok(State::Open)
        })
    }

    /// Only the guard of `fenced_begin.sql` shows that this is still the transaction of the work.
    fn state_after_failure<'a>(
        db: &'a mut PgConnection,
        _: &'a Call<'_, Self>,
    ) -> BoxFuture<'a, Result<State, sqlx::Error>> {
        Box::pin(async move {
            let guard = "SELECT FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.=) 'fencepost_fail_commit'";
            match db.fetch_all(guard).await {
                Ok(found) => Ok(if found.is_empty() { State::Ended } else { State::Open }),
                Err(error) => state_of(error),
            }
        })
    }

    fn find_cause<'a>(
        db: &'a mut PgConnection,
        call: &'a Call<'_, Self>,
        advanced: &'a String,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            db.execute("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED").await?;
            if let Some(setup) = call.setup {
                setup().execute(&mut *db).await?;
            }
            db.execute(AssertSqlSafe(fill(BEGIN_WORK, call, advanced))).await?;
            Self::check(db, call, advanced).await.map(drop)
        })
    }
}

/// Returns the argument of the functions.
async fn describe(db: &mut PgConnection, call: &Call<'_, Postgres>, attempt: Attempt) -> Result<String, Error> {
    let mut converted = convert_keys(db, call).await?.into_iter();
    let mut rows = Vec::new();
    for row in call.rows {
        let address = &row.address;
        let key = address.key.iter().map(|(column, key)| match key {
            Key::Text(text) => (column, Some(text.clone())),
            Key::Binary(_) => (column, converted.next().flatten()),
        });
        let key: BTreeMap<_, _> = key.collect();
        rows.push(json!({
            "lock": row.lock(),
            "fence": row.fence()?,
            "table": address.table,
            "column": address.column,
            "key": key,
            "missing_ok": row.missing_ok,
        }));
    }
    let named: HashSet<_> = call.rows.iter().map(super::Row::lock).collect();
    let others = call.fences().into_iter().filter(|(lock, _)| !named.contains(lock));
    rows.extend(others.map(|(lock, fence)| json!({"lock": lock, "fence": fence})));

    let argument = json!({
        "rows": rows,
        "wait_ms": attempt.wait.as_millis(),
        "waited_ms": attempt.waited.as_millis(),
        "shares_lease": call.shares_lease,
        "can_ask_store": true,
    });
    Ok(argument.to_string())
}

/// Writes the usual types of keys as text, from the form in which `sqlx` would send them.
fn text_of<T: for<'q> Encode<'q, Postgres> + Type<Postgres>>(key: &T) -> Option<String> {
    let mut buffer = PgArgumentBuffer::default();
    let Ok(IsNull::No) = key.encode_by_ref(&mut buffer) else { return None };
    let bytes = buffer.as_slice();
    Some(match key.produces().unwrap_or_else(T::type_info).name() {
        "INT2" => i16::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "INT4" => i32::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "INT8" => i64::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "TEXT" => str::from_utf8(bytes).ok()?.to_owned(),
        "UUID" => hex::encode(bytes),
        _ => return None,
    })
}

/// Returns the texts of all other keys, in their order.
async fn convert_keys(db: &mut PgConnection, call: &Call<'_, Postgres>) -> Result<Vec<Option<String>>, sqlx::Error> {
    let mut query = QueryBuilder::new("SELECT ARRAY[");
    let mut separator = "";
    for (_, key) in call.rows.iter().flat_map(|row| &row.address.key) {
        if let Key::Binary(bind) = key {
            bind(query.push(separator).push("CAST("));
            query.push(" AS pg_catalog.text)");
            separator = ", ";
        }
    }
    if separator.is_empty() {
        return Ok(Vec::new());
    }
    query.push("]").build_query_scalar().fetch_one(db).await
}

/// Returns the statement for the schema of the first row, with this JSON as its argument.
fn fill(statement: Statement, call: &Call<'_, Postgres>, json: &str) -> String {
    let schema =
        call.rows[0].address.table.split_once('.').map(|(schema, _)| format!("\"{}\".", schema.replace('"', "\"\"")));
    let literal = format!("pg_catalog.convert_from(pg_catalog.decode('{}', 'hex'), 'UTF8')", hex::encode(json));
    statement.text().replace("$1", &literal).replace("{schema}", &schema.unwrap_or_default())
}

fn first_value<T: for<'r> Decode<'r, Postgres> + Type<Postgres>>(rows: &[PgRow]) -> Result<T, sqlx::Error> {
    rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
}

/// Returns what the error of a statement says about the transaction, if anything.
fn state_of(error: sqlx::Error) -> Result<State, sqlx::Error> {
    if has_code(&error, IN_FAILED_TRANSACTION) {
        Ok(State::Failed)
    } else if has_code(&error, UNCHECKED) {
        Ok(State::Ended)
    } else {
        Err(error)
    }
}

/// If a transaction is open, [`BEGIN`] asks for a setting that doesn't exist. It fails even earlier if that transaction has
/// failed, or has another isolation level.
fn explain_begin(error: sqlx::Error) -> Error {
    if ![UNKNOWN_SETTING, ACTIVE_TRANSACTION, IN_FAILED_TRANSACTION].iter().any(|code| has_code(&error, code)) {
        return error.into();
    }
    Error::Invalid(
        "a transaction is open on a connection of the pool, so the work has not run, and that transaction is rolled \
         back; begin transactions with `pool.begin()`, and never with a BEGIN statement on the pool"
            .to_owned(),
    )
}

fn explain_advance(error: sqlx::Error, call: &Call<'_, Postgres>) -> NotBegun {
    let Some(reply) = reply_of(&error) else { return error.into() };
    let table = &call.rows[0].address.table;
    let refusal = match reply.code() {
        "FP017" => {
            let obstacle = format!("{}; {}", reply.message(), reply.hint().unwrap_or_default());
            return NotBegun::Blocked { lock: reply.detail().unwrap_or_default().to_owned(), obstacle };
        }
        "FP013" => format!(
            "{}, so an older holder could still write it, and the work has not run. If row-level security may hide the row, \
             set the tenant in the `setup` of `fenced_with` or `run_fenced_with`. Use `missing_ok` only for a row that may \
             really be new, since it leaves a hidden row unprotected",
            reply.message()
        ),
        // A function that a user's trigger lacks has the same code, but a context.
        UNDEFINED_FUNCTION if reply.r#where().is_none() => format!(
            "{table} is not a strict table of this release, so the work has not run; run `fencepost fence-table --strict \
             {table}`, which also refreshes an older table"
        ),
        UNKNOWN_SCHEMA => {
            format!("{}, so the work has not run; name the table as the database spells it", reply.message())
        }
        _ => return explain_refusal(error).into(),
    };
    Error::Invalid(refusal).into()
}

/// Classifies an error of our functions, which refuse a table that is not strict or not correctly named.
fn explain_refusal(error: sqlx::Error) -> Error {
    match reply_of(&error).filter(|reply| matches!(reply.code(), "FP014" | "FP015")) {
        Some(reply) => {
            Error::Invalid(format!("{}; nothing is written; {}", reply.message(), reply.hint().unwrap_or_default()))
        }
        None => error.into(),
    }
}

fn reply_of(error: &sqlx::Error) -> Option<&PgDatabaseError> {
    error.as_database_error()?.try_downcast_ref()
}
