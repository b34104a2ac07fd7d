//! Contestants take turns, so that other load on the machine affects all of them alike.

use std::{cell::Cell, time::Duration};

use fencepost::Error;
use futures_util::{TryStreamExt, stream::FuturesUnordered};

use crate::{
    baseline::Cycle,
    process::cpu_time,
    samples::{Samples, median, now},
};

/// How much each contestant does in a contest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// The cycles for each name before the first round. They do the one-time work, such as connecting, sending a script
    /// or creating a record.
    pub(crate) warm_up: Quota,
    /// The longest turn, unless the contestant needs more time for `timed`.
    pub(crate) turn: Duration,
    /// The fewest cycles in a turn, of all names together.
    pub(crate) timed: Quota,
}

/// A number of cycles. The time limit keeps a very slow store from prolonging a run for hours.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) cycles: u64,
    pub(crate) within: Duration,
}

/// Each name gets one cycle, however long that takes.
const ONCE: Quota = Quota { cycles: 1, within: Duration::ZERO };
/// For cycles that do not wait for each other.
const SHORT_TURNS: Schedule = Schedule { warm_up: ONCE, turn: Duration::from_millis(40), timed: ONCE };

/// What one contestant did over all rounds.
#[derive(Debug, Default)]
pub(crate) struct Series {
    pub(crate) samples: Samples,
    rounds: Vec<Round>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    p50_us: f64,
    per_second: f64,
    /// The processor time of this process for each cycle.
    cpu_us: f64,
}

impl Series {
    pub(crate) fn per_second(&self) -> f64 {
        median(self.rounds.iter().map(|round| round.per_second).collect())
    }

    /// The median over the rounds of this contestant's time divided by the baseline's.
    pub(crate) fn latency_ratio(&self, baseline: &Series) -> f64 {
        median(self.pairs(baseline).map(|(ours, theirs)| ours.p50_us / theirs.p50_us).collect())
    }

    /// The same for the throughput.
    pub(crate) fn throughput_ratio(&self, baseline: &Series) -> f64 {
        median(self.pairs(baseline).map(|(ours, theirs)| ours.per_second / theirs.per_second).collect())
    }

    /// The same for the processor time.
    pub(crate) fn cpu_ratio(&self, baseline: &Series) -> f64 {
        median(self.pairs(baseline).map(|(ours, theirs)| ours.cpu_us / theirs.cpu_us).collect())
    }

    fn pairs<'a>(&'a self, baseline: &'a Series) -> impl Iterator<Item = (&'a Round, &'a Round)> {
        self.rounds.iter().zip(&baseline.rounds)
    }

    fn close_round(&mut self, samples: &Samples, took: Duration, cpu: Duration) {
        let count = samples.count() as f64;
        let per_second = count / took.as_secs_f64();
        let cpu_us = cpu.as_secs_f64() * 1e6 / count;
        self.rounds.push(Round { p50_us: samples.p50_us(), per_second, cpu_us });
        self.samples.add(samples);
    }
}

/// Lets the contestants take turns for `span`. In its turn, a contestant runs one cycle for each name at the same time.
pub(crate) async fn contest(
    span: Duration,
    names: &[String],
    contestants: &[&dyn Cycle],
) -> Result<Vec<Series>, Error> {
    contest_by(SHORT_TURNS, span, names, contestants).await
}

/// The same by this schedule. The warm-up comes before `span`.
pub(crate) async fn contest_by(
    schedule: Schedule,
    span: Duration,
    names: &[String],
    contestants: &[&dyn Cycle],
) -> Result<Vec<Series>, Error> {
    for contestant in contestants {
        all_at_once(names.iter().map(|name| warm_up(*contestant, name, schedule.warm_up))).await?;
    }

    let length = schedule.turn.min(span / (2 * contestants.len().max(1)) as u32);
    let until = now().after(span);
    let mut series: Vec<_> = contestants.iter().map(|_| Series::default()).collect();

    for first in 0.. {
        // Each round starts with another contestant, so that the order does not affect the result.
        for offset in 0..contestants.len() {
            let index = (first + offset) % contestants.len();
            let timed = Quota { within: schedule.timed.within.min(until.since(now())), ..schedule.timed };
            let (samples, took, cpu) = turn(contestants[index], names, length, timed).await?;
            series[index].close_round(&samples, took, cpu);
        }

        if now() >= until {
            break;
        }
        // On a directory no turn yields, so this gives the caller a chance to cancel the run.
        tokio::task::yield_now().await;
    }
    Ok(series)
}

async fn warm_up(contestant: &dyn Cycle, name: &str, quota: Quota) -> Result<(), Error> {
    let limit = now().after(quota.within);
    let mut ignored = Samples::default();
    for _ in 0..quota.cycles {
        contestant.run(name, now(), &mut ignored).await?;
        if now() >= limit {
            break;
        }
    }
    Ok(())
}

/// Runs one turn. Returns the samples, the time and the processor time. The times omit the work on the histograms.
async fn turn(
    contestant: &dyn Cycle,
    names: &[String],
    length: Duration,
    quota: Quota,
) -> Result<(Samples, Duration, Duration), Error> {
    let mut all: Vec<_> = names.iter().map(|_| Samples::default()).collect();
    let began = now();
    let cpu = cpu_time();
    let until = began.after(length);
    let limit = began.after(quota.within);
    let done = &Cell::new(0);

    all_at_once(names.iter().zip(&mut all).map(|(name, samples)| async move {
        contestant.run(name, until, samples).await?;
        done.update(|done| done + samples.count());
        // All names go on together, so the load stays the same. After `until`, each call runs one cycle.
        while done.get() < quota.cycles && now() < limit {
            contestant.run(name, until, samples).await?;
            done.update(|done| done + 1);
        }
        Ok(())
    }))
    .await?;

    let took = now().since(began);
    let cpu = cpu_time().saturating_sub(cpu);
    let mut sum = Samples::default();
    all.iter().for_each(|samples| sum.add(samples));
    Ok((sum, took, cpu))
}

/// Only a cycle that was woken is polled, as a task is. `join_all` would poll all of them each time.
async fn all_at_once(cycles: impl Iterator<Item = impl Future<Output = Result<(), Error>>>) -> Result<(), Error> {
    cycles.collect::<FuturesUnordered<_>>().try_collect().await
}
