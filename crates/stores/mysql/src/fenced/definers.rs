//! Triggers and procedures run as their *definer*, the account that created them. Once that account is dropped or loses
//! its permissions, every write to a strict table fails.
//!
//! # Design
//!
//! **The client tries the objects of other accounts out,** because only an administrator can see whether an account
//! exists. Rejected: replacing them to be safe, which would lock a sound table, and make it depend on whichever account
//! happened to check it last.

use fencepost_core::error::ErrorKind;

use super::{
    schema::{NO_FENCE, attempt, quoted, triggers_of},
    script::Script,
};
use crate::{connection::Connection, failure::Failure, receipt::column};

const PROCEDURES: &str = "FROM information_schema.routines WHERE routine_schema = DATABASE() AND routine_name";

const USERS_TRIGGER: &str =
    "action_timing = 'BEFORE' AND event_manipulation = 'INSERT' AND trigger_name NOT LIKE 'fencepost%'";

/// Keeps the attempts from waiting for a dump that locks all tables. MySQL has no shorter limit than a second.
const NO_WAIT: &str = "SET SESSION lock_wait_timeout = /*!80000 1 */ /*M! 0 */";

/// Whether writes to the table fail because of a definer. The table must have our triggers.
pub(super) async fn has_lost_definer(connection: &Connection, script: &Script<'_>) -> Result<bool, Failure> {
    let triggers = format!("{} AND trigger_name LIKE 'fencepost%'", triggers_of(script.table));
    let of_triggers = other_definers(connection, &triggers).await?;
    let of_procedures = other_definers(connection, &format!("{PROCEDURES} LIKE 'fencepost%'")).await?;
    if of_triggers.is_empty() && of_procedures.is_empty() {
        return Ok(false);
    }

    // The server names the definer both if it is missing and if it lacks a permission.
    let is_due_to_definer = |failure: &Failure| {
        let mut accounts = of_triggers.iter().chain(&of_procedures).filter_map(|definer| definer.rsplit_once('@'));
        accounts.any(|(user, host)| failure.message().contains(&format!("'{user}'@'{host}'")))
    };
    connection.call(NO_WAIT).await?;
    let called = attempt(connection, "CALL fencepost_add_fence('fencepost', 1)").await?;
    let is_dropped = is_dropped(connection, &triggers).await?;
    if called.as_ref().is_some_and(is_due_to_definer) || is_dropped == Some(true) {
        return Ok(true);
    }
    if of_triggers.is_empty() {
        return Ok(false);
    }

    // Only a write runs a trigger. This one has no fence, so ours rejects it before it touches a row. The user's triggers
    // would run first, and a rollback cannot undo all that they do, such as a write to a MyISAM table.
    let earlier = format!("SELECT 1 {} AND {USERS_TRIGGER}", triggers_of(script.table));
    // Without the comment, the connection would take this for a change of a lock, which needs the tables of a store.
    let (table, column) = (quoted(script.table), quoted(script.column));
    let insert = format!("/* trial */ INSERT IGNORE INTO {table} ({column}) VALUES (0)");
    let obstacle = if connection.call(earlier).await?.rows.is_empty() {
        match attempt(connection, &insert).await? {
            Some(failure) if is_due_to_definer(&failure) => return Ok(true),
            Some(failure) if !failure.message().contains(NO_FENCE) => failure.message().to_owned(),
            _ => return Ok(false),
        }
    } else {
        "a trial insert would run the table's other triggers".to_owned()
    };

    // Usually one account has created everything, and then the call above has shown that it exists.
    let tested = other_definers(connection, &format!("{PROCEDURES} = 'fencepost_add_fence'")).await?;
    if is_dropped.is_none() && !of_triggers.iter().all(|definer| tested.contains(definer)) {
        tracing::warn!(
            "{}: writes work only while the account {} exists, because it created the triggers, and that could not be \
             checked: {obstacle}; to take them over, see docs/reference/strict-tables.md#change-the-account",
            script.table,
            of_triggers.join(", "),
        );
    }
    Ok(false)
}

/// The definers of these objects as `USER@HOST`, without the connection's own account.
async fn other_definers(connection: &Connection, objects: &str) -> Result<Vec<String>, Failure> {
    let query = format!(
        "SELECT definer {objects} AND CAST(definer AS BINARY) <> CAST(CURRENT_USER() AS BINARY) GROUP BY definer"
    );
    connection.call(query).await?.rows.iter().map(|row| column(row, 0)).collect()
}

/// Whether the definer of one of these objects is missing from the list of accounts. `None` if this user may not
/// read that list.
async fn is_dropped(connection: &Connection, objects: &str) -> Result<Option<bool>, Failure> {
    let query = format!(
        "SELECT 1 {objects} \
         AND CAST(definer AS BINARY) NOT IN (SELECT CAST(CONCAT(user, '@', host) AS BINARY) FROM mysql.user)"
    );
    match connection.call(query).await {
        Err(failure) if failure.kind == ErrorKind::PermissionDenied => Ok(None),
        answer => Ok(Some(!answer?.rows.is_empty())),
    }
}
