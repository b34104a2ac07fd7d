//! A row that a fenced transaction reads, with the lease that protects it.

use std::{fmt, slice};

use sqlx::{Encode, Type};

use super::{Database, Error, database::Address};
use crate::{Correctness, ErrorKind, Lease, lock::Several};

/// Identifies a row that a fenced transaction reads, together with the lock that protects it.
///
/// Write it as `Row::of("orders").key("id", 42)` for [`run_fenced`](crate::lock::LockRequest::run_fenced), which takes
/// the lock, or as `Row::new(&lease, "orders").key("id", 42)` for [`fenced`](super::fenced()) if you hold it already.
#[must_use]
pub struct Row<'a, DB: Database> {
    /// Empty until `run_fenced` has taken the only lock.
    lock: String,
    /// The leases that were acquired together with that lock. Empty until `run_fenced` has taken them.
    leases: &'a [Lease<Correctness>],
    pub(super) address: Address<DB>,
    pub(super) missing_ok: bool,
}

impl<'a, DB: Database> Row<'a, DB> {
    /// Starts describing a row of `table`, which can be `TABLE` or `SCHEMA.TABLE`. Names are case-sensitive.
    ///
    /// The row belongs to the one lock that `run_fenced` takes.
    pub fn of(table: &str) -> Self {
        Self::with("", &[], table)
    }

    /// Like [`of`](Self::of), for a row that is protected by `lock`, one of several that `run_fenced` takes.
    pub fn under(lock: &str, table: &str) -> Self {
        Self::with(lock, &[], table)
    }

    /// Like [`of`](Self::of), for a row that is protected by a lease that you already hold.
    pub fn new(lease: &'a Lease<Correctness>, table: &str) -> Self {
        Self::with(lease.name().as_str(), slice::from_ref(lease), table)
    }

    /// Like [`new`](Self::new), for a row that is protected by `lock`, one of [several](Several) locks taken together.
    pub fn among(several: &'a Several<Correctness>, lock: &str, table: &str) -> Self {
        Self::with(lock, several.leases(), table)
    }

    fn with(lock: &str, leases: &'a [Lease<Correctness>], table: &str) -> Self {
        let address = Address { table: table.to_owned(), column: "fence".to_owned(), key: Vec::new() };
        Self { lock: lock.to_owned(), leases, address, missing_ok: false }
    }

    /// Identifies the row by its primary key or another unique key. For a composite key, call this once per column.
    pub fn key(
        mut self,
        column: &str,
        key: impl for<'q> Encode<'q, DB> + Type<DB> + Clone + Send + Sync + 'static,
    ) -> Self {
        self.address.key.push((column.to_owned(), DB::key(key)));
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
        if self.leases.is_empty() {
            self.leases = leases;
        }
        self
    }

    pub(super) fn check_key(&self) -> Result<(), Error> {
        if self.address.key.is_empty() {
            return Err(Error::Invalid(format!("a row of {} has no key; name it with `key`", self.address.table)));
        }
        Ok(())
    }

    pub(super) fn leases(&self) -> &'a [Lease<Correctness>] {
        self.leases
    }

    pub(super) fn lock(&self) -> &str {
        &self.lock
    }

    pub(super) fn fence(&self) -> Result<i64, Error> {
        Ok(self.lease()?.fence().into())
    }

    /// While the store still has this lease, no newer holder has existed.
    pub(super) async fn confirm_lease(&self) -> Result<(), Error> {
        match self.lease()?.renew().await {
            Err(error) if matches!(error.kind(), ErrorKind::Lost(_)) => Err(Error::Stale(format!(
                "the lease of {} has ended, and a newer holder may have changed a named row of {}",
                self.lock, self.address.table
            ))),
            renewed => Ok(renewed.map(drop)?),
        }
    }

    pub(super) fn lease(&self) -> Result<&'a Lease<Correctness>, Error> {
        let has_lock = |lease: &&Lease<Correctness>| lease.names().any(|name| name.as_str() == self.lock);
        self.leases.iter().find(has_lock).ok_or_else(|| {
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
}

impl<DB: Database> fmt::Debug for Row<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Row").field("lock", &self.lock).field("table", &self.address.table).finish_non_exhaustive()
    }
}
