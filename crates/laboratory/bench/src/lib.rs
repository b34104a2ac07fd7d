//! What the locks of Fencepost cost on a store, next to the **baseline**: the time of the bare system calls, or of the
//! bare commands on the same kind of connection, on the same machine at the same time.
//!
//! Only the ratio of the two says something about Fencepost; the times say more about the machine. So each measurement
//! and its baseline take turns, in rounds of a few hundredths of a second, and other load on the machine affects both.
//!
//! Everything runs on the caller's runtime. A runtime with one thread gives the steadiest figures, and both
//! measurements share it.
//!
//! This crate serves `fencepost bench`, and has no public API, so anything in it can change in any release.

mod baseline;
mod counted;
mod distance;
mod os;
mod plan;
mod process;
mod report;
mod rounds;
mod samples;
mod target;
mod work;

pub use crate::{
    plan::{Plan, Work},
    report::{
        Against, Figure, Goal, Latency, Outcome, Report, SCHEMA, Transfer, Way,
        page::{Page, page},
    },
    work::fairness::{PassedOver, passed_over},
};

use fencepost::Error;

use crate::target::Target;

/// Carries out `plan`. Before each part, it calls `progress` with the part's name and the share of the time that is
/// over.
///
/// It uses lock names that no other client uses, and releases all its locks.
///
/// # Errors
/// The store's errors. Any error ends the whole run, since the figures of a failing store mean nothing.
///
/// # Cancel safety
/// Safe: the client releases its leases in the background. A server keeps the accounts of [`Work::Transfers`].
pub async fn run(plan: &Plan, progress: &mut dyn FnMut(&str, f64)) -> Result<Report, Error> {
    process::raise_file_limit();
    let target = Target::open(plan).await?;
    let parts: Vec<_> = plan.works().flat_map(|work| work.parts(plan)).collect();
    let all: f64 = parts.iter().map(|part| part.weight).sum();
    let mut over = 0.0;
    let mut outcomes = Vec::new();
    for part in parts {
        progress(&part.to_string(), over / all);
        outcomes.push(work::measure(&target, plan, &part, plan.total.mul_f64(part.weight / all)).await?);
        over += part.weight;
    }
    progress("done", 1.0);
    Ok(target.finish(outcomes))
}
