//! The statements that keep idempotency keys in the user's PostgreSQL transaction, which all four languages share.
//!
//! Each file in `requests/` says what its statement takes and returns. A client sends [`BEGIN`], does the work, and sends
//! [`KEEP`], all inside a savepoint, so that failed work takes its key and its writes with it.
//!
//! # Design
//!
//! **The key's row is inserted before the work.** A missing permission or a read-only transaction then shows before
//! anything has happened, and work that commits by itself commits its key too. Rejected: one insert after the work,
//! which saves a row version.
//!
//! **The clients carry the statements,** so there are no functions to refresh after an upgrade.

use crate::fenced::postgres::one_line;

/// The table that the languages use unless the caller names another.
pub const DEFAULT_TABLE: &str = "fencepost_requests";

/// A shared statement, in which `{table}` stands for the quoted name of the table.
#[derive(Clone, Copy, Debug)]
pub struct Statement(&'static str);

/// Creates the table.
pub const CREATE: Statement = Statement(include_str!("requests/create.sql"));
/// Returns what the table knows of a key, and reserves a new one.
pub const BEGIN: Statement = Statement(include_str!("requests/begin.sql"));
/// Stores the result.
pub const KEEP: Statement = Statement(include_str!("requests/keep.sql"));
/// Deletes some expired keys.
pub const CLEAN: Statement = Statement(include_str!("requests/clean.sql"));
/// The columns of the table.
pub const COLUMNS: Statement = Statement(include_str!("requests/columns.sql"));

impl Statement {
    /// Returns the statement as one line, which still has `{table}`.
    pub fn text(self) -> String {
        one_line(self.0)
            .replace("{columns}", &one_line(COLUMNS.0))
            .replace("{reservation}", &one_line(include_str!("requests/reservation.sql")))
    }
}

/// Returns `TABLE` or `SCHEMA.TABLE` in quotes, or else what is wrong with the name.
///
/// The name also stands in strings, and passes drivers that look for placeholders, so it can have only plain characters.
pub fn checked_table(name: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let parts: Vec<_> = name.split('.').collect();
    if parts.len() > 2 || !parts.iter().all(|part| (1..=63).contains(&part.len()) && part.bytes().all(is_plain)) {
        return Err(
            "the table must be TABLE or SCHEMA.TABLE, each with 1 to 63 ASCII letters, digits, _ or -".to_owned()
        );
    }
    Ok(format!("\"{}\"", parts.join("\".\"")))
}
