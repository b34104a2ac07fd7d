//! Makes your own tables reject writes from a holder that has lost its lock.
//!
//! A fenced table has a column with the newest fence that each row has seen. Prefer a [`StrictTable`], whose triggers
//! check every write against it, whichever driver or ORM sends it.
//!
//! # The basic trigger
//!
//! [`fence_table_url`] installs a simpler trigger, which only rejects an update that would lower the fence, so every update
//! has to set the column, as in `UPDATE orders SET …, fence = ? WHERE id = ?`. A new holder first writes only its fence
//! to the row, which shuts out earlier holders, before it reads anything.
//!
//! That trigger lets a stale holder through if its statement leaves the column out. It doesn't check a `DELETE` either,
//! so add `AND fence <= ?` to the condition, and use `INSERT … ON DUPLICATE KEY UPDATE` instead of `REPLACE`.

mod definers;
mod installed;
mod schema;
mod script;
mod strict;

use fencepost_core::{
    clock::BootClock,
    error::{Error, Operation},
    url::StoreUrl,
};

use self::schema::{limit_waits, named, quoted};
pub use self::{
    schema::NO_FENCE,
    strict::{StrictTable, WRONG_LOCK},
};
use crate::{
    config::MysqlConfig,
    connection::Connection,
    failure::{Cause, Failure},
    statements::bytes,
};

/// The SQLSTATE of a write that was rejected because the row has seen a newer fence. Stop the work if you get it.
pub const STALE_FENCE: &str = "45FP2";

/// Describes one of your tables, and the column in which its rows keep their fences.
///
/// Creating one changes nothing in the database. Call [`strict`](Self::strict) and install the result, or pass it to
/// [`fence_table_url`] for the basic trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencedTable {
    table: String,
    column: String,
}

impl FencedTable {
    /// Refers to `table`, with its fences in the column `fence`. Leave out the database, which comes from the URL.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the name is not valid.
    pub fn new(table: &str) -> Result<Self, Error> {
        Ok(Self { table: named("table", table)?, column: "fence".to_owned() })
    }

    /// Stores the fence in `column` instead of `fence`. Use it if that name already has another purpose in your table.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the name is not valid.
    pub fn column(self, column: &str) -> Result<Self, Error> {
        Ok(Self { column: named("column", column)?, ..self })
    }

    /// Returns a [`StrictTable`] for the same table and column, whose triggers check every insert, update and delete.
    pub fn strict(&self) -> StrictTable {
        StrictTable {
            table: self.table.clone(),
            column: self.column.clone(),
            key: Vec::new(),
            lock: None,
            basic_trigger: self.trigger(),
        }
    }

    /// Returns the SQL that adds the column and the basic trigger, as a script for the `mysql` client. Unlike
    /// [`fence_table_url`], the script fails if either of them already exists.
    pub fn script(&self) -> String {
        let [column, trigger] = self.statements();
        format!("{column};\nDELIMITER //\n{trigger} //\nDELIMITER ;\n")
    }

    fn statements(&self) -> [String; 2] {
        let table = quoted(&self.table);
        let column = quoted(&self.column);
        let trigger = quoted(&self.trigger());
        [
            format!("ALTER TABLE {table} ADD COLUMN {column} BIGINT NOT NULL DEFAULT 0"),
            format!(
                "CREATE TRIGGER {trigger} BEFORE UPDATE ON {table} FOR EACH ROW\n\
                 IF COALESCE(NEW.{column}, 0) < OLD.{column} THEN\n    \
                 SIGNAL SQLSTATE '{STALE_FENCE}' SET MESSAGE_TEXT = \
                 'the fence is stale: this row has seen a newer one; if fences come from clocks, compare the clocks';\n\
                 END IF"
            ),
        ]
    }

    /// A column that was there before may compare as text, or round.
    fn find_unfit_column(&self) -> String {
        format!(
            "SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = {} \
             AND column_name = {} AND data_type NOT IN ('bigint', 'decimal')",
            bytes(&self.table),
            bytes(&self.column),
        )
    }

    /// A table that is renamed keeps its trigger, with the old name.
    fn find_trigger(&self) -> String {
        format!(
            "SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE() \
             AND trigger_name = {} AND event_object_table = {}",
            bytes(self.trigger()),
            bytes(&self.table),
        )
    }

    /// Names of triggers are unique in a database, and have 64 characters at most.
    fn trigger(&self) -> String {
        let sum = crc32fast::hash(format!("{}.{}", self.table, self.column).as_bytes());
        format!("fencepost_{:.45}_{sum:08x}", self.table)
    }
}

/// Adds the fence column and the [basic trigger](self#the-basic-trigger) to a table.
///
/// This is what `fencepost fence-table` does without `--strict`. It keeps whatever already exists, so repeating it
/// never leaves the table without its trigger.
///
/// # Errors
/// The error's [kind](fencepost_core::error::ErrorKind) is `Misconfigured` if the table is missing or its column cannot
/// hold fences. Connecting can fail as in `Locks::open`.
///
/// # Cancel safety
/// If you drop the future, the table may have the column but no trigger yet. It is safe to repeat the call.
pub async fn fence_table_url(url: StoreUrl, table: &FencedTable) -> Result<(), Error> {
    add_fence(&MysqlConfig::from_url(url.clone())?, table).await.map_err(|error| url.redact(error))
}

async fn add_fence(config: &MysqlConfig, table: &FencedTable) -> Result<(), Error> {
    let connection = Connection::new(config, BootClock::shared())?;
    let made = async {
        if !connection.call(table.find_unfit_column()).await?.rows.is_empty() {
            let message =
                format!("the table is not fenced: its column {} cannot compare fences", quoted(&table.column));
            return Err(Failure::misconfigured(message).advise("make it a BIGINT, or name another column"));
        }

        limit_waits(&connection, config).await?;
        for statement in table.statements() {
            match connection.call_once(statement).await {
                Err(failure) if failure.cause != Cause::Exists => return Err(failure),
                _ => {}
            }
        }

        if connection.call(table.find_trigger()).await?.rows.is_empty() {
            let message =
                format!("the table is not fenced: the trigger {} is on another table", quoted(&table.trigger()));
            return Err(Failure::misconfigured(message).advise("drop that trigger, and fence both tables again"));
        }
        Ok(())
    };

    made.await.map_err(|failure: Failure| failure.error(Operation::Update, None))
}
