//! What statements need that change the schema of a user's table.

use fencepost_core::error::{Error, ErrorKind, Operation};

use crate::{config::MysqlConfig, connection::Connection, failure::Failure, statements::bytes};

/// The SQLSTATE of a write that a strict table rejected because the transaction has set no fence.
pub const NO_FENCE: &str = "45FP3";

/// Lets statements wait for the application's transactions almost as long as the client waits for a reply.
pub(super) async fn limit_waits(connection: &Connection, config: &MysqlConfig) -> Result<(), Failure> {
    let seconds = config.timeout.as_secs().saturating_sub(1).clamp(1, 86_400);
    connection.call(format!("SET SESSION lock_wait_timeout = {seconds}")).await.map(drop)
}

/// Runs a statement in a transaction that is rolled back, and returns its failure, if any.
pub(super) async fn attempt(connection: &Connection, statement: &str) -> Result<Option<Failure>, Failure> {
    connection.call_once("BEGIN").await?;
    let outcome = connection.call_once(statement).await;
    connection.call_once("ROLLBACK").await?;
    Ok(outcome.err())
}

/// The end of a query for the triggers of a table.
pub(super) fn triggers_of(table: &str) -> String {
    format!(
        "FROM information_schema.triggers WHERE event_object_schema = DATABASE() AND event_object_table = {}",
        text(table)
    )
}

pub(super) fn named(what: &str, name: &str) -> Result<String, Error> {
    if name.is_empty() || name.chars().count() > 64 || name.chars().any(|c| c.is_control() || c == '.') {
        let message = format!("the name of the {what} is not valid in MySQL");
        return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message)
            .not_applied()
            .advise("write the name alone, at most 64 characters, and name its database in the URL"));
    }
    Ok(name.to_owned())
}

pub(super) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A name as a string literal that means the same in every `sql_mode`.
pub(super) fn text(name: &str) -> String {
    if name.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c)) {
        format!("'{name}'")
    } else {
        format!("_utf8mb4 {}", bytes(name))
    }
}
