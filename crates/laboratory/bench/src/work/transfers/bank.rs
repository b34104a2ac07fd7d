//! The interface of a store that has accounts, and the steps that all such stores share.

use std::fmt;

use fencepost::{Efficiency, Error, Locks, cell::Update};

use crate::{
    baseline::Measuring,
    report::Way,
    work::steps::{broken, granted},
};

/// The initial balance of an account. It is more than a run can move.
pub(super) const BALANCE: i64 = 1_000_000_000;

/// A store with accounts.
pub(super) trait Bank {
    /// Its name for people.
    fn name(&self) -> &'static str;
    /// The ways to measure on this store. They include the lock.
    fn ways(&self) -> &'static [Way];
    /// Creates these accounts, each with [`BALANCE`].
    fn fill<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()>;
    /// The balance of each account, in their order.
    fn balances<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, Vec<i64>>;
    /// A teller for the worker with this number. `way` must be one of [`ways`](Self::ways).
    fn teller(&self, way: Way, worker: usize) -> Measuring<'_, Box<dyn Teller>>;
    /// Removes these accounts.
    fn clear<'a>(&'a self, accounts: &'a [String]) -> Measuring<'a, ()>;
    /// Removes the table that the run has created, if there is one.
    fn tidy(&self) -> Measuring<'_, ()>;
}

/// Moves an amount between two accounts, and returns the number of conflicts. The trait lets an async closure be boxed.
pub(super) trait Teller {
    fn transfer<'a>(&'a mut self, from: &'a str, to: &'a str, amount: i64) -> Measuring<'a, u32>;
}

impl<F: AsyncFnMut(&str, &str, i64) -> Result<u32, Error>> Teller for F {
    fn transfer<'a>(&'a mut self, from: &'a str, to: &'a str, amount: i64) -> Measuring<'a, u32> {
        Box::pin(self(from, to, amount))
    }
}

pub(super) fn teller(transfer: impl AsyncFnMut(&str, &str, i64) -> Result<u32, Error> + 'static) -> Box<dyn Teller> {
    Box::new(transfer)
}

/// Carries out a transfer under a lock on both accounts.
pub(super) async fn locked(
    locks: &Locks<Efficiency>,
    accounts: [&str; 2],
    transfer: impl Future<Output = Result<u32, Error>>,
) -> Result<u32, Error> {
    let mut both = granted(locks.several(accounts).attempt().await?)?;
    let moved = transfer.await;
    _ = both.release().await?;
    moved
}

pub(super) fn conflicts<T: fmt::Debug>(update: Update<T>) -> Result<u32, Error> {
    match update {
        Update::Written { conflicts, .. } => Ok(conflicts),
        other => Err(broken(format!("a transfer came to nothing: {other:?}"))),
    }
}
