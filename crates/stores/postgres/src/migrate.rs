//! Creates and upgrades the tables and functions, or prints the SQL for that.
//!
//! # Design
//!
//! **Functions may change within one version of the tables.** `migrate` replaces the functions, and clients work with
//! the old and the new ones. It leaves those of a later release alone.

use fencepost_core::{
    clock::BootClock,
    error::{Error, ErrorKind, Operation},
    url::{StoreUrl, settings::invalid},
};

use crate::{
    config::PostgresConfig,
    connection::Connection,
    failure::Failure,
    record::one_value,
    schemas::Schemas,
    session::{PATH, Parameter, Session},
    stamp::Age,
    statements::{self, Statement, VERSION},
};
use tokio_postgres::types::Type;

/// The key of the advisory lock that a migration holds. `prune.sql` takes it too.
const MIGRATION: i64 = 1_717_923_427;

/// What [`migrate_url`] had to do, for example for your start-up log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migrated {
    /// The tables and functions were missing, and have been created.
    Created,
    /// Tables of an older version, or older functions, were upgraded.
    Upgraded,
    /// The tables already had the version that this program needs.
    UpToDate,
}

/// Creates or upgrades Fencepost's tables and functions in the database at `url`, as `fencepost migrate` does.
///
/// A service can call this at every start, because it only reads a schema that is up to date, and other clients can
/// keep working during an upgrade.
///
/// The role must be able to create tables in the schema, or the schema itself if it is missing. For an upgrade, it must
/// own the tables. Roles that only use locks need fewer permissions, which [`script`] lists.
///
/// # Errors
/// Fails with [`ErrorKind::PermissionDenied`] if the role lacks these permissions, or with [`ErrorKind::Misconfigured`]
/// if the tables have a newer version, or if an application's `?schema=` would give the database a second set of locks.
/// Connecting can fail as in `Locks::open`.
///
/// # Cancel safety
/// This call is cancel safe, because the server applies the whole change or none of it.
pub async fn migrate_url(url: StoreUrl) -> Result<Migrated, Error> {
    let config = PostgresConfig::from_url(url.clone())?;
    let connection = Connection::new(&config, BootClock::shared()).map_err(|error| url.redact(error))?;
    make_and_compare(&connection, &config).await.map_err(|failure| url.redact(failure.error(Operation::Open, None)))
}

/// Migrates, and then warns if the database has a second set of locks.
async fn make_and_compare(connection: &Connection, config: &PostgresConfig) -> Result<Migrated, Failure> {
    let made = make(connection, config).await;
    if made.as_ref().is_err_and(|failure| failure.kind != ErrorKind::Misconfigured) {
        return made;
    }
    match connection.in_time(async { Schemas::read(&connection.unversioned().await?).await }).await {
        Ok(schemas) => made.inspect(|_| schemas.warn()).map_err(|failure| schemas.explain(failure)),
        Err(_) => made,
    }
}

async fn make(connection: &Connection, config: &PostgresConfig) -> Result<Migrated, Failure> {
    let is_up_to_date = || async { has_current_functions(&connection.unversioned().await?).await };
    let (done, script) = match installed_version(connection, config).await? {
        None => {
            Schemas::read(&connection.unversioned().await?).await?.allow_creation()?;
            (Migrated::Created, statements::schema(&config.schema))
        }
        Some(VERSION) if is_up_to_date().await? => return Ok(Migrated::UpToDate),
        Some(other) => {
            (Migrated::Upgraded, statements::upgrade(&config.schema, other).ok_or_else(|| other_version(other))?)
        }
    };

    // If two programs migrate at once, the second one waits here, fails, and then finds the tables up to date.
    let begin = format!("BEGIN;\nSET LOCAL search_path = {PATH};\nSELECT pg_advisory_xact_lock({MIGRATION});");
    match connection.unversioned().await?.script(&format!("{begin}\n{script}\nCOMMIT;")).await {
        Ok(()) => Ok(done),
        Err(failure) => match installed_version(connection, config).await? {
            Some(VERSION) if is_up_to_date().await? => Ok(Migrated::UpToDate),
            Some(_) if failure.kind == ErrorKind::PermissionDenied => {
                Err(failure.advise("run `fencepost migrate` with the role that owns the schema and its tables"))
            }
            None if failure.kind == ErrorKind::PermissionDenied => Err(failure.advise(
                "run `fencepost migrate` with a role that can create a schema in this database, or that owns the schema",
            )),
            _ => Err(failure),
        },
    }
}

