//! Acquires and releases a free lock, with one task or with several tasks on separate locks.

use std::time::Duration;

use fencepost::Error;

use super::steps::granted;
use crate::{
    baseline::{Cycle, cycle},
    plan::Work,
    report::{Figure, Goal, Outcome},
    rounds::contest,
    target::Target,
};

pub(super) async fn measure(target: &Target, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let names = target.names(outcome.size);
    let locks = target.client().await?;
    let ours = cycle(async |name, until, samples| {
        let lock = async || granted(locks.lock(name).attempt().await?)?.release().await.map(drop);
        samples.fill(until, lock).await
    });

    let baselines = target.baseline.iter().flat_map(|baseline| &baseline.cycles);
    let baselines: Vec<_> = baselines.filter(|baseline| baseline.at_once || outcome.size == 1).collect();
    let contestants: Vec<&dyn Cycle> =
        std::iter::once(&ours as &dyn Cycle).chain(baselines.iter().map(|baseline| &*baseline.cycle)).collect();
    let series = contest(span, &names, &contestants).await?;
    outcome.latency = Some(series[0].samples.latency());
    outcome.per_second = Some(series[0].per_second());

    for (baseline, theirs) in baselines.iter().zip(&series[1..]) {
        let (ratio, goal) = match outcome.work {
            Work::Tasks => (series[0].throughput_ratio(theirs), baseline.throughput_goal),
            _ => (series[0].latency_ratio(theirs), baseline.time_goal),
        };
        outcome.against.push(baseline.against(&theirs.samples, Some(theirs.per_second()), ratio, goal));
    }

    if let Some(baseline) = series.get(1) {
        let figure = Figure::new("processor time of the client, by the floor's", series[0].cpu_ratio(baseline), "");
        outcome.figures.push(figure.with(Goal::AtMost(1.3)));
    }
    locks.close().await;
    Ok(outcome)
}
