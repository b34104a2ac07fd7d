//! Makes your own tables reject writes from a holder that has lost its lock.
//!
//! A fenced table has a column with the newest fence that each row has seen. The triggers of a [`StrictTable`]
//! check every write against it, whichever driver or ORM sends it.

mod declared;
mod definers;
mod installed;
mod schema;
mod script;
mod strict;
#[doc(hidden)]
pub mod survey;

use fencepost_core::error::Error;

use self::schema::named;
pub use self::{
    schema::NO_FENCE,
    strict::{StrictTable, WRONG_LOCK},
};

/// The SQLSTATE of a write that was rejected because the row has seen a newer fence. Stop the work if you get it.
pub const STALE_FENCE: &str = "45FP2";

/// Describes one of your tables, and the column in which its rows keep their fences.
///
/// Creating one changes nothing in the database. Call [`strict`](Self::strict) and install the result.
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
            keeps_lock: true,
        }
    }
}
