//! The statements, and the schema that they need. This file has only the calls. The `.sql` files define what the server
//! does in each transaction.
//!
//! # Design
//!
//! **Functions in the database do the work.** One call is one transaction and one round trip, and each statement in a
//! PL/pgSQL function sees what others have committed before it. Rejected: plain SQL with several parts. All parts share
//! one snapshot, so after a wait for a row the rest would see an old queue. Also rejected: a transaction of several
//! round trips, which locks the row for as long as the network takes.
//!
//! **A free lock is one update.** The statement calls a function without composite variables, which returns one text.
//! Only when the update finds nothing, it calls a second function that does the rest. Rejected: one function for
//! everything, which takes the server a fifth longer; the update inside a query that calls the function otherwise,
//! which takes twice as long, since PostgreSQL prepares such a query anew each time; sending the bare update first,
//! which costs each new, busy or awaited lock a round trip.
//!
//! **The usual hand-over has a function of its own, `give_to_first`.** A hand-over costs four requests, and most of
//! their instructions prepare statements and expressions. The general release needs nine functions that pass whole
//! rows. Rejected: only trimming those, which saves less than a twentieth of the release; a second function for joining
//! the queue, which would have to repeat the removal of dead waiters.
//!
//! **The functions do not depend on the caller's `search_path`.** PostgreSQL searches the whole path for the operator
//! whose types fit best. An operator `public.*(bigint, interval)` of another user would win over the server's own, run
//! with our permissions, and decide when leases end. So functions that are called from outside have the path as a
//! setting. That costs a twentieth of a free lock. Therefore `take`, `release`, the statements outside functions and
//! the trigger of fenced tables name each operator in full instead, as in `OPERATOR(pg_catalog.=)`. Rejected: full
//! names everywhere, since a new expression could miss one; `BEGIN ATOMIC`, which needs PostgreSQL 14, allows only SQL,
//! and is planned anew in each transaction.
//!
//! **Functions that read a table are PL/pgSQL.** PostgreSQL keeps their plans as long as the connection lives. It plans
//! an SQL function with a query inside anew in each transaction: four of them would make a reader ten times as expensive as a
//! plain lock. Only small expressions without a query are SQL functions, which PostgreSQL inlines.
//!
//! **There are two tables for locks.** The holder is in the lock's own row, so a free lock costs one update in place.
//! Waiters, readers and permits are rows of `claims`, and a grant turns a waiter's row into a holder's. Rejected: one
//! table for all, where each acquire would insert and delete a row.
//!
//! **The lock's row says when the first reader's lease can end.** Before that moment nobody reads the rows of the
//! readers, so a thousand readers cost one scan for each expiry and not one for each arrival. The price: a lease whose
//! end somebody changed manually, or that outlasts a small step back of the clock, can be noticed one TTL later.
//! Readers in `mode=session` are checked each time, since nothing reports the end of a session. Rejected: checking all
//! readers at each step under the row's lock; a sweep by the clients, which needs a client that lives.
//!
//! **An open snapshot, such as that of a dump, keeps every old version of a row.** So the lock's row has the ticket at
//! which its queue begins, and scans skip the deleted rows before it. Outside the path of a free lock, the functions
//! look for the lock's row backwards: an index sorts the versions by their place in the table, where the newest is
//! usually last.
//!
//! **The tables of locks have no `CHECK` constraints.** The server parses them again for each statement, which would be a
//! third of the cost of a free lock. `locked_row` reports a damaged row instead.
//!
//! **The counter in the row is the fence, and a deleted row leaves it behind.** A trigger raises the minimum fence for
//! all names. Rejected: a sequence, whose number is drawn before the wait for the row, so fences could go back; never
//! deleting rows, since names that come and go would fill the table.
//!
//! **No fence is below the epoch, which changes with the server.** A claim compares the start of the server and the
//! number of the table with those in `state`, and finds the epoch again when they differ. Rejected: asking for the
//! server's timeline at each claim, which reads a file of the server; the client's knowledge of it, since a pooler
//! changes servers silently.
//!
//! **The clock raises the epoch, not each fence.** It counts once for each start of the server, so the clocks of two
//! servers may differ by as long as the former one ran. Nobody can tell a restored copy of the data directory from a
//! restart, so both raise the fences to the time, and that is an option: without it, they stay small. A restored dump
//! shows, and needs no option. Rejected: the time in each fence, where a new primary with a slow clock would issue
//! lower ones; random bits that tell two servers apart as on Redis, since a standby begins where its primary has been.

