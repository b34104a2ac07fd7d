//! `fencepost run`: acquires the locks, lets the guardian start the command, and exits with the command's exit code.
//!
//! # Design
//!
//! **`--once-per` checks under the lock, and the period counts from the start of the run.** Before the lock is held,
//! the job could be due for two hosts. Counted from the end, a long job would drift away from its timer. A failed run
//! counts unless `--retry-failed` is given: a job that fails everywhere would otherwise run on all hosts, one after the
//! other. Rejected: holding the lock for the whole period, which occupies a process (`--min-hold` does that).

mod rerun;
mod schedule;

use std::time::Duration;

use clap::Args;
use fencepost::{
    Attempt, Efficiency, Locks, Ttl, Wait,
    any::{AnyLease, AnyWatcher},
    claim::{Contention, Holder, Mode},
    clock::{self, BootClock, Clock, Moment},
    jobs::{Origin, Recording, RunNote},
    once::{Due, Tick, Turn},
    scheduler::{Scheduled, TickBegun, TickTurn},
};

use self::{rerun::Rerun, schedule::OnSchedule};
use crate::{
    acquiring::{connection, grant_info::GrantInfo, long_wait::LongWait, request, wait_timeout::WaitTimeout},
    arguments::{
        CommandFlags, Global, LeaseFlags, OnLost, SignalFlags, Wanted,
        values::{period, span},
    },
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        drain,
        guardian::LockedCommand,
        history, origin,
        relay::Relay,
        supervisor::{End, Outcome, Supervisor},
    },
};

/// How long `--once-per` waits before it inspects a busy lock again, and how long it waits for the reply.
const SECOND_LOOK: Duration = Duration::from_millis(100);
/// Clocks differ, so a holder that began up to this long before a tick still counts as the run of that tick.
const CLOCK_SKEW: Duration = Duration::from_secs(30);
const NOT_STARTED: &str = "the command was not started";

#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) wanted: Wanted,
    #[command(flatten)]
    on_schedule: OnSchedule,
    /// Run only if no host has started the command within this time
    ///
    /// Use this when the same timer fires on many hosts at an interval; with cron, use --schedule instead. Pass the
    /// timer's interval. The period begins when the command starts, by the store's clock, and the next call may be
    /// early by a tenth of it, but at most a minute.
    ///
    /// If the command is not due, `fencepost` exits with --busy-code, as it does with `--wait 0s` while another host is
    /// running it. So that cron sends no mail about that, it prints a message only on a terminal or with --verbose.
    #[arg(long, value_name = "PERIOD", value_parser = period, conflicts_with_all = ["shared", "permits"])]
    pub(crate) once_per: Option<Ttl>,
    /// Don't let a failed run use up the period of --once-per
    ///
    /// By default it does, because a job that fails everywhere would otherwise run on one host after the other. Use
    /// this flag if the next call should repeat a command that failed or was stopped. A command that has succeeded is
    /// not repeated, even if its background work then fails.
    #[arg(long, requires = "once_per")]
    pub(crate) retry_failed: bool,
    /// Record this run for `fencepost jobs`
    ///
    /// Use this to see from any host when the command last ran and how it ended. With --schedule or --once-per, runs
    /// are always recorded.
    #[arg(long)]
    pub(crate) record: bool,
    #[command(flatten)]
    rerun: Rerun,
    /// Save the end of a failed run's stderr
    ///
    /// If a recorded run fails, its last 20 lines are kept in the store, so that `fencepost jobs` can show why. Every
    /// client of the store can read them. The command's stderr is then a pipe rather than a terminal.
    #[arg(long)]
    keep_stderr: bool,
    #[command(flatten)]
    pub(crate) lease_flags: LeaseFlags,
    /// Hold the lock for at least this long
    ///
    /// Use this with `--wait 0s` for a short cron job on hosts whose clocks differ, so that a host that starts a little
    /// later finds the lock taken and skips the job. Without `--wait 0s`, that host would wait and then run the job
    /// again. A signal that ends `fencepost` cuts the time short, except that after KILL the lock stays held until its
    /// TTL runs out, if the store has one.
    #[arg(long, value_name = "SPAN", value_parser = span, default_value = "0s")]
    pub(crate) min_hold: Duration,
    #[command(flatten)]
    signal_flags: SignalFlags,
    #[command(flatten)]
    pub(crate) command_flags: CommandFlags,
}

