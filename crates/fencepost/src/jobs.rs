//! The history of your jobs: whether they ran, on which host, and how they ended.
//!
//! [`Scheduled`](crate::scheduler::Scheduled) and [`OncePer::run_if_due`](crate::once::OncePer::run_if_due) record
//! their runs automatically, and [`Lease::record_run`](crate::Lease::record_run) records any other work under a lock. A
//! job has the same name as its lock. Read the records through [`Jobs`], which shows the same data as `fencepost jobs`.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::{Locks, jobs::Outcome};
//! use std::time::Duration;
//!
//! let locks = Locks::open("memory:jobs").await?;
//! let report = locks.once_per("report", Duration::from_secs(3600))?;
//! let printed = report.run_if_due(async { Err::<(), _>(std::io::Error::other("no paper")) }).await;
//! assert!(printed.is_err());
//!
//! let job = locks.jobs().get("report").await?;
//! assert_eq!(job.runs[0].outcome, Outcome::Failed);
//! assert!(job.last_success.is_none());
//! # Ok(())
//! # }
//! ```

// # Design
//
// **The lock is the heartbeat of a run.** A run without an end has vanished if its grant no longer holds the lock. The
// reader works that out, and writes nothing. Rejected: a cell that the run renews, which would double its requests.
//
// **Records do not expire, and their number has a limit.** A job that stopped long ago is the one that must show.
// Rejected: dropping the oldest job when the list is full, which would end its alert.

mod asked;
mod conflicts;
mod control;
mod crontabs;
mod detached;
mod due;
mod forgotten;
mod gauges;
mod health;
mod listing;
mod loaded;
mod order;
mod origin;
mod recording;
mod replaced;
mod reporting;
mod rerun;
mod stderr;
mod successes;
pub(crate) mod tick_log;
mod trial;
mod vanished;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fencepost_core::{claim::Claimant, clock::wall_unix_ms, error::Error, fence::Fence, name::LockName};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

pub(crate) use self::recording::Timing;
use self::{asked::Asked, conflicts::Refusal, crontabs::Noted, loaded::Loaded, replaced::Replaced, tick_log::TickLog};
pub use self::{
    conflicts::is_refusal,
    crontabs::CrontabNote,
    gauges::{GAUGES, Gauge, Reading},
    health::{Health, Problem},
    origin::Origin,
    recording::{MAX_ERROR_CHARS, RETURNED_AFTER_STOP, Recording, RunNote, STOPPED, WorkError},
    tick_log::Pause,
};
use crate::{
    calendar::Schedule,
    cell::{Cell, Edit},
    client::Client,
    grant_id::GrantId,
};

/// The maximum number of recorded jobs in a namespace. Further jobs still run, but log a warning instead of a record.
pub const MAX_JOBS: usize = 1000;
/// How many recent runs the store keeps for each job, in addition to its last success and any that are still running.
pub const MAX_RUNS: usize = 20;

/// Reads the history of a namespace's jobs, and pauses or resumes them. Created by [`Locks::jobs`](crate::Locks::jobs).
///
/// Use it to build a status page or a health check.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # let locks = fencepost::Locks::open("memory:shop").await?;
/// use fencepost::clock::wall_unix_ms;
///
/// let now = wall_unix_ms(&**locks.clock());
/// for job in locks.jobs().list().await? {
///     for problem in job.health(now).problems {
///         eprintln!("{} needs attention: {}", job.name, problem.as_str());
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Jobs {
    pub(crate) client: Arc<Client>,
}

/// A job's timing and its recent runs, as returned by [`Jobs::get`]. Call [`health`](Job::health) to see if it needs
/// attention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The name of the job, and of its lock.
    pub name: String,
    /// The period of the last run that had one, in milliseconds, unless the job has since been given a schedule.
    pub period_ms: Option<u64>,
    /// The cron expression that a timer has loaded, or else that of the last scheduled run. It is `None` if a later run
    /// had a period instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The time zone of the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The job's [allowed delay](crate::scheduler::Scheduled::allowed_delay) in milliseconds, if it sets its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_delay_ms: Option<u64>,
    /// The most recent runs and any older ones that are still running, newest first. It is empty if the job never ran.
    /// For a job whose runs may overlap, it also includes older runs that failed within the last day.
    pub runs: Vec<Run>,
    /// The last run that succeeded, however long ago.
    pub last_success: Option<Run>,
    /// The schedule that a timer has loaded last, which a run on an old host does not overwrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loaded: Option<Loaded>,
    /// The change before `loaded`, if its hosts may be the newer ones. Only older records have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loaded_before: Option<Loaded>,
    /// Other schedules that clients of the service have asked about.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    asked: Vec<Asked>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced: Option<Replaced>,
    /// The start of its last trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tried_unix_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refusal: Option<Refusal>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    crontabs: Vec<Noted>,
    /// The absolute path of the crontab that ran its last tick. Older hosts drop it when they write the record.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crontab: Option<String>,
    /// How the CLI started its last regular run. Older hosts drop it too.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// From the tick log: how many more runs the last tick that has begun may have.
    #[doc(hidden)]
    #[serde(skip)]
    pub attempts_left: Option<u32>,
    /// From the tick log: the last pause, which may be over.
    #[serde(skip)]
    pause: Option<Pause>,
    /// From the tick log: the highest tick that has begun.
    #[serde(skip)]
    highest_tick_unix_ms: Option<u64>,
    /// From the tick log: the expression and the time zone of the tick before that one.
    #[serde(skip)]
    previous_schedule: Option<(String, String)>,
}

