//! Decides which runs a stopping host may end without `--stop-timeout`: those whose work is not lost by that.

use std::time::Duration;

use fencepost::{
    clock::{self, BootClock, wall_unix_ms},
    scheduler::TickTurn,
};
use tracing::Level;

use super::{crontab::Entry, host::Host};
use crate::running::{background::Programs, supervisor::Supervisor};

const READ_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Completes once the host is handing its runs over, and this one would be repeated or has only daemons left.
pub(super) async fn may_end(host: &Host<'_>, entry: &Entry, supervisor: &Supervisor<'_>, repeatable_tick: Option<u64>) {
    host.hand_over.wait().await;
    // The shell's exit settles the tick, so nobody repeats the work that it has left in the background.
    if let Some(tick_unix_ms) = repeatable_tick
        && would_be_repeated(host, entry, tick_unix_ms).await
        && !supervisor.lingers_after.initialized()
    {
        return;
    }

    let has_work = || supervisor.background.borrow().as_ref().is_none_or(Programs::have_work);
    if has_work() {
        let message = "nobody would repeat this run, so the host waits for it; send the signal again to stop it";
        host.log(&entry.launch.name, Level::INFO, message);
    }
    while has_work() {
        clock::sleep(&BootClock, LOOK_EVERY).await;
    }
}

async fn would_be_repeated(host: &Host<'_>, entry: &Entry, tick_unix_ms: u64) -> bool {
    let now = wall_unix_ms(&BootClock);
    let current = host.compared.borrow().entries.get(&entry.launch.name).cloned();
    let is_repeatable = current.is_some_and(|current| current.attempts() > 1 && current.has_schedule_of(entry));
    let is_latest_tick = entry.schedule.next_tick(tick_unix_ms) > Some(now + TickTurn::HAND_OVER.as_millis() as u64);
    if entry.attempts() == 1 || !is_repeatable || !is_latest_tick {
        return false;
    }

    // A pause allows no further attempt. While the store is unreachable, no other host could start one either.
    let jobs = host.locks.wait().await.jobs();
    let job = clock::within(&BootClock, READ_WITHIN, jobs.get(&entry.launch.name)).await;
    matches!(job, Some(Ok(job)) if job.health(now).pause.is_none())
}
