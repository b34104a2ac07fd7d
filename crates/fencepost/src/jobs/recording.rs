//! Writes the start and the end of a run. A failure to write is a warning, and never reaches the work.

use std::time::Duration;

use fencepost_core::{
    clock::{self, Clock, wall_unix_ms},
    fence::Fence,
    name::LockName,
    purpose::Purpose,
    secret::masked,
};
use tokio::sync::oneshot;

use super::{
    Job, Jobs, Origin, Outcome, Run,
    stderr::{first_lines, last_lines},
    tick_log::AttemptNumber,
};
use crate::{
    calendar::Schedule,
    cell::Edit,
    client::Client,
    lease::{Hold, Lease, LeaseWatcher},
};

/// The reason of a run that its own host's shutdown has ended, in all languages.
#[doc(hidden)]
pub const STOPPED: &str = "its host was stopping";
/// The same, if the work has returned without an error.
#[doc(hidden)]
pub const RETURNED_AFTER_STOP: &str = "the work returned after its host's stop signal, so it may be incomplete";

/// For the service: more of an error's text than this is never kept.
#[doc(hidden)]
pub const MAX_ERROR_CHARS: usize = 2048;

/// How long the end of a run waits for the store.
pub(super) const SAVE_WITHIN: Duration = Duration::from_secs(5);
/// Enough for a break with the longest reason.
const MAX_REASON_CHARS: usize = 1000;
/// How long a success waits for the record of its start.
const START_WITHIN: Duration = Duration::from_secs(2);

/// The record of a run that is in progress, created by [`Lease::record_run`](crate::Lease::record_run).
///
/// Use it to give work that you time yourself the same history and alerts as a scheduled job. Call
/// [`finish`](Self::finish) before you release the lock, because a dropped recording counts as a failed run.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// # async fn back_up() -> std::io::Result<()> { Ok(()) }
/// # let locks = fencepost::Locks::open("memory:shop").await?.for_efficiency();
/// use fencepost::jobs::Outcome;
/// use std::time::Duration;
///
/// let mut lease = locks.lock("backup").await?;
/// let recording = lease.record_run(Some(Duration::from_secs(3600)));
/// let outcome = match lease.run(back_up()).await {
///     Ok(Ok(())) => Outcome::Succeeded,
///     Ok(Err(_)) => Outcome::Failed,
///     Err(_) => Outcome::LeaseLost,
/// };
/// recording.finish(outcome, None).await;
/// lease.release().await?.check()?;
/// # assert!(locks.jobs().get("backup").await?.last_success.is_some());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "without `finish`, the run counts as failed"]
pub struct Recording {
    end: oneshot::Sender<End>,
    /// Closes when the client has tried to save the start.
    start_saved: oneshot::Receiver<()>,
    /// Closes when the task that writes has ended.
    saved: oneshot::Receiver<()>,
    details: Details,
    note: RunNote,
}

/// For the CLI: the record of a run, which it can still change after the run's end.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct RunNote {
    jobs: Jobs,
    name: LockName,
    run: u32,
    /// The outcome and the exit code that replace the recorded ones.
    failure: Option<(Outcome, u8)>,
}

/// For the service and the Python package: what the history keeps of the error with which some work has failed.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct WorkError {
    pub(super) reason: String,
    pub(super) text: Option<String>,
}

impl WorkError {
    /// Pass `text` only if the user has asked for it, since it can contain secrets.
    pub fn new(type_name: &str, text: Option<&str>) -> Self {
        Self::because(&format!("the work failed with {type_name}"), text)
    }

    pub(crate) fn because(reason: &str, text: Option<&str>) -> Self {
        let reason = reason.chars().take(MAX_REASON_CHARS).collect();
        Self { reason, text: text.and_then(|text| first_lines(&masked(text))) }
    }
}

/// What the end of a run says beside its outcome.
#[derive(Debug, Default)]
struct Details {
    exit_code: Option<u8>,
    reason: Option<String>,
    stderr: Option<String>,
    is_stderr_empty: bool,
    has_background_work: bool,
    is_stopped: bool,
}

type End = (Outcome, Details);

/// When a job is meant to run.
#[derive(Debug)]
pub(crate) enum Timing {
    Unknown,
    Period(Duration),
    Tick {
        schedule: Schedule,
        allowed_delay: Option<Duration>,
        tick_unix_ms: u64,
        attempt: AttemptNumber,
        shown_attempt: u32,
        crontab: Option<String>,
    },
}

impl Timing {
    /// A run by hand changes nothing about how the job usually runs.
    pub(super) fn apply_to(&self, job: &mut Job, origin: Option<Origin>) {
        match self {
            Self::Unknown if origin.is_some() && job.schedule.is_none() && job.period_ms.is_none() => {
                job.origin = origin;
            }
            Self::Unknown | Self::Tick { attempt: AttemptNumber { is_rerun: true, .. }, .. } => {}
            Self::Period(period) => {
                (job.period_ms, job.schedule, job.time_zone, job.allowed_delay_ms) =
                    (Some(millis(*period)), None, None, None);
                job.crontab = None;
                job.origin = origin;
            }
            Self::Tick { schedule, allowed_delay, crontab, .. } => {
                job.set_schedule(schedule, *allowed_delay);
                job.crontab.clone_from(crontab);
                job.origin = origin;
            }
        }
    }
}

