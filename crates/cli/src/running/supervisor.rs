//! Runs a command under a lease: starts it through the guardian, and forwards signals, deadlines and losses to the
//! guardian.
//!
//! # Design
//!
//! **The command's environment names the store of its lock, or a URL that every `fencepost` refuses.**
//! `FENCEPOST_STORE` and `FENCEPOST_NAMESPACE` are set to what `fencepost` itself uses. A nested call on another store
//! would find every lock free, and an owner token means nothing without its store. A URL with a secret never reaches
//! the environment: the command gets `withheld:` and the rest of the URL, which the command line and the library refuse
//! with the reason. Rejected: removing the variable, since a nested call would use the default directory and exclude
//! nobody; passing the URL in a descriptor or a file, which every program that the command starts could read as easily
//! as the environment. For a named store, the text also has the name and its file, where a nested call finds the URL.

mod ending;
mod interruption;
mod job_control;
mod launcher;
mod leftovers;
mod orphans;
mod outcome;
mod probe;
mod release;
mod store;

use std::{
    cell::Cell,
    io,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

use fencepost::{
    Efficiency, Locks, Ttl,
    any::AnyWatcher,
    capabilities::FreedOnDeath,
    claim::LossReason,
    clock::{self, BootClock, Clock, Moment},
};
use fencepost_core::presence::Presence;
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal};
use tokio::sync::{SetOnce, watch};

use self::{
    job_control::{RunsIn, undo_stop_key},
    leftovers::{Leftovers, asks_to_end},
    store::SupervisedStore,
};
pub(crate) use self::{
    launcher::{Launch, Launcher, MAX_LAUNCH_BYTES},
    outcome::{End, Outcome},
    probe::{Probe, ProbeFailure},
};
use crate::{
    acquiring::{connection, grant_info::GrantInfo, wait_timeout::WaitTimeout},
    arguments::{Global, OnLost},
    os::{
        self, Caught, Change, Process,
        fork::{self, Side},
        signals::{self, Signals},
        terminal::Terminal,
        tree,
        watched_fd::WatchedFd,
    },
    output::exit::{self, Ending},
    running::{
        background::Programs,
        guardian::{self, LockedCommand, ProcessOptions, plan::KILLING_LASTS},
        wire::{Channel, Report, Request, Start},
    },
    runtime,
};

pub(crate) const NOT_RENEWED: &str = "the lease was not renewed in time";
pub(crate) const HELD_TOO_LONG: &str = "the time limit --max-hold is over";

/// The process that holds the lease. Its guardian runs the command.
pub(crate) struct Supervisor<'a> {
    pub(crate) locked: LockedCommand<'a>,
    pub(crate) signals: Signals,
    /// Set to the command's exit code when it has ended and has left processes behind.
    pub(crate) lingers_after: SetOnce<u8>,
    /// Their programs, once the guardian has listed them.
    pub(crate) background: watch::Sender<Option<Programs>>,
    /// If the release finds the lock gone before this time, another holder may have worked beside the command. After
    /// it, the lease has simply run out since the command's end.
    unexplained_until: Cell<Moment>,
    /// Whether this process has forwarded INT, QUIT or TERM to the command.
    is_asked_to_end: Cell<bool>,
    /// Whether it has forwarded a HUP that the health check has not seen yet.
    is_asked_to_reload: Cell<bool>,
    /// Why this process stops the command although it still has the lease.
    stop_reason: Cell<Option<String>>,
    channel: Arc<Channel<WatchedFd>>,
    /// The owner tokens whose release waits for the end of the command.
    owners_in_use: watch::Sender<Vec<String>>,
    /// `None` if a [`Launcher`] has started the guardian. It is then no child of this process.
    guardian: Option<&'a Process>,
    terminal: Option<Terminal>,
    /// When the store frees the lock of a dead holder. `open` sets it.
    freed_on_death: Cell<FreedOnDeath>,
    /// Whether the store's leases depend on this client's session. Such a lease counts from a heartbeat, so it can fall
    /// to half its TTL.
    by_session: Cell<bool>,
}

