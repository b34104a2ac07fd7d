//! The statements of a fenced transaction on PostgreSQL.
//!
//! # Design
//!
//! **One request commits the advance and begins the work.** A request with several statements takes no parameters, so
//! the advance leaves the leases in the session's setting `fencepost.work`. A pooler sees no end of a transaction in
//! that request, and keeps the session. No trigger reads the setting, so it gives later transactions no fence.
//! Rejected: the names as literals, which would give each call a text of its own.
//!
//! **A cursor keeps the work from committing.** The query of a cursor `WITH HOLD` runs during the commit, and ours
//! fails. So the cursor exists only as long as the transaction, and closing it proves that the work has not ended that.
//! <https://www.postgresql.org/docs/current/sql-declare.html>

use std::{sync::LazyLock, time::Duration};

use fencepost_patterns::fenced::setting::{self, Mode};
use sqlx::{Error, PgConnection, error::DatabaseError, postgres::PgDatabaseError};

use super::database::{Advance, Dialect, Leases, Part, Rows, Shape, State, TRUE, has_code, run, sql, value};
use crate::store::BoxFuture;

static PREPARE_ADVANCE: LazyLock<String> = LazyLock::new(|| without_comments(include_str!("advance_prepare.sql")));
/// The error of a commit quotes the name of the missing setting.
const BEGIN_WORK: &str = "COMMIT; BEGIN; \
    SELECT set_config('fencepost.fence', txid_current() || current_setting('fencepost.work'), true); \
    DECLARE fencepost_no_commit CURSOR WITH HOLD FOR SELECT current_setting('leave the commit to `fenced`')";
const END_WORK: &str = "CLOSE fencepost_no_commit; \
    SELECT set_config('fencepost.fence', txid_current() || current_setting('fencepost.work'), true)";

const IN_FAILED_TRANSACTION: &str = "25P02";
const NO_SUCH_CURSOR: &str = "34000";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const UNDEFINED_COLUMN: &str = "42703";

impl Dialect for sqlx::Postgres {
    const QUOTE: &'static str = "\"";
    const BEGIN: &'static str = "BEGIN ISOLATION LEVEL READ COMMITTED";
    const SURVIVES_DROPS: bool = true;
    /// `FOR UPDATE` would also wait for a paused holder that has only referred to the row by a foreign key.
    const LOCKING: &'static str = "FOR NO KEY UPDATE";
    const VERSION: &'static str = "xmin::text::bigint";
    const IDLE_TIMEOUT: &'static str = "idle_in_transaction_session_timeout";
    const READ_TIMEOUTS: &'static str = "\
        SELECT (date_part('epoch', current_setting('lock_timeout')::interval) * 1000)::bigint, \
        (date_part('epoch', current_setting('statement_timeout')::interval) * 1000)::bigint, \
        (date_part('epoch', current_setting('transaction_timeout', true)::interval) * 1000)::bigint";
    const RAISE_TIMEOUTS: &'static [&'static str] = &[
        "DO $$ BEGIN RAISE 'canceling statement due to lock timeout' USING ERRCODE = '55P03'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to statement timeout' USING ERRCODE = '57014'; END $$",
        "DO $$ BEGIN RAISE 'canceling statement due to transaction timeout' USING ERRCODE = '25P04'; END $$",
    ];

    run!();

    fn prepare_advance(db: &mut PgConnection, advance: Advance) -> BoxFuture<'_, Result<Shape, Error>> {
        Box::pin(async move {
            let mut values = [
                value(setting::text(Mode::Advance, &advance.lease)),
                value(advance.work_leases.map(|leases| setting::text(Mode::Write, &leases))),
                value(advance.wait.as_millis().to_string()),
                value(advance.table),
            ]
            .into_iter();
            let mut parts = Vec::new();
            for text in PREPARE_ADVANCE.split("{}") {
                parts.push(sql(text));
                parts.extend(values.next().map(Part::Owned));
            }

            match Self::run(db, parts).await?.concat()[..] {
                [writer, row, _] => Ok(Shape { shows_writer: writer == Some(TRUE), returns_row: row == Some(TRUE) }),
                _ => Err(Error::RowNotFound),
            }
        })
    }

    fn select_within(_: Duration) -> Option<String> {
        None
    }

    /// A trigger of the user can fail with the same code, but not from this routine.
    fn is_end_of_wait(reply: &dyn DatabaseError) -> bool {
        let reply = reply.try_downcast_ref::<PgDatabaseError>();
        reply.is_some_and(|reply| reply.code() == LOCK_NOT_AVAILABLE && reply.routine() == Some("ProcessInterrupts"))
    }

    fn is_undefined(reply: &dyn DatabaseError) -> bool {
        reply.code().is_some_and(|code| code == UNDEFINED_COLUMN)
    }

    fn begin_work(db: &mut PgConnection, _: Leases, _: Vec<Shape>) -> BoxFuture<'_, Result<(), Error>> {
        Self::run_text(db, BEGIN_WORK)
    }

    fn end_work(db: &mut PgConnection, _: Leases) -> BoxFuture<'_, Result<State, Error>> {
        Box::pin(async {
            match Self::run_text(db, END_WORK).await {
                Err(error) if has_code(&error, IN_FAILED_TRANSACTION) => Ok(State::Failed),
                Err(error) if has_code(&error, NO_SUCH_CURSOR) => Ok(State::Ended),
                closed => closed.map(|()| State::Open),
            }
        })
    }

    fn state_leases(db: &mut PgConnection, leases: Leases) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let setting = Part::Owned(value(setting::text(Mode::Write, &leases)));
            let start = sql("SELECT FROM set_config('fencepost.fence', txid_current() || ");
            Self::run(db, vec![start, setting, sql(", true)")]).await.map(drop)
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
    fn has_rolled_back(_: &mut PgConnection) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }
}

/// Makes one line of a script whose strings have no `--`.
pub(super) fn without_comments(sql: &str) -> String {
    let code = sql.lines().filter_map(|line| line.split("--").next()).map(str::trim);
    code.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}
