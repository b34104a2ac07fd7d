//! The statements that keep idempotency keys in the user's PostgreSQL transaction, which all four languages share.
//!
//! Each file in `requests/` says what its statement takes and returns. A client takes these steps inside a savepoint, so
//! that failed work takes its key, its advisory lock and its writes with it:
//!
//! 1. [`RESERVE`] claims a new key. If it does, go to step 4.
//! 2. [`LOOK_UP`] finds a stored result or a reason to refuse, either of which ends the call.
//! 3. [`REPLACE`] claims an expired key. If another transaction has the key instead, the client waits for its advisory lock
//!    and goes back to step 2, or refuses once its wait timeout has expired. It waits only once, since it then has the lock,
//!    and a key that it still cannot get is one that row-level security hides from it.
//! 4. The client does the work, and [`KEEP`] stores the result.
//!
//! Now and then, `KEEP` asks for [`CLEAN`]. That catches nearly all errors itself, but a timeout can strike outside its
//! handler, so it gets a savepoint of its own. Its failure fails the call only if the transaction is lost with it.
//!
//! # Design
//!
//! **The key's row is inserted before the work.** A read-only transaction then shows before anything has happened, and work
//! that commits by itself commits its key too. Rejected: one insert after the work, which saves a row version.
//!
//! **The insert comes before the read.** Most keys are new, and a read would take a predicate lock at `SERIALIZABLE`,
//! through which neighbouring keys fail each other. Rejected: one statement for steps 1 to 3, which saves a repeat one
//! request, but takes the server longer to plan than the rest of the transaction takes to run.
//!
//! **The clients carry the statements,** so there are no functions to refresh after an upgrade.

use crate::fenced::postgres::one_line;

/// The table that the languages use unless the caller names another.
pub const DEFAULT_TABLE: &str = "fencepost_requests";

/// A shared statement, in which `{table}` stands for the quoted name of the table.
#[derive(Clone, Copy, Debug)]
pub struct Statement(&'static str);

/// Creates the table, unless it exists.
pub const CREATE: Statement = Statement(include_str!("create_table.sql"));
/// Returns a warning if the table lacks its index.
pub const MISSING_INDEX: Statement = Statement(include_str!("requests/missing_index.sql"));
/// Reserves a new key.
pub const RESERVE: Statement = Statement(include_str!("requests/reserve.sql"));
/// Returns what the table knows of a key.
pub const LOOK_UP: Statement = Statement(include_str!("requests/look_up.sql"));
/// Reserves an expired key, or tells what to wait for.
pub const REPLACE: Statement = Statement(include_str!("requests/replace.sql"));
/// Stores the result.
pub const KEEP: Statement = Statement(include_str!("requests/keep.sql"));
/// Deletes some expired keys.
pub const CLEAN: Statement = Statement(include_str!("requests/clean.sql"));

/// The parts that the statements include. A part can include those that follow it.
const PARTS: [(&str, &str); 5] = [
    ("{definition}", include_str!("requests/definition.sql")),
    ("{given}", include_str!("requests/given.sql")),
    ("{kept_until}", include_str!("requests/kept_until.sql")),
    ("{lock}", include_str!("requests/lock.sql")),
    ("{reservation}", include_str!("requests/reservation.sql")),
];

impl Statement {
    /// Returns the statement as one line, which still has `{table}`.
    pub fn text(self) -> String {
        PARTS.iter().fold(one_line(self.0), |text, (marker, part)| text.replace(marker, &one_line(part)))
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
