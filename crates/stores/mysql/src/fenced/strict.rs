//! Tables that check every write against the fence of its transaction.
//!
//! # Design
//!
//! **The fence is a user variable, beside a number that identifies the transaction.** The triggers compare that number,
//! so the fence ends with each commit and rollback. Rejected: clearing the variable, which a client can forget; a row
//! in a table, which outlives a commit; `information_schema.innodb_trx`, which the server caches for 100 ms;
//! MariaDB's counters of statements, which are slow to read, and cannot distinguish the rollback to a savepoint from a
//! deadlock.
//!
//! **A statement reads that number once**, at its first row. That read is most of the cost of a write.
//!
//! **A deleted row leaves a tombstone with its key and fence.** Otherwise a stale holder could insert the row again.
//! Rejected: one highest fence for the table, since the fences of different locks cannot be compared.
//!
//! **A row keeps a fence for each lock that has written it**, as on PostgreSQL. Its current lock is in an invisible
//! column. Rejected: a second table, which would need an upsert and a locking read for each row.
//!
//! **A copy stands in for each trigger while the installation replaces it.** So no write goes unchecked or fails, also
//! if the connection ends. Rejected: relying on `LOCK TABLES`, which needs a further permission and ends with the
//! connection.
//!
//! **A procedure that users call is never dropped**, since its grants would go with it. Only MariaDB can replace one.

use fencepost_core::{
    clock::BootClock,
    error::{Error, ErrorKind, Operation},
    fence::pattern::LockPattern,
    url::StoreUrl,
};

use super::{
    declared,
    installed::{Trigger, is_up_to_date, read_triggers},
    schema::{limit_waits, named, quoted, text},
    script::Script,
};
use crate::{config::MysqlConfig, connection::Connection, failure::Failure, receipt::column};

/// The SQLSTATE of a write that a strict table rejected because the row belongs to another lock, or because the table
/// has a [declared lock](StrictTable::lock) and the fence names none.
pub const WRONG_LOCK: &str = "45FP5";

/// A table whose triggers reject every `INSERT`, `UPDATE` and `DELETE` that has a stale fence or none.
///
/// Get one from [`FencedTable::strict`](super::FencedTable::strict), and [`install`](Self::install) it. Every
/// transaction must then pass its lock and fence to `fencepost_add_fence`, so update all writers first. They need the
/// permission to execute Fencepost's procedures.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # mod fencepost { pub mod store { pub use fencepost_core::url; }
/// #     pub mod stores { pub use fencepost_mysql as mysql; } }
/// use fencepost::{store::url::StoreUrl, stores::mysql::fenced::FencedTable};
///
/// let orders = FencedTable::new("orders")?.strict().lock("orders/{id}")?;
/// orders.install(StoreUrl::parse("mysql://admin@10.0.0.5/shop")?).await?;
/// # Ok(()) }
/// ```
///
/// The holder of `orders/1001` then writes with the number from `lease.fence()`:
///
/// ```no_run
/// # async fn example(db: &mut mysql_async::Conn, fence: i64) -> Result<(), Box<dyn std::error::Error>> {
/// use mysql_async::{TxOpts, prelude::Queryable};
///
/// let mut work = db.start_transaction(TxOpts::default()).await?;
/// work.exec_drop("CALL fencepost_add_fence(?, ?)", ("orders/1001", fence)).await?;
/// work.query_drop("UPDATE orders SET state = 'shipped' WHERE id = 1001").await?;
/// work.commit().await?;
/// # Ok(()) }
/// ```
///
/// If a write depends on what you read, first advance those rows in a transaction of their own, or an older holder can
/// still change them in between. With `sqlx`, `fencepost::sqlx::fenced` does all of this for you. For other drivers,
/// follow "Other drivers" in `docs/guides/fence-a-resource.md`.
///
/// A rejected write has the SQLSTATE [`STALE_FENCE`](super::STALE_FENCE), [`WRONG_LOCK`] or
/// [`NO_FENCE`](super::NO_FENCE). Always roll back after one, or MariaDB keeps what it wrote to other tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrictTable {
    pub(super) table: String,
    pub(super) column: String,
    /// The columns of the primary key. Empty unless the user has named them.
    pub(super) key: Vec<String>,
    pub(super) lock: Option<LockPattern>,
    /// Whether an earlier declaration stays, because the caller has neither replaced nor removed it.
    pub(super) keeps_lock: bool,
}