impl Run {
    pub(super) fn is_for_several_hosts(&self) -> bool {
        self.on_schedule.is_set() || self.once_per.is_some()
    }

    pub(super) fn refusal(&self) -> Option<String> {
        let refusal = self.on_schedule.lacks_quotes(&self.wanted).or_else(|| self.wanted.refusal());
        let refusal = refusal.or_else(|| self.wanted.about_one(self.once_per.is_some(), "--once-per"));
        let refusal = refusal.or_else(|| self.wanted.about_one(self.record, "--record"));
        let refusal = refusal.or_else(|| self.wanted.about_one(self.rerun.is_set, "--rerun"));
        let refusal = refusal.or_else(|| self.on_schedule.refusal(&self.wanted, &self.lease_flags));
        if refusal.is_some() {
            return refusal;
        }
        if self.keep_stderr && !self.record && !self.rerun.is_set && !self.is_for_several_hosts() {
            return Some(
                "--keep-stderr saves stderr in the record of a run, but this run is not recorded; add \
                --record, or remove --keep-stderr"
                    .into(),
            );
        }
        let most = self.lease_flags.max_hold.unwrap_or(Duration::MAX);
        if self.min_hold > most {
            return Some(format!("--min-hold {:?} must not be longer than --max-hold {most:?}", self.min_hold));
        }
        self.command_flags.refusal(&self.lease_flags).or_else(|| self.lease_flags.refusal())
    }

    /// The period that this call has to claim.
    fn period(&self) -> Option<Duration> {
        self.once_per.filter(|_| !self.rerun.is_set).map(Ttl::get)
    }

    /// Has the flags that `--rerun` needs in order to run the command in the same way.
    fn origin(&self) -> Origin {
        let (permits, of) = match self.wanted.mode() {
            Mode::Permits { count, of } => (Some(count), Some(of)),
            _ => (None, None),
        };
        let on_lost = match self.command_flags.on_lost {
            OnLost::Term => None,
            OnLost::Kill => Some("kill"),
            OnLost::Ignore => Some("ignore"),
        };
        let flags = [
            origin::switch("shared", self.wanted.mode() == Mode::Shared),
            origin::value("permits", permits),
            origin::value("of", of),
            origin::span("ttl", Some(self.lease_flags.ttl.get()).filter(|ttl| *ttl != Ttl::DEFAULT.get())),
            origin::span("max-hold", self.lease_flags.max_hold),
            origin::span("grace", self.command_flags.grace),
            origin::value("on-lost", on_lost),
            origin::switch("fenced", self.command_flags.fenced),
            origin::switch("keep-stderr", self.keep_stderr),
            origin::switch("signal-main-only", self.signal_flags.signal_main_only),
        ];
        origin::here("run", flags)
    }
}

/// Runs `fencepost run`.
pub(crate) fn run(global: &Global, run: &Run) -> Ending {
    let wait_timeout = WaitTimeout::begin(run.lease_flags.wait);
    let locked = LockedCommand::new(global, &run.wanted.names, &run.lease_flags, &run.command_flags);
    let signals_main_only = run.signal_flags.signal_main_only;
    let locked = LockedCommand { mode: run.wanted.mode(), min_hold: run.min_hold, signals_main_only, ..locked };
    let cannot_keep = |error| Ending::internal(format!("cannot keep the command's stderr: {error}"));
    let (errors, stderr) = match run.keep_stderr.then(std::io::pipe).transpose() {
        Ok(pipe) => pipe.unzip(),
        Err(error) => return cannot_keep(error),
    };
    let ending = locked.supervise_with(stderr.map(Into::into), async |supervisor| {
        let mut relay = errors
            .as_ref()
            .map(|errors| Relay::start(None, errors.try_clone()?, None))
            .transpose()
            .map_err(cannot_keep)?;
        let ending = Invocation { run, supervisor, wait_timeout }.execute(relay.as_mut()).await;
        if let Some(relay) = &mut relay {
            let _ = supervisor.unless_interrupted(relay.flush()).await; // the command's own ending counts
        }
        ending
    });
    errors.into_iter().for_each(drain::leave_behind);
    ending
}

