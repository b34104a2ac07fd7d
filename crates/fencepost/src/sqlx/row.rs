//! A row that a fenced transaction reads, with the lease that protects it.

use std::{fmt, time::Duration};

use sqlx::{Encode, Type};

use super::{
    Database, Error,
    database::{Leases, Part, Rows, Shape, TRUE, Value, sql, value},
};
use crate::{Correctness, ErrorKind, Lease, lock::Several};

/// The fence of a row that no trigger has checked.
const NO_FENCE: i64 = 0;

/// Identifies a row that a [`fenced`](super::fenced()) transaction reads, together with the lease that protects it.
///
/// Write it as `Row::new(&lease, "orders").key("id", 42)`.
#[must_use]
pub struct Row<'a, DB: Database> {
    lock: String,
    /// `None` if the lock is not among those that were acquired together.
    lease: Option<&'a Lease<Correctness>>,
    table: String,
    column: String,
    key: Vec<(String, Value<DB>)>,
    missing_ok: bool,
}

/// The version of a row after its advance. `None` if the table does not show who wrote a row.
pub(super) type Version = Option<i64>;

impl<'a, DB: Database> Row<'a, DB> {
    /// Starts describing a row of `table`, which can be `TABLE` or `SCHEMA.TABLE`. Names are case-sensitive.
    pub fn new(lease: &'a Lease<Correctness>, table: &str) -> Self {
        Self::under(lease.name().as_str(), Some(lease), table)
    }

    /// Like [`new`](Self::new), for a row that is protected by `lock`, one of [several](Several) locks taken together.
    pub fn among(several: &'a Several<Correctness>, lock: &str, table: &str) -> Self {
        let lease = several.leases().iter().find(|lease| lease.names().any(|name| name.as_str() == lock));
        Self::under(lock, lease, table)
    }

    fn under(lock: &str, lease: Option<&'a Lease<Correctness>>, table: &str) -> Self {
        let column = "fence".to_owned();
        Self { lock: lock.to_owned(), lease, table: table.to_owned(), column, key: Vec::new(), missing_ok: false }
    }

    /// Identifies the row by its primary key or another unique key. For a composite key, call this once per column.
    pub fn key(
        mut self,
        column: &str,
        key: impl for<'q> Encode<'q, DB> + Type<DB> + Clone + Send + Sync + 'static,
    ) -> Self {
        self.key.push((column.to_owned(), value(key)));
        self
    }

    /// Sets the name of the table's fence column, which is `fence` by default.
    pub fn column(self, column: &str) -> Self {
        Self { column: column.to_owned(), ..self }
    }

    /// Allows the row to be missing, for work that may have to create it.
    ///
    /// A missing row cannot record your fence, so an older holder could still insert it. Create it with a plain
    /// `INSERT`, which then fails, and never with an upsert.
    ///
    /// Do not use this for a row that row-level security hides. Such a row gets no fence before the work, so the work
    /// can read it while an older holder is still committing, and then overwrite that holder's update.
    pub fn missing_ok(self) -> Self {
        Self { missing_ok: true, ..self }
    }

