//! Creates the tables, or prints the SQL for that.
//!
//! # Design
//!
//! **Only a migration creates the tables.** A client cannot tell a new database from one whose tables somebody has
//! dropped. Rejected: creating them at the first request, which then grants locks that are still held, and repeats the
//! work of `once`.

use fencepost_core::{
    clock::BootClock,
    error::{Error, ErrorKind, Operation},
    url::StoreUrl,
};

use crate::{config::MysqlConfig, connection::Connection, failure::Failure};

const TABLES: &str = include_str!("sql/tables.sql");

/// What [`migrate_url`] had to do, for example for your start-up log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migrated {
    /// The tables were missing, and have been created.
    Created,
    /// The tables were already there.
    UpToDate,
}

/// Creates Fencepost's tables in the database at `url`, as `fencepost migrate` does.
///
/// The user needs the permission `CREATE` only if they are missing, so you can call this in every deployment.
///
/// # Errors
/// Fails with [`ErrorKind::PermissionDenied`] if the user may not create the tables, or with
/// [`ErrorKind::Misconfigured`] if only the table of the locks is missing, since somebody may have renamed it.
/// Connecting can fail as in `Locks::open`.
///
/// # Cancel safety
/// If you drop the future, only one of the tables may exist. Repeat the call to finish.
pub async fn migrate_url(url: StoreUrl) -> Result<Migrated, Error> {
    let config = MysqlConfig::from_url(url.clone())?;
    let connection = Connection::new(&config, BootClock::shared()).map_err(|error| url.redact(error))?;
    migrate(&connection).await.map_err(|failure| url.redact(failure.error(Operation::Open, None)))
}

/// Returns the SQL that creates the tables. Run it with your own migration tool instead of calling [`migrate_url`].
pub fn script() -> &'static str {
    TABLES
}

async fn migrate(connection: &Connection) -> Result<Migrated, Failure> {
    // `fencepost_cells` is created last, so the migration was complete if it exists.
    if has_table(connection, "fencepost_cells").await? {
        if has_table(connection, "fencepost_locks").await? {
            return Ok(Migrated::UpToDate);
        }
        return Err(Failure::misconfigured("the table `fencepost_locks` is gone, perhaps with locks that are held")
            .advise(
                "if it was renamed, rename it back; otherwise stop all clients, and run the SQL from \
                 `fencepost migrate --print`",
            ));
    }

    for statement in TABLES.split_terminator(";\n") {
        connection.call(statement).await.map_err(|failure| match failure.kind {
            ErrorKind::PermissionDenied => failure.advise("run `fencepost migrate` as a user who may create tables"),
            _ => failure,
        })?;
    }
    Ok(Migrated::Created)
}

/// Asks the catalog, since a query of the table itself would wait for a dump that has locked it.
async fn has_table(connection: &Connection, table: &str) -> Result<bool, Failure> {
    let query =
        format!("SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{table}'");
    Ok(!connection.call(query).await?.rows.is_empty())
}
