//! Rate limits in a PostgreSQL table, with one row per key.
//!
//! ```no_run
//! # async fn example(client: &tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::patterns::rate::{Rate, postgres::Rates};
//! use std::time::Duration;
//!
//! let rates = Rates::of("rates");
//! client.batch_execute(&rates.script()).await?; // once, in a migration
//!
//! let logins = Rate::new(5, Duration::from_secs(60), 5)?; // at most 10 in any minute
//! rates.ask(client, "logins:ann", logins, 1).await?.into_result()?;
//! # Ok(())
//! # }
//! ```

// The algorithm is GCRA. The column `due` has the time at which the next request is due at the steady rate. The
// *backlog* is how far that time lies in the future. A request adds its *cost*, one interval for each call, and is
// allowed if the backlog then does not exceed the *burst*. All three are in microseconds.
//
// # Design
//
// **The cleanup examines random pages of the table.** That needs no position and no change of the table. Rejected: an
// index on `due`, which each request would have to update.

use tokio_postgres::{GenericClient, Statement, ToStatement};

use super::{
    Decision, Rate, is_cleanup_due,
    shared_keys::{self, SharedKey},
};
use crate::{
    atomic::postgres::PgResult,
    fenced::postgres::one_line,
    table::{creation_script, literal, quoted_table},
};

/// A table of rate limits, with one row per key. The [module](self) has an example.
///
/// Expired rows are removed automatically if your role has `DELETE` on the table. Without that permission they
/// accumulate, but the limits still work. By default each call prepares its statement, which you can avoid by calling
/// [`prepare`](Rates::prepare) once per client.
#[derive(Clone, Debug)]
pub struct Rates<S = String> {
    pub(crate) table: String,
    /// Takes the key, the cost and the burst. Returns the new backlog, or no row if it denies the request.
    pub(crate) count_request: S,
    /// Takes the key and the burst. Returns the backlog, or no row for an unknown key.
    pub(crate) read_backlog: S,
    cleanup: Option<String>,
}

impl Rates {
    /// Keeps the rate limits in `table`, which can be `TABLE` or `SCHEMA.TABLE`.
    pub fn of(table: &str) -> Self {
        let table = quoted_table(table);
        // The cost counts from the stored time, which is kept between now and the end of a burst.
        // The clock is read after the wait for the row, so requests count in the order in which they got it.
        let start = format!("least(greatest(rates.due, clock_timestamp()), clock_timestamp() + $3::bigint{MICROS})");
        let count_request = format!(
            "INSERT INTO {table} AS rates (key, due) VALUES ($1, clock_timestamp() + $2::bigint{MICROS})
             ON CONFLICT (key) DO UPDATE SET due = {start} + $2::bigint{MICROS}
             WHERE {start} + ($2::bigint - $3::bigint){MICROS} <= clock_timestamp()
             RETURNING {BACKLOG}"
        );

        // The stored time is further ahead than the burst if the clock was set back, or the burst was reduced.
        let latest = format!("clock_timestamp() + $2::bigint{MICROS}");
        let read_backlog = format!(
            "WITH set_back AS (UPDATE {table} SET due = {latest} WHERE key = $1 AND due > {latest})
             SELECT {BACKLOG} FROM {table} AS rates WHERE key = $1"
        );
        // In a transaction of the caller, the deleted rows would stay locked.
        let cleanup = Some(cleanup(&table, "transaction_timestamp() = statement_timestamp()"));
        Self { table, count_request, read_backlog, cleanup }
    }

    /// Prepares the statements once, so that later calls need fewer round trips.
    ///
    /// The result only works with this client and its transactions, and returns an `Err` on any other.
    pub async fn prepare<C: GenericClient>(&self, client: &C) -> PgResult<Rates<Statement>> {
        let count_request = client.prepare(&self.count_request).await?;
        let read_backlog = client.prepare(&self.read_backlog).await?;
        Ok(Rates { table: self.table.clone(), count_request, read_backlog, cleanup: self.cleanup.clone() })
    }
}

