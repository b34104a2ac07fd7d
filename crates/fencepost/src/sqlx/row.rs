//! A row that a fenced transaction reads, with the lease that protects it.

use std::fmt;

use sqlx::{Encode, Type};

use super::{
    Database, Error,
    database::{Address, Leases, Seen, value},
};
use crate::{Correctness, ErrorKind, Lease, lock::Several};

/// The fence of a row that no trigger has checked.
const NO_FENCE: i64 = 0;

/// Identifies a row that a fenced transaction reads, together with the lock that protects it.
///
/// Write it as `Row::of("orders").key("id", 42)` for [`run_fenced`](crate::lock::LockRequest::run_fenced), which takes
/// the lock, or as `Row::new(&lease, "orders").key("id", 42)` for [`fenced`](super::fenced()) if you hold it already.
#[must_use]
pub struct Row<'a, DB: Database> {
    /// Empty until `run_fenced` has taken the only lock.
    lock: String,
    /// `None` until `run_fenced` has taken the lock, or if it is not among those that were acquired together.
    lease: Option<&'a Lease<Correctness>>,
    pub(super) address: Address<DB>,
    missing_ok: bool,
}

/// What the check before the commit needs to know of a row's advance.
pub(super) struct Advanced<DB: Database> {
    pub(super) plan: DB::Plan,
    version: Option<i64>,
}

impl<'a, DB: Database> Row<'a, DB> {
    /// Starts describing a row of `table`, which can be `TABLE` or `SCHEMA.TABLE`. Names are case-sensitive.
    ///
    /// The row belongs to the one lock that `run_fenced` takes.
    pub fn of(table: &str) -> Self {
        Self::with("", None, table)
    }

    /// Like [`of`](Self::of), for a row that is protected by `lock`, one of several that `run_fenced` takes.
    pub fn under(lock: &str, table: &str) -> Self {
        Self::with(lock, None, table)
    }

    /// Like [`of`](Self::of), for a row that is protected by a lease that you already hold.
    pub fn new(lease: &'a Lease<Correctness>, table: &str) -> Self {
        Self::with(lease.name().as_str(), Some(lease), table)
    }

    /// Like [`new`](Self::new), for a row that is protected by `lock`, one of [several](Several) locks taken together.
    pub fn among(several: &'a Several<Correctness>, lock: &str, table: &str) -> Self {
        Self::with(lock, lease_of(lock, several.leases()), table)
    }

    fn with(lock: &str, lease: Option<&'a Lease<Correctness>>, table: &str) -> Self {
        let address = Address { table: table.to_owned(), column: "fence".to_owned(), key: Vec::new() };
        Self { lock: lock.to_owned(), lease, address, missing_ok: false }
    }

    /// Identifies the row by its primary key or another unique key. For a composite key, call this once per column.
    pub fn key(
        mut self,
        column: &str,
        key: impl for<'q> Encode<'q, DB> + Type<DB> + Clone + Send + Sync + 'static,
    ) -> Self {
        self.address.key.push((column.to_owned(), value(key)));
        self
    }

