//! Rate limits in PostgreSQL, with one row for each in a table of yours.
//!
//! # Design
//!
//! **The cleanup examines random pages of the table.** That needs no position and no change of the table. Rejected: an
//! index on `due`, which each request would have to update.

use tokio_postgres::{GenericClient, Statement, ToStatement};

use super::{Decision, Rate, is_cleanup_due};
use crate::atomic::postgres::{PgResult, quoted_table};

/// A table of rate limits, by key. Each call prepares its statement, unless they were [prepared](Rates::prepare) once
/// for a client.
///
/// Expired rows leave by themselves if the role has `DELETE` on the table. Without it, they stay, and limits still work.
#[derive(Clone, Debug)]
pub struct Rates<S = String> {
    pub(crate) table: String,
    pub(crate) ask: S,
    pub(crate) look: S,
    cleanup: Option<String>,
}

impl Rates {
    /// The rate limits in `table` (or `SCHEMA.TABLE`).
    pub fn of(table: &str) -> Self {
        let table = quoted_table(table);
        // The clock is read after the wait for the row, so requests count in the order in which they got it.
        let due =
            "least(greatest(rates.due, clock_timestamp()), clock_timestamp() + $3::bigint * interval '1 microsecond')";
        let ask = format!(
            "INSERT INTO {table} AS rates (key, due) VALUES ($1, clock_timestamp() + $2::bigint * interval '1 microsecond')
             ON CONFLICT (key) DO UPDATE SET due = {due} + $2::bigint * interval '1 microsecond'
             WHERE {due} + ($2::bigint - $3::bigint) * interval '1 microsecond' <= clock_timestamp()
             RETURNING {MICROS_AHEAD}"
        );
        // The stored time is further ahead than the burst if the clock was set back, or the burst was reduced.
        let latest = "clock_timestamp() + $2::bigint * interval '1 microsecond'";
        let look = format!(
            "WITH set_back AS (UPDATE {table} SET due = {latest} WHERE key = $1 AND due > {latest})
             SELECT {MICROS_AHEAD} FROM {table} AS rates WHERE key = $1"
        );
        // In a transaction of the caller, the deleted rows would stay locked.
        let cleanup = Some(cleanup(&table, "transaction_timestamp() = statement_timestamp()"));
        Self { table, ask, look, cleanup }
    }

    /// The same with prepared statements, for this client and its transactions only. Another client returns an
    /// `Err`.
    pub async fn prepare<C: GenericClient>(&self, client: &C) -> PgResult<Rates<Statement>> {
        let ask = client.prepare(&self.ask).await?;
        let look = client.prepare(&self.look).await?;
        Ok(Rates { table: self.table.clone(), ask, look, cleanup: self.cleanup.clone() })
    }
}

impl<S: ToStatement + Send + Sync> Rates<S> {
    /// Keeps the rows of expired keys.
    #[must_use]
    pub fn without_cleanup(self) -> Self {
        Self { cleanup: None, ..self }
    }

    /// The SQL that makes the table. It can be run again.
    pub fn script(&self) -> String {
        format!("CREATE TABLE IF NOT EXISTS {} (key text PRIMARY KEY, due timestamptz NOT NULL);\n", self.table)
    }

    /// Requests `count` calls, all or none. This is one statement; if it denies the request, a second one computes
    /// the wait. Now and then, a second one removes expired rows.
    ///
    /// Do not call it inside a transaction: all others that ask for the same key would wait for its end.
    ///
    /// # Cancel safety
    /// After a drop, or an `Err` of the connection, the request may have been counted or not.
    pub async fn ask<C: GenericClient>(&self, client: &C, key: &str, rate: Rate, count: u32) -> PgResult<Decision> {
        if let Some(denied) = rate.deny_above_burst(count) {
            return Ok(denied);
        }
        let cost = rate.interval_micros() * i64::from(count);
        let ahead = rate.ahead_micros();
        if let Some(row) = client.query_opt(&self.ask, &[&key, &cost, &ahead]).await? {
            let now_ahead: i64 = row.try_get(0)?;
            if let Some(cleanup) = self.cleanup.as_ref().filter(|_| now_ahead <= cost && is_cleanup_due()) {
                let _ = client.batch_execute(cleanup).await; // the request is counted in any case
            }
            return Ok(rate.decide(true, (ahead - now_ahead).max(0)));
        }
        let now_ahead =
            client.query_opt(&self.look, &[&key, &ahead]).await?.map(|row| row.try_get::<_, i64>(0)).transpose()?;
        Ok(rate.decide(false, (now_ahead.unwrap_or_default().min(ahead) + cost - ahead).max(1)))
    }
}

/// Deletes the expired rows in about four pages, if `condition` holds. It waits neither for a row nor for the disk, and
/// raises no error.
pub(crate) fn cleanup(table: &str, condition: &str) -> String {
    let block = format!(
        "DECLARE
             pages bigint;
         BEGIN
             IF {condition} THEN
                 pages := pg_relation_size({name}) / current_setting('block_size')::bigint;
                 DELETE FROM {table} WHERE key = ANY (ARRAY(
                     SELECT key FROM {table} TABLESAMPLE SYSTEM (400.0 / greatest(pages, 4))
                     WHERE due < clock_timestamp() LIMIT 1000 FOR UPDATE SKIP LOCKED
                 ));
                 SET LOCAL synchronous_commit = off;
             END IF;
         EXCEPTION WHEN OTHERS THEN
             NULL;
         END",
        name = literal(table)
    );
    format!("DO {}", literal(&block))
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

const MICROS_AHEAD: &str = "(extract(epoch FROM rates.due - clock_timestamp()) * 1000000)::bigint";