impl<S: ToStatement + Send + Sync> Rates<S> {
    /// Turns off the automatic removal of expired keys.
    #[must_use]
    pub fn without_cleanup(self) -> Self {
        Self { cleanup: None, ..self }
    }

    /// Returns the SQL that creates the table, which is safe to run again.
    pub fn script(&self) -> String {
        let definition = "CREATE TABLE {table} (key text PRIMARY KEY, due timestamptz NOT NULL)";
        creation_script(&one_line(include_str!("../create_table.sql")).replace("{definition}", definition), &self.table)
    }

    /// Asks whether `count` requests for `key` are allowed now, and if so counts them all.
    ///
    /// Don't call this inside a transaction, because everyone else who asks for the same key would wait until it ends.
    ///
    /// It usually takes one statement. A denied request needs a second one to compute the wait, and occasionally a
    /// second one removes expired rows.
    ///
    /// # Errors
    /// Fails with the SQLSTATE `22023` if this process keeps using the key with two rates.
    ///
    /// # Cancel safety
    /// If you drop the future or the connection fails, the request may or may not have been counted.
    pub async fn ask<C: GenericClient>(&self, client: &C, key: &str, rate: Rate, count: u32) -> PgResult<Decision> {
        if let Some(denied) = rate.deny_above_burst(count) {
            return Ok(denied);
        }

        if let Err(shared) = shared_keys::before_request((&self.table, key), rate) {
            raise(client, shared).await?;
        }

        let cost = rate.interval_micros() * i64::from(count);
        let burst = rate.burst_micros();
        if let Some(row) = client.query_opt(&self.count_request, &[&key, &cost, &burst]).await? {
            let backlog: i64 = row.try_get(0)?;
            let was_new_or_expired = backlog <= cost;
            if let Some(cleanup) = self.cleanup.as_ref().filter(|_| was_new_or_expired && is_cleanup_due()) {
                let _ = client.batch_execute(cleanup).await; // the request is counted in any case
            }
            return Ok(rate.allow((burst - backlog).max(0)));
        }

        let row = client.query_opt(&self.read_backlog, &[&key, &burst]).await?;
        let backlog: i64 = row.map_or(Ok(0), |row| row.try_get(0))?;
        if backlog > burst {
            if let Err(shared) = shared_keys::after_clamping((&self.table, key), rate) {
                raise(client, shared).await?;
            }
            rate.warn_of_clamping();
        }
        Ok(Decision::denied_for((backlog.min(burst) + cost - burst).max(1)))
    }
}

/// Lets the server raise the error, since `tokio_postgres` has no public way to construct one.
async fn raise<C: GenericClient>(client: &C, shared: SharedKey) -> PgResult<()> {
    let block = format!("BEGIN RAISE invalid_parameter_value USING MESSAGE = {}; END", literal(&shared.to_string()));
    client.batch_execute(&format!("DO {}", literal(&block))).await
}

/// Deletes the expired rows in about four pages, if `condition` holds. It waits neither for a row nor for the disk, and
/// raises no error.
pub(crate) fn cleanup(table: &str, condition: &str) -> String {
    let block = format!(
        "DECLARE
             pages bigint;
         BEGIN
             IF {condition} THEN
                 pages := pg_catalog.pg_relation_size({name}) / pg_catalog.current_setting('block_size')::bigint;
                 DELETE FROM {table} WHERE key = ANY (ARRAY(
                     SELECT key FROM {table} TABLESAMPLE SYSTEM (400.0 / greatest(pages, 4)::numeric)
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

/// Turns the `bigint` before it into an interval. The cast gives `*` the exact types of the server's own operator, so that
/// another role cannot replace it with one that fits better.
const MICROS: &str = "::float * interval '1 microsecond'";
const BACKLOG: &str = "(extract(epoch FROM rates.due - clock_timestamp()) OPERATOR(pg_catalog.*) 1000000)::bigint";
