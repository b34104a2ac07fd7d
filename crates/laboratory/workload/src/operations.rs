//! Random operations of the library. They use only `Locks` and the task's clock.

mod cells;
mod leases;
mod ticks;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use fencepost::{
    Acquired, Efficiency, Error, ErrorKind, LockName, Locks,
    claim::{self, Mode},
    clock,
    lock::{AnyMode, LockRequest},
    members::ShardEvent,
};
use fencepost_history::Holding;

use crate::{Fact, LOCKS, Task, Wanted, choices::PERMITS, observation::released};

/// The label of a request that its task stops polling. Such a request may miss its turn.
pub const NEGLECTED: &str = "neglected";

/// A semaphore whose limit changes.
const RESIZED: &str = "r";

/// Locks that only bursts use. Most are free, so that grants and refusals are in flight together.
const SPARE: [&str; 8] = ["0", "1", "2", "3", "4", "5", "6", "7"];

/// A task that uses the library. `Efficiency` fits every store; the task still reports the fences that it gets.
pub struct Workload<'a> {
    /// The client.
    pub locks: &'a Locks<Efficiency>,
    /// The task.
    pub task: &'a mut Task,
}

impl Workload<'_> {
    /// Does one random operation of those that the store has.
    pub async fn step(&mut self) {
        let store = self.locks.capabilities();
        let wanted = self.task.draw_request();

        let outcome = match self.task.draw_operation() {
            0..5 => self.neglect(wanted).await,
            5..8 => self.take_several().await,
            8 => self.enter_twice().await,
            9..12 if store.shared => self.downgrade().await,
            12..14 if store.permits => self.resize().await,
            14 if store.cells => self.lead().await,
            15 if store.cells => self.own_a_shard().await,
            16..22 if store.cells => self.use_a_cell().await,
            22 if store.shared => self.read_then_write().await,
            23 if store.expires => self.renew_explicitly(wanted).await,
            24 => self.release_the_wrong_lock(wanted).await,
            26 | 29 if store.cells => self.run_on_schedule().await,
            27 | 28 => self.nest().await,
            _ => self.take(wanted).await.map(drop),
        };

        self.note(outcome);
    }

    /// Tries a few locks without a pause.
    pub async fn burst(&mut self) {
        for _ in 0..2 {
            let spare = SPARE[self.task.rng.usize(..SPARE.len())];
            let lock = if self.task.rng.bool() { spare } else { self.task.draw_lock() };
            // Stores send the requests of writers in batches, and those of readers one by one.
            let reads = self.task.rng.bool() && self.locks.capabilities().shared;
            let holding = if reads { Holding::Shared } else { Holding::Alone };
            let asked = self.task.now();
            let attempt = self.request(Wanted { lock, holding, wait: Duration::ZERO }).attempt().await;
            if let Some(Acquired(lease)) = self.note(attempt) {
                self.granted(&lease, holding, asked);
                let released = self.release(lease).await;
                self.note(released);
            }
        }
    }

    /// Takes, holds and releases a lock. Returns whether it was granted.
    pub async fn take(&mut self, wanted: Wanted) -> Result<bool, Error> {
        let asked = self.task.now();
        let Acquired(lease) = self.request(wanted).attempt().await? else { return Ok(false) };
        self.work(lease, wanted.holding, asked).await.map(|()| true)
    }

    /// Reports an error. No fault damages a record or revokes a login, and all requests are valid.
    pub fn note<T>(&self, outcome: Result<T, Error>) -> Option<T> {
        let report = |error: &Error| {
            let why = error.to_string();
            self.task.report(match error.kind() {
                ErrorKind::Corrupt | ErrorKind::ForeignValue | ErrorKind::InvalidInput => Fact::Malfunction { why },
                ErrorKind::PermissionDenied if !error.is_read_only() => Fact::Malfunction { why },
                _ => Fact::Failed { why },
            });
        };
        outcome.inspect_err(report).ok()
    }

    /// Polls a request a few times and leaves it alone for a while. Then drops it, or goes on.
    async fn neglect(&mut self, wanted: Wanted) -> Result<(), Error> {
        let asked = self.task.now();
        let mut acquire = pin!(self.request(wanted).label(NEGLECTED, "").attempt());
        let attempt = match poll_at_most(self.task.rng.u8(1..5), acquire.as_mut()).await {
            Some(attempt) => attempt,
            None if self.task.rng.bool() => return Ok(()),
            None => {
                let span = self.task.draw_hold() * 2;
                self.task.sleep(span).await;
                if self.task.rng.bool() {
                    return Ok(());
                }
                acquire.await
            }
        };
        let Acquired(lease) = attempt? else { return Ok(()) };
        self.work(lease, wanted.holding, asked).await
    }

    async fn take_several(&mut self) -> Result<(), Error> {
        let mut names = LOCKS;
        self.task.rng.shuffle(&mut names);
        let asked = self.task.now();
        let request = self.locks.several(&names[..2]).ttl(self.ttl()).wait(self.task.draw_wait());
        let Acquired(mut several) = request.attempt().await? else { return Ok(()) };
        several.leases().iter().for_each(|lease| self.granted(lease, Holding::Alone, asked));
        self.hold(&several.leases()[0]).await;
        several.leases().iter().for_each(|lease| self.releasing(lease));
        let answers = several.release_leases().await?;
        for (lease, answer) in several.leases().iter().zip(answers) {
            lease.names().for_each(|lock| self.task.report(released(lock.to_string(), answer)));
        }
        Ok(())
    }

    /// Takes two locks in the order of their names, as nested blocks do.
    async fn nest(&mut self) -> Result<(), Error> {
        let mut names = LOCKS;
        self.task.rng.shuffle(&mut names);
        names[..2].sort_unstable();
        let wanted = Wanted { lock: names[0], holding: Holding::Alone, wait: self.task.draw_wait() };
        let asked = self.task.now();
        let Acquired(outer) = self.request(wanted).attempt().await? else { return Ok(()) };
        self.granted(&outer, Holding::Alone, asked);
        if self.task.rng.bool() {
            self.hold(&outer).await;
        }
        let inner = self.take(Wanted { lock: names[1], ..wanted }).await;
        self.note(inner);
        self.release(outer).await
    }

    /// The lock must stay held after the inner entry has left.
    async fn enter_twice(&mut self) -> Result<(), Error> {
        let owner = self.locks.reentrant();
        let lock = self.task.draw_lock();
        let wait = self.task.draw_wait();
        let asked = self.task.now();
        let Acquired(outer) = owner.lock(lock).ttl(self.ttl()).wait(wait).attempt().await? else { return Ok(()) };
        self.granted(outer.lease(), Holding::Alone, asked);
        if let Some(Acquired(inner)) = self.note(owner.lock(lock).ttl(self.ttl()).wait(wait).attempt().await) {
            self.note(inner.leave().await);
        }
        self.hold(outer.lease()).await;
        self.releasing(outer.lease());
        outer.leave().await.map(drop)
    }

    async fn downgrade(&mut self) -> Result<(), Error> {
        let asked = self.task.now();
        let request = self.locks.lock(self.task.draw_lock()).ttl(self.ttl()).wait(self.task.draw_wait());
        let Acquired(writer) = request.attempt().await? else { return Ok(()) };
        self.granted(&writer, Holding::Alone, asked);
        self.hold(&writer).await;
        self.report(&writer, |lock| Fact::Downgrading { lock });
        let watcher = writer.watcher();
        let mut downgrade = pin!(writer.downgrade());
        let at_once = poll_at_most(1, downgrade.as_mut()).await;
        self.expect_ended(watcher.check(), "its downgrade");
        let reader = match at_once {
            Some(reader) => reader?,
            None => downgrade.await?,
        };
        self.hold(&reader).await;
        self.release(reader).await
    }

    /// An owner may write as soon as it has released its reader.
    async fn read_then_write(&mut self) -> Result<(), Error> {
        let lock = self.locks.read_write(self.task.draw_lock());
        let wait = self.task.draw_wait();
        let asked = self.task.now();
        let Acquired(mut reader) = lock.read().ttl(self.ttl()).wait(wait).attempt().await? else { return Ok(()) };
        self.granted(&reader, Holding::Shared, asked);
        self.releasing(&reader);
        _ = reader.release().await?;
        let asked = self.task.now();
        let Acquired(writer) = lock.write().ttl(self.ttl()).wait(wait).attempt().await? else { return Ok(()) };
        self.work(writer, Holding::Alone, asked).await
    }

    /// The renewal races with those of the watchdog.
    async fn renew_explicitly(&mut self, wanted: Wanted) -> Result<(), Error> {
        let asked = self.task.now();
        let Acquired(lease) = self.request(wanted).attempt().await? else { return Ok(()) };
        self.granted(&lease, wanted.holding, asked);
        self.hold(&lease).await;
        self.note(lease.renew().await);
        self.hold(&lease).await;
        self.release(lease).await
    }

    /// An owner token counts only for its own lock (O2).
    async fn release_the_wrong_lock(&mut self, wanted: Wanted) -> Result<(), Error> {
        let wrong = LockName::new(if wanted.lock == LOCKS[0] { LOCKS[1] } else { LOCKS[0] })?;
        let asked = self.task.now();
        let Acquired(lease) = self.request(wanted).attempt().await? else { return Ok(()) };
        self.granted(&lease, wanted.holding, asked);
        self.note(self.locks.store().release(&claim::Holding::exclusive(wrong, *lease.owner())).await);
        self.hold(&lease).await;
        self.release(lease).await
    }

    /// Changes a semaphore's limit. With any limit, no two holders may have the same slot.
    async fn resize(&mut self) -> Result<(), Error> {
        let mut semaphore = self.locks.semaphore(RESIZED, PERMITS);
        semaphore.resize(self.task.rng.u32(1..=PERMITS)).await?;
        let asked = self.task.now();
        let request = semaphore.permits(1).ttl(self.ttl()).wait(self.task.draw_wait());
        let Acquired(lease) = request.attempt().await? else { return Ok(()) };
        self.work(lease, Holding::Permits { count: 1, limit: PERMITS }, asked).await
    }

    /// A leader holds the lock of the election's name, so it competes with the other operations.
    async fn lead(&mut self) -> Result<(), Error> {
        let asked = self.task.now();
        let campaign = self.locks.election(self.task.draw_lock())?.campaign(&self.task.name);
        let Acquired(leader) = campaign.ttl(self.ttl()).wait(self.task.draw_wait()).attempt().await? else {
            return Ok(());
        };
        self.granted(leader.lease(), Holding::Alone, asked);
        self.hold(leader.lease()).await;
        self.releasing(leader.lease());
        leader.resign().await.map(drop)
    }

    async fn own_a_shard(&mut self) -> Result<(), Error> {
        let asked = self.task.now();
        let member = self.locks.members("group")?.join(&self.task.name, self.ttl()).await?;
        let mut shards = member.shards(1, self.ttl())?;
        match clock::within(&*self.task.clock, self.ttl() / 4, shards.next()).await.transpose()? {
            Some(ShardEvent::Gained { lease, .. }) => self.work(lease, Holding::Alone, asked).await,
            _ => Ok(()),
        }
    }

    fn request(&self, wanted: Wanted) -> LockRequest<Efficiency, AnyMode> {
        let mode = match wanted.holding {
            Holding::Alone => Mode::Exclusive,
            Holding::Shared => Mode::Shared,
            Holding::Permits { count, limit } => Mode::Permits { count, of: limit },
        };
        self.locks.lock_in(wanted.lock, mode).ttl(self.ttl()).wait(wanted.wait).label("task", &self.task.name)
    }

    fn ttl(&self) -> Duration {
        self.task.mix.ttl()
    }
}

/// Returns the future's output, if it is ready within this many polls.
async fn poll_at_most<F: Future>(mut polls: u8, mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}
