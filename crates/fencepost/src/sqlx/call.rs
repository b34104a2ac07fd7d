//! The arguments of one fenced transaction, and the leases that it runs under.

#![allow(unreachable_pub)] // the arguments of the sealed trait must be `pub`

use std::{collections::HashSet, ptr};

use futures_util::future::try_join_all;
use sqlx::query::Query;

use super::{Error, Row, database::Dialect};
use crate::{Correctness, Lease};

/// The arguments of one fenced transaction, apart from its work.
pub struct Call<'a, DB: Dialect> {
    /// Never empty.
    pub rows: &'a [Row<'a, DB>],
    pub setup: Option<Setup<'a, DB>>,
    /// Whether other calls can use one of the leases, because the caller holds it.
    pub shares_lease: bool,
    /// The leases of the rows, and then those that were acquired together with them, each once.
    pub leases: Vec<&'a Lease<Correctness>>,
}

/// Returns the statement that comes first in each transaction.
pub type Setup<'a, DB> = &'a (dyn Fn() -> Statement<DB> + Sync);

pub type Statement<DB> = Query<'static, DB, <DB as sqlx::Database>::Arguments>;

impl<'a, DB: Dialect> Call<'a, DB> {
    /// `taken` are the leases that were acquired for this call alone.
    pub(super) fn new(
        rows: &'a [Row<'a, DB>],
        setup: Option<Setup<'a, DB>>,
        taken: &'a [Lease<Correctness>],
    ) -> Result<Self, Error> {
        if rows.is_empty() {
            let refusal = "`fenced` was called with no rows; name at least the one that the lock protects";
            return Err(Error::Invalid(refusal.to_owned()));
        }
        rows.iter().try_for_each(Row::check_key)?;

        let mut leases = rows.iter().map(Row::lease).collect::<Result<Vec<_>, _>>()?;
        let mut groups: Vec<_> = rows.iter().map(Row::leases).chain([taken]).collect();
        // Most rows share one group, which can have a thousand leases.
        groups.dedup_by(|group, last| ptr::eq(*group, *last));
        leases.extend(groups.into_iter().flatten());
        let mut seen = HashSet::new();
        leases.retain(|lease| seen.insert(ptr::from_ref(*lease)));

        // Any lease beyond those that were taken for this call belongs to the caller.
        let shares_lease = leases.len() > taken.len();
        Ok(Self { rows, setup, shares_lease, leases })
    }

    /// The name and the fence of each lock, beginning with that of the first row, which new rows get.
    pub(super) fn fences(&self) -> Vec<(&'a str, i64)> {
        let of_lease = |lease: &&'a Lease<Correctness>| {
            let fence = i64::from(lease.fence());
            lease.names().map(move |name| (name.as_str(), fence))
        };
        let mut fences: Vec<_> = self.leases.iter().flat_map(of_lease).collect();
        fences.sort_by_key(|(lock, _)| *lock != self.rows[0].lock());
        fences
    }

    pub(super) fn check_leases(&self) -> Result<(), Error> {
        self.leases.iter().try_for_each(|lease| lease.check()).map_err(|loss| Error::Lease(loss.not_applied()))
    }

    /// Whether the store still has every lease, so that no newer holder can exist.
    pub(super) async fn is_confirmed(&self) -> bool {
        try_join_all(self.leases.iter().map(|lease| lease.renew())).await.is_ok()
    }
}
