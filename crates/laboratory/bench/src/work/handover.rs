//! The time from a release until the next waiter holds the lock, with many waiters.
//!
//! A baseline runs without a pause, on connections that are in use. So the first batch, which opens connections and
//! prepares statements, only counts commands, and each later one begins with hand-overs that do not count.

use std::time::Duration;

use fencepost::{Attempt, Efficiency, Error, Lease, Locks, clock::Moment};
use tokio::{sync::mpsc, task::JoinSet};

use super::steps::{QUEUED_WITHIN, broken, granted, queued};
use crate::{
    baseline::Commands,
    report::{Figure, Outcome},
    samples::{Samples, median, now},
    target::Target,
};

/// The most hand-overs in one batch: with 1,000 waiting there are never fewer than 900.
const MOST: usize = 100;
/// The shortest turn of a baseline. Otherwise its turn lasts as long as the batch before it.
const BASELINE_TURN: Duration = Duration::from_millis(10);

pub(super) async fn measure(target: &Target, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let until = now().after(span);
    let name = target.name();
    // The holder and the waiters have separate clients, so that the lock passes from one client to another.
    let holder = target.client().await?;
    let mut waiters = target.client().await?;
    let mut first = Batch::begin(target, &holder, &[(&waiters, outcome.size)]).await?;
    count_commands(target, &mut first, &mut outcome).await?;
    first.end(target, &mut waiters).await?;

    let baselines =
        target.baseline.iter().flat_map(|baseline| std::iter::once(&baseline.message).chain(&baseline.hand_over));
    let mut baselines: Vec<_> = baselines.map(|baseline| (baseline, Samples::default(), Vec::new())).collect();
    let mut ours = Samples::default();
    while ours.count() == 0 || now() < until {
        // The first hand-overs do not count. They warm up both clients, and end at the holder's.
        let warm_up = [(&holder, 1), (&waiters, 1), (&holder, 1)];
        let mut batch = Batch::begin(target, &holder, &[&warm_up[..], &[(&waiters, outcome.size)]].concat()).await?;
        for _ in warm_up {
            batch.pass_on().await?;
        }
        let began = now();
        let handed = batch.hand_over().await?;
        let turn = now().since(began).max(BASELINE_TURN);
        batch.end(target, &mut waiters).await?;
        for (baseline, theirs, ratios) in &mut baselines {
            let mut bare = Samples::default();
            baseline.cycle.run(&name, now().after(turn), &mut bare).await?;
            ratios.push(handed.p50_us() / bare.p50_us());
            theirs.add(&bare);
        }
        ours.add(&handed);
    }
    outcome.latency = Some(ours.latency());
    for (baseline, theirs, ratios) in baselines {
        outcome.against.push(baseline.against(&theirs, None, median(ratios), baseline.time_goal));
    }
    outcome.notes.push("counted from sending the release, which is applied half a round trip later".into());
    waiters.close().await;
    holder.close().await;
    Ok(outcome)
}

async fn count_commands(target: &Target, batch: &mut Batch, outcome: &mut Outcome) -> Result<(), Error> {
    let before = target.commands().await?;
    let count = batch.hand_over().await?.count() as f64;
    match target.commands().await?.zip(before).map(|(after, before)| after.since(before)) {
        None | Some(Commands { all: 0, .. }) => outcome.notes.push(target.uncounted().into()),
        Some(Commands { scripts, all }) => {
            for (what, done) in target.counted().into_iter().zip([scripts, all]) {
                outcome.figures.push(Figure::new(format!("{what} per hand-over"), done as f64 / count, ""));
            }
        }
    }
    Ok(())
}

/// Waits until the server has nothing to do: a new waiter still sends requests after it has its place, and they would
/// count as those of the hand-overs.
async fn settled(target: &Target) -> Result<(), Error> {
    let until = now().after(QUEUED_WITHIN);
    while now() < until && !target.is_quiet().await? {}
    Ok(())
}

/// The time and the result of a waiter's acquire.
type Answered = (Moment, Result<Attempt<Lease<Efficiency>>, Error>);

/// One holder and its waiters.
struct Batch {
    lease: Lease<Efficiency>,
    waiting: usize,
    tasks: JoinSet<()>,
    grants: mpsc::UnboundedReceiver<Answered>,
}

impl Batch {
    /// `queue` has the clients of the waiters in their order, and how many each has.
    async fn begin(
        target: &Target,
        holder: &Locks<Efficiency>,
        queue: &[(&Locks<Efficiency>, usize)],
    ) -> Result<Self, Error> {
        let name = target.name();
        let lease = granted(holder.lock(&name).attempt().await?)?;
        let (sender, grants) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();

        for &(waiters, count) in queue {
            for _ in 0..count {
                let request = waiters.lock(&name);
                let sender = sender.clone();
                tasks.spawn(async move {
                    let attempt = request.attempt().await;
                    // The receiver closes when the measurement has enough samples. Dropping the lease then releases it.
                    let _ = sender.send((now(), attempt));
                });
            }
            queued(waiters, &name, tasks.len()).await?;
        }
        settled(target).await?;
        Ok(Self { lease, waiting: tasks.len(), tasks, grants })
    }

    /// Hands the lock to at most half of the waiters, so that the queue stays near its stated length.
    async fn hand_over(&mut self) -> Result<Samples, Error> {
        let mut samples = Samples::default();
        for _ in 0..(self.waiting / 2).clamp(1, MOST) {
            samples.record(self.pass_on().await?);
        }
        Ok(samples)
    }

    async fn pass_on(&mut self) -> Result<Duration, Error> {
        let sent = now();
        _ = self.lease.release().await?;
        let (at, attempt) =
            self.grants.recv().await.ok_or_else(|| broken("a waiter ended without an answer".into()))?;
        self.lease = granted(attempt?)?;
        self.waiting -= 1;
        Ok(at.since(sent))
    }

    /// Leaves no work in the background. If too many wait to serve them all, it replaces their client.
    async fn end(mut self, target: &Target, waiters: &mut Locks<Efficiency>) -> Result<(), Error> {
        while (1..=MOST).contains(&self.waiting) {
            self.pass_on().await?;
        }
        self.tasks.shutdown().await;
        _ = self.lease.release().await?;
        if self.waiting > 0 {
            std::mem::replace(waiters, target.client().await?).close().await;
        }
        Ok(())
    }
}
