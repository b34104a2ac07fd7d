//! A fenced transaction on PostgreSQL, with the statements that all languages share (`fenced::postgres` in the patterns).
//!
//! # Design
//!
//! **One request commits the advance and begins the work.** A request with several statements takes no parameters, so
//! the advance leaves the leases in the session's setting `fencepost.work`. A pooler sees no end of a transaction in
//! that request, and keeps the session. No trigger reads the setting, so it gives later transactions no fence.
//! Rejected: the names as literals, which would give each call a text of its own.

#![allow(unreachable_pub)] // the types of the sealed trait must be `pub`

use std::sync::LazyLock;

use fencepost_patterns::fenced::{
    postgres::{ALLOW_COMMIT, DECLARE, FORBID_COMMIT, IS_OUTSIDE, PREPARE},
    setting::{self, Mode},
};
use sqlx::{Error, PgConnection, Postgres, Row, error::DatabaseError, postgres::PgDatabaseError};

use super::database::{Address, Advance, Dialect, Leases, Part, Rows, Seen, State, has_code, run, sql};
use crate::store::BoxFuture;

/// Stands for each value of the key in the statements that the server writes.
const MARKER: &str = "/*key*/";
/// The server quotes the name of this missing setting in its error.
const WAS_OPEN: &str = "a transaction is open";

static BEGIN: LazyLock<String> = LazyLock::new(|| {
    let refusal = format!("SELECT pg_catalog.current_setting(CASE WHEN NOT is_outside THEN '{WAS_OPEN}' END)");
    format!("BEGIN ISOLATION LEVEL READ COMMITTED; {refusal} FROM ({}) AS request", IS_OUTSIDE.text())
});
static PREPARE_ADVANCE: LazyLock<String> = LazyLock::new(|| PREPARE.text());
static STATE_LEASES: LazyLock<String> = LazyLock::new(|| DECLARE.text());
static STATE_KEPT_LEASES: LazyLock<String> =
    LazyLock::new(|| STATE_LEASES.replace("$1", "pg_catalog.current_setting('fencepost.work')"));
static BEGIN_WORK: LazyLock<String> =
    LazyLock::new(|| format!("COMMIT; BEGIN; {}; {}", *STATE_KEPT_LEASES, FORBID_COMMIT.text()));
static END_WORK: LazyLock<String> = LazyLock::new(|| format!("{}; {}", ALLOW_COMMIT.text(), *STATE_KEPT_LEASES));

const IN_FAILED_TRANSACTION: &str = "25P02";
const NO_SUCH_CURSOR: &str = "34000";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const UNDEFINED_COLUMN: &str = "42703";
const ACTIVE_TRANSACTION: &str = "25001";

/// The statements that `prepare.sql` has written for a row.
pub struct Plan {
    advance: String,
    read: String,
    touch: String,
    shows_writer: bool,
}

impl Dialect for Postgres {
    type Plan = Plan;