/// The version of the tables in the database. `None` if it has none.
async fn installed_version(connection: &Connection, config: &PostgresConfig) -> Result<Option<i32>, Failure> {
    let session = connection.unversioned().await?;
    let is_there = "SELECT pg_catalog.to_regclass($1 OPERATOR(pg_catalog.||) '.state') IS NOT NULL";
    let answer = session.query_text(is_there, &[(&config.schema, Type::TEXT)]).await?;
    if answer.first().and_then(|row| row.try_get(0).ok()) != Some(true) {
        return Ok(None);
    }
    let known = session.query(Statement::Version, &[]).await?;
    let version = known.first().and_then(|row| row.try_get::<_, i32>(0).ok());
    version.map(Some).ok_or_else(|| {
        let message = "the version of Fencepost's tables cannot be read";
        Failure::misconfigured(message).advise("restore the one row of the table `state`, which contains it")
    })
}

/// Whether the functions are this program's, or those of a later release.
pub(crate) async fn has_current_functions(session: &Session) -> Result<bool, Failure> {
    match Schemas::read(session).await?.functions {
        Some(Age::Newer) => Ok(true),
        Some(Age::Same) => has_our_functions(session, &session.schema).await,
        Some(Age::Older) | None => Ok(false),
    }
}

/// Whether all functions are exactly those of the script, apart from the stamp, and the tables have the column that
/// these need.
async fn has_our_functions(session: &Session, schema: &str) -> Result<bool, Failure> {
    // With full names, since the `search_path` is the role's (see `pinned.sql`). An older schema can contain unused
    // overloads whose whole source is a comment, and those must not count.
    let ours = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_proc AS f \
                WHERE f.pronamespace OPERATOR(pg_catalog.=) pg_catalog.to_regnamespace($1)::pg_catalog.oid \
                AND f.proname::pg_catalog.text OPERATOR(pg_catalog.=) ANY ($3) \
                AND NOT pg_catalog.starts_with(f.prosrc, '--') \
                AND pg_catalog.strpos($2, pg_catalog.regexp_replace(f.prosrc, '^\\s*-- Functions of release[ -~]*', '')) \
                OPERATOR(pg_catalog.>) 0 \
                AND EXISTS (SELECT FROM pg_catalog.pg_attribute WHERE attname OPERATOR(pg_catalog.=) 'table_oid' \
                AND attrelid OPERATOR(pg_catalog.=) pg_catalog.to_regclass($1 OPERATOR(pg_catalog.||) '.state')::pg_catalog.oid)";
    let script = statements::schema(schema);
    let names = statements::functions();
    let with: [(Parameter<'_>, Type); 3] = [(&schema, Type::TEXT), (&script, Type::TEXT), (&names, Type::TEXT_ARRAY)];
    let installed_version: i64 = one_value(&session.query_text(ours, &with).await?)?;
    Ok(usize::try_from(installed_version) == Ok(names.len()))
}

/// Returns the SQL that creates the tables and functions in the schema that `url` names, without connecting. Run it
/// with your own migration tool instead of calling [`migrate_url`]. Its comments list the permissions that roles need.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] if the URL is invalid.
pub fn script(url: StoreUrl) -> Result<String, Error> {
    let schema = PostgresConfig::from_url(url)?.schema;
    Ok(format!("{}\n{}", statements::schema(&schema), statements::permissions(&schema)))
}

/// Like [`script`], but the SQL upgrades the tables and functions from version `from`. Run it in one transaction,
/// because no client can take a lock while only a part of it is applied.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] if the URL is invalid, or if that version is unknown.
pub fn upgrade_script(url: StoreUrl, from: i32) -> Result<String, Error> {
    statements::upgrade(&PostgresConfig::from_url(url)?.schema, from)
        .ok_or_else(|| invalid(format!("there is no upgrade from version {from} to this version")))
}

fn other_version(installed_version: i32) -> Failure {
    let message =
        format!("Fencepost's tables have version {installed_version}, but this program creates version {VERSION}");
    Failure::misconfigured(message).advise("use the version of Fencepost that created them")
}