use tokio_postgres::types::Type;

use crate::stamp::stamped;

/// The version of the tables and functions that this crate works with.
pub(crate) const VERSION: i32 = 2;

const TABLES: &str = include_str!("sql/tables.sql");
const TRIGGERS: &str = include_str!("sql/triggers.sql");
/// The upgrades of the tables, each to the next version: the first one from version 1 to 2.
const STEPS: [&str; VERSION as usize - 1] = [include_str!("sql/from_1.sql")];

/// Columns that were added to the tables of this version. The functions of earlier programs do not need them.
const COLUMNS: &str = include_str!("sql/columns.sql");

/// They replace the functions of an older version.
pub(crate) const FUNCTIONS: [&str; 11] = [
    include_str!("sql/epoch.sql"),
    include_str!("sql/queue.sql"),
    include_str!("sql/claim.sql"),
    include_str!("sql/several.sql"),
    include_str!("sql/batch.sql"),
    include_str!("sql/operations.sql"),
    include_str!("sql/release_async.sql"),
    include_str!("sql/inspect.sql"),
    include_str!("sql/cells.sql"),
    include_str!("sql/prune.sql"),
    include_str!("sql/pinned.sql"),
];

/// The statements of normal operation. A session sends a statement's text at first, and prepares it from the second use
/// on. The text does not depend on the `search_path`, which is the role's own behind a pooler.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Statement {
    /// Reads the version of the tables, and whether the database has all functions that the client calls.
    Version,
    /// Draws a number for a session.
    SessionNumber,
    /// Raises fences to the server's clock, for `fence=clock`.
    FollowClock,
    /// Raises the epoch to a number, unless it is higher already.
    RaiseFences,
    /// Takes the advisory lock that shows that a client's connection lives.
    TakeSessionLock,
    /// Whether the server lists that lock for this connection.
    HasSessionLock,
    /// Whether the server is read-only, and whether a restore has replaced the tables since `TakeSessionLock`.
    SessionStatus,
    IsReadOnly,
    Take,
    TakeSeveral,
    QueueSeveral,
    Claim,
    Release,
    /// As `Release`, without its short path for an exclusive lock.
    ReleaseAny,
    ReleaseSeveral,
    /// As the three above, but a commit that notifies a waiter does not wait for the disk.
    ReleaseAsync,
    ReleaseAnyAsync,
    ReleaseSeveralAsync,
    /// Reads how far the server has written and flushed its WAL.
    WalProgress,
    Batch,
    Renew,
    Downgrade,
    /// Passes on a lock whose lease has ended.
    PassOn,
    Announce,
    /// Reads the state of claims: held, queued or lost.
    Look,
    Inspect,
    /// As `Inspect`, for one owner token.
    InspectOwner,
    /// One step in the search for names that are in use.
    List,
    InspectSeveral,
    PruneLocks,
    PruneCells,
    Force,
    Resize,
    ReadCell,
    /// Reads a cell with an empty value, for a client that waits for a change.
    ReadCellVersion,
    ChangeCell,
}

/// The number of statements.
pub(crate) const STATEMENTS: usize = Statement::ChangeCell as usize + 1;

const BOOL: Type = Type::BOOL;
const BYTES: Type = Type::BYTEA;
const INT: Type = Type::INT4;
const LONG: Type = Type::INT8;
const TEXT: Type = Type::TEXT;
const EACH_BYTES: Type = Type::BYTEA_ARRAY;
const EACH_INT: Type = Type::INT4_ARRAY;
const EACH_LONG: Type = Type::INT8_ARRAY;
const EACH_TEXT: Type = Type::TEXT_ARRAY;

impl Statement {
    /// The text, for the tables in `schema`.
    pub(crate) fn text(self, schema: &str) -> String {
        within(schema, self.definition().0)
    }

