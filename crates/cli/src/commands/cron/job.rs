//! One job of a crontab on this host: it waits until a run is due here, and starts it.
//!
//! # Design
//!
//! **Runs that may overlap hold the job's lock as readers.** The tick log still gives each tick to one host, and a
//! writer still keeps all of them out. Rejected: a semaphore, which refuses the claims of hosts without `--overlap`.

use std::{pin::pin, rc::Rc, time::Duration};

use fencepost::{
    Efficiency, Error, Locks,
    clock::{self, BootClock, wall_unix_ms},
    jobs::is_refusal,
    lock::{AnyMode, LockRequest},
    scheduler::{DueRun, Scheduled, Timer},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::sync::watch;
use tracing::Level;

use super::{
    crontab::Entry,
    host::Host,
    line::{Line, Trigger},
    timing,
};

/// The pause after an error that waiting does not cure, such as a missing permission. An administrator may cure it.
const AFTER_ERROR: Duration = Duration::from_secs(30);
const OVERLAP_ADVICE: &str = "if long runs are the cause, set or raise the job's --overlap";

impl Host<'_> {
    /// Runs the job until the sender of `entries` is dropped. The runs that have begun go on to their end.
    pub(super) async fn keep(&self, mut entries: watch::Receiver<Rc<Entry>>) {
        let new_timer = |entry: &Entry| Timer::starting_at(entry.loaded_unix_ms).advising(OVERLAP_ADVICE);
        let mut entry = entries.borrow_and_update().clone();
        let mut timer = new_timer(&entry);
        let mut runs = FuturesUnordered::new();

        loop {
            tokio::select! {
                biased;
                changed = entries.changed() => {
                    let Ok(()) = changed else { break };
                    let before = std::mem::replace(&mut entry, entries.borrow_and_update().clone());
                    if !entry.has_schedule_of(&before) {
                        timer = new_timer(&entry);
                    }
                }
                due = when_fewer_than(entry.options.runs_at_once(), &mut runs, self.next_run(&entry, &mut timer)) => {
                    let line = Line { host: self, entry: entry.clone(), reloaded: entries.clone() };
                    runs.push(line.run(due.lease, Trigger::Tick(Box::new(due.turn))));
                }
            }
        }

        while runs.next().await.is_some() {}
    }

    async fn next_run(&self, entry: &Entry, timer: &mut Timer) -> DueRun<Efficiency, AnyMode> {
        let locks = self.locks.wait().await;
        // An edited line must first get the pause of its old job. The wait cannot fail, since this host has the sender.
        let _ = self.compared.subscribe().wait_for(|crontab| crontab.entries.contains_key(&entry.launch.name)).await;

        let acquire = |wait| lock_request(locks, entry).wait(wait).standing_by().attempt();
        loop {
            let due = async { timer.next(&scheduled(locks, entry)?, acquire).await };
            let error = match due.await {
                Ok(due) => return due,
                Err(error) => error,
            };
            // A timer returns a refusal only if it has never accepted the job.
            if is_refusal(&error) {
                self.refused.send_modify(|refused| _ = refused.insert(entry.launch.name.clone()));
            }
            self.log(&entry.launch.name, Level::ERROR, &format!("{error}; the job will try again in {AFTER_ERROR:?}"));
            clock::sleep(&BootClock, AFTER_ERROR).await;
        }
    }
}

/// The job as the library knows it.
pub(super) fn scheduled(locks: &Locks<Efficiency>, entry: &Entry) -> Result<Scheduled<Efficiency>, Error> {
    let job = locks.on_schedule(&entry.launch.name, entry.schedule.clone())?;
    let job = job.attempts(entry.attempts()).retry_pause(entry.retry_pause());
    Ok(entry.options.allowed_delay.into_iter().fold(job, Scheduled::allowed_delay))
}

/// The request for the lock of a run that starts now.
pub(super) fn lock_request(locks: &Locks<Efficiency>, entry: &Entry) -> LockRequest<Efficiency, AnyMode> {
    let Entry { launch, schedule, options, .. } = entry;
    let ttl = timing::ttl(schedule, options, wall_unix_ms(&BootClock));
    launch.max_hold.into_iter().fold(locks.lock_in(&launch.name, launch.mode).ttl(ttl), LockRequest::max_hold)
}

/// Waits until fewer than `limit` runs are left, and then for `next`. The runs go on all the while.
async fn when_fewer_than<T>(
    limit: usize,
    runs: &mut FuturesUnordered<impl Future>,
    next: impl Future<Output = T>,
) -> T {
    let mut next = pin!(next);
    loop {
        tokio::select! {
            biased;
            Some(_) = runs.next() => {}
            next = &mut next, if runs.len() < limit => return next,
        }
    }
}
