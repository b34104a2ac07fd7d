//! Cron jobs for a service with several replicas, of which only one runs the job each time.
//!
//! Every replica starts the same job, and each time in its [`Schedule`] is called a *tick*. If you allow more than one
//! attempt, a run that fails or whose host dies is repeated by one of the replicas. Start with [`Scheduled`], and use
//! [`jobs`](crate::jobs) to see how past runs went.
//!
//! This job runs in a task of its own, and shuts down cleanly with the service:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # async fn write_report(_tick_unix_ms: u64) -> std::io::Result<()> { Ok(()) }
//! use fencepost::{Locks, scheduler::Schedule};
//!
//! let locks = Locks::open("memory:scheduler").await?.for_efficiency();
//! let nightly = Schedule::new("0 3 * * *", "Europe/Berlin")?;
//! // The work doesn't watch the stop signal, so it never returns half done.
//! let job = locks.on_schedule("report", nightly)?.succeed_after_stop();
//!
//! let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
//! let reports = tokio::spawn(async move {
//!     let running = job.run_until(stopped, async move |_lease, turn| {
//!         write_report(turn.tick_unix_ms()).await
//!     });
//!     running.await.map(drop)
//! });
//!
//! // At the shutdown, a running report finishes first.
//! drop(stop);
//! reports.await??;
//! locks.close().await;
//! # Ok(())
//! # }
//! ```

// These two come first, because rustdoc lists the methods of `Scheduled` in the order of their modules.
mod running;
mod scheduled;

mod call;
mod decision;
mod latest;
mod remote;
mod settings;
mod timer;
mod turn;

pub use self::{
    call::{ScheduledCall, TickBegun},
    latest::{LatestTick, Outlook},
    remote::{LastRun, RemoteTimer, Step},
    running::TickOutcome,
    scheduled::{DEFAULT_RETRY_PAUSE, Scheduled},
    timer::{DueRun, Timer},
    turn::TickTurn,
};
pub use crate::{
    calendar::Schedule,
    jobs::tick_log::{MAX_ATTEMPTS, SkipReason, Skipped},
};
