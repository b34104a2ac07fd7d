//! A work queue on a PostgreSQL table that you already have.
//!
//! If the work changes the same database, acknowledge the ticket in the same transaction, so that the database has both
//! or neither.
//!
//! ```no_run
//! # async fn example(client: &mut tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::patterns::claims::{Worker, postgres::Tickets};
//! use std::time::Duration;
//!
//! let orders = Tickets::of("orders", "id");
//!
//! // Run this once, in a migration. Every row becomes a ticket, so mark the finished ones.
//! let mark = "UPDATE orders SET done_at = now() WHERE id IN (SELECT order_id FROM invoices)";
//! client.batch_execute(&(orders.script() + mark)).await?;
//!
//! let me = Worker::new()?;
//! for ticket in orders.take::<_, i64>(client, &me, 10, Duration::from_secs(60)).await? {
//!     let transaction = client.transaction().await?;
//!     transaction.execute("INSERT INTO invoices (order_id) VALUES ($1)", &[&ticket.key]).await?;
//!     if orders.done(&transaction, &me, &[ticket.key]).await?.is_empty() {
//!         transaction.rollback().await?; // too late: another worker has the ticket
//!     } else {
//!         transaction.commit().await?;
//!     }
//! }
//! # Ok(())
//! # }
//! ```

// # Design
//
// **A materialized part of the statement picks the tickets.** PostgreSQL may run a pick that is a condition of the
// `UPDATE` again for each row, and then hands out more tickets than the worker asked for. Rejected: a function in the
// database, since there would be something to install.

use std::time::Duration;

use tokio_postgres::{
    GenericClient,
    types::{FromSqlOwned, ToSql},
};

use super::{Ticket, Worker};
use crate::{
    atomic::postgres::PgResult,
    table::{quoted, quoted_table, raise, raise_several_rows},
};

/// Treats the rows of a table as a work queue, in the order of a unique column. The [module](self) has an example.
#[derive(Clone, Debug)]
pub struct Tickets {
    table: String,
    key: String,
    index: String,
}

impl Tickets {
    /// Describes the queue by its table, which can be `TABLE` or `SCHEMA.TABLE`, and its unique `key` column.
    ///
    /// Both names become part of the SQL, so never pass names that come from a user.
    pub fn of(table: &str, key: &str) -> Self {
        let index = format!("{}_to_be_claimed", table.rsplit('.').next().unwrap_or(table));
        Self { table: quoted_table(table), key: quoted(key), index: quoted(&index) }
    }

    /// Returns the SQL that prepares the table, which is safe to run again.
    ///
    /// It adds the columns `claimed_by`, `claimed_until`, `claims` and `done_at`, and an index on the rows that are not
    /// done. **Every existing row becomes a ticket**, so set `done_at` on the finished rows in the same transaction, or
    /// workers will repeat their work.
    pub fn script(&self) -> String {
        let Self { table, key, index } = self;
        format!(
            "ALTER TABLE {table}
    ADD COLUMN IF NOT EXISTS claimed_by text,
    ADD COLUMN IF NOT EXISTS claimed_until timestamptz,
    ADD COLUMN IF NOT EXISTS claims bigint NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS done_at timestamptz;
CREATE INDEX IF NOT EXISTS {index} ON {table} ({key}) WHERE done_at IS NULL;
"
        )
    }

    /// Takes up to `count` tickets for `span`, as measured by the server's clock.
    ///
    /// An empty result means that no ticket is free, or that other workers are taking the last ones right now.
    ///
    /// # Errors
    /// Fails without taking anything if a key matches several rows, or if `K` does not fit the key column. Use `i32`
    /// for `serial`, and `i64` for `bigserial`.
    ///
    /// # Cancel safety
    /// If you drop the future outside a transaction, some tickets may have been taken. They come back after `span`.
    pub async fn take<C: GenericClient, K: FromSqlOwned>(
        &self,
        client: &C,
        worker: &Worker,
        count: u32,
        span: Duration,
    ) -> PgResult<Vec<Ticket<K>>> {
        let Self { table, key, .. } = self;
        // The server locks each row and checks it again before it picks it. `MATERIALIZED` runs this selection only
        // once.
        let take = format!(
            "WITH picked AS MATERIALIZED (
                 SELECT {key} FROM {table}
                 WHERE done_at IS NULL AND (claimed_until IS NULL OR claimed_until <= clock_timestamp())
                 ORDER BY {key} LIMIT $3 FOR NO KEY UPDATE SKIP LOCKED
             ),
             ambiguous AS (
                 SELECT {key} FROM {table} JOIN (SELECT DISTINCT {key} FROM picked) AS picked USING ({key})
                 GROUP BY {key} HAVING count(*) > 1
             ),
             taken AS (
                 UPDATE {table} AS tickets
                 SET claimed_by = $1, claimed_until = clock_timestamp() + $2::float * interval '1 second', claims = claims + 1
                 FROM picked WHERE tickets.{key} = picked.{key} AND NOT EXISTS (TABLE ambiguous)
                 RETURNING tickets.{key}, tickets.claims
             )
             SELECT {key}, claims FROM taken UNION ALL SELECT {key}, NULL FROM ambiguous ORDER BY 1"
        );

