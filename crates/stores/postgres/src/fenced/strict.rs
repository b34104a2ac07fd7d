//! Tables that check every write against the fence of its transaction.
//!
//! # Design
//!
//! **A deleted row leaves a tombstone with its key and fence.** Otherwise a stale holder could insert the row again.
//! Rejected: one highest fence for the table, since the fences of different locks cannot be compared.
//!
//! **A row keeps a fence for each lock that has written it.** So a write under the wrong lock cannot lock the right one
//! out. Rejected: binding a row to its first lock for good, since the first one can be the wrong one, or only the one
//! that created the row. Only a [declared lock](StrictTable::lock) tells the table which is right.
//!
//! **A fence without a name counts as a fence of every lock**, since it can be that of any. One fence does not count
//! against it: that of an earlier lock which never advanced or deleted the row. Rejected: counting that one too, since
//! the lock that has created a row would then shut out the holders of the row's own lock.
//!
//! **Partitions and children use the function and the records of their parent**, also after they are detached. So no
//! command on one table may change or drop them while another table needs them. Rejected: a function for each child,
//! since a row keeps its fences when it moves to another partition.
//!
//! **The triggers of a move between partitions pass notes in a setting**, one for each depth of triggers. PostgreSQL
//! does not tell them that a delete and an insert belong together. Rejected: a list of the moved rows, whose cost is
//! quadratic.
//!
//! **An installed function changes only in ways that older hosts leave alone**, because hosts fence their tables at every
//! start. Those of 0.3.0 replace any source that differs from their own, even in a comment. So while they are supported,
//! a changed function needs a new name, such as `fencepost_check_rows_v2`, and the old one stays. From 0.4.0 on, a host also
//! leaves a function alone whose source begins with `-- Revision N`, which no source of this release does. A trigger
//! function with that line must keep its lines `seen := OLD.…;` and `declared := …;`, by which older hosts know its
//! column and lock. Rejected: a revision in today's sources, which hosts of 0.3.0 would remove at each start.

use fencepost_core::{
    clock::BootClock,
    error::{Error, ErrorKind, Operation},
    fence::pattern::LockPattern,
    url::StoreUrl,
};

use super::script::{self, Declaration, literal};
use crate::{
    config::PostgresConfig,
    connection::Connection,
    failure::{Cause, Failure},
    session::Session,
};

/// The SQLSTATE of a write or `TRUNCATE` that a strict table rejected because the transaction has set no fence.
pub const NO_FENCE: &str = "FP010";

/// The SQLSTATE of a write that a strict table rejected because the row belongs to another lock, or because the table
/// has a [declared lock](StrictTable::lock) and the fence names none.
pub const WRONG_LOCK: &str = "FP011";

/// A table whose triggers reject every `INSERT`, `UPDATE` and `DELETE` that has a stale fence or none.
///
/// Get one from [`FencedTable::strict`](super::FencedTable::strict), and [`install`](Self::install) it. Every
/// transaction must then pass its lock and fence to `fencepost_add_fence`, so update all writers first.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # mod fencepost { pub mod store { pub use fencepost_core::url; }
/// #     pub mod stores { pub use fencepost_postgres as postgres; } }
/// use fencepost::{store::url::StoreUrl, stores::postgres::fenced::FencedTable};
///
/// let orders = FencedTable::new("orders")?.strict().lock("orders/{id}")?;
/// orders.install(StoreUrl::parse("postgres://admin@10.0.0.5/shop")?).await?;
/// # Ok(()) }
/// ```
///
/// The holder of `orders/1001` then writes with the number from `lease.fence()`:
///
/// ```no_run
/// # async fn example(db: &mut tokio_postgres::Client, fence: i64) -> Result<(), Box<dyn std::error::Error>> {
/// let work = db.transaction().await?;
/// work.execute("SELECT fencepost_add_fence($1, $2)", &[&"orders/1001", &fence]).await?;
/// work.execute("UPDATE orders SET state = 'shipped' WHERE id = 1001", &[]).await?;
/// work.commit().await?;
/// # Ok(()) }
/// ```
///
/// If a write depends on what you read, first advance those rows in a transaction of their own, or an older holder can
/// still change them in between. With `sqlx`, `fencepost::sqlx::fenced` does all of this for you. For other drivers,
/// follow "Other drivers" in `docs/guides/fence-a-resource.md`.
///
/// A rejected write has the SQLSTATE [`STALE_FENCE`](super::STALE_FENCE), [`WRONG_LOCK`] or [`NO_FENCE`]. If your
/// driver hides it, check the constraint name: `fencepost_stale`, `fencepost_wrong_lock` or `fencepost_no_fence`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrictTable(pub(super) Declaration);

impl StrictTable {
    /// Declares which lock protects each row, with column names in braces, as in `accounts/{id}`.
    ///
    /// Use it whenever a row's columns determine its lock, because the table can then catch a writer that took the
    /// wrong one. It rejects updates and deletes under other locks, and all writes whose fence names no lock. The
    /// declaration stays until you replace it or [remove](Self::without_lock) it.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the braces are empty or unpaired,
    /// or if the pattern is empty, is longer than 512 bytes or has control characters.
    pub fn lock(self, pattern: &str) -> Result<Self, Error> {
        Ok(Self(Declaration { lock: Some(LockPattern::new(pattern)?), keeps_lock: false, ..self.0 }))
    }

