//! One run of a crontab's line under its lock, from the start of the shell to the release.
//!
//! # Design
//!
//! **The shell's exit code settles the tick, and its background processes keep the lock.** Nobody can tell a backup
//! behind `&` from a tunnel that never ends. So the record has the outcome at once, and turns into a failure if such
//! work fails or has to be stopped. Rejected: a run that lasts until its last process has ended, after which a restart
//! of the host would repeat the shell's finished work.

use std::{
    io::{self, Write},
    path::Path,
    pin::pin,
    rc::Rc,
    time::Duration,
};

use fencepost::{
    Efficiency, Lease,
    any::AnyWatcher,
    clock::{self, BootClock, Clock, Moment, wall_unix_ms},
    jobs::{self, Recording},
    lock::AnyMode,
    scheduler::{Scheduled, TickTurn},
};
use tokio::sync::watch;
use tracing::Level;

use super::{crontab::Entry, host::Host, shutdown, slow_record::SlowRecord, timing};
use crate::{
    acquiring::grant_info::GrantInfo,
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        background::Programs,
        history,
        relay::Relay,
        supervisor::{End, HELD_TOO_LONG, NOT_RENEWED, Outcome, Supervisor},
    },
};

/// How the note of a run begins while its background processes have the lock.
pub(super) const UNFINISHED: &str = "its background processes have not finished";

/// How long a process that stops waits for the reader of a job's output.
const LAST_OUTPUT_WITHIN: Duration = Duration::from_secs(1);
/// How long the end of a trial waits for the store.
const NOTE_WITHIN: Duration = Duration::from_secs(5);
/// The wait for background processes reads the time of day and the schedule this often, since both can change.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A line that is about to run.
pub(super) struct Line<'a> {
    pub(super) host: &'a Host<'a>,
    pub(super) entry: Rc<Entry>,
    /// The job after the latest reload.
    pub(super) reloaded: watch::Receiver<Rc<Entry>>,
}

/// Why a line runs.
pub(super) enum Trigger {
    Tick(Box<TickTurn>),
    /// `--run`. Its success settles this tick.
    Manual {
        job: Box<Scheduled<Efficiency>>,
        tick_unix_ms: u64,
        /// Whether a host has loaded the job in this store.
        is_loaded: bool,
    },
}

/// A run that has begun.
struct Run<'a> {
    line: &'a Line<'a>,
    lease: &'a Lease<Efficiency, AnyMode>,
    watcher: AnyWatcher,
    began: Moment,
    tick_unix_ms: u64,
    attempt: u32,
    /// The latest tick at its start, which is later than its own if it runs an earlier one again.
    latest_tick_unix_ms: u64,
    /// Whether it is a rerun beyond the job's attempts, or for another reason has none after it.
    is_final: bool,
}

