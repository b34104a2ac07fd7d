//! The library as a client of a storm.

use std::{io, pin::pin, sync::Arc, time::Duration};

use fencepost::{
    Acquired, Efficiency, Error, LockName, Locks,
    claim::{Claim, Holding, Patience},
};
use fencepost_core::{limits::Ttl, owner::Owner};
use fencepost_workload::{Fact, LOCKS, SEMAPHORE, TTL, Task, Wanted, Workload};
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::front_end::Client;
use crate::storm::stalls::{PROBE, PROBE_TTL};

const TASKS_OF_A_BURST: usize = 6;
const RACES: usize = 20;
const PROBE_HOLD: Duration = Duration::from_millis(5);

pub(super) struct Library<'a> {
    locks: Locks<Efficiency>,
    url: &'a str,
}

impl Client for Library<'_> {
    const TASKS: usize = 6;
    const REST: u32 = 8;

    async fn take(&self, task: &mut Task, wanted: Wanted) -> io::Result<bool> {
        self.workload(task).take(wanted).await.map_err(io::Error::other)
    }

    async fn step(&self, task: &mut Task) {
        self.workload(task).step().await;
    }

    fn locks(&self) -> Vec<&'static str> {
        LOCKS.into_iter().chain(self.locks.capabilities().permits.then_some(SEMAPHORE)).collect()
    }

    async fn burst(&self, task: &mut Task) {
        let burst = async |mut task: Task| self.workload(&mut task).burst().await;
        join_all((Self::TASKS..).take(TASKS_OF_A_BURST).map(|number| burst(task.fork(number)))).await;
    }

    async fn probe(&self, task: &Task) {
        let asked = task.now();
        // The probe continues after errors, since only a grant ends a stall.
        loop {
            match self.locks.lock(PROBE).ttl(PROBE_TTL).attempt().await {
                Ok(_lease) => {
                    let holding = fencepost_history::Holding::Alone;
                    task.report(Fact::Granted {
                        lock: PROBE.to_owned(),
                        holding,
                        asked,
                        fence: None,
                        slots: Vec::new(),
                    });
                    return task.sleep(PROBE_HOLD).await;
                }
                Err(error) => task.report(Fact::Failed { why: error.to_string() }),
            }
            task.sleep(PROBE_HOLD * 20).await;
        }
    }

    async fn check_progress(&self, task: &mut Task) {
        let rivals = [self.locks.clone(), open(self.url, task).await, open(self.url, task).await];
        // A connection may still be broken from the last fault. Only the checks themselves report a violation.
        loop {
            let (outlasted, raced) = tokio::join!(outlast(&self.locks, &rivals[1], task), race(&rivals, task));
            let workload = self.workload(task);
            if let (Some(()), Some(())) = (workload.note(outlasted), workload.note(raced)) {
                break;
            }
            task.rest(5).await;
        }
        join_all(rivals[1..].iter().map(Locks::close)).await;
    }

    async fn finds_leftovers(&self, task: &mut Task) -> bool {
        let why = match self.locks.store().inspect(None).await {
            Ok(states) => match states.iter().find(|state| state.is_in_use()) {
                Some(state) => format!("the store still lists {}", serde_json::json!(state)),
                None => return false,
            },
            Err(error) => error.to_string(),
        };
        task.report(Fact::Failed { why });
        true
    }
}

impl<'a> Library<'a> {
    pub(super) async fn open(url: &'a str, task: &mut Task) -> Self {
        Self { locks: open(url, task).await, url }
    }

    fn workload<'b>(&'b self, task: &'b mut Task) -> Workload<'b> {
        Workload { locks: &self.locks, task }
    }
}

/// Tries until the store answers, since a client can start during a fault.
async fn open(url: &str, task: &mut Task) -> Locks<Efficiency> {
    loop {
        match Locks::builder(url).namespace(fencepost::Namespace::default()).open().await {
            Ok(locks) => return locks.for_efficiency(),
            Err(error) => task.report(Fact::Failed { why: error.to_string() }),
        }
        task.rest(5).await;
    }
}

/// The only waiter gets a lock whose holder neither renews nor releases it.
async fn outlast(waiter: &Locks<Efficiency>, holder: &Locks<Efficiency>, task: &Task) -> Result<(), Error> {
    if !waiter.capabilities().expires {
        return Ok(());
    }
    let lock = format!("abandoned-{}-{}", task.name, task.now());
    let holding = Holding::exclusive(LockName::new(&lock)?, Owner::random()?);
    let claim = Arc::new(Claim { holding, ttl: Ttl::new(TTL)?, claimant: Arc::default() });
    holder.store().claim(&claim, Patience::Once).await?;
    let mut acquire = pin!(waiter.lock(&lock).ttl(TTL).attempt());
    loop {
        match timeout(TTL * 5, &mut acquire).await {
            Ok(attempt) => return attempt.map(drop),
            Err(_) => task.report(Fact::Failed { why: format!("lock {lock} has expired, but its waiter still waits") }),
        }
    }
}

/// If several clients try a free lock at once, one of them gets it. Redlock repeats a split vote only a few times, so
/// a single race without a winner can be bad luck.
async fn race(rivals: &[Locks<Efficiency>], task: &Task) -> Result<(), Error> {
    let mut without_winner = 0;
    for _ in 0..RACES {
        let lock = format!("race-{}-{}", task.name, task.now());
        let tries = rivals.iter().map(|rival| rival.lock(&lock).ttl(TTL).wait(Duration::ZERO).attempt());
        let attempts = try_join_all(tries).await?;
        without_winner += usize::from(!attempts.iter().any(|attempt| matches!(attempt, Acquired(_))));
    }
    if without_winner > 1 {
        let why = format!("a free lock was busy for all clients in {without_winner} of {RACES} races");
        task.report(Fact::Malfunction { why });
    }
    Ok(())
}