/// One run of a job. Its times are in milliseconds since 1970, on the clock of the host that made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Run {
    /// The process that made the run, without its labels.
    pub by: Claimant,
    /// When it started.
    pub started_unix_ms: u64,
    /// When it ended. This is `None` while it is running, and usually also if it has vanished.
    pub ended_unix_ms: Option<u64>,
    /// How it ended.
    pub outcome: Outcome,
    /// The exit code, if the job is a command.
    pub exit_code: Option<u8>,
    /// The fence of its lease, if the store issues fences.
    pub fence: Option<Fence>,
    /// The scheduled time that it belongs to, if the job had a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tick_unix_ms: Option<u64>,
    /// Which attempt at that tick it was, counted from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// Why it was stopped, or some other note for a human reader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The last lines of its stderr, if it has failed and [kept them](Recording::with_stderr), or the text of its error
    /// with [`keep_error`](crate::scheduler::Scheduled::keep_error).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// For the service: whether it would have kept its stderr, but wrote nothing there.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stderr_empty: bool,
    /// For the CLI and the service: whether somebody has asked for this run of its tick by hand.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rerun: bool,
    /// The attempt that the work saw, if stops have raised it. The stored `attempt` omits stops, since older hosts
    /// order the runs by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shown_attempt: Option<u32>,
    /// The rest of its maximum hold time at its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_hold_ms: Option<u64>,
    /// Whether it had neither a period nor a schedule, as a manual run. Older records lack this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_untimed: bool,
    /// Whether other runs can hold its lock too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    can_overlap: bool,
    /// For an overlapping tick: when it was stopped, or when a client found that it had vanished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    interrupted_unix_ms: Option<u64>,
    /// Whether it has ended, and its background processes still have the lock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_background_work: bool,
    /// A random number, by which the end of the run finds its start.
    id: u32,
    grant: GrantId,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// The run has not ended, and still holds its lock.
    Running,
    /// The work finished successfully.
    Succeeded,
    /// The work failed, or was interrupted.
    Failed,
    /// The lease was lost before the work ended.
    LeaseLost,
    /// The run no longer holds its lock but never recorded an end. Its process died or could not reach the store, or
    /// the store did not confirm its success.
    Vanished,
}

impl Jobs {
    /// Returns all jobs, sorted by name.
    ///
    /// When a crontab line is edited and becomes a new job, the old job is left out once it no longer needs attention.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the store has no cells. Other errors are
    /// the same as for [`Cell::read`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads.
    pub async fn list(&self) -> Result<Vec<Job>, Error> {
        let names = Vec::from_iter(self.names()?.read().await?.unwrap_or_default());
        let mut jobs = self.get_all(&names).await?;
        jobs.retain(|job| !job.is_retired(wall_unix_ms(&*self.client.clock)));
        Ok(jobs)
    }

    /// Returns the job `name`. If it never ran, you get a job without runs rather than an error.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) if the name is not valid. Other errors
    /// are the same as for [`list`](Jobs::list).
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads.
    pub async fn get(&self, name: &str) -> Result<Job, Error> {
        let name = LockName::new(name)?;
        let mut job = self.read(&name).await?;
        if job.runs.iter().any(Run::should_hold_lock) {
            let gone = self.without_lock(&name, &job.runs).await?;
            // A run may have ended normally between the two requests.
            job = self.read(&name).await?;
            job.mark_vanished(&gone, wall_unix_ms(&*self.client.clock));
        }
        self.add_from_tick_log(&name, &mut job).await?;
        self.follow_successors(&mut job).await?;
        job.choose_schedule(wall_unix_ms(&*self.client.clock));

        for run in job.runs.iter_mut().chain(&mut job.last_success) {
            run.attempt = run.shown_attempt.take().or(run.attempt);
            run.stderr = run.stderr.as_deref().map(stderr::without_colours); // older hosts store them
        }
        Ok(job)
    }

