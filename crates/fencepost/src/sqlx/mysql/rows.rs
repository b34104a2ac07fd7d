//! Advances and checks the named rows on MySQL, one after the other.
//!
//! # Design
//!
//! **A query with a time limit locks each row before its advance.** MySQL limits only queries in that way. Rejected:
//! `innodb_lock_wait_timeout`, which counts whole seconds, and which a dropped future would leave changed.

use std::{cmp::Ordering, time::Duration};

use fencepost_patterns::fenced::setting::Mode;
use sqlx::{MySql, MySqlConnection, mysql::MySqlDatabaseError};

use super::{Leases, Part, TRUE, run, sql, state_leases};
use crate::sqlx::{
    Error, Row,
    database::{Address, NotBegun, has_code, value},
};

/// The fence of a row that no trigger has checked.
const NO_FENCE: i64 = 0;

/// A row as a statement has found it.
struct Seen {
    fence: i64,
    /// Whether the row names one of our locks beside our fence. Only one holder has both.
    is_own: bool,
}

/// Gives the rows their fences. Returns for each whether its table shows who has written it.
pub(super) async fn advance(
    db: &mut MySqlConnection,
    rows: &[Row<'_, MySql>],
    wait: Duration,
) -> Result<Vec<bool>, NotBegun> {
    let mut shows_writer = Vec::new();
    for row in rows {
        let table = &row.address.table;
        let shows = match rows[..shows_writer.len()].iter().position(|other| other.address.table == *table) {
            Some(earlier) => shows_writer[earlier],
            None => can_read_writer(db, &row.address).await?,
        };
        shows_writer.push(shows);

        let found = advance_row(db, row, wait).await.map_err(|error| explain_advance(error, row))?;
        let Some(seen) = only_row(found, &row.address)? else {
            if row.missing_ok {
                continue;
            }
            return Err(Error::Invalid(format!(
                "a named row of {table} does not exist, so an older holder could still write it, and the work has not \
                 run; use `missing_ok` if the work may create it"
            ))
            .into());
        };
        match seen.fence.cmp(&row.fence()?) {
            Ordering::Less => return Err(not_strict(&row.address).into()),
            Ordering::Greater => {
                return Err(Error::Stale(format!("a row of {table} has seen the fence {}", seen.fence)).into());
            }
            Ordering::Equal => {}
        }
    }
    Ok(shows_writer)
}

/// Checks that no other holder has reached the rows, which stay locked until the transaction ends.
pub(super) async fn check(
    db: &mut MySqlConnection,
    rows: &[Row<'_, MySql>],
    shows_writer: &[bool],
) -> Result<(), Error> {
    for (row, shows_writer) in rows.iter().zip(shows_writer) {
        // A row that the work has inserted has the lease of the first one.
        let leases: Leases = [row, &rows[0]].into_iter().filter_map(named_fence).collect();
        check_row(db, row, &leases, *shows_writer).await?;
    }
    Ok(())
}

/// Updates the row without changing a value, so that the table's trigger checks and sets its fence.
pub(super) async fn touch(db: &mut MySqlConnection, row: &Address<MySql>) -> Result<(), sqlx::Error> {
    let column = quoted(&row.column);
    run(db, with_key(vec![Part::Sql(format!("UPDATE {} SET {column} = {column}", quoted_table(row)))], row))
        .await
        .map(drop)
}

/// Classifies the error of an update. An older table finds no fence in a transaction with several leases.
pub(super) fn explain(error: sqlx::Error, row: &Address<MySql>) -> Error {
    if !has_code(&error, "45FP3") {
        return error.into();
    }
    Error::Invalid(format!(
        "{} is too old for several leases, so nothing is written; upgrade it with `fencepost fence-table --strict`",
        row.table
    ))
}

fn named_fence(row: &Row<'_, MySql>) -> Option<(String, i64)> {
    Some((row.lock().to_owned(), row.fence().ok()?))
}

async fn advance_row(db: &mut MySqlConnection, row: &Row<'_, MySql>, wait: Duration) -> Result<Vec<Seen>, sqlx::Error> {
    state_leases(db, Mode::Advance, &named_fence(row).into_iter().collect()).await?;
    // MariaDB reads the first comment, and MySQL the second.
    let lock = format!(
        "/*M! SET STATEMENT max_statement_time = {} FOR */ SELECT /*+ MAX_EXECUTION_TIME({}) */ NULL",
        wait.as_secs_f64(),
        wait.as_millis()
    );
    select(db, &row.address, vec![Part::Sql(lock)]).await?;
    touch(db, &row.address).await?;
    read(db, &row.address, &[]).await
}

fn explain_advance(error: sqlx::Error, row: &Row<'_, MySql>) -> NotBegun {
    let Address { table, column, .. } = &row.address;
    let Some(reply) = error.as_database_error().and_then(|reply| reply.try_downcast_ref::<MySqlDatabaseError>()) else {
        return error.into();
    };
    let mut words = reply.message().split(|c: char| !c.is_alphanumeric() && c != '_');
    match reply.number() {
        // The time limit, on MariaDB and on MySQL.
        1969 | 3024 => {
            let lock = row.lock().to_owned();
            let obstacle = format!(
                "another transaction, probably that of a paused holder, has locked a row of {table} under {lock}; set \
                 MariaDB's idle_transaction_timeout or MySQL's wait_timeout, so that the server ends such transactions"
            );
            return NotBegun::Blocked { lock, obstacle };
        }
        // A missing column or procedure. The advice goes to the log, since callers match on the database's own error.
        1054 | 1305 if words.any(|word| word == column || word == "fencepost_set_fence") => tracing::warn!(
            "{table} is not a strict table, so the work has not run; run `fencepost fence-table --strict {table}`, or \
             name the table's fence column with `column`"
        ),
        _ => {}
    }
    explain(error, &row.address).into()
}

/// Where the row cannot prove the lease, the store must confirm it.
async fn check_row(
    db: &mut MySqlConnection,
    row: &Row<'_, MySql>,
    leases: &Leases,
    shows_writer: bool,
) -> Result<(), Error> {
    let found = read(db, &row.address, if shows_writer { leases } else { &[] }).await?;
    // Only the store knows whether a newer holder has deleted the row, or has inserted it under another lock.
    let Some(seen) = only_row(found, &row.address)? else { return row.confirm_lease().await };
    if row.missing_ok && seen.fence == NO_FENCE {
        return Err(not_strict(&row.address));
    }

    if seen.is_own && !row.missing_ok {
        return Ok(());
    }
    // With `missing_ok`, the row may have had no fence during the work, so being ours now proves nothing. Nor does
    // our fence in a table that hides who wrote the row, since another lock can have the same number.
    let seems_own = !shows_writer && leases.iter().any(|(_, own)| *own == seen.fence);
    if seen.is_own || seems_own {
        return row.confirm_lease().await;
    }

    // Another holder seems to have written the row. If so, the trigger rejects an update and names the reason.
    match touch(db, &row.address).await.map_err(|error| explain(error, &row.address)) {
        Ok(()) if row.missing_ok => row.confirm_lease().await,
        // A trigger of the user can fail before ours runs.
        Err(error @ Error::Database(_)) => row.confirm_lease().await.and(Err(error)),
        checked => checked,
    }
}

/// Locks and returns at most two rows with this key. `leases` are those under which a row counts as ours.
async fn read(
    db: &mut MySqlConnection,
    row: &Address<MySql>,
    leases: &[(String, i64)],
) -> Result<Vec<Seen>, sqlx::Error> {
    let column = quoted(&row.column);
    let mut start = vec![Part::Sql(format!("SELECT {column}, CAST((FALSE"))];
    for (lock, fence) in leases {
        start.extend([sql(" OR fencepost_lock = "), Part::Owned(value(lock.clone().into_bytes()))]);
        start.extend([Part::Sql(format!(" AND {column} = ")), Part::Owned(value(*fence))]);
    }
    start.push(sql(") AS SIGNED)"));
    let values = select(db, row, start).await?;
    let seen =
        |[fence, is_own]: &[Option<i64>; 2]| Seen { fence: fence.unwrap_or(NO_FENCE), is_own: *is_own == Some(TRUE) };
    Ok(values.as_chunks().0.iter().map(seen).collect())
}

/// Locks the row, with a query that begins with `start`.
async fn select<'a>(
    db: &mut MySqlConnection,
    row: &'a Address<MySql>,
    mut start: Vec<Part<'a>>,
) -> Result<Vec<Option<i64>>, sqlx::Error> {
    start.push(Part::Sql(format!(" FROM {}", quoted_table(row))));
    let mut query = with_key(start, row);
    query.push(sql(" LIMIT 2 FOR UPDATE"));
    run(db, query).await
}

/// Whether the column `fencepost_lock` is readable. A view or a grant can hide it, and an older table has none.
async fn can_read_writer(db: &mut MySqlConnection, row: &Address<MySql>) -> Result<bool, sqlx::Error> {
    match run(db, vec![Part::Sql(format!("SELECT fencepost_lock FROM {} LIMIT 0", quoted_table(row)))]).await {
        Err(sqlx::Error::Database(_)) => Ok(false),
        read => read.map(|_| true),
    }
}

fn only_row(mut found: Vec<Seen>, row: &Address<MySql>) -> Result<Option<Seen>, Error> {
    if found.len() > 1 {
        return Err(Error::Invalid(format!("several rows of {} have this key; name a unique one", row.table)));
    }
    Ok(found.pop())
}

fn not_strict(row: &Address<MySql>) -> Error {
    Error::Invalid(format!(
        "{} would accept a late write, so nothing is written; use `fencepost fence-table --strict`",
        row.table
    ))
}

/// Appends the `WHERE` clause that finds the row.
fn with_key<'a>(mut parts: Vec<Part<'a>>, row: &'a Address<MySql>) -> Vec<Part<'a>> {
    for (place, (column, value)) in row.key.iter().enumerate() {
        let word = if place == 0 { "WHERE" } else { "AND" };
        parts.extend([Part::Sql(format!(" {word} {} = ", quoted(column))), Part::Value(value)]);
    }
    parts
}

fn quoted_table(row: &Address<MySql>) -> String {
    row.table.splitn(2, '.').map(quoted).collect::<Vec<_>>().join(".")
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
