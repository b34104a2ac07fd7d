//! Lock-free updates of PostgreSQL rows, using the `tokio-postgres` driver.
//!
//! Use [`Amounts`] for whole numbers that must not go below zero, and [`Versioned`] for optimistic locking of any
//! value.
//!
//! The statements run on your client or in your transaction, so they can commit together with your own. For example, if
//! you take from the stock and insert the order in one transaction, the database has both or neither. They are prepared
//! statements, so a connection pooler must support those, as PgBouncer does from 1.21 with `max_prepared_statements`.
//!
//! ```no_run
//! # async fn example(client: &mut tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::patterns::atomic::{Refusal, postgres::Amounts};
//!
//! let stock = Amounts::of("stock", "item", "pieces");
//! match stock.take(client, &4711_i64, 1).await? {
//!     Ok(left) => println!("sold, {left} left"),
//!     Err(Refusal::Insufficient { .. }) => println!("sold out"),
//!     Err(refusal) => println!("{refusal}"),
//! }
//!
//! let accounts = Amounts::of("accounts", "name", "balance");
//! let transaction = client.transaction().await?;
//! match accounts.transfer(&transaction, &"alice", &"bob", 100).await? {
//!     Ok(_) => transaction.commit().await?,
//!     Err(refusal) => println!("{refusal}"),
//! }
//! # Ok(())
//! # }
//! ```

// # Design
//
// **A transfer locks both rows, reads them, then changes them**, in three statements of the caller's transaction.
// Rejected: one statement whose `UPDATE` uses the amounts that a `SELECT … FOR UPDATE` inside it has read. With eight
// clients, PostgreSQL 15 then let balances fall below zero within seconds. A comparison in the condition of the
// `UPDATE` itself is safe, as in `docs/guides/patterns-without-a-lock.md`, but does not show why nothing was moved.
//
// **The version of a new row starts at the time in microseconds, not at 1.** If somebody removes a row and makes it
// again, a client that read the old row cannot overwrite the new one.

use std::{fmt, marker::PhantomData, sync::Once};

use tokio_postgres::{
    GenericClient, Statement, ToStatement, Transaction,
    types::{FromSqlOwned, ToSql},
};

use super::{Outcome, Refusal};
use crate::{
    table::{Integer, USE_A_UNIQUE_KEY, only_row, quoted, quoted_table, raise, raise_several_rows},
    update::{CompareAndSet, Edit, Found, MAX_CONFLICTS, Set, Shown, Update},
};

const HALF_A_TRANSFER: &str =
    "a trigger or a policy kept one of the two rows of a transfer as it was, so the transaction is aborted";

/// A result whose error comes from `tokio-postgres`.
pub type PgResult<T> = Result<T, tokio_postgres::Error>;

/// Any value that can identify a row, such as an `i64` or a `&str`.
pub trait Key: ToSql + fmt::Debug + PartialEq + Sync {}
impl<K: ToSql + fmt::Debug + PartialEq + Sync> Key for K {}

/// A column of whole numbers, such as stock levels or balances, that you can take from without going below zero.
///
/// The column must be a `bigint`, `integer` or `smallint` that is not null, and another column with unique values
/// identifies the rows. For a composite key, use a view that has one row per key. The [module](self) has an example.
///
/// By default each call prepares its statement, which costs extra round trips. To avoid that, call
/// [`prepare`](Amounts::prepare) once per client.
#[derive(Clone, Debug)]
pub struct Amounts<S = String> {
    table: String,
    take: S,
    look: S,
    /// Reads and locks two rows in the order of their keys.
    lock: S,
    /// Changes both rows in one statement, so that no caller can stop between them.
    change: S,
}