    /// Deletes the history of a job that you have retired, so that it no longer causes alerts. Returns whether it had
    /// any.
    ///
    /// Its lock, its period and its past ticks remain, so nothing runs twice as a result. The call also ends any pause,
    /// and frees ticks more than a minute in the future that a wrong clock has used up.
    ///
    /// # Errors
    /// The same as for [`get`](Jobs::get) and [`Cell::update`].
    ///
    /// # Cancel safety
    /// If you drop the future, the job may stay in the list without runs.
    pub async fn forget(&self, name: &str) -> Result<bool, Error> {
        let mut existed = false;
        // As any JSON, so that a damaged record can go too.
        let record = self.record::<serde_json::Value>(&LockName::new(name)?)?;
        let remove = |job: Option<_>| {
            existed |= job.is_some();
            job.map_or(Edit::Leave, |_| Edit::Remove)
        };
        record.update(remove).await?.settled("the record of the job")?;
        TickLog::forget(&self.client, &LockName::new(name)?).await?;
        Ok(self.unlist(&LockName::new(name)?).await? || existed)
    }

    async fn get_all(&self, names: &[String]) -> Result<Vec<Job>, Error> {
        let mut jobs = Vec::new();
        for names in names.chunks(self.client.store.capabilities().reads_at_once.max(1)) {
            jobs.extend(try_join_all(names.iter().map(|name| self.get(name))).await?);
        }
        Ok(jobs)
    }

    /// Adds a run, or replaces its earlier state.
    async fn save(&self, name: &LockName, timing: &Timing, run: &Run) -> Result<(), Error> {
        self.register(name).await?;
        let mut saved = Job::default();
        let add = |job: Option<Job>| {
            let mut job = job.unwrap_or_else(|| Job::new(name));
            timing.apply_to(&mut job, self.origin());
            job.add(run, wall_unix_ms(&*self.client.clock));
            saved.clone_from(&job);
            Edit::Write(job)
        };
        self.record(name)?.while_closing().update(add).await?.settled("the record of the job")?;

        // The rest tidies the entries of earlier runs. It ignores errors, because the next run tries again.
        if run.outcome != Outcome::Running {
            // This happens at the end of a run, because a quick run cancels the save of its start.
            if saved.runs.iter().any(|other| other.outcome == Outcome::Running && other.is_overlapping_tick()) {
                let _ = self.store_vanished(name, &saved.runs, run.last_seen()).await;
            }
            let _ = self.store_successes(name, saved, run).await;
        } else if let Some(old_runs) = saved.runs.get(MAX_RUNS..)
            && old_runs.iter().any(Run::should_hold_lock)
        {
            // This happens at the start of a run, because the caller waits for the save of its end.
            let _ = self.store_vanished(name, old_runs, run.started_unix_ms).await;
        }
        Ok(())
    }

    /// Like [`read`](Self::read), but fails at once if the store is unreachable.
    pub(crate) async fn read_once(&self, name: &LockName) -> Result<Job, Error> {
        Ok(self.record(name)?.patient_for(Duration::ZERO).read().await?.unwrap_or_else(|| Job::new(name)))
    }

    pub(crate) async fn read(&self, name: &LockName) -> Result<Job, Error> {
        Ok(self.record(name)?.read().await?.unwrap_or_else(|| Job::new(name)))
    }

    fn record<T>(&self, name: &LockName) -> Result<Cell<T>, Error> {
        Cell::new(self.client.clone(), "job", name)
    }

    fn names(&self) -> Result<Cell<BTreeSet<String>>, Error> {
        Cell::new(self.client.clone(), "jobs", &LockName::new("all")?)
    }
}

impl Job {
    /// Parses the job's schedule. Returns `None` if it has none, or if this host does not know its time zone.
    pub fn parsed_schedule(&self) -> Option<Schedule> {
        Schedule::lenient(self.schedule.as_ref()?, self.time_zone.as_ref()?).ok()
    }

    /// For the CLI and the service: whether the store has neither a schedule nor a run, as after a typo in the name.
    #[doc(hidden)]
    pub fn is_unknown(&self) -> bool {
        self.schedule.is_none() && self.runs.is_empty()
    }

    /// For the service: who has ended the last pause early, and when, in milliseconds since 1970.
    #[doc(hidden)]
    pub fn resumed(&self) -> Option<(&str, u64)> {
        let pause = self.pause.as_ref()?;
        Some((pause.resumed_by.as_deref()?, pause.until_unix_ms))
    }

    fn new(name: &LockName) -> Self {
        Self { name: name.to_string(), ..Self::default() }
    }
}

impl Outcome {
    /// Returns the name that JSON output uses for this outcome, such as `lease_lost`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::LeaseLost => "lease_lost",
            Self::Vanished => "vanished",
        }
    }
}