impl LockedCommand<'_> {
    /// Forks the guardian and runs `with_it` on a runtime. Call it before any thread exists.
    pub(crate) fn supervise(self, with_it: impl AsyncFnOnce(&Supervisor<'_>) -> Result<Ending, Ending>) -> Ending {
        self.supervise_with(None, with_it)
    }

    /// Like [`supervise`](Self::supervise), with another stderr for the command.
    pub(crate) fn supervise_with(
        self,
        stderr: Option<OwnedFd>,
        with_it: impl AsyncFnOnce(&Supervisor<'_>) -> Result<Ending, Ending>,
    ) -> Ending {
        let options = |mask| ProcessOptions { mask, stdin: None, stderr, variables: Vec::new(), directory: None };
        let forked = fork_helper(self.global, |channel, mask| guardian::run(channel, &self, &options(mask)));
        let (guardian, channel, held) = match forked {
            Ok(forked) => forked,
            Err(error) => return Ending::internal(format!("cannot start the guardian process: {error}")),
        };
        self.global.start_logging();

        let ending = runtime::block_on(async {
            let supervisor = Supervisor {
                locked: self,
                channel: Arc::new(channel.watched().map_err(broken)?),
                owners_in_use: watch::Sender::default(),
                signals: Signals::of(held).map_err(broken)?,
                lingers_after: SetOnce::new(),
                background: watch::Sender::default(),
                unexplained_until: Cell::default(),
                is_asked_to_end: Cell::default(),
                is_asked_to_reload: Cell::default(),
                stop_reason: Cell::default(),
                guardian: Some(&guardian),
                terminal: Terminal::of_this_session(),
                freed_on_death: Cell::new(FreedOnDeath::AtOnce),
                by_session: Cell::new(false),
            };

            if supervisor.locked.command_flags.on_lost == OnLost::Ignore && !supervisor.locked.global.quiet {
                exit::say(
                    "warning: with --on-lost ignore, the command continues without the lock if the lease is lost",
                );
            }

            let ending = tokio::select! {
                biased;
                ending = with_it(&supervisor) => ending,
                never = os::keep_reaping() => match never {},
            };
            supervisor.dismiss();
            ending
        });

        await_end(&guardian);
        ending
    }
}

/// Forks the guardian or the launcher, and returns it, the channel to it, and the blocked signals. `main` gets the
/// other end, and the signals that were blocked before. Call it before any other thread exists.
fn fork_helper(
    global: &Global,
    main: impl FnOnce(Channel, SigSet),
) -> io::Result<(Process, Channel, signals::Blocked)> {
    let held = signals::hold()?;
    // A credential plugin would inherit an ignored SIGCHLD, and could not wait for its own children.
    fork::hear_of_children()?;

    // If the guardian is killed, this process becomes the command's parent and ends it.
    tree::adopt_orphans()?;
    if tree::is_out_of_sight() && !global.quiet {
        exit::say(
            "warning: /proc belongs to another pid namespace, so processes that the command starts can outlive the lock; \
             mount a /proc for this one",
        );
    }

    let (near, far) = Channel::pair()?;
    match fork::fork()? {
        Side::Parent(guardian) => Ok((guardian, near, held)),
        Side::Child => {
            drop(near);
            main(far, held.before);
            std::process::exit(0)
        }
    }
}

/// Waits for the guardian, which ends when the channel closes. Otherwise process 1 would inherit the guardian.
/// In many containers, process 1 never reaps a process that it did not start.
fn await_end(guardian: &Process) {
    // This is longer than the guardian needs to kill the command. Without a limit, a stopped guardian would block this
    // process.
    guardian.ends_within(2 * KILLING_LASTS);
    while let Change::Of(..) = os::next_change() {}
}

impl Supervisor<'_> {
    pub(crate) async fn open(&self, wait_timeout: WaitTimeout) -> Result<Locks<Efficiency>, Ending> {
        self.open_with(wait_timeout, |builder| builder).await
    }

    /// Like [`open`](Self::open), with more settings.
    pub(crate) async fn open_with(
        &self,
        wait_timeout: WaitTimeout,
        set_up: fn(fencepost::LocksBuilder<'_>) -> fencepost::LocksBuilder<'_>,
    ) -> Result<Locks<Efficiency>, Ending> {
        let opening =
            connection::open_with(self.locked.global, self.locked.command_flags.fenced, wait_timeout, |builder| {
                let names = self.locked.names.clone();
                let guardian = Arc::downgrade(&self.channel);
                let owners_in_use = self.owners_in_use.subscribe();
                set_up(builder).layer(|inner| SupervisedStore { inner, names, guardian, owners_in_use })
            });
        let locks = self.unless_interrupted(opening).await??;
        self.freed_on_death.set(locks.capabilities().freed_on_death);
        self.by_session.set(!locks.capabilities().any_client_renews());
        Ok(locks)
    }

    /// The time between TERM and KILL. It leaves the renewals their share of the TTL that the store has granted.
    pub(crate) fn grace(&self, held: &AnyWatcher) -> Duration {
        let most = held.ttl().map_or(Duration::MAX, |ttl| ttl / if self.by_session.get() { 3 } else { 2 });
        self.locked.command_flags.grace(&self.locked.lease_flags).min(most)
    }

    /// Runs the command under the lease, from its start to its end.
    pub(crate) async fn run(&self, held: &AnyWatcher) -> Outcome {
        self.run_with(held, GrantInfo::of(held)).await
    }

    /// Like [`run`](Self::run), and the command finds `grant` in its environment.
    pub(crate) async fn run_with(&self, held: &AnyWatcher, grant: GrantInfo) -> Outcome {
        let owners = GrantInfo::of(held).owners;
        if self.locked.command_flags.on_lost != OnLost::Ignore {
            self.owners_in_use.send_modify(|in_use| in_use.extend_from_slice(&owners));
        }

        let _in_use =
            Presence::until(|| self.owners_in_use.send_modify(|in_use| in_use.retain(|owner| !owners.contains(owner))));
        let term = grant.term;
        match self.start(held, grant) {
            Ok(place) => {
                let outcome = self.attend(held, term, place).await;
                let broken_by = held.broken_by().await.map(|entry| entry.to_string());
                let stopped_because = outcome.stopped_because.map(|why| broken_by.clone().unwrap_or(why));
                Outcome { ending: outcome.ending.adding_any(broken_by), stopped_because, ..outcome }
            }
            Err(error) => {
                let message =
                    format!("cannot pass the lock to the guardian process: {error}; the command was not started");
                End::NotStarted.with(Ending::internal(message))
            }
        }
    }

    /// Ends the command as after a loss: with TERM, and with KILL after the grace time.
    pub(crate) fn stop_command(&self) {
        self.send(&Request::Lost);
    }

    /// Like [`stop_command`](Self::stop_command), and the outcome gives `reason` for the stop.
    pub(crate) fn stop_command_because(&self, reason: String) {
        self.stop_reason.set(Some(reason));
        self.stop_command();
        self.wake_guardian();
    }

    /// Ends the processes that the command has left behind. Unlike a stop, that spares shared daemons.
    pub(crate) fn end_leftovers(&self) {
        self.send(&Request::EndLeftovers);
    }

    /// Whether a signal has asked the command to end, so that it may be finishing its work.
    pub(crate) fn is_asked_to_end(&self) -> bool {
        self.is_asked_to_end.get()
    }

    /// Whether the command has got HUP since the last call, so that it may be reloading.
    pub(crate) fn take_reload_request(&self) -> bool {
        self.is_asked_to_reload.take()
    }

    /// Tells the guardian that this process has released the lock, or has tried to.
    pub(crate) fn dismiss(self) {
        self.send(&Request::NoRelease);
    }

    fn start(&self, held: &AnyWatcher, grant: GrantInfo) -> io::Result<RunsIn> {
        let locks = held.descriptors()?;
        let job = self.terminal.as_ref().and_then(Terminal::shared_by);
        let start = Start {
            grant,
            descriptors: locks.len(),
            ends_with_supervisor: self.freed_on_death.get() == FreedOnDeath::AtOnce && locks.is_empty(),
            deadline: held.deadline().map(Moment::as_nanos),
            grace: self.grace(held),
            job: job.map(Pid::as_raw_pid),
            terminal: job.is_none() && self.terminal.as_ref().is_some_and(Terminal::is_ours),
        };
        let locks: Vec<_> = locks.iter().map(AsFd::as_fd).collect();
        self.channel.send(&Request::Start(start), &locks)?;
        Ok(if job.is_some() { RunsIn::InThisJob } else { RunsIn::Own(None) })
    }

    fn send(&self, request: &Request) {
        // If the guardian is gone, the next read finds the channel closed.
        let _ = self.channel.send(request, &[]);
    }

    /// Sends CONT to the guardian. It must act now, and a signal may have stopped it.
    fn wake_guardian(&self) {
        self.guardian.into_iter().for_each(Process::resume);
    }

    async fn attend(&self, held: &AnyWatcher, term: Option<u64>, mut place: RunsIn) -> Outcome {
        let mut lost = None;
        let mut announced = held.deadline();
        let mut came = Vec::new();
        let mut command: Option<Pid> = None;
        let mut leftovers: Option<Leftovers> = None;
        let mut overdue = None;
        self.stop_reason.set(None);

        loop {
            tokio::select! {
                biased;
                // Signals come first, so that this process sees a key's signal before the report that the command died
                // of it.
                caught = self.signals.next() => {
                    if caught.number == Signal::CONT.as_raw() {
                        self.lend_terminal(place);
                    }
                    if caught.by_key {
                        undo_stop_key(caught.number, place); // the command may ignore the key
                    }
                    if caught.number == Signal::HUP.as_raw() {
                        self.is_asked_to_reload.set(true);
                    }
                    came.push(caught);
                    self.is_asked_to_end.set(asked_to_end(&came, None));
                    let command_got_it = caught.by_key && place == RunsIn::InThisJob && command.is_some();
                    if !command_got_it {
                        self.send(&Request::Signal(caught.number));
                        self.wake_guardian();
                    }
                    if asks_to_end(caught.number) || leftovers.is_some() && signals::is_fatal(caught.number) {
                        self.send(&Request::Interrupted);
                    }
                    // The guardian reports only a stop of the command itself.
                    if leftovers.is_some() && caught.number == Signal::TSTP.as_raw() {
                        self.stop_as_well(caught.number, place, &mut came);
                    }
                }
                report = self.channel.next() => match report {
                    Some(Report::Started(pid)) => {
                        self.unexplained_until.set(Moment::END);
                        command = Pid::from_raw(pid);
                        if let RunsIn::Own(group) = &mut place {
                            *group = command;
                        }
                    }
                    Some(Report::NotStarted(error)) => return self.not_started(error),
                    Some(Report::TooLate) => return Outcome { by_our_signal: asked_to_end(&came, None), ..self.too_late() },
                    Some(Report::Lingering(code)) => {
                        leftovers = Some(Leftovers::new(self.locked.role, code, came.len()));
                        let _ = self.lingers_after.set(code); // only `elect` runs a second command, and never reads it
                    }
                    Some(Report::Background(programs)) => {
                        if let Some(leftovers) = &mut leftovers {
                            self.follow(leftovers, programs, &mut place);
                        }
                    }
                    Some(Report::Stopped(_)) if self.guardian.is_none() => {} // the other jobs must go on
                    Some(Report::Stopped(signal)) => self.stop_as_well(signal, place, &mut came),
                    Some(Report::Ended(ended)) => {
                        came.extend(self.signals.take_pending()); // the runtime can notice the report first
                        let interrupted = |caught: &Caught| caught.by_key && caught.number == Signal::INT.as_raw();
                        let by_key = self.take_terminal_back(place) || came.iter().any(interrupted);
                        let by_interrupt_key = by_key && ended.signal == Some(Signal::INT.as_raw());
                        let why = match &lost {
                            Some((_, LossReason::HeldTooLong)) => HELD_TOO_LONG.into(),
                            Some((_, reason)) => format!("the lease is lost: {}", held.explain(reason)),
                            None if announced.is_some() && announced == held.hold_until() => HELD_TOO_LONG.into(),
                            None => self.stop_reason.take().or(overdue).unwrap_or_else(|| held.explain(&NOT_RENEWED)),
                        };
                        let outcome = self.ended(held, term, &ended, by_interrupt_key, &why, lost);
                        let by_quit_key = by_key && ended.signal == Some(Signal::QUIT.as_raw());
                        // Some shells do not forward the HUP of a closed terminal. Then only the command gets that
                        // signal.
                        let by_hang_up = ended.signal == Some(Signal::HUP.as_raw()) && self.has_lost_terminal();
                        let asked_by = |signals| outcome.by_our_signal || by_quit_key || by_hang_up || asked_to_end(signals, ended.signal);
                        let came_while_it_ran = leftovers.as_ref().map_or(came.len(), |left| left.earlier_signals);
                        let cut_short = asked_by(&came[..came_while_it_ran]);
                        let outcome = Outcome { by_our_signal: asked_by(&came), cut_short, ..outcome };
                        let outcome = match leftovers {
                            Some(leftovers) => self.judge(&leftovers, &ended, &came, &why, outcome),
                            None => outcome,
                        };
                        let outcome = outcome.unless_killed(ended.killed).unless_failed(ended.failed);
                        self.mention(ended.failed_early.filter(|_| outcome.ending.exit_code == 0), &ended.survivors);
                        return outcome;
                    }
                    None => return self.guardian_died(place, command).await,
                },
                loss = held.lost(), if lost.is_none() => {
                    if self.locked.command_flags.on_lost == OnLost::Ignore && !self.locked.global.quiet {
                        let message = format!("{}; the command continues without the lock", held.explain(&loss.1));
                        exit::say(&format!("warning: the lease is lost: {message}"));
                    }
                    lost = Some(loss);
                    self.send(&Request::Lost);
                    self.wake_guardian();
                }
                () = self.next_look(announced), if lost.is_none() && announced.is_some() => {
                    let deadline = held.deadline();
                    if let Some(deadline) = deadline.filter(|_| deadline > announced) {
                        self.send(&Request::Deadline(deadline.as_nanos()));
                        if command.is_some() {
                            self.wake_guardian(); // while it is stopped, the channel fills up and drops the newest requests
                        }
                    }
                    announced = deadline;
                    if announced.is_some_and(|announced| announced.since(BootClock.now()) <= self.grace(held)) {
                        // Takes the explanation now, since a renewal can still succeed while the command ends.
                        overdue = Some(held.explain(&NOT_RENEWED));
                        self.wake_guardian();
                    }
                }
            }
        }
    }

    /// Sleeps until the next check for a renewal. The checks are frequent, so that the guardian gets each new deadline
    /// long before it would send TERM to the command.
    async fn next_look(&self, announced: Option<Moment>) {
        let left = announced.map_or(Duration::MAX, |announced| announced.since(BootClock.now()));
        let often = self.locked.lease_flags.ttl.get().min(left.max(Ttl::MIN)) / 12;
        clock::sleep(&BootClock, often.max(Duration::from_millis(1))).await;
    }
}

/// Whether a signal in `came` asks this process to end too. INT, QUIT and TERM always do.
/// Another signal does only if the command died of it.
fn asked_to_end(came: &[Caught], died_of: Option<i32>) -> bool {
    came.iter().any(|caught| asks_to_end(caught.number) || died_of == Some(caught.number))
}

fn broken(error: io::Error) -> Ending {
    Ending::internal(format!("cannot start: {error}"))
}