impl Amounts {
    /// Describes a table by its name, its key column and the column with the amount.
    ///
    /// `table` can be `TABLE` or `SCHEMA.TABLE`, and all names are case-sensitive. They become part of the SQL, so
    /// never pass names that come from a user.
    pub fn of(table: &str, key: &str, number: &str) -> Self {
        let table = quoted_table(table);
        let key = quoted(key);
        let number = quoted(number);
        let read = Integer::select(&number);

        // Changes nothing if several rows have enough, or if the column has no integer type. `look` then shows why.
        let take = format!(
            "UPDATE {table} SET {number} = {number} - $2::bigint
             FROM (SELECT count(*), count(*) FILTER (WHERE {number} >= $2::bigint) FROM {table} WHERE {key} = $1)
                 AS fencepost_rows (fencepost_all, fencepost_enough)
             WHERE {key} = $1 AND {number} >= $2::bigint AND fencepost_enough = 1
                 AND pg_catalog.pg_typeof({read}) OPERATOR(pg_catalog.=) 'bigint'::regtype
             RETURNING {read}, fencepost_all > 1"
        );
        let look = format!("SELECT {read} FROM {table} WHERE {key} = $1");
        // A statement of its own. Inside the `UPDATE`, it could return the amounts from before the wait for the lock.
        let lock = format!(
            "SELECT {key} = $1, {read} FROM {table} WHERE {key} = $1 OR {key} = $2 ORDER BY {key} FOR NO KEY UPDATE"
        );
        // The locks do not keep out another transfer of the same transaction.
        let change = format!(
            "UPDATE {table} SET {number} = {number} + CASE WHEN {key} = $1 THEN -$3::bigint ELSE $3::bigint END \
             WHERE ({key} = $1 OR {key} = $2) AND ({look}) >= $3::bigint RETURNING {key} = $1, {read}"
        );
        Self { table, take, look, lock, change }
    }

    /// Prepares the statements once, so that later calls need fewer round trips.
    ///
    /// The result only works with this client and its transactions, and returns an `Err` on any other.
    pub async fn prepare<C: GenericClient>(&self, client: &C) -> PgResult<Amounts<Statement>> {
        let Self { table, take, look, lock, change } = self;
        let look = client.prepare(look).await?;
        if let Err(message) = look.columns().iter().try_for_each(|amount| Integer::check(amount.type_())) {
            raise(client, "datatype_mismatch", &message).await?;
        }

        Ok(Amounts {
            table: table.clone(),
            take: client.prepare(take).await?,
            look,
            lock: client.prepare(lock).await?,
            change: client.prepare(change).await?,
        })
    }
}

impl<S: ToStatement + Send + Sync> Amounts<S> {
    /// Subtracts `amount` from a row if it has enough, and returns what is left.
    ///
    /// This takes one statement, and a second one to find the reason if nothing was changed.
    ///
    /// # Errors
    /// Fails without a change if the row's amount is NULL or not an integer, or if the key matches several rows. If
    /// only one of those rows has enough, however, the call takes from that row and logs a warning.
    ///
    /// # Cancel safety
    /// If you drop the future outside a transaction, the amount may or may not have been taken.
    pub async fn take<C: GenericClient>(&self, client: &C, key: &impl Key, amount: i64) -> PgResult<Outcome<i64>> {
        if amount <= 0 {
            return Ok(Err(Refusal::NotPositive { amount }));
        }
        for _ in 0..MAX_CONFLICTS {
            if let Some(row) = client.query_opt(&self.take, &[key, &amount]).await? {
                if row.try_get(1)? {
                    static WARNING: Once = Once::new();
                    WARNING.call_once(|| {
                        tracing::warn!(
                            table = %self.table,
                            "a key names several rows, so `take` fails if two have enough; {USE_A_UNIQUE_KEY}"
                        );
                    });
                }
                return Ok(Ok(row.try_get(0)?));
            }

            let Some(row) = only_row(client, client.query(&self.look, &[key]).await?).await? else {
                return Ok(Err(Refusal::Missing { what: format!("{key:?}") }));
            };
            let has = Integer::get(&row, 0)?;
            // Otherwise another client has added to the row between the two statements.
            if has < amount {
                return Ok(Err(Refusal::Insufficient { has }));
            }
        }
        Ok(Err(Refusal::Contended { conflicts: MAX_CONFLICTS }))
    }