/// One call of `fencepost run`.
struct Invocation<'a> {
    run: &'a Run,
    supervisor: &'a Supervisor<'a>,
    wait_timeout: WaitTimeout,
}

/// The locks are held.
struct Acquired {
    held: AnyLease,
    at: Moment,
    timing: Timing,
}

/// How the command has ended, and the note in its record if it has one.
type Ran = (Outcome, Option<RunNote>);

/// Decides whether the command is due.
enum Timing {
    Always,
    /// `--once-per`: the turn is not claimed yet.
    Period(Box<Tick>),
    /// `--schedule`: the attempt is claimed.
    Schedule(Box<TickTurn>),
}

impl Invocation<'_> {
    async fn execute(&self, stderr: Option<&mut Relay>) -> Result<Ending, Ending> {
        let is_rerun = self.run.rerun.is_set;
        if !is_rerun {
            self.run.on_schedule.warn(self.supervisor.locked.global);
        }
        let connect_within = self.run.on_schedule.time_to_connect().filter(|_| self.run.lease_flags.wait.is_none());
        let connecting = connect_within.map_or(self.wait_timeout, |limit| WaitTimeout::begin(Some(limit)));
        let locks = &self.supervisor.open(connecting).await?;
        let acquiring = async {
            let job = if is_rerun {
                self.run.rerun.job(locks, &self.run.wanted).await?
            } else {
                locks.jobs().set_origin(self.run.origin());
                self.run.on_schedule.job(locks, self.run.wanted.names[0].as_str())?
            };
            match job {
                Some(job) => self.acquire_on_schedule(locks, job).await,
                None => self.acquire(locks).await,
            }
        };

        let acquired = self.supervisor.unless_interrupted(acquiring).await.and_then(|acquired| acquired);
        let waited = self.wait_timeout.spent();
        let ending = match acquired {
            Ok(acquired) => self.hold(acquired, stderr).await,
            Err(ending) => {
                // Before this process ends, leave the queues, and release the locks that it already got of several.
                self.wait_timeout.bound_cleanup(locks.close()).await;
                ending
            }
        };
        let _ = self.supervisor.unless_interrupted(connection::close_for_cleanup(locks)).await; // the command's own ending counts
        Ok(Ending { waited_ms: Some(exit::millis(waited)), ..ending })
    }

    async fn acquire(&self, locks: &Locks<Efficiency>) -> Result<Acquired, Ending> {
        let LockedCommand { global, names, lease_flags, .. } = &self.supervisor.locked;
        let mut timing = Timing::Always;
        let mut period_began = None;
        if let Some(period) = self.run.period() {
            // Note which period this call belongs to, before it waits for the lock.
            let work = locks.once_per(names[0].as_str(), period)?;
            timing = Timing::Period(Box::new(self.wait_timeout.insist(async || work.tick().await).await?));
            period_began = Some(clock::wall_unix_ms(&BootClock).saturating_sub(exit::millis(period)));
        }
        let acquiring = request::acquire(global, locks, &self.run.wanted, lease_flags, self.wait_timeout);
        match LongWait::new(global, locks, names).usual_since(period_began).beside(acquiring).await? {
            Attempt::Acquired(held) => Ok(Acquired { held, at: BootClock.now(), timing }),
            Attempt::Busy(busy) => Err(self.busy(&busy, self.holder_runs_this_period(locks, &busy).await)),
        }
    }

    async fn acquire_on_schedule(
        &self,
        locks: &Locks<Efficiency>,
        job: Scheduled<Efficiency>,
    ) -> Result<Acquired, Ending> {
        let LockedCommand { global, names, mode, lease_flags, command_flags, .. } = &self.supervisor.locked;
        let job = if lease_flags.wait.is_some() { job.wait(self.wait_timeout.left()) } else { job };
        let rerun = &self.run.rerun;
        let call = if rerun.is_set { job.call_again(rerun.tick).await? } else { job.call().await? };
        let tick_began = call.tick_unix_ms().saturating_sub(exit::millis(CLOCK_SKEW));

        let acquire = |wait| {
            let wait_timeout = WaitTimeout::begin(match wait {
                Wait::Once => Some(Duration::ZERO),
                Wait::AtMost(limit) => Some(limit),
                Wait::Forever => None,
            });
            let acquiring = locks.lock(names[0].as_str()).with(request::options(lease_flags, wait_timeout)).attempt();
            let acquiring = request::await_unless_nested(global, locks, names, *mode, wait_timeout, acquiring);
            LongWait::new(global, locks, names).usual_since(Some(tick_began)).beside(acquiring)
        };

        match call.begin(acquire).await.map_err(|error| Ending::from(error).adding(NOT_STARTED))? {
            TickBegun::Ours { lease, turn, acquired_at } => {
                Ok(Acquired { held: lease.into(), at: acquired_at, timing: Timing::Schedule(turn) })
            }
            TickBegun::Skipped(skipped) if rerun.is_set => {
                Err(Ending::usage(display::harmless(&skipped.to_string())).adding(NOT_STARTED))
            }
            TickBegun::Busy { contention, .. } if rerun.is_set => Err(self.busy(&contention, false)),
            TickBegun::Skipped(skipped) => Err(self.run.on_schedule.not_due(&skipped, command_flags.busy_code)),
            TickBegun::Busy { contention, tick_has_begun: true }
                if lease_flags.wait.is_some() && self.run.on_schedule.attempts() > 1 =>
            {
                Err(self.busy(&contention, false).adding(schedule::WAIT_TOO_SHORT))
            }
            TickBegun::Busy { contention, tick_has_begun: true } => Err(self.busy(&contention, true)),
            TickBegun::Busy { contention, tick_has_begun: false } => {
                Err(Ending::busy(names, *mode, &contention, exit::OVERDUE).adding(schedule::NOBODY_HAS_RUN))
            }
        }
    }

    /// A `usual` ending prints no message under cron.
    fn busy(&self, contention: &Contention, usual: bool) -> Ending {
        let LockedCommand { names, mode, command_flags, .. } = &self.supervisor.locked;
        Ending { usual, ..Ending::busy(names, *mode, contention, command_flags.busy_code).adding(NOT_STARTED) }
    }

    async fn hold(&self, Acquired { mut held, at, timing }: Acquired, stderr: Option<&mut Relay>) -> Ending {
        let fences = GrantInfo::of(&held).fences;
        let (outcome, mut note) = match timing {
            Timing::Always => self.run_command(&held, stderr).await,
            Timing::Schedule(turn) => self.run_tick(&held, *turn, stderr).await,
            Timing::Period(tick) => match self.claim_period(*tick, &held).await {
                Ok(turn) => {
                    let (outcome, note) = self.run_command(&held, stderr).await;
                    (self.settle_period(turn, outcome).await, note)
                }
                Err(ending) => {
                    let released = self.supervisor.released(held.release(), fences, at, ending.clone(), None);
                    return self.wait_timeout.bound_cleanup(released).await.unwrap_or(ending);
                }
            },
        };
        let Outcome { ending, by_our_signal, .. } = outcome;
        let loss = if by_our_signal { None } else { self.keep_for_min_hold(&held, at).await };
        let ending = match loss {
            Some(loss) => self.supervisor.with_loss_after_the_end(ending, &loss, note.take()).await,
            None => ending,
        };
        self.supervisor.released(held.release(), fences, at, ending, note).await
    }

    /// Runs the command, with a record if the flags ask for one.
    async fn run_command(&self, held: &AnyWatcher, stderr: Option<&mut Relay>) -> Ran {
        let period = self.run.period();
        let recording = (self.run.record || self.run.rerun.is_set || period.is_some()).then(|| held.record_run(period));
        let note = recording.as_ref().map(Recording::note);
        let outcome = self.supervisor.run(held).await;
        if let Some(recording) = recording {
            history::finish(recording, &outcome, stderr).await;
        }
        (outcome, note)
    }

    /// Runs the command as an attempt at a tick, and stores how the attempt ended.
    async fn run_tick(&self, held: &AnyWatcher, turn: TickTurn, stderr: Option<&mut Relay>) -> Ran {
        let recording = turn.record_run();
        let note = recording.note();
        let grant = GrantInfo { tick: Some((turn.tick_unix_ms(), turn.attempt())), ..GrantInfo::of(held) };
        let outcome = self.supervisor.run_with(held, grant).await;
        let recording = history::explained(recording, &outcome, stderr).await;
        (history::finish_tick(turn, recording, outcome).await, Some(note))
    }

    /// `--once-per`: claims the turn under the lock, so that no host finds the command due while another one runs it.
    async fn claim_period(&self, tick: Tick, held: &AnyWatcher) -> Result<Turn, Ending> {
        let name = &self.run.wanted.names[0];
        // The wait timeout does not limit this claim, since a dropped claim can still use up the period.
        let claiming = self.supervisor.unless_interrupted(tick.claim());

        let due = tokio::select! {
            biased;
            due = claiming => due??,
            (_, reason) = held.lost() => {
                let reason = held.explain(&reason);
                let message = format!("lock {name:?}: the lease is lost: {reason}; {NOT_STARTED}");
                return Err(Ending::coded("lost", exit::LOST).saying(message));
            }
        };

        match due {
            Due::Now(turn) => Ok(turn),
            Due::Later { by, since_unix_ms } => {
                let by = display::claimant(&by);
                let since = display::instant(since_unix_ms);
                let message = format!("not due: {by} started {name} at {since} ({} ago)", display::age(since_unix_ms));
                Err(Ending {
                    usual: true,
                    ..Ending::coded("not_due", self.run.command_flags.busy_code).saying(message)
                })
            }
        }
    }

    /// `--once-per`: whether another client does the work of this period. A holder that is older than one period may
    /// hang.
    async fn holder_runs_this_period(&self, locks: &Locks<Efficiency>, busy: &Contention) -> bool {
        let Some(period) = self.run.period() else { return false };
        let is_recent = |holder: &Holder| {
            let age_ms = holder.since_unix_ms.map(|since| clock::wall_unix_ms(&BootClock).saturating_sub(since));
            age_ms.is_some_and(|age_ms| Duration::from_millis(age_ms) < period)
        };
        if busy.holder.iter().any(is_recent) {
            return true;
        }
        // In a directory, the winner locks the file before it records itself there.
        clock::sleep(&BootClock, SECOND_LOOK).await;
        let states = clock::within(&BootClock, SECOND_LOOK, locks.store().inspect(self.run.wanted.names.first())).await;
        matches!(states, Some(Ok(states)) if states.iter().all(|lock| lock.holders.iter().any(is_recent)))
    }

    /// Gives the turn back if the command did not start. With `--retry-failed`, it also does so if the command failed
    /// or was cut short.
    async fn settle_period(&self, turn: Turn, mut outcome: Outcome) -> Outcome {
        let is_due_again = match outcome.end {
            End::TooLate | End::NotStarted => true,
            End::Code(0) if !outcome.cut_short => false,
            End::Code(_) | End::Stopped | End::Broken => self.run.retry_failed,
        };
        if is_due_again && let Err(error) = turn.give_back().await {
            outcome.ending = outcome.ending.adding(format!("this run still counts for the period: {error}"));
        }
        outcome
    }

    /// Keeps the lock until `--min-hold` is over or a signal asks this process to end. Returns the message about a loss
    /// that comes first.
    async fn keep_for_min_hold(&self, held: &AnyWatcher, began: Moment) -> Option<String> {
        let until = began.after(self.run.min_hold);
        tokio::select! {
            biased;
            () = BootClock.sleep_until(until) => None,
            (_, reason) = held.lost() => {
                Some(format!("the lease was lost before --min-hold was over: {}", held.explain(&reason)))
            }
            _ = self.supervisor.signals.next_end() => None,
        }
    }
}