        let take = client.prepare(&take).await?;
        if let Some(column) = take.columns().first().filter(|column| !K::accepts(column.type_())) {
            let message = format!(
                "the key {key} has the type {}, which does not fit {}, so no ticket was taken; \
                 call `take` with the key's type, such as i32 for serial and i64 for bigserial",
                column.type_(),
                std::any::type_name::<K>()
            );
            raise(client, "datatype_mismatch", &message).await?;
        }

        let worker = worker.to_string();
        let count = i64::from(count);
        let rows = client.query(&take, &[&worker, &span.as_secs_f64(), &count]).await?;
        let is_ambiguous = rows.iter().any(|row| matches!(row.try_get(1), Ok(None::<i64>)));
        if is_ambiguous {
            raise_several_rows(client).await?;
        }

        let ticket = |row: tokio_postgres::Row| {
            let tries = u64::try_from(row.try_get::<_, i64>(1)?).unwrap_or_default();
            Ok(Ticket { key: row.try_get(0)?, tries })
        };
        rows.into_iter().map(ticket).collect()
    }

    /// Marks tickets as done, and returns those for which that succeeded.
    ///
    /// A ticket that is missing from the result belongs to another worker or was already done, and is left unchanged.
    ///
    /// # Cancel safety
    /// If you drop the future outside a transaction, either all or none are marked. A repeated call does not return the
    /// ones that already were.
    pub async fn done<C: GenericClient, K: FromSqlOwned + ToSql + Sync>(
        &self,
        client: &C,
        worker: &Worker,
        tickets: &[K],
    ) -> PgResult<Vec<K>> {
        self.settle(client, worker, tickets, "done_at = clock_timestamp()").await
    }

    /// Gives tickets back early so that another worker can take them. Returns those that this worker still had and that
    /// were not done.
    ///
    /// # Cancel safety
    /// The same as for [`done`](Self::done).
    pub async fn give_back<C: GenericClient, K: FromSqlOwned + ToSql + Sync>(
        &self,
        client: &C,
        worker: &Worker,
        tickets: &[K],
    ) -> PgResult<Vec<K>> {
        self.settle(client, worker, tickets, "claimed_by = NULL, claimed_until = NULL").await
    }

    /// Extends the time of these tickets to `span` from now, for work that takes longer than expected.
    ///
    /// Returns those that this worker still had and that were not done. Stop working on the others.
    ///
    /// # Cancel safety
    /// It is safe to repeat the call.
    pub async fn extend<C: GenericClient, K: FromSqlOwned + ToSql + Sync>(
        &self,
        client: &C,
        worker: &Worker,
        tickets: &[K],
        span: Duration,
    ) -> PgResult<Vec<K>> {
        let until = format!("claimed_until = clock_timestamp() + interval '{} seconds'", span.as_secs_f64());
        self.settle(client, worker, tickets, &until).await
    }

    async fn settle<C: GenericClient, K: FromSqlOwned + ToSql + Sync>(
        &self,
        client: &C,
        worker: &Worker,
        tickets: &[K],
        how: &str,
    ) -> PgResult<Vec<K>> {
        let Self { table, key, .. } = self;
        let settle = format!(
            "UPDATE {table} SET {how} WHERE {key} = ANY($2) AND claimed_by = $1 AND done_at IS NULL RETURNING {key}"
        );
        let rows = client.query(&settle, &[&worker.to_string(), &tickets]).await?;
        rows.into_iter().map(|row| row.try_get(0)).collect()
    }
}
