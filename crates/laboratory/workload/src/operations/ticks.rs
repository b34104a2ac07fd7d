//! Scheduled jobs, with runs that succeed, fail, vanish or never start.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use fencepost::{
    Acquired, Efficiency, Error, Lease,
    jobs::Outcome,
    scheduler::{Schedule, SkipReason, Skipped, TickBegun, TickTurn},
};

use super::Workload;
use crate::observation::{Fact, TickFact, nanos};

const ATTEMPTS: u32 = 3;

/// Clients meet at one tick even if their wall clocks differ, or at many ticks if these agree.
const SCHEDULES: [&str; 2] = ["@yearly", "*/2 * * * * *"];

impl Workload<'_> {
    pub(super) async fn run_on_schedule(&mut self) -> Result<(), Error> {
        // All tasks use the same job for a while, so that several meet at it.
        let round = self.task.now() / nanos(self.ttl() * 3);
        let job = format!("job-{round}");
        let schedule = Schedule::new(SCHEDULES[round as usize % SCHEDULES.len()], "UTC")?;
        let scheduled = self.locks.on_schedule(&job, schedule)?.attempts(ATTEMPTS).retry_pause(self.ttl() / 40);
        let call = scheduled.wait(self.task.draw_wait()).call().await?;
        let tick = call.tick_unix_ms();
        let mut acquires = 0;
        let has_claimed = AtomicBool::new(false);

        let acquire = |wait| {
            acquires += 1;
            let acquiring = self.locks.lock(&job).ttl(self.ttl()).wait(wait).attempt();
            async {
                let attempt = acquiring.await?;
                if matches!(attempt, Acquired(_)) {
                    has_claimed.store(true, Relaxed);
                    self.task.report(Fact::Tick(TickFact::Claiming { job: job.clone(), tick }));
                }
                Ok(attempt)
            }
        };

        let begun = call.begin(acquire).await?;
        match begun {
            TickBegun::Ours { mut lease, turn, .. } => {
                self.attempt(job, &lease, *turn).await?;
                _ = lease.release().await?;
            }
            TickBegun::Skipped(skipped) => {
                // A call that acquired again has lost a lease, and other calls may have seen its attempt before that.
                if acquires == 1 && has_claimed.into_inner() {
                    self.task.report(Fact::Tick(TickFact::Declined { job: job.clone(), tick }));
                }
                self.report_skip(job, &skipped);
            }
            TickBegun::Busy { .. } => {}
        }
        Ok(())
    }

    async fn attempt(&mut self, job: String, lease: &Lease<Efficiency>, turn: TickTurn) -> Result<(), Error> {
        if self.task.rng.u8(..8) == 0 {
            return turn.give_back().await;
        }
        let tick = turn.tick_unix_ms();
        let attempt = turn.attempt();
        let caller = format!("{} at {}", self.task.name, self.task.now());
        self.task.report(Fact::Decided { key: format!("attempt {attempt} of {job} at {tick}"), value: caller.clone() });
        if attempt > ATTEMPTS {
            self.task.report(Fact::Malfunction { why: format!("{job} has got attempt {attempt} of {ATTEMPTS}") });
        }

        let span = self.task.draw_hold();
        // A paused process, too, goes on after the loss of its lease.
        let _ = lease.run(self.task.sleep(span)).await;

        match self.task.rng.u8(..4) {
            0 => Ok(()), // it vanishes
            1 => turn.finish(Outcome::Failed).await,
            _ => {
                self.task.report(Fact::Tick(TickFact::Succeeding { job: job.clone(), tick }));
                turn.finish(Outcome::Succeeded).await?;
                self.task.report(Fact::Decided { key: format!("the success of {job} at {tick}"), value: caller });
                Ok(())
            }
        }
    }

    fn report_skip(&self, job: String, skipped: &Skipped) {
        let tick = skipped.tick_unix_ms;
        let fact = match skipped.reason {
            SkipReason::Succeeded => TickFact::SkippedAsDone { job, tick },
            SkipReason::Superseded => TickFact::SkippedAsOld { job, tick },
            _ => TickFact::SkippedAsSpent { job, tick, attempts: ATTEMPTS },
        };
        self.task.report(Fact::Tick(fact));
    }
}
