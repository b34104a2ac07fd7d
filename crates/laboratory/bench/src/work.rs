//! The works, each measured next to its baseline.

mod crowds;
pub(crate) mod fairness;
mod handover;
mod leases;
mod primitives;
mod startup;
mod steps;
mod taking;
mod transfers;

use std::time::Duration;

use crate::{
    baseline::Measuring,
    plan::{Part, Plan, Work},
    report::Outcome,
    target::Target,
};

/// Measures one part for about `span`.
pub(crate) fn measure<'a>(
    target: &'a Target,
    plan: &'a Plan,
    part: &'a Part,
    span: Duration,
) -> Measuring<'a, Outcome> {
    Box::pin(async move {
        let outcome = Outcome::of(part.work, part.size);
        match part.work {
            Work::Alone | Work::Tasks => taking::measure(target, outcome, span).await,
            Work::HandOver => handover::measure(target, outcome, span).await,
            Work::Leases => leases::measure(target, outcome, span).await,
            Work::Startup => startup::measure(target, plan, outcome, span),
            Work::Primitives => primitives::measure(target, outcome, span).await,
            Work::Crowds => crowds::measure(target, outcome, span).await,
            Work::Fairness => fairness::measure(target, outcome, span).await,
            Work::Transfers => transfers::measure(target, plan, outcome, span).await,
        }
    })
}
