//! `fencepost cron FILE --run NAME`: runs one line now, as its tick would.

use std::{pin::pin, rc::Rc, time::Duration};

use fencepost::{
    Attempt, Efficiency, Lease, LockName, Locks,
    claim::Contention,
    clock::{BootClock, wall_unix_ms},
    lock::AnyMode,
    scheduler::TickBegun,
};
use tokio::sync::watch;
use tracing::Level;

use super::{
    crontab::{Crontab, Entry},
    host::Host,
    job,
    line::{Line, Trigger, UNFINISHED},
};
use crate::{
    acquiring::wait_timeout::WaitTimeout,
    arguments::Global,
    os::signals::Signals,
    output::{
        display,
        exit::{self, Ending},
    },
    running::supervisor::Launcher,
};

/// Enough for hosts that only look at a tick. A longer wait would repeat a run that has just succeeded.
const WAIT: Duration = Duration::from_secs(2);

pub(super) fn run(global: &Global, mut crontab: Crontab, name: &str, tick: Option<u64>, fenced: bool) -> Ending {
    let Some(entry) = crontab.entries.remove(name) else { return unknown(&crontab, name) };
    Launcher::supervise(global, async |launcher, signals| {
        let host = Host::new(global, launcher, None);
        let ending = run_line(&host, signals, Rc::new(entry), tick, fenced).await;
        if let Some(locks) = host.locks.get() {
            locks.close().await;
        }
        ending
    })
}

fn unknown(crontab: &Crontab, name: &str) -> Ending {
    let mut entries = Vec::from_iter(crontab.entries.values());
    entries.sort_by_key(|entry| entry.line);
    let jobs = Vec::from_iter(entries.iter().map(|entry| format!("{} (line {})", entry.launch.name, entry.line)));
    let jobs = (!jobs.is_empty()).then(|| format!("its jobs are {}", jobs.join(", ")));
    Ending::usage(format!("the crontab has no job {name:?}")).adding_any(jobs)
}

async fn run_line(
    host: &Host<'_>,
    signals: &Signals,
    entry: Rc<Entry>,
    tick: Option<u64>,
    fenced: bool,
) -> Result<Ending, Ending> {
    let (lease, trigger) = tokio::select! {
        biased;
        signal = signals.next_end() => return Err(Ending::interrupted(signal)),
        acquired = acquire(host, &entry, tick, fenced) => acquired?,
    };
    let (_, reloaded) = watch::channel(entry.clone());
    let mut running = pin!(Line { host, entry, reloaded }.run(lease, trigger));
    let signal = tokio::select! {
        biased;
        ending = &mut running => return Ok(ending),
        signal = signals.next_end() => signal,
    };
    host.stop_all();
    running.await;
    Err(Ending::interrupted(signal))
}

async fn acquire(
    host: &Host<'_>,
    entry: &Entry,
    tick: Option<u64>,
    fenced: bool,
) -> Result<(Lease<Efficiency, AnyMode>, Trigger), Ending> {
    // Before any wait, so that a tick that comes meanwhile keeps its own run.
    let tick_unix_ms = entry.schedule.latest_tick(wall_unix_ms(&BootClock)).unwrap_or_default();
    let locks = host.launcher.open(fenced, WaitTimeout::begin(None)).await?;
    let _ = host.locks.set(locks.clone()); // nothing else sets it
    let job = Box::new(job::scheduled(&locks, entry)?.wait(WAIT));
    if tick.is_some() {
        let call = job.call_again(tick).await?;
        return match call.begin(|wait| job::lock_request(&locks, entry).wait(wait).attempt()).await? {
            TickBegun::Ours { lease, turn, .. } => Ok((lease, Trigger::Tick(turn))),
            TickBegun::Skipped(done) => {
                Err(Ending::usage(display::harmless(&format!("{done}, so nothing was started"))))
            }
            TickBegun::Busy { contention, .. } => Err(busy(&locks, entry, &contention).await?),
        };
    }

    // A damaged record must not prevent the run.
    let record = locks.jobs().get(&entry.launch.name).await.ok();
    let is_loaded = record.is_none_or(|job| job.schedule.is_some());
    if !is_loaded {
        let warning = "warning: no host has loaded this job in this store, so its failures raise no alarm until it has \
            succeeded once. Unless the line is new, stop this run, and repeat it with the store and namespace that \
            your hosts use";
        host.log(&entry.launch.name, Level::WARN, warning);
    }

    match job::lock_request(&locks, entry).wait(WAIT).attempt().await? {
        Attempt::Acquired(lease) => Ok((lease, Trigger::Manual { job, tick_unix_ms, is_loaded })),
        Attempt::Busy(contention) => Err(busy(&locks, entry, &contention).await?),
    }
}

/// Says what the holder of the job's lock is doing.
async fn busy(locks: &Locks<Efficiency>, entry: &Entry, contention: &Contention) -> Result<Ending, Ending> {
    let busy = Ending::busy(&[LockName::new(&entry.launch.name)?], entry.launch.mode, contention, exit::BUSY);
    let record = locks.jobs().get(&entry.launch.name).await.ok();
    let note = record.and_then(|job| job.runs.into_iter().next()?.reason);
    let cause = match note.filter(|note| note.starts_with(UNFINISHED)) {
        Some(note) => format!("the last run still has the lock; {}", display::harmless(&note)),
        None if entry.attempts() > 1 => "the holder either runs the job or waits for its next attempt".into(),
        None => "the holder is running the job".into(),
    };
    let name = shlex::try_quote(&entry.launch.name).unwrap_or_default();
    Ok(busy.adding(format!(
        "the line was not started, since {cause}; try again later, or first run `fencepost break {name} --no-retry`"
    )))
}