    /// Sets the name of the table's fence column, which is `fence` by default.
    pub fn column(mut self, column: &str) -> Self {
        column.clone_into(&mut self.address.column);
        self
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

    /// Gives the row its lease from those that `run_fenced` has taken, unless it has one.
    pub(super) fn held_by(mut self, leases: &'a [Lease<Correctness>]) -> Self {
        let mut names = leases.iter().flat_map(Lease::names);
        if let ("", Some(only), None) = (self.lock.as_str(), names.next(), names.next()) {
            only.as_str().clone_into(&mut self.lock);
        }
        self.lease = self.lease.or_else(|| lease_of(&self.lock, leases));
        self
    }

    /// Whether the row is fully named, and its lease lasts.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.address.key.is_empty() {
            return Err(Error::Invalid(format!("a row of {} has no key; name it with `key`", self.address.table)));
        }
        Ok(self.lease()?.check()?)
    }

    /// Gives the row its fence. The caller has prepared the advance.
    pub(super) async fn advance(&self, db: &mut DB::Connection, plan: DB::Plan) -> Result<Advanced<DB>, Error> {
        let found = DB::advance(db, &self.address, &plan).await.map_err(|error| self.explain(error))?;
        let seen = self.only_row(found)?;

        let own = i64::from(self.lease()?.fence());
        match seen.as_ref().map(|seen| seen.fence) {
            Some(fence) if fence < own => Err(self.not_strict()),
            Some(fence) if fence > own => {
                Err(Error::Stale(format!("a row of {} has seen the fence {fence}", self.address.table)))
            }
            None if !self.missing_ok => Err(Error::Invalid(format!(
                "a named row of {} does not exist or is hidden, so an older holder could still write it, and the work \
                 has not run. If row-level security may hide the row, set the tenant, role and `search_path` on the \
                 connection before `fenced`, not inside the work. Use `missing_ok` only for a row that may really be \
                 new, since it leaves a hidden row unprotected",
                self.address.table
            ))),
            _ => Ok(Advanced { plan, version: seen.and_then(|seen| seen.version) }),
        }
    }

    /// Names `fence-table` if the advance has failed because the fence column or MySQL's procedure does not exist. The
    /// advice goes to the log, since callers match on the database's own error.
    pub(super) fn warn_if_not_strict(&self, error: &Error) {
        let Error::Database(sqlx::Error::Database(reply)) = error else { return };
        // A misspelt column of the key has the same code.
        let mut words = reply.message().split(|c: char| !c.is_alphanumeric() && c != '_');
        if DB::is_undefined(&**reply) && words.any(|word| word == self.address.column || word == "fencepost_set_fence")
        {
            tracing::warn!(
                "{table} is not a strict table, so the work has not run; run `fencepost fence-table --strict {table}`, \
                 or name the table's fence column with `column`",
                table = self.address.table
            );
        }
    }

    pub(super) fn warn_of_row_lock(&self) {
        tracing::warn!(
            lock = &*fencepost_core::secret::masked(&self.lock),
            table = self.address.table,
            "another transaction has locked a named row, probably that of a paused holder, and `fenced` is waiting for \
             it to end; set {}, so that the server ends such transactions",
            DB::IDLE_TIMEOUT
        );
    }

    /// Checks that no other holder has reached the row, which stays locked until the transaction ends. Where the row
    /// cannot prove that, the store must confirm the lease. A row that the work has inserted has the lease of `first`.
    pub(super) async fn recheck(
        &self,
        db: &mut DB::Connection,
        advanced: &Advanced<DB>,
        first: &Self,
    ) -> Result<(), Error> {
        let leases = self.named_fence().into_iter().chain(first.named_fence()).collect::<Leases>();
        let found = DB::read(db, &self.address, &advanced.plan, &leases).await?;
        // Only the store knows whether a newer holder has deleted the row, or has inserted it under another lock.
        let Some(seen) = self.only_row(found)? else { return self.confirm_lease().await };
        // After a write that has bypassed the triggers, the row keeps the fence of a newer holder.
        let has_own_fence = leases.iter().any(|(_, own)| *own == seen.fence);
        let is_unchanged = seen.version.is_some() && seen.version == advanced.version;
        let is_own = is_unchanged || (seen.is_own && has_own_fence);
        if self.missing_ok && seen.fence == NO_FENCE {
            return Err(self.not_strict());
        }

        if is_own && !self.missing_ok {
            return Ok(());
        }
        // With `missing_ok`, the row may have had no fence during the work, so being ours now proves nothing. Nor does
        // our fence in a table that hides who wrote the row, since another lock can have the same number.
        let seems_own = !DB::shows_writer(&advanced.plan) && has_own_fence;
        if is_own || seems_own {
            return self.confirm_lease().await;
        }

        // Another holder seems to have written the row. If so, the trigger rejects an update and names the reason.
        match self.touch(db, advanced).await {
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
                self.lock, self.address.table
            ))),
            renewed => Ok(renewed.map(drop)?),
        }
    }

    /// Updates the row without changing a value, so that the table's trigger checks and sets its fence.
    pub(super) async fn touch(&self, db: &mut DB::Connection, advanced: &Advanced<DB>) -> Result<(), Error> {
        DB::run(db, DB::touch(&self.address, &advanced.plan)).await.map(drop).map_err(|error| self.explain(error))
    }

    /// Classifies the error of an update. An older table finds no fence in a transaction with several leases.
    fn explain(&self, error: sqlx::Error) -> Error {
        match error.as_database_error().and_then(|reply| reply.code()).as_deref() {
            Some("FP010" | "45FP3") => Error::Invalid(format!(
                "{} is too old for several leases, so nothing is written; upgrade it with `fencepost fence-table --strict`",
                self.address.table
            )),
            _ => error.into(),
        }
    }

    fn only_row(&self, mut found: Vec<Seen>) -> Result<Option<Seen>, Error> {
        if found.len() > 1 {
            let table = &self.address.table;
            return Err(Error::Invalid(format!("several rows of {table} have this key; name a unique one")));
        }
        Ok(found.pop())
    }

    fn lease(&self) -> Result<&'a Lease<Correctness>, Error> {
        self.lease.ok_or_else(|| {
            Error::Invalid(match self.lock.as_str() {
                "" => format!(
                    "a row of {} names no lock; write `Row::under(lock, table)` if `run_fenced` takes several locks, \
                     and `Row::new(&lease, table)` for `fenced`",
                    self.address.table
                ),
                lock => format!("{lock} is not among the locks that were acquired together"),
            })
        })
    }

    fn named_fence(&self) -> Option<(String, i64)> {
        Some((self.lock.clone(), self.lease?.fence().into()))
    }

    fn not_strict(&self) -> Error {
        Error::Invalid(format!(
            "{} would accept a late write, so nothing is written; use `fencepost fence-table --strict`",
            self.address.table
        ))
    }
}

impl<DB: Database> fmt::Debug for Row<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Row").field("lock", &self.lock).field("table", &self.address.table).finish_non_exhaustive()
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

fn lease_of<'a>(lock: &str, leases: &'a [Lease<Correctness>]) -> Option<&'a Lease<Correctness>> {
    leases.iter().find(|lease| lease.names().any(|name| name.as_str() == lock))
}
