//! The statements of fenced transactions and transaction locks on PostgreSQL, which all four languages share.
//!
//! Each file in `postgres/` says what its statement takes and returns. `tests/database-cases` has the cases that every
//! language must pass with them.
//!
//! # Design
//!
//! **The clients carry the statements, and the database needs no routines for them.** So they work with the tables of
//! every release, and a transaction lock needs no installation. Rejected: functions that `fence-table` installs. Each
//! upgrade would need a migration, a view in another schema would have none, and a function with a safe `search_path`
//! would impose it on the user's own triggers.
//!
//! **They qualify every name,** since they run with the user's `search_path`, where another role may have created a
//! function or an operator that fits better. Only a row's key is compared as in the user's own queries, so that a type
//! such as `citext` keeps its operator.

/// A shared statement.
#[derive(Clone, Copy, Debug)]
pub struct Statement(&'static str);

/// Declares a lease for the advance, and returns the statements for one row.
pub const PREPARE: Statement = Statement(include_str!("postgres/prepare.sql"));
/// Declares the leases of the work.
pub const DECLARE: Statement = Statement(include_str!("postgres/declare.sql"));
/// Keeps the work from committing.
pub const FORBID_COMMIT: Statement = Statement(include_str!("postgres/forbid_commit.sql"));
/// Lifts that ban, and fails unless the transaction can commit.
pub const ALLOW_COMMIT: Statement = Statement(include_str!("postgres/allow_commit.sql"));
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
    /// Returns the statement as one line. None of its strings may contain `--`, which begins a comment here.
    pub fn text(self) -> String {
        let code = self.0.lines().filter_map(|line| line.split("--").next()).map(str::trim);
        let text = code.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
        if text.contains("{refusal}") { text.replace("{refusal}", &LOCK_REFUSAL.text()) } else { text }
    }
}