    /// Whether the row is fully named, and its lease lasts.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.key.is_empty() {
            return Err(Error::Invalid(format!("a row of {} has no key; name it with `key`", self.table)));
        }
        Ok(self.lease()?.check()?)
    }

    /// Gives the row its fence. The caller has prepared the advance.
    pub(super) async fn advance(
        &self,
        db: &mut DB::Connection,
        shape: Shape,
        wait: Duration,
    ) -> Result<Version, Error> {
        if let Some(select) = DB::select_within(wait) {
            self.select(db, vec![Part::Sql(format!("{select} NULL"))]).await?;
        }

        let version = if shape.shows_writer { format!(", {}", DB::VERSION) } else { String::new() };
        let columns = quoted::<DB>(&self.column) + &version;
        let returning = if shape.returns_row { format!(" RETURNING {columns}") } else { String::new() };
        let mut found = self.update(db, &returning).await?;
        // A trigger of the user can skip the update of a row that exists.
        if found.is_empty() {
            found = self.select(db, vec![Part::Sql(format!("SELECT {columns}"))]).await?;
        }

        let own = i64::from(self.lease()?.fence());
        let (fence, version) = self.only_row(&found)?.unzip();
        match fence {
            Some(fence) if fence < own => Err(self.not_strict()),
            Some(fence) if fence > own => {
                Err(Error::Stale(format!("a row of {} has seen the fence {fence}", self.table)))
            }
            None if !self.missing_ok => Err(Error::Invalid(format!(
                "a named row of {} does not exist or is hidden, so an older holder could still write it, and the work \
                 has not run. If row-level security may hide the row, set the tenant, role and `search_path` on the \
                 connection before `fenced`, not inside the work. Use `missing_ok` only for a row that may really be \
                 new, since it leaves a hidden row unprotected",
                self.table
            ))),
            _ => Ok(shape.shows_writer.then(|| version.unwrap_or(0))),
        }
    }

    /// Names `fence-table` if the advance has failed because the fence column or MySQL's procedure does not exist. The
    /// advice goes to the log, since callers match on the database's own error.
    pub(super) fn warn_if_not_strict(&self, error: &Error) {
        let Error::Database(sqlx::Error::Database(reply)) = error else { return };
        // A misspelt column of the key has the same code.
        let mut words = reply.message().split(|c: char| !c.is_alphanumeric() && c != '_');
        if DB::is_undefined(&**reply) && words.any(|word| word == self.column || word == "fencepost_set_fence") {
            tracing::warn!(
                "{table} is not a strict table, so the work has not run; run `fencepost fence-table --strict {table}`, \
                 or name the table's fence column with `column`",
                table = self.table
            );
        }
    }

    pub(super) fn warn_of_row_lock(&self) {
        tracing::warn!(
            lock = &*fencepost_core::secret::masked(&self.lock),
            table = self.table,
            "another transaction has locked a named row, probably that of a paused holder, and `fenced` is waiting for \
             it to end; set {}, so that the server ends such transactions",
            DB::IDLE_TIMEOUT
        );
    }

    /// Checks that no other holder has reached the row, which stays locked until the transaction ends. Where the row
    /// cannot prove that, the store must confirm the lease. A row that the work has inserted has the lease of `first`.
    pub(super) async fn recheck(&self, db: &mut DB::Connection, version: Version, first: &Self) -> Result<(), Error> {
        let leases = self.named_fence().into_iter().chain(first.named_fence()).collect::<Leases>();
        let is_own_sql = version.map(|version| DB::is_own(&quoted::<DB>(&self.column), version, &leases));
        // Only the store knows whether a newer holder has deleted the row, or has inserted it under another lock.
        let Some((fence, is_own)) = self.read_fence(db, is_own_sql).await? else { return self.confirm_lease().await };
        let is_own = is_own == TRUE;
        if self.missing_ok && fence == NO_FENCE {
            return Err(self.not_strict());
        }

        if is_own && !self.missing_ok {
            return Ok(());
        }
        // With `missing_ok`, the row may have had no fence during the work, so being ours now proves nothing. Nor does
        // our fence in a table that hides who wrote the row, since another lock can have the same number.
        let seems_own = version.is_none() && leases.iter().any(|(_, own)| *own == fence);
        if is_own || seems_own {
            return self.confirm_lease().await;
        }

        // Another holder seems to have written the row. If so, the trigger rejects an update and names the reason.
        match self.touch(db).await {
            Ok(()) if self.missing_ok => self.confirm_lease().await,
            // A trigger of the user can fail before ours runs.
            Err(error @ Error::Database(_)) => self.confirm_lease().await.and(Err(error)),
            checked => checked,
        }
    }

    /// While the store still has this lease, no newer holder has existed.
    async fn confirm_lease(&self) -> Result<(), Error> {
        match self.lease()?.renew().await {
            Err(error) if matches!(error.kind(), ErrorKind::Lost(_)) => Err(Error::Stale(format!(
                "the lease of {} has ended, and a newer holder may have changed a named row of {}",
                self.lock, self.table
            ))),
            renewed => Ok(renewed.map(drop)?),
        }
    }

    /// Updates the row without changing a value, so that the table's trigger checks and sets its fence.
    pub(super) async fn touch(&self, db: &mut DB::Connection) -> Result<(), Error> {
        self.update(db, "").await.map(drop)
    }

    async fn update(&self, db: &mut DB::Connection, returning: &str) -> Result<Rows, Error> {
        let column = quoted::<DB>(&self.column);
        let start = format!("UPDATE {} SET {column} = {column}", self.quoted_table());
        let error = match DB::run(db, self.statement(vec![Part::Sql(start)], returning)).await {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };

        // An older table finds no fence in a transaction with several leases.
        match error.as_database_error().and_then(|reply| reply.code()).as_deref() {
            Some("FP010" | "45FP3") => Err(Error::Invalid(format!(
                "{} is too old for several leases, so nothing is written; upgrade it with `fencepost fence-table --strict`",
                self.table
            ))),
            _ => Err(error.into()),
        }
    }

    /// Locks the row, and returns its fence and the value of `expression`.
    async fn read_fence(
        &self,
        db: &mut DB::Connection,
        expression: Option<Vec<Part<'static, DB>>>,
    ) -> Result<Option<(i64, i64)>, Error> {
        let mut start = vec![Part::Sql(format!("SELECT {}", quoted::<DB>(&self.column)))];
        if let Some(expression) = expression {
            start.push(sql(", "));
            start.extend(expression);
        }
        self.only_row(&self.select(db, start).await?)
    }

    /// Locks the row, with a query that begins with `start`.
    async fn select(&self, db: &mut DB::Connection, mut start: Vec<Part<'static, DB>>) -> Result<Rows, Error> {
        start.push(Part::Sql(format!(" FROM {}", self.quoted_table())));
        Ok(DB::run(db, self.statement(start, &format!(" LIMIT 2 {}", DB::LOCKING))).await?)
    }

    /// The fence and the second column. Both are 0 in place of null.
    fn only_row(&self, rows: &Rows) -> Result<Option<(i64, i64)>, Error> {
        match &rows[..] {
            [] => Ok(None),
            [row] => Ok(Some((row[0].unwrap_or(NO_FENCE), row.get(1).copied().flatten().unwrap_or(0)))),
            _ => Err(Error::Invalid(format!("several rows of {} have this key; name a unique one", self.table))),
        }
    }

    fn statement<'s>(&'s self, mut parts: Vec<Part<'s, DB>>, end: &str) -> Vec<Part<'s, DB>> {
        for (place, (column, value)) in self.key.iter().enumerate() {
            let word = if place == 0 { "WHERE" } else { "AND" };
            parts.extend([Part::Sql(format!(" {word} {} = ", quoted::<DB>(column))), Part::Value(value)]);
        }
        parts.push(Part::Sql(end.to_owned()));
        parts
    }

    pub(super) fn quoted_table(&self) -> String {
        self.table.splitn(2, '.').map(quoted::<DB>).collect::<Vec<_>>().join(".")
    }

    fn lease(&self) -> Result<&'a Lease<Correctness>, Error> {
        self.lease
            .ok_or_else(|| Error::Invalid(format!("{} is not among the locks that were acquired together", self.lock)))
    }

    fn named_fence(&self) -> Option<(String, i64)> {
        Some((self.lock.clone(), self.lease?.fence().into()))
    }

    fn not_strict(&self) -> Error {
        Error::Invalid(format!(
            "{} would accept a late write, so nothing is written; use `fencepost fence-table --strict`",
            self.table
        ))
    }
}

impl<DB: Database> fmt::Debug for Row<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Row").field("lock", &self.lock).field("table", &self.table).finish_non_exhaustive()
    }
}

/// The leases of these rows, each once.
pub(super) fn leases<DB: Database>(rows: &[Row<'_, DB>]) -> Leases {
    let mut leases = Leases::new();
    for lease in rows.iter().filter_map(Row::named_fence) {
        if !leases.contains(&lease) {
            leases.push(lease);
        }
    }
    leases
}

fn quoted<DB: Database>(name: &str) -> String {
    format!("{0}{1}{0}", DB::QUOTE, name.replace(DB::QUOTE, &DB::QUOTE.repeat(2)))
}