    /// Moves `amount` from one row to another, and returns both new amounts.
    ///
    /// The rows are locked in the order of their keys, so concurrent transfers cannot deadlock.
    ///
    /// # Errors
    /// Fails if the database does, if the sum does not fit an `integer` or `smallint` column, if a key matches several
    /// rows, or if a trigger skips one of the two rows. The transaction can then no longer commit. It also fails,
    /// before any change, if an amount is NULL or not an integer.
    ///
    /// # Cancel safety
    /// If you drop the future, the transaction contains either the whole transfer or none of it.
    pub async fn transfer<K: Key>(
        &self,
        transaction: &Transaction<'_>,
        from: &K,
        to: &K,
        amount: i64,
    ) -> PgResult<Outcome<(i64, i64)>> {
        if amount <= 0 {
            return Ok(Err(Refusal::NotPositive { amount }));
        }
        if from == to {
            return Ok(Err(Refusal::SameAccount));
        }

        let missing = |key: &K| Ok(Err(Refusal::Missing { what: format!("{key:?}") }));
        for _ in 0..MAX_CONFLICTS {
            let (has, gets) = from_and_to(transaction, transaction.query(&self.lock, &[from, to]).await?).await?;
            let Some(has) = has else { return missing(from) };
            let Some(gets) = gets else { return missing(to) };
            if has < amount {
                return Ok(Err(Refusal::Insufficient { has }));
            }
            if gets.checked_add(amount).is_none() {
                return Ok(Err(Refusal::Overflow { has: gets }));
            }

            match from_and_to(transaction, transaction.query(&self.change, &[from, to, &amount]).await?).await? {
                (None, None) => {}
                (Some(left), Some(sum)) => return Ok(Ok((left, sum))),
                // Only an error keeps the transaction from committing this half.
                _ => raise(transaction, "raise_exception", HALF_A_TRANSFER).await?,
            }
        }

        Ok(Err(Refusal::Contended { conflicts: MAX_CONFLICTS }))
    }
}

/// The amounts in the two rows of a transfer. Aborts the transaction if a key has several rows.
async fn from_and_to(
    transaction: &Transaction<'_>,
    rows: Vec<tokio_postgres::Row>,
) -> PgResult<(Option<i64>, Option<i64>)> {
    let mut from = None;
    let mut to = None;
    for row in rows {
        let place = if row.try_get(0)? { &mut from } else { &mut to };
        if place.replace(Integer::get(&row, 1)?).is_some() {
            raise_several_rows(transaction).await?;
        }
    }
    Ok((from, to))
}

/// Optimistic locking for one column of a table, which is only written if the row's version has not changed.
///
/// Choose it when the new value depends on the old one and conflicts are rare. The version is a `bigint`, `integer` or
/// `smallint` column that is not null, and a key that matches several rows is an error. To create missing rows, you
/// need a `bigint` version and a unique index on the key:
///
/// ```sql
/// CREATE TABLE documents (id bigint PRIMARY KEY, body text NOT NULL, version bigint NOT NULL DEFAULT 0);
/// ```
///
/// If a new row violates another unique index, the update mistakes that for a conflict and ends as `Contended`.
///
/// By default each call prepares its statement. To avoid that, call [`prepare`](Versioned::prepare) once per client.
///
/// # Examples
///
/// ```no_run
/// # async fn example(client: &tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use fencepost::patterns::{atomic::postgres::Versioned, update::Edit};
///
/// let documents = Versioned::of("documents", "id", "body", "version");
/// let updated = documents.update(client, &7_i64, |body: Option<String>| match body {
///     Some(body) => Edit::Write(body.replace("colour", "color")),
///     None => Edit::Leave,
/// });
/// updated.await?.into_result()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Versioned<S = String> {
    read: S,
    write: S,
    remove: S,
    make: S,
}

impl Versioned {
    /// Describes a table by its name and its key, value and version columns.
    ///
    /// The names become part of the SQL, so never pass names that come from a user.
    pub fn of(table: &str, key: &str, value: &str, version: &str) -> Self {
        let table = quoted_table(table);
        let key = quoted(key);
        let value = quoted(value);
        let version = quoted(version);

        // The server refuses the subquery if the key names several rows.
        let only = format!("{key} = $1 AND (SELECT true FROM {table} WHERE {key} = $1)");
        // Plain SQL has no `RAISE`. A cast that fails shows the cure, where an overflow would say only "out of range".
        let width = format!("pg_catalog.pg_typeof((SELECT {version} FROM {table} LIMIT 0))::text");
        let first = format!(
            "CASE WHEN {width} IN ('integer', 'smallint')
             THEN ('the version of a new row does not fit ' || {width}
                   || '; make its column a bigint, or insert the row yourself')::bigint
             ELSE extract(epoch FROM clock_timestamp()) OPERATOR(pg_catalog.*) 1000000 END"
        );

        Self {
            read: format!("SELECT {value}, {} FROM {table} WHERE {key} = $1", Integer::select(&version)),
            write: format!(
                "UPDATE {table} SET {value} = $2, {version} = {version} + 1 WHERE {only} AND {version} = $3::bigint"
            ),
            remove: format!("DELETE FROM {table} WHERE {only} AND {version} = $2::bigint"),
            make: format!(
                "INSERT INTO {table} ({key}, {value}, {version}) VALUES ($1, $2, {first}) ON CONFLICT DO NOTHING"
            ),
        }
    }

