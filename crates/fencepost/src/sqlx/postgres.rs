//! A fenced transaction on PostgreSQL, whose functions take the steps (`fenced::postgres` in the patterns).
//!
//! It needs three requests for any number of rows: one that advances them and begins the work, the check, and the commit.
//!
//! # Design
//!
//! **The result of the advance waits for the check in the session's setting `fencepost.advanced`,** because `sqlx` drops
//! the rows of the request that begins a transaction. A pooler sees no end of a transaction in that request, and keeps
//! the session. No trigger reads the setting, so it gives later transactions no fence.

#![allow(unreachable_pub)] // the types of the sealed trait must be `pub`

use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

use fencepost_patterns::fenced::postgres::{ADVANCE_ROWS, BEGIN_WORK, CHECK_ROWS, IS_OUTSIDE, Statement};
use serde_json::json;
use sqlx::{
    AssertSqlSafe, Connection, Encode, Executor, PgConnection, Postgres, QueryBuilder, Row as _, Type, TypeInfo,
    encode::IsNull,
    postgres::{PgArgumentBuffer, PgDatabaseError},
};

use super::{
    Error,
    database::{Begun, Call, Dialect, NotBegun, State, Value, has_code, numbers, value},
};
use crate::store::BoxFuture;

/// The server quotes the name of this missing setting in its error.
const WAS_OPEN: &str = "a transaction is open";
/// Begins the advance, and fails if its commit would also commit what somebody has left open on the pool's connection.
static BEGIN: LazyLock<String> = LazyLock::new(|| {
    let refusal = format!("SELECT pg_catalog.current_setting(CASE WHEN NOT is_outside THEN '{WAS_OPEN}' END)");
    format!("BEGIN ISOLATION LEVEL READ COMMITTED; {refusal} FROM ({}) AS request", IS_OUTSIDE.text())
});
const ADVANCED: &str = "pg_catalog.current_setting('fencepost.advanced')";
/// The keys are none of the business of the session's next user.
const FORGET: &str = "SELECT pg_catalog.set_config('fencepost.advanced', '', false)";

const IN_FAILED_TRANSACTION: &str = "25P02";
const ACTIVE_TRANSACTION: &str = "25001";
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
    type Advanced = ();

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
        wait: Duration,
        _: &'c mut Option<String>,
    ) -> BoxFuture<'c, Result<Begun<'c, Self>, NotBegun>> {
        Box::pin(async move {
            let json = describe(db, call, wait).await?;
            let literal = format!("pg_catalog.convert_from(pg_catalog.decode('{}', 'hex'), 'UTF8')", hex::encode(json));
            let advance = format!(
                "SELECT pg_catalog.set_config('fencepost.advanced', advanced, false) IS NULL FROM ({}) AS advance; COMMIT; BEGIN",
                fill(ADVANCE_ROWS, call, &literal)
            );
            let begin_work = fill(BEGIN_WORK, call, ADVANCED);

            let explain = |error| explain_begin(error, call);
            let first =
                if call.setup.is_some() { BEGIN.clone() } else { format!("{}; {advance}; {begin_work}", *BEGIN) };
            let mut transaction = db.begin_with(AssertSqlSafe(first)).await.map_err(explain)?;
            if let Some(setup) = call.setup {
                for step in [advance, begin_work] {
                    setup().execute(&mut *transaction).await?;
                    (&mut *transaction).execute(AssertSqlSafe(step)).await.map_err(explain)?;
                }
            }
            Ok(Begun { transaction, advanced: () })
        })
    }

    fn check<'a>(
        db: &'a mut PgConnection,
        call: &'a Call<'_, Self>,
        (): &'a (),
    ) -> BoxFuture<'a, Result<State, Error>> {
        Box::pin(async move {
            let doubts = match check_rows(db, call).await {
                Ok(doubts) => doubts,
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
        (): &'a (),
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            db.execute("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED").await?;
            if let Some(setup) = call.setup {
                setup().execute(&mut *db).await?;
            }
            db.execute(AssertSqlSafe(fill(BEGIN_WORK, call, ADVANCED))).await?;
            Self::check(db, call, &()).await.map(drop)
        })
    }
}

/// Returns the argument of the functions.
async fn describe(db: &mut PgConnection, call: &Call<'_, Postgres>, wait: Duration) -> Result<String, Error> {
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
    Ok(json!({"rows": rows, "wait_ms": wait.as_millis(), "shares_lease": call.shares_lease, "can_ask_store": true})
        .to_string())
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

/// Returns the statement for the schema of the first row, with this SQL expression as its argument.
fn fill(statement: Statement, call: &Call<'_, Postgres>, argument: &str) -> String {
    let schema =
        call.rows[0].address.table.split_once('.').map(|(schema, _)| format!("\"{}\".", schema.replace('"', "\"\"")));
    statement.text().replace("$1", argument).replace("{schema}", &schema.unwrap_or_default())
}

async fn check_rows(db: &mut PgConnection, call: &Call<'_, Postgres>) -> Result<Option<String>, sqlx::Error> {
    // After the work's own rollback, a pooler can give us a session without the setting. The function reports that.
    let advanced = "nullif(pg_catalog.current_setting('fencepost.advanced', true), '')";
    let rows = db.fetch_all(AssertSqlSafe(format!("{}; {FORGET}", fill(CHECK_ROWS, call, advanced)))).await?;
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

fn explain_begin(error: sqlx::Error, call: &Call<'_, Postgres>) -> NotBegun {
    let Some(reply) = reply_of(&error) else { return error.into() };
    let table = &call.rows[0].address.table;
    // `BEGIN` itself fails if the open transaction has failed, or has another isolation level.
    let was_open =
        reply.message().contains(WAS_OPEN) || matches!(reply.code(), ACTIVE_TRANSACTION | IN_FAILED_TRANSACTION);
    let refusal = match reply.code() {
        "FP017" => return NotBegun::Blocked(format!("{}; {}", reply.message(), reply.hint().unwrap_or_default())),
        "FP013" => format!(
            "{}, so an older holder could still write it, and the work has not run. If row-level security may hide the row, \
             set the tenant in the `setup` of `fenced_with` or `run_fenced_with`. Use `missing_ok` only for a row that may \
             really be new, since it leaves a hidden row unprotected",
            reply.message()
        ),
        UNDEFINED_FUNCTION if reply.message().contains("fencepost_advance_rows") => format!(
            "{table} is not a strict table of this release, so the work has not run; run `fencepost fence-table --strict \
             {table}`, which also refreshes an older table"
        ),
        _ if was_open => "a transaction is open on a connection of the pool, so the work has not run, and that \
                          transaction is rolled back; begin transactions with `pool.begin()`, and never with a BEGIN \
                          statement on the pool"
            .to_owned(),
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