impl Job {
    pub(super) fn set_schedule(&mut self, schedule: &Schedule, allowed_delay: Option<Duration>) {
        self.period_ms = None;
        self.schedule = Some(schedule.expression().into());
        self.time_zone = Some(schedule.time_zone().into());
        self.allowed_delay_ms = allowed_delay.map(millis);
    }
}

pub(super) fn millis(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}

impl Run {
    pub(super) fn start(client: &Client, lease: &LeaseWatcher, fence: Option<Fence>, timing: &Timing) -> Self {
        let (tick_unix_ms, attempt, shown_attempt) = match *timing {
            Timing::Tick { tick_unix_ms, attempt: AttemptNumber { counted: attempt, .. }, shown_attempt, .. } => {
                (Some(tick_unix_ms), Some(attempt), (shown_attempt != attempt).then_some(shown_attempt))
            }
            Timing::Unknown | Timing::Period(_) => (None, None, None),
        };

        Self {
            by: (*client.claimant).clone(),
            started_unix_ms: wall_unix_ms(&*client.clock),
            ended_unix_ms: None,
            outcome: Outcome::Running,
            exit_code: None,
            fence,
            tick_unix_ms,
            attempt,
            shown_attempt,
            reason: None,
            stderr: None,
            is_stderr_empty: false,
            is_rerun: matches!(timing, Timing::Tick { attempt, .. } if attempt.is_rerun),
            max_hold_ms: lease.hold_left().and_then(|left| left.as_millis().try_into().ok()),
            is_untimed: matches!(timing, Timing::Unknown),
            can_overlap: !lease.is_exclusive(),
            interrupted_unix_ms: None,
            has_background_work: false,
            id: fastrand::u32(..),
            grant: lease.grant_id(),
        }
    }
}

impl<P: Purpose, H: Hold> Lease<P, H> {
    /// Starts recording a run of the [job](crate::jobs) that has this lock's name. See [`Recording`] for an example.
    ///
    /// The start is written in the background. Pass a `period` to tell alerts how often they should expect a run.
    pub fn record_run(&self, period: Option<Duration>) -> Recording {
        self.watcher().record_run(period)
    }
}

impl LeaseWatcher {
    pub(crate) fn record_run(&self, period: Option<Duration>) -> Recording {
        let timing = period.map_or(Timing::Unknown, Timing::Period);
        Recording::start(self.state.claim.name().clone(), self.clone(), self.fence, timing)
    }
}

impl Recording {
    pub(crate) fn start(name: LockName, lease: LeaseWatcher, fence: Option<Fence>, timing: Timing) -> Self {
        let client = lease.client().clone();
        let run = Run::start(&client, &lease, fence, &timing);
        let jobs = Jobs { client: client.clone() };
        let note = RunNote { jobs: jobs.clone(), name: name.clone(), run: run.id, failure: None };
        let (end, ended) = oneshot::channel();
        let (saving_start, start_saved) = oneshot::channel();
        let (saving, saved) = oneshot::channel();
        client.cleaner.run(async move {
            if let Err(cause) = record(&jobs, &name, &timing, &lease, run, saving_start, ended).await {
                tracing::warn!("cannot record this run of {name:?}: {cause}");
            }
            drop(saving);
        });
        Self { end, start_saved, saved, details: Details::default(), note }
    }

    /// Says that processes keep the lock after [`finish`](Self::finish). Replace the note before the release.
    #[doc(hidden)]
    pub fn note_background_work(&mut self) -> RunNote {
        self.details.has_background_work = true;
        self.note.clone()
    }

    /// For the CLI: the note of this run, which it can add to after [`finish`](Self::finish).
    #[doc(hidden)]
    pub fn note(&self) -> RunNote {
        self.note.clone()
    }

    /// Sets the reason that [`finish`](Self::finish) records, such as why the run was stopped.
    ///
    /// The first 1,000 characters are kept. For a lost lease, the default is the cause of the loss.
    pub fn because(mut self, reason: Option<&str>) -> Self {
        self.details.reason = reason.map(str::to_owned);
        self
    }

    /// Attaches the end of the run's stderr, which is recorded unless the run succeeds.
    ///
    /// The last 20 lines are kept, up to 2 KiB in total, for five runs of each job. They lose their colour codes, and
    /// if they are all part of a stack trace, the error above it replaces the first ones. Every client of the store can
    /// read them, so leave this out if they may contain secrets.
    pub fn with_stderr(mut self, stderr: &str) -> Self {
        self.details.stderr = last_lines(stderr);
        self.details.is_stderr_empty = self.details.stderr.is_none();
        self
    }

    /// For the Python package: records the error with which the work has failed.
    #[doc(hidden)]
    pub fn with_error(mut self, error: WorkError) -> Self {
        (self.details.reason, self.details.stderr) = (Some(error.reason), error.text);
        self
    }