    /// The types of the parameters.
    pub(crate) fn types(self) -> &'static [Type] {
        self.definition().1
    }

    /// Whether a reply without rows can belong to this statement. All others return exactly one row.
    pub(crate) fn may_return_no_rows(self) -> bool {
        matches!(
            self,
            Self::Version
                | Self::RaiseFences
                | Self::Batch
                | Self::Look
                | Self::Inspect
                | Self::InspectOwner
                | Self::InspectSeveral
                | Self::ReadCell
                | Self::ReadCellVersion
        )
    }

    fn definition(self) -> (&'static str, &'static [Type]) {
        match self {
            Self::Version => (
                "SELECT version, oldest, pg_catalog.to_regproc('fencepost.queue_several') IS NOT NULL \
                 FROM fencepost.state",
                &[],
            ),
            Self::SessionNumber => ("SELECT fencepost.session_number()", &[]),
            // A role that may only read locks needs no fences.
            Self::FollowClock => (
                "SELECT CASE WHEN pg_catalog.has_any_column_privilege('fencepost.locks', 'UPDATE') \
                 THEN fencepost.follow_clock() END",
                &[],
            ),
            Self::RaiseFences => ("UPDATE fencepost.state SET epoch = greatest(epoch, $1) RETURNING epoch", &[LONG]),
            Self::TakeSessionLock => (
                "SELECT pg_catalog.pg_try_advisory_lock(locks, $1), \
                        pg_catalog.set_config('fencepost_session.locks', locks::text, false) \
                 FROM CAST('fencepost.locks'::pg_catalog.regclass AS integer) AS locks",
                &[INT],
            ),
            Self::HasSessionLock => (
                "SELECT EXISTS (SELECT FROM pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' \
                 AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() AND granted \
                 AND objid OPERATOR(pg_catalog.=) $1::pg_catalog.oid)",
                &[INT],
            ),
            Self::SessionStatus => (
                "SELECT pg_catalog.current_setting('transaction_read_only')::boolean, \
                        pg_catalog.current_setting('fencepost_session.locks')::integer \
                        OPERATOR(pg_catalog.<>) 'fencepost.locks'::pg_catalog.regclass::integer",
                &[],
            ),
            Self::IsReadOnly => ("SELECT pg_catalog.current_setting('transaction_read_only')::boolean", &[]),
            Self::Take => (
                "SELECT fencepost.take($1, $2, $3, $4, $5, $6, $7, $8, $9)",
                &[TEXT, TEXT, BYTES, LONG, TEXT, INT, TEXT, BOOL, BOOL],
            ),
            Self::TakeSeveral => (
                "SELECT fencepost.take_several($1, $2, $3, $4, $5, $6, $7)",
                &[TEXT, EACH_TEXT, BYTES, LONG, TEXT, INT, BOOL],
            ),
            Self::QueueSeveral => (
                "SELECT fencepost.queue_several($1, $2, $3, $4, $5, $6, $7, $8)",
                &[TEXT, EACH_TEXT, BYTES, LONG, TEXT, INT, BOOL, BOOL],
            ),
            Self::Claim => (
                "SELECT pg_catalog.to_json(answer)::pg_catalog.text \
                 FROM fencepost.claim($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12) AS answer",
                &[TEXT, TEXT, BYTES, LONG, TEXT, INT, TEXT, BOOL, BOOL, BOOL, INT, INT],
            ),
            Self::Release => ("SELECT fencepost.release($1, $2, $3)", &[TEXT, TEXT, BYTES]),
            Self::ReleaseAny => ("SELECT fencepost.give_back($1, $2, $3)", &[TEXT, TEXT, BYTES]),
            Self::ReleaseSeveral => ("SELECT fencepost.release_several($1, $2, $3)", &[TEXT, EACH_TEXT, BYTES]),
            Self::ReleaseAsync => ("SELECT fencepost.release_async($1, $2, $3)", &[TEXT, TEXT, BYTES]),
            Self::ReleaseAnyAsync => ("SELECT fencepost.give_back_async($1, ARRAY[$2], $3)", &[TEXT, TEXT, BYTES]),
            Self::ReleaseSeveralAsync => ("SELECT fencepost.give_back_async($1, $2, $3)", &[TEXT, EACH_TEXT, BYTES]),
            Self::WalProgress => ("SELECT written, flushed FROM fencepost.wal_progress()", &[]),
            Self::Batch => (
                "SELECT place, issued FROM fencepost.batch($1, $2, $3, $4, $5, $6)",
                &[TEXT, EACH_TEXT, EACH_BYTES, EACH_LONG, EACH_TEXT, EACH_INT],
            ),
            Self::Renew => {
                ("SELECT fencepost.renew($1, $2, $3, $4, $5, $6)", &[TEXT, EACH_TEXT, EACH_BYTES, EACH_LONG, INT, BOOL])
            }
            Self::Downgrade => {
                ("SELECT fencepost.downgrade($1, $2, $3, $4, $5, $6)", &[TEXT, TEXT, BYTES, LONG, INT, BOOL])
            }
            Self::PassOn => ("SELECT fencepost.settle($1, $2)", &[TEXT, TEXT]),
            Self::Announce => ("SELECT fencepost.announce($1, $2, $3, $4)", &[TEXT, EACH_TEXT, EACH_BYTES, INT]),
            Self::Look => {
                ("SELECT place, became, left_ms FROM fencepost.look($1, $2, $3)", &[TEXT, EACH_TEXT, EACH_BYTES])
            }
            Self::Inspect => (
                "SELECT name, waits, owner, claimant, fence, since_ms, left_ms, shared, permits, \"of\", slots \
                 FROM fencepost.inspect($1, $2)",
                &[TEXT, TEXT],
            ),
            Self::InspectOwner => (include_str!("sql/find_holder.sql"), &[TEXT, TEXT, BYTES]),
            Self::List => (include_str!("sql/list.sql"), &[TEXT, TEXT, TEXT, LONG]),
            Self::InspectSeveral => (
                "SELECT i.* FROM pg_catalog.unnest($2) WITH ORDINALITY AS n (name, nth), \
                 fencepost.inspect($1, n.name) WITH ORDINALITY AS i ORDER BY n.nth, i.ordinality",
                &[TEXT, EACH_TEXT],
            ),
            Self::PruneLocks => ("SELECT * FROM fencepost.prune_locks($1, $2, $3, $4)", &[TEXT, TEXT, BOOL, LONG]),
            Self::PruneCells => ("SELECT * FROM fencepost.prune_cells($1, $2, $3)", &[TEXT, TEXT, BOOL]),
            Self::Force => (
                "SELECT outcome, holder, holder_fence, since_ms, left_ms FROM fencepost.force($1, $2, $3)",
                &[TEXT, TEXT, LONG],
            ),
            Self::Resize => ("SELECT outcome, former FROM fencepost.resize($1, $2, $3)", &[TEXT, TEXT, INT]),
            Self::ReadCell => {
                ("SELECT value, version, writer, left_ms FROM fencepost.look_at_cell($1, $2)", &[TEXT, TEXT])
            }
            Self::ReadCellVersion => (
                "SELECT ''::pg_catalog.bytea AS value, version, writer, left_ms FROM fencepost.look_at_cell($1, $2)",
                &[TEXT, TEXT],
            ),
            Self::ChangeCell => (
                "SELECT value, version, writer, left_ms, done FROM fencepost.change_cell($1, $2, $3, $4, $5, $6, $7)",
                &[TEXT, TEXT, BYTES, LONG, BYTES, LONG, TEXT],
            ),
        }
    }
}