impl Line<'_> {
    /// Runs the line, records and logs its end, and releases the lock. The ending has no message left to print.
    pub(super) async fn run(self, mut lease: Lease<Efficiency, AnyMode>, trigger: Trigger) -> Ending {
        let began = BootClock.now();
        let (tick_unix_ms, attempt, recording) = match &trigger {
            Trigger::Tick(turn) => {
                let tick = display::instant(turn.tick_unix_ms());
                let attempts = self.entry.attempts();
                self.log(Level::INFO, &format!("runs the tick {tick}, attempt {} of {attempts}", turn.attempt()));
                (turn.tick_unix_ms(), turn.attempt(), turn.record_run_of(self.host.path.as_deref()))
            }
            Trigger::Manual { job, tick_unix_ms, .. } => {
                (*tick_unix_ms, job.manual_attempt(*tick_unix_ms).await, lease.record_run(None))
            }
        };

        let note = recording.note();
        let run = Run {
            line: &self,
            lease: &lease,
            watcher: AnyWatcher::of(&lease),
            began,
            tick_unix_ms,
            attempt,
            latest_tick_unix_ms: self
                .entry
                .schedule
                .latest_tick(wall_unix_ms(&BootClock))
                .unwrap_or(0)
                .max(tick_unix_ms),
            is_final: matches!(&trigger, Trigger::Tick(turn) if turn.repeatable_for().is_zero()),
        };
        let (supervisor, mut relay) = match self.start().await {
            Ok(started) => started,
            Err(error) => {
                let why = format!("the command could not be started: {error}");
                let outcome = End::NotStarted.with(Ending::coded("not_executable", exit::NOT_EXECUTABLE));
                let keeps_stderr = self.entry.options.keep_stderr == Some(true);
                let recording = if keeps_stderr { recording.with_stderr("") } else { recording };
                let outcome = run.record(trigger, recording.because(Some(&why)), outcome).await;
                self.log(Level::ERROR, &why);
                return outcome.ending;
            }
        };

        let (level, ending) = tokio::select! {
            biased;
            ended = run.attend(&supervisor, &mut relay, trigger, recording) => ended,
            never = timing::renew_often(&lease, &self.entry.options, &BootClock) => match never {},
        };
        let fences = GrantInfo::of(&run.watcher).fences;
        let before_release = ending.message.clone();
        let mut ending = supervisor.released(lease.release(), fences, began, ending, Some(note)).await;
        // The release adds to the message only if it has failed or found a loss.
        let level = if level == Level::INFO && ending.message != before_release { Level::WARN } else { level };
        supervisor.dismiss();

        tokio::select! {
            biased;
            () = relay.flush() => {}
            // A reader that hangs must not keep this process from ending.
            () = async {
                self.host.hand_over.wait().await;
                clock::sleep(&BootClock, LAST_OUTPUT_WITHIN).await;
            } => {}
        }
        self.log(level, &ending.message.take().unwrap_or_default());
        ending
    }

    async fn start(&self) -> io::Result<(Supervisor<'_>, Relay)> {
        let Entry { launch, input, options, .. } = &*self.entry;
        if let Some(home) = launch.directory.as_ref().filter(|home| !Path::new(home).is_dir()) {
            return Err(io::Error::other(format!("its HOME {home:?} is not a directory")));
        }
        let (stdin, mut writer) = io::pipe()?;
        match input.clone() {
            // The write fails if the command does not read it all.
            Some(text) => drop(std::thread::Builder::new().spawn(move || writer.write_all(text.as_bytes()))?),
            None => drop(writer),
        }
        let (output, stdout) = io::pipe()?;
        let (errors, stderr) = io::pipe()?;
        // An empty prefix still keeps the lines whole.
        let prefix = (options.no_prefix != Some(true)).then(|| format!("{}: ", display::harmless(&launch.name)));
        let relay = Relay::start(Some(output), errors, Some(prefix.unwrap_or_default()))?;
        let streams = [stdin.into(), stdout.into(), stderr.into()];
        Ok((self.host.launcher.start(launch, streams, self.host.locks.wait().await).await?, relay))
    }

    fn log(&self, level: Level, message: &str) {
        self.host.log(&self.entry.launch.name, level, message);
    }
}