    /// Says that the run's own host has stopped it.
    pub(crate) fn stopped(mut self) -> Self {
        self.details.is_stopped = true;
        self
    }

    /// Waits briefly until the history has the start, so that the run shows even if its end is never saved.
    pub(crate) async fn await_start(&mut self, clock: &dyn Clock) {
        clock::within(clock, START_WITHIN, &mut self.start_saved).await;
    }

    /// Records how the run ended. Call it before you release the lock, or the run can appear to have vanished.
    ///
    /// It waits up to 5 s for the store, and logs a warning if the record cannot be written.
    ///
    /// # Cancel safety
    /// This call is cancel safe. Once the future has been polled, the client writes the record in the background.
    pub async fn finish(self, outcome: Outcome, exit_code: Option<u8>) {
        let _ = self.end.send((outcome, Details { exit_code, ..self.details })); // the client may be closed
        let _ = self.saved.await;
    }
}

impl RunNote {
    /// Makes the next change record a failure too. A tick that has succeeded is still not run again.
    pub fn failing(self, outcome: Outcome, exit_code: u8) -> Self {
        Self { failure: Some((outcome, exit_code)), ..self }
    }

    /// Sets the reason, if the record still has the run. It waits up to 5 s for the store, and logs a warning if that
    /// fails.
    pub async fn replace(self, reason: Option<&str>) {
        self.rewrite(|_| reason.map(str::to_owned)).await;
    }

    /// Like [`replace`](Self::replace), but keeps the earlier reason behind `news`.
    pub async fn add(self, news: &str) {
        self.rewrite(|earlier| match earlier {
            Some(earlier) if earlier.starts_with(news) => Some(earlier.to_owned()), // the write was repeated
            Some(earlier) => Some(format!("{news}; {earlier}")),
            None => Some(news.to_owned()),
        })
        .await;
    }

    async fn rewrite(self, new_reason: impl Fn(Option<&str>) -> Option<String> + Send + Sync) {
        let replace = |job: Option<Job>| {
            let Some(mut job) = job else { return Edit::Leave };
            for run in job.runs.iter_mut().chain(&mut job.last_success).filter(|run| run.id == self.run) {
                let reason = new_reason(run.reason.as_deref());
                run.has_background_work = false;
                run.reason = reason.map(|reason| reason.chars().take(MAX_REASON_CHARS).collect());
                if let Some((outcome, exit_code)) = self.failure {
                    (run.outcome, run.exit_code) = (outcome, Some(exit_code));
                }
            }
            if job.last_success.as_ref().is_some_and(|run| run.outcome != Outcome::Succeeded) {
                job.last_success = job.runs.iter().find(|run| run.outcome == Outcome::Succeeded).cloned();
            }
            Edit::Write(job)
        };
        let save = async { self.jobs.record(&self.name)?.update(replace).await?.settled("the record of the job") };
        self.jobs.try_to_save(&self.name, save).await;
    }
}

/// The task behind a [`Recording`]. It saves the start, and saves the end as soon as that arrives through `ended`.
async fn record(
    jobs: &Jobs,
    name: &LockName,
    timing: &Timing,
    lease: &LeaseWatcher,
    run: Run,
    saving_start: oneshot::Sender<()>,
    ended: oneshot::Receiver<End>,
) -> Result<(), String> {
    let clock = &*jobs.client.clock;
    // The end replaces the start, so only a failure to save the end is worth a warning.
    let save_start = async {
        if let Err(error) = jobs.save(name, timing, &run).await {
            tracing::debug!(%error, "the start of a run is not recorded");
        }
        drop(saving_start);
        std::future::pending().await
    };

    let (outcome, details) = tokio::select! {
        biased;
        end = ended => end.unwrap_or((Outcome::Failed, Details::default())),
        _ = jobs.client.closed() => {
            (Outcome::LeaseLost, Details { reason: Some("the program closed its client".into()), ..Details::default() })
        }
        never = save_start => never,
    };

    let Details { exit_code, reason, stderr, is_stderr_empty, has_background_work, is_stopped } = details;
    let ended_unix_ms = Some(wall_unix_ms(clock).max(run.started_unix_ms));
    let is_interrupted = is_stopped || outcome == Outcome::LeaseLost;
    let interrupted_unix_ms = ended_unix_ms.filter(|_| is_interrupted && run.is_overlapping_tick());
    let save_end = async {
        let reason = if reason.is_none() && outcome == Outcome::LeaseLost { lease.why_lost().await } else { reason };
        let reason = reason.map(|reason| reason.chars().take(MAX_REASON_CHARS).collect());
        let stderr = stderr.filter(|_| outcome != Outcome::Succeeded);
        let run = Run { stderr, is_stderr_empty: is_stderr_empty && outcome != Outcome::Succeeded, ..run };
        let run = Run { outcome, exit_code, ended_unix_ms, reason, interrupted_unix_ms, has_background_work, ..run };
        jobs.save(name, timing, &run).await
    };

    match clock::within(clock, SAVE_WITHIN, save_end).await {
        Some(saved) => saved.map_err(|error| error.to_string()),
        None => Err(format!("the store did not take the record within {SAVE_WITHIN:?}")),
    }
}