/// Subscribes to changes of cells, as a script. An advisory lock with the number 0 shows that somebody listens.
pub(crate) fn listen_for_cells(schema: &str) -> String {
    within(
        schema,
        "SELECT pg_catalog.pg_advisory_lock_shared('fencepost.locks'::pg_catalog.regclass::integer, 0); \
         LISTEN fencepost_cells",
    )
}

/// Undoes [`listen_for_cells`], apart from its `LISTEN`.
pub(crate) fn unlock_cells(schema: &str) -> String {
    within(schema, "SELECT pg_catalog.pg_advisory_unlock_shared('fencepost.locks'::pg_catalog.regclass::integer, 0)")
}

/// Finds the names that are in use, in a large table.
pub(crate) fn scan(schema: &str) -> String {
    within(schema, include_str!("sql/scan.sql"))
}

/// Reads the settings that matter for locks. Its parameter is [`functions`].
pub(crate) fn diagnosis(schema: &str) -> String {
    within(schema, include_str!("sql/diagnosis.sql"))
}

/// Creates the tables and functions, as one script.
pub(crate) fn schema(schema: &str) -> String {
    within(schema, &stamped(&[&[TABLES], &FUNCTIONS[..], &[TRIGGERS]].concat().join("\n"), &FUNCTIONS))
}

