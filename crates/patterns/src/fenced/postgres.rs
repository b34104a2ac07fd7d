//! The statements of fenced transactions and transaction locks on PostgreSQL, which all four languages share.
//!
//! Each file in `postgres/` says what its statement takes and returns. `tests/database-cases` has the cases that every
//! language must pass with them.
//!
//! # Design
//!
//! **The steps of a fenced transaction are functions that come with a strict table,** so a language only has to send
//! these three calls. Their sources are the files `fenced_*.sql` of the PostgreSQL store. Rejected: steps in each client,
//! which need several requests for each row, and a copy of the logic for each language and driver.
//!
//! **The clients carry the statements of a transaction lock,** so that it needs no installation.
//!
//! **The statements qualify every name,** since they run with the user's `search_path`, where another role may have
//! created a function or an operator that fits better. Only our functions are looked up in the same way as the table,
//! and a role that could put its own before them could do the same with the table.

/// A shared statement.
#[derive(Clone, Copy, Debug)]
pub struct Statement(&'static str);

/// Gives the named rows their fences.
pub const ADVANCE_ROWS: Statement = Statement(include_str!("postgres/advance_rows.sql"));
/// Repeats the advance after it has met a locked row, within the user's `lock_timeout`.
pub const ADVANCE_AGAIN: Statement = Statement(include_str!("postgres/advance_again.sql"));
/// Declares the leases of the work, and guards its commit.
pub const BEGIN_WORK: Statement = Statement(include_str!("postgres/begin_work.sql"));
/// Checks the named rows, and lets the work commit.
pub const CHECK_ROWS: Statement = Statement(include_str!("postgres/check_rows.sql"));
/// Sets the text that the triggers read, for a bypass and to return from one.
pub const DECLARE: Statement = Statement(include_str!("postgres/declare.sql"));
/// Returns whether no transaction was open.
pub const IS_OUTSIDE: Statement = Statement(include_str!("postgres/is_outside.sql"));
/// The branches of a `CASE` that refuse a transaction lock.
pub const LOCK_REFUSAL: Statement = Statement(include_str!("postgres/lock_refusal.sql"));
/// Tries one transaction lock.
pub const LOCK_TRY: Statement = Statement(include_str!("postgres/lock_try.sql"));
/// Sets the arguments of [`LOCK_WAIT`].
pub const LOCK_ARGUMENTS: Statement = Statement(include_str!("postgres/lock_arguments.sql"));
/// Takes transaction locks, all or none.
pub const LOCK_WAIT: Statement = Statement(include_str!("postgres/lock_wait.sql"));
/// Returns the outcome of [`LOCK_WAIT`].
pub const LOCK_ANSWER: Statement = Statement(include_str!("postgres/lock_answer.sql"));

impl Statement {
    /// Returns the statement as one line.
    pub fn text(self) -> String {
        one_line(self.0).replace("{refusal}", &one_line(LOCK_REFUSAL.0))
    }
}

/// Removes the comments and line breaks. No string in `sql` may contain `--`, which begins a comment here.
pub(crate) fn one_line(sql: &str) -> String {
    let code = sql.lines().filter_map(|line| line.split("--").next()).map(str::trim);
    code.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}