impl Run<'_> {
    /// Waits for all processes of the line, and records the run. The ending has the last line for the log.
    async fn attend(
        &self,
        supervisor: &Supervisor<'_>,
        relay: &mut Relay,
        trigger: Trigger,
        mut recording: Recording,
    ) -> (Level, Ending) {
        let keeps_stderr = self.line.entry.options.keep_stderr == Some(true);
        let mut running = pin!(self.until_stopped(supervisor));
        let (code, finished) = tokio::select! {
            biased;
            // A slow host can learn of the background work and its failure at once. The shell still settles the tick.
            outcome = &mut running => if outcome.failed_work.is_some() {
                (0, Some(outcome))
            } else {
                let recording = history::explained(recording, &outcome, keeps_stderr.then_some(relay)).await;
                return self.summary(self.record(trigger, recording, outcome).await);
            },
            code = self.background_work(supervisor, &trigger) => (code, None),
        };
        let running = pin!(async { if let Some(outcome) = finished { outcome } else { running.await } });
        let exited_unix_ms = wall_unix_ms(&BootClock);
        let note = recording.note_background_work();

        let record = async {
            let until = display::instant(self.background_limit(supervisor, exited_unix_ms));
            let unfinished = match programs(supervisor) {
                agents if agents.are_agents() => format!("{UNFINISHED}, but are only agents, and end soon: {agents}"),
                programs => format!("{UNFINISHED}, and must end by {until}: {programs}"),
            };
            let recording = if keeps_stderr { recording.with_stderr(&relay.errors_so_far()) } else { recording };
            let recording = recording.because(Some(&unfinished));
            let outcome = End::Code(code).with(Ending::coded("ended", code).saying(unfinished));
            let (level, mut ending) = self.summary(self.record(trigger, recording, outcome).await);
            self.line.log(level, &ending.message.take().unwrap_or_default());
            ending
        };

        // The guardian needs its deadlines also while a slow store takes the record.
        let (ending, (outcome, ended)) =
            tokio::join!(record, self.await_background(supervisor, running, exited_unix_ms));
        let has_killed_work = outcome.end == End::Broken && programs(supervisor).have_work();
        if code == 0 && (has_killed_work || outcome.has_unfinished_work || outcome.failed_work.is_some()) {
            let ended = ended.filter(|_| outcome.failed_work.is_none());
            let ended = ended.or(outcome.ending.message.clone()).unwrap_or_default();
            note.failing(jobs::Outcome::Failed, outcome.ending.exit_code).replace(Some(&ended)).await;
            return (Level::ERROR, outcome.ending.saying(format!("failed after {}; {ended}", self.took())));
        }
        note.replace(ended.as_deref()).await;
        match ended {
            Some(ended) if programs(supervisor).are_agents() => (Level::INFO, ending.saying(ended)),
            Some(ended) => (Level::WARN, ending.saying(format!("warning: {ended}"))),
            None => (Level::INFO, ending.saying(format!("its background processes finished after {}", self.took()))),
        }
    }

    /// Runs the line until all its processes have ended, or this process has to stop them.
    async fn until_stopped(&self, supervisor: &Supervisor<'_>) -> Outcome {
        let grant = GrantInfo { tick: Some((self.tick_unix_ms, self.attempt)), ..GrantInfo::of(&self.watcher) };
        let mut running = pin!(supervisor.run_with(&self.watcher, grant));
        let repeatable_tick = (!self.is_final).then_some(self.tick_unix_ms);
        tokio::select! {
            biased;
            outcome = &mut running => return outcome,
            _ = self.line.host.stop.wait() => supervisor.stop_command(),
            () = shutdown::may_end(self.line.host, &self.line.entry, supervisor, repeatable_tick) => supervisor.stop_command(),
        }
        let had_the_lease = self.lease.check().is_ok();
        match running.await {
            outcome @ Outcome { end: End::Stopped, .. } if had_the_lease => outcome.interrupted(),
            outcome => outcome,
        }
    }

    /// Completes with the shell's exit code if the shell has left processes that may go on.
    async fn background_work(&self, supervisor: &Supervisor<'_>, trigger: &Trigger) -> u8 {
        let code = *supervisor.lingers_after.wait().await;
        if code != 0 && matches!(trigger, Trigger::Tick(turn) if turn.has_attempts_left()) {
            // The next attempt needs the lock.
            clock::sleep(&BootClock, supervisor.grace(&self.watcher)).await;
            supervisor.end_leftovers();
            return std::future::pending().await;
        }
        let _ = supervisor.background.subscribe().wait_for(Option::is_some).await; // the supervisor has the sender
        code
    }

    /// Waits for the background processes, and ends them at their limit. The note is `None` if they have finished.
    async fn await_background(
        &self,
        supervisor: &Supervisor<'_>,
        mut running: impl Future<Output = Outcome> + Unpin,
        exited_unix_ms: u64,
    ) -> (Outcome, Option<String>) {
        let (outcome, is_over_limit) = loop {
            let left_ms = self.background_limit(supervisor, exited_unix_ms).saturating_sub(wall_unix_ms(&BootClock));
            if left_ms == 0 {
                supervisor.end_leftovers();
                break (running.await, true);
            }
            let pause = Duration::from_millis(left_ms).min(LOOK_EVERY);
            if let Some(outcome) = clock::within(&BootClock, pause, &mut running).await {
                break (outcome, false);
            }
        };

        if outcome.end == End::Broken || outcome.runs_on {
            let note = outcome.ending.message.clone();
            return (outcome, note);
        }

        let programs = programs(supervisor);
        let why = match &outcome.stopped_because {
            None if programs.are_agents() => "its work had finished",
            _ if is_over_limit => "the next tick was due (set or raise --overlap to allow more time)",
            _ if self.line.host.hand_over.initialized() => "fencepost was shutting down",
            Some(why) => why,
            None if self.lease.deadline() == self.lease.hold_until() => HELD_TOO_LONG,
            None => NOT_RENEWED,
        };
        let note = outcome.left_behind.as_ref().map(|ended| format!("{ended}: {why}; it had left {programs}"));
        (outcome, note)
    }

    fn background_limit(&self, supervisor: &Supervisor<'_>, exited_unix_ms: u64) -> u64 {
        let Line { entry, reloaded, .. } = self.line;
        let reloaded = reloaded.borrow();
        let since = if reloaded.has_schedule_of(entry) { self.latest_tick_unix_ms } else { reloaded.loaded_unix_ms };
        let runs_at_once = entry.options.runs_at_once().min(reloaded.options.runs_at_once());
        timing::background_limit(
            &reloaded.schedule,
            runs_at_once,
            since,
            exited_unix_ms,
            supervisor.grace(&self.watcher),
        )
    }

    /// Stores the end of the run, and logs its exit code first if that takes long.
    async fn record(&self, trigger: Trigger, recording: Recording, outcome: Outcome) -> Outcome {
        let Line { host, entry, .. } = self.line;
        let slow_record = SlowRecord::new(host.global, &entry.launch.name, &outcome);
        slow_record.beside(self.store_end(trigger, recording, outcome)).await
    }

    /// Stores the end of the run in the job's history and in its tick log.
    async fn store_end(&self, trigger: Trigger, recording: Recording, mut outcome: Outcome) -> Outcome {
        tokio::select! {
            () = timing::await_store(self.lease, &self.line.entry.options, &BootClock) => {}
            _ = self.line.host.stop.wait() => {}
        }

        let exit_code = Some(outcome.ending.exit_code);
        match trigger {
            Trigger::Tick(turn) if outcome.cut_short => turn.finish_stopped(exit_code, recording).await,
            Trigger::Tick(turn) => return history::finish_tick(*turn, recording, outcome).await,
            Trigger::Manual { job, tick_unix_ms, is_loaded } => {
                let result = history::for_history(&outcome);
                if result == jobs::Outcome::Succeeded {
                    let tick = display::instant(tick_unix_ms);
                    let place = if is_loaded { "" } else { " in this store, where no host has loaded the job" };
                    outcome.ending = outcome.ending.adding_any(match job.settle(self.lease, tick_unix_ms).await {
                        Ok(is_settled) => is_settled.then(|| format!("the tick {tick} needs no further run{place}")),
                        Err(error) => Some(format!("a host may still run the tick {tick}: {error}")),
                    });
                }

                recording.finish(result, exit_code).await;
                if !is_loaded {
                    self.note_trial().await;
                }
            }
        }

        outcome
    }

    async fn note_trial(&self) {
        let jobs = self.line.host.locks.wait().await.jobs();
        if !matches!(clock::within(&BootClock, NOTE_WITHIN, jobs.note_trial(self.lease.name())).await, Some(Ok(()))) {
            self.line.log(Level::WARN, "warning: cannot record that this run was a trial, so it can raise an alarm");
        }
    }

    fn summary(&self, mut outcome: Outcome) -> (Level, Ending) {
        let took = self.took();
        let (level, summary) = match (history::for_history(&outcome), outcome.ending.exit_code) {
            (jobs::Outcome::Succeeded, _) => (Level::INFO, format!("succeeded after {took}")),
            (_, code) => (Level::ERROR, format!("failed after {took} with exit code {code}")),
        };
        let details = outcome.ending.message.take();
        (level, outcome.ending.saying(summary).adding_any(details))
    }

    fn took(&self) -> String {
        display::span(BootClock.now().since(self.began))
    }
}

/// The programs that the guardian has last seen in the background.
fn programs(supervisor: &Supervisor<'_>) -> Programs {
    supervisor.background.borrow().clone().unwrap_or_default()
}