    const SURVIVES_DROPS: bool = true;
    const IDLE_TIMEOUT: &'static str = "idle_in_transaction_session_timeout";
    const READ_TIMEOUTS: &'static str = "\
        SELECT (extract(epoch FROM pg_catalog.current_setting(name, true)::interval) OPERATOR(pg_catalog.*) 1000)::bigint \
        FROM (VALUES ('lock_timeout'), ('statement_timeout'), ('transaction_timeout')) AS timeouts (name)";
    const RAISE_TIMEOUTS: &'static [&'static str] = &[
        "DO $$ BEGIN RAISE 'canceling statement due to lock timeout' USING ERRCODE = '55P03'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to statement timeout' USING ERRCODE = '57014'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to transaction timeout' USING ERRCODE = '25P04'; END $$",
    ];

    run!();

    fn begin_statement() -> &'static str {
        &BEGIN
    }

    /// `BEGIN` itself fails if the open transaction has failed, or has another isolation level.
    fn is_open_transaction(reply: &dyn DatabaseError) -> bool {
        reply.message().contains(WAS_OPEN)
            || reply.code().is_some_and(|code| code == ACTIVE_TRANSACTION || code == IN_FAILED_TRANSACTION)
    }

    fn prepare_advance<'a>(db: &'a mut PgConnection, advance: Advance<'a, Self>) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            let given = serde_json::json!({
                "declaration": setting::text(Mode::Advance, &advance.lease),
                "table": advance.row.table,
                "column": advance.row.column,
                "key": advance.row.key.iter().map(|(column, _)| column).collect::<Vec<_>>(),
                "marker": MARKER,
                "wait": advance.wait.as_millis().to_string(),
                "work": advance.work_leases.map(|leases| setting::text(Mode::Write, &leases)),
            });
            let text: &'static str = &PREPARE_ADVANCE;
            let plan = sqlx::query(text).bind(given.to_string()).fetch_one(db).await?;
            Ok(Plan {
                advance: plan.try_get("advance")?,
                read: plan.try_get("read")?,
                touch: plan.try_get("touch")?,
                shows_writer: plan.try_get("shows_writer")?,
            })
        })
    }

    fn advance<'a>(
        db: &'a mut PgConnection,
        row: &'a Address<Self>,
        plan: &'a Plan,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>> {
        Box::pin(async move {
            let mut found = Self::run(db, with_key(&plan.advance, row)).await?;
            // The statement may have no RETURNING, and a trigger of the user can skip the update of a row that exists.
            if found.is_empty() {
                found = Self::run(db, with_key(&plan.read, row)).await?;
            }
            Ok(Seen::all(&found))
        })
    }

    fn read<'a>(
        db: &'a mut PgConnection,
        row: &'a Address<Self>,
        plan: &'a Plan,
        _: &'a Leases,
    ) -> BoxFuture<'a, Result<Vec<Seen>, Error>> {
        Box::pin(async move { Ok(Seen::all(&Self::run(db, with_key(&plan.read, row)).await?)) })
    }

    fn touch<'a>(row: &'a Address<Self>, plan: &Plan) -> Vec<Part<'a, Self>> {
        with_key(&plan.touch, row)
    }

    fn shows_writer(plan: &Plan) -> bool {
        plan.shows_writer
    }

    /// A trigger of the user can fail with the same code, but not from this routine.
    fn is_end_of_wait(reply: &dyn DatabaseError) -> bool {
        let reply = reply.try_downcast_ref::<PgDatabaseError>();
        reply.is_some_and(|reply| reply.code() == LOCK_NOT_AVAILABLE && reply.routine() == Some("ProcessInterrupts"))
    }

    fn is_undefined(reply: &dyn DatabaseError) -> bool {
        reply.code().is_some_and(|code| code == UNDEFINED_COLUMN)
    }

    fn begin_work(db: &mut PgConnection, _: Leases, _: bool) -> BoxFuture<'_, Result<(), Error>> {
        Self::run_text(db, &BEGIN_WORK)
    }

    fn end_work(db: &mut PgConnection, _: Leases) -> BoxFuture<'_, Result<State, Error>> {
        Box::pin(async {
            match Self::run_text(db, &END_WORK).await {
                Err(error) if has_code(&error, IN_FAILED_TRANSACTION) => Ok(State::Failed),
                Err(error) if has_code(&error, NO_SUCH_CURSOR) => Ok(State::Ended),
                closed => closed.map(|()| State::Open),
            }
        })
    }

    fn state_leases(db: &mut PgConnection, leases: Leases) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let text: &'static str = &STATE_LEASES;
            sqlx::query(text).bind(setting::text(Mode::Write, &leases)).execute(db).await.map(drop)
        })
    }

    /// A failed transaction stays open here.
    fn has_rolled_back(_: &mut PgConnection) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }
}

/// Puts the values of the row's key in the place of the markers.
fn with_key<'a>(statement: &str, row: &'a Address<Postgres>) -> Vec<Part<'a, Postgres>> {
    let mut values = row.key.iter().map(|(_, value)| Part::Value(value));
    statement.split(MARKER).flat_map(|text| std::iter::once(sql(text)).chain(values.next())).collect()
}
