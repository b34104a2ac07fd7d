//! Finds the strict tables of a database that need a refresh, for `fencepost doctor`.
//!
//! # Design
//!
//! **The check is the installation itself, in a read-only transaction.** That script only reads the catalog if the table
//! is up to date, and otherwise the server rejects its first change before it locks the table. Rejected: a query of its
//! own, which would have to repeat all that the script compares, and could disagree with `fence-table`.

use fencepost_core::{
    clock::BootClock,
    diagnosis::TableCheck,
    error::{Error, Operation},
    url::StoreUrl,
};
use tokio_postgres::{Row, error::SqlState};

use super::FencedTable;
use crate::{
    config::PostgresConfig,
    connection::Connection,
    failure::{self, Failure},
    session::Session,
    wire::QueryError,
};

/// Checks each strict table in the database that `url` names, which needs no tables for locks.
///
/// # Errors
/// Connecting can fail as in `Locks::open`.
///
/// # Cancel safety
/// This call is cancel safe, because it only reads the catalog.
pub async fn check_strict_tables(url: StoreUrl) -> Result<Vec<TableCheck>, Error> {
    let connection = Connection::new(&PostgresConfig::from_url(url.clone())?, BootClock::shared())?;
    let checked = async {
        let session = connection.unversioned().await?;
        let tables = connection.in_time(session.query_text(include_str!("../sql/strict_list.sql"), &[])).await?;
        let mut checks = Vec::new();
        for table in &tables {
            checks.push(connection.in_time(check(&session, table)).await?);
        }
        Ok(checks)
    };
    checked.await.map_err(|failure: Failure| url.redact(failure.error(Operation::Inspect, None)))
}

async fn check(session: &Session, listed: &Row) -> Result<TableCheck, Failure> {
    let text = |place: usize| listed.try_get::<_, String>(place).map_err(|_| failure::unexpected_answer());
    let found = FencedTable { schema: Some(text(0)?), table: text(1)?, column: text(2)? };
    let table = format!("{}.{}", text(0)?, found.table);

    let trial = format!("SET TRANSACTION READ ONLY;\n{}", found.strict().install_statements().join(";\n"));
    match session.wire.script(&trial).await {
        Ok(()) => Ok(TableCheck::UpToDate),
        Err(QueryError::Refused(error)) if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
            Ok(TableCheck::Outdated { table, column: found.column, owner: Some(text(3)?) })
        }
        Err(QueryError::Refused(error)) => {
            Ok(TableCheck::Unchecked(format!("{table}: {}", failure::answered(&error).message())))
        }
        Err(QueryError::Ended(failure)) => Err(failure),
    }
}