impl StrictTable {
    /// Names the columns of the primary key, in their order. You need this for
    /// [`install_statements`](Self::install_statements) unless the key is `id`, whereas [`install`](Self::install) can
    /// ask the server.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if a name is not valid for a column.
    pub fn key(self, columns: &[impl AsRef<str>]) -> Result<Self, Error> {
        let key = columns.iter().map(|name| named("column", name.as_ref())).collect::<Result<_, _>>()?;
        Ok(Self { key, ..self })
    }

    /// Declares which lock protects each row, with column names in braces, as in `accounts/{id}`.
    ///
    /// Use it whenever a row's columns determine its lock, because the table can then catch a writer that took the
    /// wrong one. It rejects updates and deletes under other locks, and all writes whose fence names no lock. A binary
    /// column appears in the name as lower-case hexadecimal digits. The declaration stays until you replace it or
    /// [remove](Self::without_lock) it.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the braces are empty or unpaired, or if the pattern is empty, is
    /// longer than 512 bytes or has control characters.
    pub fn lock(self, pattern: &str) -> Result<Self, Error> {
        Ok(Self { lock: Some(LockPattern::new(pattern)?), keeps_lock: false, ..self })
    }

    /// Removes the table's [declared lock](Self::lock), so that it accepts changes under other locks again.
    #[must_use]
    pub fn without_lock(self) -> Self {
        Self { lock: None, keeps_lock: false, ..self }
    }

    /// Returns the SQL that adds the columns, the triggers and what they need, for your own migration tool.
    ///
    /// Run all statements on one connection. They are safe to repeat, and upgrade an older installation. Unlike
    /// [`install`](Self::install), they always replace the triggers, and so wait for the table's open transactions.
    /// They cannot read back a [declared lock](Self::lock) either, so they refuse a table that has one unless you
    /// repeat or [remove](Self::without_lock) it.
    pub fn install_statements(&self) -> Vec<String> {
        let script = self.script();
        [script.preparation(), script.replacement()].concat()
    }

    /// Returns the SQL that removes the triggers and the fences of deleted rows, but keeps the columns.
    ///
    /// Run it before you drop or rename the table, or change its key. It is safe to repeat. The table then accepts
    /// stale writes until you fence it again.
    pub fn removal_statements(&self) -> Vec<String> {
        self.script().removal()
    }

    /// Makes the table strict in the database that `url` names, as `fencepost fence-table --strict` does.
    ///
    /// A service can call this at every start, because it leaves a table that is up to date alone, and so waits for no
    /// dump or transaction. It needs the `TRIGGER` permission to see that.
    ///
    /// The triggers run as the account that has created them, so writes fail once that account is dropped. This method
    /// then replaces them with its own, or fails if the procedures that all strict tables share are affected too.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] if the table is missing, or if triggers cannot check all writes to it,
    /// as with a cascading foreign key. Connecting can fail as in `Locks::open`.
    ///
    /// # Cancel safety
    /// If you drop the future, the table may have a mix of old and new triggers, which check at least as much as
    /// before. Repeat the call to finish.
    pub async fn install(&self, url: StoreUrl) -> Result<(), Error> {
        let config = &MysqlConfig::from_url(url.clone())?;
        let connection = Connection::new(config, BootClock::shared())?;

        let installed = async {
            let triggers = read_triggers(&connection, &self.table).await?;
            let table = self.completed(&connection, &triggers).await?;
            if is_up_to_date(&connection, &table.script(), &triggers).await? {
                return Ok(());
            }

            run(&connection, config, table.script().preparation()).await?;
            // With this lock, the installation waits for open transactions once, and not for each trigger.
            match connection.call_once(format!("LOCK TABLES {} WRITE", quoted(&self.table))).await {
                Err(failure) if failure.kind != ErrorKind::PermissionDenied => return Err(failure),
                _ => {}
            }

            let statements = [table.script().replacement(), vec!["UNLOCK TABLES".to_owned()]].concat();
            run(&connection, config, statements).await
        };

        installed.await.map_err(|failure| url.redact(table_error(failure)))
    }