/// Upgrades the tables and functions of version `from` to this one; `None` if that is impossible. It also replaces the
/// functions of an earlier program with the same tables.
pub(crate) fn upgrade(schema: &str, from: i32) -> Option<String> {
    let steps = STEPS.get(usize::try_from(from).ok()?.checked_sub(1)?..)?;
    let head = "-- Run this in one transaction, as `psql --single-transaction` does. With half of it, no client can take a lock.\n";
    let before = include_str!("sql/before_functions.sql");
    let after = include_str!("sql/after_functions.sql");
    Some(within(
        schema,
        &stamped(&[&[head, before], steps, &FUNCTIONS, &[after, COLUMNS]].concat().join("\n"), &FUNCTIONS),
    ))
}

/// The names of the functions.
pub(crate) fn functions() -> Vec<&'static str> {
    definitions().filter_map(|definition| Some(definition.split_once('(')?.0)).collect()
}

/// The text of each function, from its name on.
fn definitions() -> impl Iterator<Item = &'static str> {
    FUNCTIONS.iter().flat_map(|text| text.split("\nCREATE OR REPLACE FUNCTION fencepost.").skip(1))
}

/// The permissions that a role needs to use locks, and to list them.
pub(crate) fn permissions(schema: &str) -> String {
    within(schema, include_str!("sql/permissions.sql"))
}

/// The files are written for the schema `fencepost`; names that need quotes are refused when the URL is read.
fn within(schema: &str, text: &str) -> String {
    text.replace("fencepost.", &format!("{schema}."))
        .replace("SCHEMA IF NOT EXISTS fencepost;", &format!("SCHEMA IF NOT EXISTS {schema};"))
        .replace("to_regnamespace('fencepost')", &format!("to_regnamespace('{schema}')"))
        .replace("IN SCHEMA fencepost ", &format!("IN SCHEMA {schema} "))
        .replace("ON SCHEMA fencepost ", &format!("ON SCHEMA {schema} "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_put_into_the_schema() {
        assert!(schema("other").contains("'fencepost_session.client'"));
        for text in [schema("other"), upgrade("other", 1).unwrap(), permissions("other")] {
            for line in text.lines().filter(|line| !line.trim_start().starts_with("--")) {
                // Channels and settings are the database's, whatever the schema.
                let rest = line.replace("fencepost_", "");
                assert!(!rest.contains("fencepost"), "{line}");
            }
        }
    }

    /// `migrate` drops no function, since old clients may call it, and PostgreSQL cannot replace one with another
    /// signature. So `signatures.txt` has the functions of all releases, and never loses a line.
    #[test]
    fn no_function_takes_the_name_of_a_released_one_with_another_signature() {
        let words =
            definitions().map(|definition| definition.split_whitespace().take_while(|word| *word != "LANGUAGE"));
        let mut signatures: Vec<_> =
            words.map(|words| Vec::from_iter(words).join(" ").replace("( ", "(").replace(" )", ")")).collect();
        signatures.sort();
        let names = functions();
        let is_defined = |line: &&str| line.split_once('(').is_some_and(|(name, _)| names.contains(&name));
        let listed: Vec<_> = include_str!("sql/signatures.txt").lines().filter(is_defined).collect();
        assert_eq!(listed, signatures, "add a new function to signatures.txt; a new signature needs a new name");
    }
}
