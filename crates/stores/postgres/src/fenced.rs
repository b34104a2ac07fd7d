//! Makes your own tables reject writes from a holder that has lost its lock.
//!
//! A fenced table has a column with the newest fence that each row has seen. The triggers of a [`StrictTable`]
//! check every write against it, whichever driver or ORM sends it.

mod script;
mod strict;
#[doc(hidden)]
pub mod survey;

use std::fmt;

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    fence::{Fence, clock::doubt},
};
use tokio_postgres::{GenericClient, Row, error::SqlState};

use self::script::{Declaration, quoted};
pub use self::strict::{NO_FENCE, StrictTable, WRONG_LOCK};
use crate::session::Parameter;

/// The SQLSTATE of a write that was rejected because the row has seen a newer fence. Stop the work if you get it.
pub const STALE_FENCE: &str = "FP002";

/// Describes one of your tables, and the column in which its rows keep their fences.
///
/// Creating one changes nothing in the database. Call [`strict`](Self::strict) and install the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencedTable {
    schema: Option<String>,
    table: String,
    column: String,
}

/// Why [`FencedTable::advance`] or one of your own writes failed, so that you can tell a lost lock from other errors.
#[derive(Debug)]
pub enum Refused {
    /// The row has seen a newer fence, which usually means that the lock has passed on, so stop the work.
    Stale {
        /// The newest fence that the row has seen.
        seen: u64,
    },
    /// No row matches the condition.
    Missing,
    /// The statement failed for another reason, such as a broken connection.
    Failed(tokio_postgres::Error),
}

impl FencedTable {
    /// Refers to `TABLE` or `SCHEMA.TABLE`, with its fences in the column `fence`. Names are case-sensitive.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid.
    pub fn new(table: &str) -> Result<Self, Error> {
        let (schema, table) = match table.split_once('.') {
            Some((schema, table)) => (Some(named("schema", schema)?), table),
            None => (None, table),
        };
        Ok(Self { schema, table: named("table", table)?, column: "fence".to_owned() })
    }

    /// Stores the fence in `column` instead of `fence`. Use it if that name already has another purpose in your table.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the name is not valid.
    pub fn column(mut self, column: &str) -> Result<Self, Error> {
        self.column = named("column", column)?;
        Ok(self)
    }

    /// Returns a [`StrictTable`] for the same table and column, whose triggers check every insert, update and delete.
    pub fn strict(&self) -> StrictTable {
        let table = self.qualified(&self.table);
        StrictTable(Declaration { table, column: self.column.clone(), lock: None, keeps_lock: true })
    }

    /// Shuts out older holders by advancing a row to `fence`, and returns the row.
    ///
    /// Call this first after you get the lock. `key` is the SQL condition that selects one row, and `with` has its
    /// parameters, which start at `$2` because `$1` is the fence.
    ///
    /// On a strict table, first run `SELECT fencepost_advance($1, $2)` in the same transaction, with the lock's name
    /// and the fence. `deadpool-postgres` wraps the driver's types, so pass `&*transaction` or `&**client` there.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use {fencepost_core::fence::Fence, fencepost_postgres::fenced::{FencedTable, Refused}};
    /// # async fn example(db: tokio_postgres::Client, orders: FencedTable, fence: Fence)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let order = orders.advance(&db, "id = $2", &[&1001_i64], fence).await?;
    /// if order.get::<_, &str>("state") == "paid" {
    ///     let ship = "UPDATE orders SET state = 'shipped' WHERE id = 1001 AND fence <= $1";
    ///     if db.execute(ship, &[&i64::from(fence)]).await? == 0 {
    ///         return Err("a newer holder has reached the order".into());
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`Refused::Stale`] if the row has seen a newer fence, with [`Refused::Missing`] if no row matches, or
    /// with [`Refused::Failed`] for any other error of the driver.
    ///
    /// # Cancel safety
    /// If you drop the future, the row may have been advanced. It is safe to repeat the call.
    pub async fn advance<C: GenericClient>(
        &self,
        client: &C,
        key: &str,
        with: &[Parameter<'_>],
        fence: Fence,
    ) -> Result<Row, Refused> {
        let number = i64::from(fence);
        let with: Vec<Parameter<'_>> = std::iter::once(&number as Parameter<'_>).chain(with.iter().copied()).collect();
        match client.query_opt(&self.advance_sql(key), &with).await {
            Ok(Some(row)) => return Ok(row),
            Err(error) => return Err(Refused::of(error)),
            Ok(None) => {}
        }

        let column = quoted(&self.column);
        let table = self.qualified(&self.table);
        let seen = format!("SELECT {column}::bigint FROM {table} WHERE ({key}) AND $1::bigint IS NOT NULL");
        match client.query_opt(&seen, &with).await {
            Ok(Some(row)) => {
                let seen: Option<i64> = row.try_get(0).map_err(Refused::Failed)?;
                // With a fence that is not newer, another client has inserted the row since the update.
                let newer = seen.and_then(|seen| u64::try_from(seen).ok()).filter(|seen| *seen > fence.get());
                Err(newer.map_or(Refused::Missing, |seen| Refused::Stale { seen }))
            }
            Ok(None) => Err(Refused::Missing),
            Err(error) => Err(Refused::Failed(error)),
        }
    }

    /// Returns the SQL of [`advance`](FencedTable::advance), so that you can send it with another driver. Bind the
    /// fence to `$1`. If the statement returns no row, either the fence is stale or the row is missing.
    pub fn advance_sql(&self, key: &str) -> String {
        let column = quoted(&self.column);
        let table = self.qualified(&self.table);
        format!(
            "UPDATE {table} SET {column} = $1::bigint WHERE ({key}) AND coalesce({column}::bigint, 0) <= $1::bigint RETURNING *"
        )
    }

    fn qualified(&self, name: &str) -> String {
        match &self.schema {
            Some(schema) => format!("{}.{}", quoted(schema), quoted(name)),
            None => quoted(name),
        }
    }
}

impl Refused {
    /// Classifies the error of your own write to a fenced table, as `Stale` for a stale fence and otherwise as
    /// `Failed`.
    pub fn of(error: tokio_postgres::Error) -> Self {
        let answer = error.as_db_error().filter(|answer| *answer.code() == SqlState::from_code(STALE_FENCE));
        match answer.and_then(|answer| answer.detail()?.parse().ok()) {
            Some(seen) => Refused::Stale { seen },
            None => Refused::Failed(error),
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Stale { seen } => {
                let doubt = Fence::new(*seen).map(doubt).unwrap_or_default();
                write!(
                    f,
                    "the row has seen the newer fence {seen}, so the lock has passed on, or another lock has written the row{doubt}"
                )
            }
            Refused::Missing => f.write_str("the row does not exist"),
            Refused::Failed(error) => write!(f, "the row could not be changed: {error}"),
        }
    }
}

impl std::error::Error for Refused {}

fn named(what: &str, name: &str) -> Result<String, Error> {
    if name.is_empty() || name.len() > 63 || name.chars().any(char::is_control) || name.contains('.') {
        let message = format!("the name of the {what} is not valid in PostgreSQL");
        return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message)
            .not_applied()
            .advise("write TABLE or SCHEMA.TABLE, at most 63 bytes each"));
    }
    Ok(name.to_owned())
}