    /// Removes the table's [declared lock](Self::lock), so that it accepts changes under other locks again.
    #[must_use]
    pub fn without_lock(self) -> Self {
        Self(Declaration { lock: None, keeps_lock: false, ..self.0 })
    }

    /// Returns the SQL that adds the column, the triggers and their side tables, for your own migration tool. It is
    /// safe to repeat, since it upgrades an older installation and takes no lock on a table that is up to date.
    pub fn install_statements(&self) -> Vec<String> {
        vec![script::install(&self.0)]
    }

    /// Returns the SQL that removes the triggers and the fences of deleted rows, but keeps the column.
    ///
    /// Run it before you drop or rename the table, or change its key. It is safe to repeat. The table then accepts
    /// stale writes until you fence it again. The SQL fails for a partition or child of a strict table, because the
    /// parent would lose its checks too. You can drop such a table without this step.
    pub fn removal_statements(&self) -> Vec<String> {
        vec![script::removal(&self.0)]
    }

    /// Makes the table strict in the database that `url` names, as `fencepost fence-table --strict` does.
    ///
    /// A service can call this at every start, because it takes no lock on a table that is up to date. To change or
    /// repair a table, it waits for the table's open transactions, and gives up within the URL's `timeout`. It logs a
    /// warning if the triggers cannot protect this kind of table completely.
    ///
    /// # Errors
    /// The error's [kind](fencepost_core::error::ErrorKind) is `Misconfigured` if the table is missing, has no primary
    /// key, or has a fence column that is not a `bigint`. The same goes for a partition, for a change that would
    /// replace the checks of a parent, a child or a newer release, and if an unrelated role owns a function or side table
    /// that the table would use. It is `Unavailable` if the table stays busy. Connecting can fail as in `Locks::open`.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because the server applies the whole change or none of it.
    pub async fn install(&self, url: StoreUrl) -> Result<(), Error> {
        let target = format!("pg_catalog.to_regclass({})", literal(&self.0.table));
        let query = script::find_warnings(&self.0, &target);
        let warnings = run(&url, |session| async move {
            let warnings = session.query_text(&query, &[]).await?;
            session.script(&self.install_statements().join(";\n")).await.map(|()| warnings)
        });
        for warning in warnings.await?.iter().filter_map(|row| row.try_get::<_, &str>(0).ok()) {
            tracing::warn!("{}: {warning}", self.0.table);
        }
        Ok(())
    }

    /// Returns whether the table is already strict, with its fences in this column. Its triggers may be out of date.
    ///
    /// # Errors
    /// Connecting can fail as in `Locks::open`.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads the catalog.
    pub async fn is_installed(&self, url: StoreUrl) -> Result<bool, Error> {
        let query = format!(
            include_str!("../sql/strict_is_installed.sql"),
            table = literal(&self.0.table),
            column = literal(&self.0.column),
        );
        run(&url, |session| async move { Ok(!session.query_text(&query, &[]).await?.is_empty()) }).await
    }

    /// Turns all checks off, by running the [`removal_statements`](Self::removal_statements) in the database at `url`.
    ///
    /// # Errors
    /// Like [`install`](Self::install), this fails if it cannot connect, or if the table stays busy. It also refuses a
    /// partition or child of a strict table, since the parent would lose its checks too.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because the server applies the whole change or none of it.
    pub async fn remove(&self, url: StoreUrl) -> Result<(), Error> {
        run(&url, |session| async move { session.script(&self.removal_statements().join(";\n")).await }).await
    }
}

async fn run<T, F>(url: &StoreUrl, work: impl FnOnce(Session) -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Failure>>,
{
    let config = &PostgresConfig::from_url(url.clone())?;
    let connection = Connection::new(config, BootClock::shared())?;
    let ran = async { work(connection.unversioned().await?).await.map_err(with_permission_advice) };
    ran.await.map_err(|failure| url.redact(table_error(failure)))
}

/// Replaces the advice on a missing permission, since the permissions for locks don't let a role change a table.
fn with_permission_advice(failure: Failure) -> Failure {
    if failure.kind != ErrorKind::PermissionDenied {
        return failure;
    }
    let has = |part: &str| failure.message().contains(part);
    let advice = if has("for schema") {
        "have an administrator run `GRANT USAGE, CREATE ON SCHEMA … TO …` for the table's schema and this role"
    } else if has("fencepost_deleted_") || has("fencepost_former_") {
        "use the role that first fenced the table, or have an administrator run `ALTER … OWNER TO` to give this role the \
         table's function `fencepost_deleted_…()` and both its side tables, `fencepost_deleted_…` and `fencepost_former_…`"
    } else {
        "use the role that owns the table, or a superuser"
    };
    failure.advise(advice)
}

/// The error of a change to a user's table. Such a change waits for the table, and not for the row of a lock.
fn table_error(failure: Failure) -> Error {
    let failure = match failure.cause {
        Cause::Locked => Failure::unavailable("another transaction uses the table, so the table is unchanged").advise(
            "try again when it has ended; `pg_stat_activity` shows open transactions, and a longer `timeout` waits \
             longer, but stops the table's other users meanwhile",
        ),
        _ => failure,
    };
    failure.error(Operation::Update, None)
}