    /// Returns whether the table is already strict, with its fences in this column. Its triggers may be out of date.
    ///
    /// # Errors
    /// Connecting can fail as in `Locks::open`.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads the catalog.
    pub async fn is_installed(&self, url: StoreUrl) -> Result<bool, Error> {
        let connection = Connection::new(&MysqlConfig::from_url(url.clone())?, BootClock::shared())?;
        let triggers = read_triggers(&connection, &self.table).await;
        let triggers = triggers.map_err(|failure| url.redact(failure.error(Operation::Inspect, None)))?;
        Ok(triggers.iter().any(|trigger| self.script().has_trigger(&trigger.name)))
    }

    /// Turns all checks off, by running the [`removal_statements`](Self::removal_statements) in the database at `url`.
    ///
    /// # Errors
    /// Fails if the server rejects a statement, or if connecting fails as in `Locks::open`.
    ///
    /// # Cancel safety
    /// If you drop the future, the table may keep some of its triggers. It is safe to repeat the call.
    pub async fn remove(&self, url: StoreUrl) -> Result<(), Error> {
        let config = &MysqlConfig::from_url(url.clone())?;
        let connection = Connection::new(config, BootClock::shared())?;
        let removed = run(&connection, config, self.removal_statements()).await;
        removed.map_err(|failure| url.redact(table_error(failure)))
    }

    /// Fills in what the caller has left to the server: the key, and the lock that the `triggers` declare.
    pub(super) async fn completed(&self, connection: &Connection, triggers: &[Trigger]) -> Result<Self, Failure> {
        let key = if self.key.is_empty() { self.primary_key(connection).await? } else { self.key.clone() };
        Ok(Self { key, ..self.with_kept_lock(triggers) })
    }

    async fn primary_key(&self, connection: &Connection) -> Result<Vec<String>, Failure> {
        let query = format!(
            "SELECT column_name FROM information_schema.statistics WHERE table_schema = DATABASE() \
             AND table_name = {} AND index_name = 'PRIMARY' ORDER BY seq_in_index",
            text(&self.table)
        );
        connection.call(query).await?.rows.iter().map(|row| column(row, 0)).collect()
    }

    /// Takes over the declared lock of the installed triggers, unless the caller has decided about it.
    fn with_kept_lock(&self, triggers: &[Trigger]) -> Self {
        let script = self.script();
        let mut ours = triggers.iter().filter(|trigger| self.keeps_lock && script.has_trigger(&trigger.name));
        match ours.find_map(|trigger| declared::lock_in(&trigger.body)) {
            Some(lock) => Self { lock: Some(lock), keeps_lock: false, ..self.clone() },
            None => self.clone(),
        }
    }

    pub(super) fn script(&self) -> Script<'_> {
        Script {
            table: &self.table,
            column: &self.column,
            key: if self.key.is_empty() { vec!["id"] } else { self.key.iter().map(String::as_str).collect() },
            lock: self.lock.as_ref(),
            keeps_lock: self.keeps_lock,
            prefix: self.prefix(),
            basic_trigger: format!("fencepost_{:.45}_{:08x}", self.table, self.checksum()),
        }
    }

    /// The start of the names of this table's triggers and tables. It needs no escaping, and leaves room for an ending.
    fn prefix(&self) -> String {
        let is_plain = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || *c == '_';
        let plain: String = self.table.chars().filter(is_plain).take(32).collect();
        if plain == self.table && self.column == "fence" {
            return format!("fencepost_{plain}");
        }
        format!("fencepost_{plain}_{:08x}", self.checksum())
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(format!("{}.{}", self.table, self.column).as_bytes())
    }
}

/// The error of a change to a user's table, for which the permissions for locks are not enough.
fn table_error(mut failure: Failure) -> Error {
    if failure.advice() == Some(crate::failure::GRANT_FOR_LOCKS) {
        failure = failure.advise(
            "use an administrator's account, or one with `GRANT ALL` on this database; on MySQL, it also needs `SELECT` on \
             `performance_schema`, and `SYSTEM_USER` to replace what `root` has created",
        );
    }
    failure.error(Operation::Update, None)
}

async fn run(connection: &Connection, config: &MysqlConfig, statements: Vec<String>) -> Result<(), Failure> {
    limit_waits(connection, config).await?;
    for statement in statements {
        connection.call_once(statement).await?;
    }
    Ok(())
}