    /// Prepares the statements once for this client, like [`Amounts::prepare`].
    pub async fn prepare<C: GenericClient>(&self, client: &C) -> PgResult<Versioned<Statement>> {
        let Self { read, write, remove, make } = self;
        Ok(Versioned {
            read: client.prepare(read).await?,
            write: client.prepare(write).await?,
            remove: client.prepare(remove).await?,
            make: client.prepare(make).await?,
        })
    }
}

impl<S: ToStatement + Send + Sync> Versioned<S> {
    /// Selects one row, for use with the methods of [`CompareAndSet`].
    ///
    /// You can pass a client or a transaction, but not one at `REPEATABLE READ` or above, which would never see the
    /// newer value after a conflict. Writing to a missing row creates it, with the time in microseconds as its first
    /// version, so that a deleted and recreated row never has a version that someone has read before.
    pub fn row<'a, T, C: GenericClient, K: Key>(&'a self, client: &'a C, key: &'a K) -> Row<'a, C, K, T, S> {
        Row { of: self, client, key, value: PhantomData }
    }

    /// Reads a row's value and applies `edit` to it, and starts again if someone else changed it in between.
    ///
    /// This is a shorthand for [`CompareAndSet::update`] on a [`row`](Self::row).
    ///
    /// # Errors
    /// Fails if the connection or the server does.
    ///
    /// # Cancel safety
    /// If you drop the future or the connection fails, the value may or may not have been written. Read it to find out.
    pub async fn update<C: GenericClient + Sync, T: FromSqlOwned + ToSql + Send + Sync>(
        &self,
        client: &C,
        key: &impl Key,
        edit: impl FnMut(Option<T>) -> Edit<T> + Send,
    ) -> PgResult<Update<T>> {
        self.row(client, key).update(edit).await
    }
}

/// One row of a [`Versioned`] table, which implements [`CompareAndSet`].
#[derive(Debug)]
pub struct Row<'a, C, K, T, S = String> {
    of: &'a Versioned<S>,
    client: &'a C,
    key: &'a K,
    value: PhantomData<fn() -> T>,
}

impl<C, K, T, S> CompareAndSet for Row<'_, C, K, T, S>
where
    C: GenericClient + Sync,
    K: Key,
    T: FromSqlOwned + ToSql + Send + Sync,
    S: ToStatement + Send + Sync,
{
    type Value = T;
    /// The row's version, or `None` if there is no row.
    type Seen = Option<i64>;
    type Error = tokio_postgres::Error;

    async fn read(&mut self) -> PgResult<Shown<T, Option<i64>>> {
        let rows = self.client.query(&self.of.read, &[self.key]).await?;
        Ok(Ok(match only_row(self.client, rows).await? {
            Some(row) => Found { value: Some(row.try_get(0)?), seen: Some(Integer::get(&row, 1)?) },
            None => Found { value: None, seen: None },
        }))
    }

    async fn set(&mut self, seen: Option<i64>, new: Option<&T>) -> PgResult<Set<T, Option<i64>>> {
        let changed = match (seen, new) {
            (Some(seen), Some(new)) => self.client.execute(&self.of.write, &[self.key, new, &seen]).await?,
            (Some(seen), None) => self.client.execute(&self.of.remove, &[self.key, &seen]).await?,
            (None, Some(new)) => self.client.execute(&self.of.make, &[self.key, new]).await?,
            (None, None) => u64::from(self.client.query_opt(&self.of.read, &[self.key]).await?.is_none()),
        };
        Ok(if changed == 1 { Set::Done } else { Set::Conflict(None) })
    }
}
