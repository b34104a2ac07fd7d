//! The primitives that keep a value in a cell.

use std::{convert::Infallible, pin::pin, time::Duration};

use fencepost::{
    Error, ErrorKind,
    barrier::Passage,
    cell::{Edit, Update},
    once::{Due, Kept, Ran},
};

use super::{Workload, poll_at_most};
use crate::observation::{Fact, nanos};

/// A period that is longer than every run.
const PERIOD: Duration = Duration::from_secs(24 * 3600);

const PARTIES: u32 = 2;

impl Workload<'_> {
    pub(super) async fn use_a_cell(&mut self) -> Result<(), Error> {
        // All tasks use the same keys for a while, so that several meet at each key.
        let round = self.task.now() / nanos(self.ttl() * 2);
        let caller = format!("{} at {}", self.task.name, self.task.now());
        match self.task.rng.u8(..8) {
            0 => self.arrive_at_latch(format!("latch-{round}"), caller).await,
            1 => self.wait_at_barrier(format!("barrier-{round}")).await,
            2 => self.claim_period(format!("period-{round}"), caller).await,
            3..5 => self.run_once(format!("once-{round}"), caller).await,
            5 => self.come_back_to_barrier(format!("barrier of {caller}")).await,
            _ => self.count(caller).await,
        }
    }

    /// If two callers write the same number, an update is lost.
    async fn count(&mut self, caller: String) -> Result<(), Error> {
        let next = |old: Option<(u64, String)>| Edit::Write((old.map_or(0, |(count, _)| count) + 1, caller.clone()));
        if let Update::Written { value: (count, value), .. } = self.locks.cell("counter")?.update(next).await? {
            self.task.report(Fact::Decided { key: format!("counter-{count}"), value });
        }
        Ok(())
    }

    async fn run_once(&mut self, key: String, caller: String) -> Result<(), Error> {
        let once = self.locks.once(&key).ttl(self.ttl()).wait(self.task.draw_wait());
        let span = self.task.draw_hold();
        let work = async {
            self.task.sleep(span).await;
            Ok::<_, Infallible>(caller)
        };
        if let Ran::Now(value) | Ran::Repeated(Kept { value, .. }) = once.run(work).await? {
            self.task.report(Fact::Decided { key, value });
        }
        Ok(())
    }

    async fn claim_period(&mut self, key: String, caller: String) -> Result<(), Error> {
        if let Due::Now(_) = self.locks.once_per(&key, PERIOD)?.claim().await? {
            self.task.report(Fact::Decided { key, value: caller });
        }
        Ok(())
    }

    async fn arrive_at_latch(&mut self, key: String, caller: String) -> Result<(), Error> {
        let latch = self.locks.latch(&key, PARTIES)?;
        self.task.report(Fact::Arriving { key: key.clone() });
        latch.arrive(&caller).await?;
        match latch.opened(self.task.draw_wait()).await {
            Ok(()) => self.task.report(Fact::Passed { key, parties: PARTIES }),
            Err(error) if error.kind() == ErrorKind::TimedOut => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A party that gives up and comes again is still one party.
    async fn come_back_to_barrier(&mut self, key: String) -> Result<(), Error> {
        let barrier = self.locks.barrier(&key, PARTIES)?;
        poll_at_most(self.task.rng.u8(1..8), pin!(barrier.wait(self.task.draw_wait().into()))).await;
        self.wait_at_barrier(key).await
    }

    async fn wait_at_barrier(&mut self, key: String) -> Result<(), Error> {
        let barrier = self.locks.barrier(&key, PARTIES)?;
        self.task.report(Fact::Arriving { key: key.clone() });
        if let Passage::Open { .. } = barrier.wait(self.task.draw_wait().into()).await? {
            self.task.report(Fact::Passed { key, parties: PARTIES });
        }
        Ok(())
    }
}
