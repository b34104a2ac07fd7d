//! Finds the strict tables of a database that need a refresh, for `fencepost doctor`.

use std::collections::BTreeSet;

use fencepost_core::{
    clock::BootClock,
    diagnosis::TableCheck,
    error::{Error, Operation},
    url::StoreUrl,
};

use super::{
    FencedTable,
    installed::{has_current_definitions, read_triggers},
    schema::text,
};
use crate::{config::MysqlConfig, connection::Connection, failure::Failure, receipt::column};

/// Without the permission `TRIGGER`, a user sees no triggers, or on newer MariaDB none of their text.
const TABLES: &str = "SELECT event_object_table FROM information_schema.triggers \
    WHERE event_object_schema = DATABASE() AND trigger_name LIKE 'fencepost%' AND action_statement <> ''";

/// Each strict table has a table of tombstones, which any permission on the database reveals.
const TOMBSTONES: &str = "SELECT table_name FROM information_schema.tables \
    WHERE table_schema = DATABASE() AND table_name REGEXP '^fencepost_.*_deleted$'";

/// Checks each strict table in the database that `url` names, which needs no tables for locks.
///
/// # Errors
/// Connecting can fail as in `Locks::open`.
///
/// # Cancel safety
/// This call is cancel safe, because it only reads the catalog.
pub async fn check_strict_tables(url: StoreUrl) -> Result<Vec<TableCheck>, Error> {
    let connection = Connection::new(&MysqlConfig::from_url(url.clone())?, BootClock::shared())?;
    check_all(&connection).await.map_err(|failure| url.redact(failure.error(Operation::Inspect, None)))
}

async fn check_all(connection: &Connection) -> Result<Vec<TableCheck>, Failure> {
    let mut checks = Vec::new();
    let mut unexplained = names(connection, TOMBSTONES).await?;
    for table in names(connection, TABLES).await? {
        let triggers = read_triggers(connection, &table).await?;
        let columns = format!(
            "SELECT column_name FROM information_schema.columns \
             WHERE table_schema = DATABASE() AND table_name = {} AND data_type = 'bigint'",
            text(&table)
        );

        // The names of the triggers depend on the fence column, and so reveal it.
        for column in names(connection, &columns).await? {
            let strict = FencedTable { table: table.clone(), column: column.clone() }.strict();
            if !triggers.iter().any(|trigger| strict.script().has_trigger(&trigger.name)) {
                continue;
            }

            let strict = strict.completed(connection, &triggers).await?;
            let script = strict.script();
            unexplained.remove(&format!("{}_deleted", script.prefix));
            checks.push(if has_current_definitions(connection, &script, &triggers).await? {
                TableCheck::UpToDate
            } else {
                TableCheck::Outdated { table: table.clone(), column, owner: None }
            });
        }
    }

    let why = "this user lacks the permission `TRIGGER` on it, or it was dropped or renamed";
    let hidden = unexplained.iter().map(|tombstones| format!("the table that {tombstones} belongs to: {why}"));
    Ok(checks.into_iter().chain(hidden.map(TableCheck::Unchecked)).collect())
}

async fn names(connection: &Connection, query: &str) -> Result<BTreeSet<String>, Failure> {
    connection.call(query.to_owned()).await?.rows.iter().map(|row| column(row, 0)).collect()
}
