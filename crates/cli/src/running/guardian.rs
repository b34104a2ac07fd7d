//! The guardian: a small process between the supervisor (the `fencepost` process that renews the lease) and the
//! command.
//!
//! The guardian starts the command, and stops the command's whole process tree before the lease's deadline. It does so
//! even if the supervisor is stopped, killed or stuck. On stores where a lock is a descriptor, the guardian also holds
//! the descriptors. It closes them only after the last process of the command has ended, or [`outliving`] lets it
//! survive.
//!
//! This describes Linux. Elsewhere, [`Tree`] misses some processes, and only the tripwire covers a kill of both the
//! supervisor and the guardian.
//!
//! # Design
//!
//! **The guardian is forked before the first thread exists, and is a child subreaper.** So it can end the whole tree of
//! the command. On the directory store it also has the descriptor of the kernel's lock: killing `fencepost` frees
//! nothing while the command runs. The command itself has the kernel's parent-death signal, in case both are killed at
//! once. Rejected: that signal alone, which reaches the child and not its children; a second `exec` of the program,
//! which doubles the start-up time; cgroups alone, which need permissions that a cron job does not have.
//!
//! **The command inherits the descriptors, as under flock(1).** If both processes are killed, the lock stays held until
//! the last child has ended. A release unlocks the file, even if other processes have it open.
//!
//! **The guardian knows no locks.** It receives the environment, a deadline and descriptors, and starts the command as
//! often as requested. Of several locks, the earliest deadline counts, and all descriptors come in one message;
//! if the store could not open one of them, the guardian starts nothing. Rejected: a guardian for each command of an
//! election, which would be forked from a process that has threads by then.
//!
//! **When `fencepost` is killed, the guardian releases the lock.** Otherwise the next waiter would wait until the lease
//! of a dead process ends. The guardian first waits until the last process of the command is gone. Then it releases by
//! the owner token, as `fencepost release` does. If both processes are killed, the lease ends by itself.
//!
//! **`FENCEPOST_LOCK`, `FENCEPOST_OWNER` and `FENCEPOST_FENCE` have a line for each lock.** Names contain no line
//! break, so nothing needs quoting, and one lock is one plain value. Rejected: commas, which names may contain; a
//! variable for each lock, since lock names are not always valid names of variables.

mod command;
mod locked_command;
mod outliving;
pub(crate) mod plan;
mod release;
mod signalling;
mod tripwire;

use std::{
    ffi::CStr,
    io,
    os::fd::{AsFd, OwnedFd, RawFd},
};

use fencepost::clock::{BootClock, Clock, Moment};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::{Pid, Signal, WaitStatus},
};

pub(crate) use self::{
    command::ProcessOptions,
    locked_command::{LockedCommand, Role},
};
use self::{
    command::spawn,
    outliving::Left,
    plan::{Plan, Step},
    release::Unreleased,
    tripwire::Tripwire,
};
use crate::{
    os::{
        self, Change, Timer, signals,
        terminal::Terminal,
        tree::{self, Tree},
    },
    running::{
        background::{Background, Programs},
        kinds::Leftover,
        wire::{Channel, Ended, Killed, Report, Request, Start},
    },
};

/// The guardian's name in process listings that do not show the command line.
const NAME: &CStr = c"guardian";

/// Shell scripts use the descriptors below this one for themselves.
const FIRST_INHERITED: RawFd = 10;

/// The guardian's main function: guards each run of the command from start to end, and then exits the process. The
/// exit code 0 tells the parent that any process that is left may stay.
pub(crate) fn run(channel: Channel, locked: &LockedCommand<'_>, options: &ProcessOptions) -> ! {
    if let Err(error) = guard(channel, locked, options) {
        crate::output::exit::say(&format!("the guardian cannot work: {error}"));
        std::process::exit(1)
    }
    std::process::exit(0)
}

fn guard(channel: Channel, locked: &LockedCommand<'_>, options: &ProcessOptions) -> io::Result<()> {
    // The guardian has its own name, so that a kill by the program's name hits only the supervisor.
    // The guardian then stops the command.
    os::set_process_name(NAME)?;
    // The guardian has a process group of its own, because a signal to the job, or the terminal's keys, must not reach
    // it.
    rustix::process::setpgid(None, None)?;
    tree::adopt_orphans()?;
    let children = signals::of_children()?;
    let mut channel = Some(channel);
    let mut unreleased = Unreleased::default();
    while let Some(listening) = channel {
        channel = guard_once(listening, locked, options, &children, &mut unreleased)?;
    }
    release::abandoned_locks(locked, &unreleased);
    Ok(())
}

/// Waits for the request to start, and guards the command until it ends. Returns the channel, or `None` if the
/// supervisor is gone. `unreleased` has what the guardian must release if the supervisor is killed.
fn guard_once(
    channel: Channel,
    locked: &LockedCommand<'_>,
    options: &ProcessOptions,
    children: &OwnedFd,
    unreleased: &mut Unreleased,
) -> io::Result<Option<Channel>> {
    let Some(Due { start, mut locks, lost, is_interrupted, signals }) = wait_for_start(&channel, unreleased)? else {
        return Ok(None);
    };
    let not_started = |locks: Vec<OwnedFd>, why| {
        drop(locks);
        channel.send(&why, &[])
    };

    if locks.len() != start.descriptors {
        // The kernel drops descriptors above this process's limit. Without them, the supervisor's death would free the
        // lock.
        let too_many = Errno::MFILE.raw_os_error();
        not_started(locks, Report::NotStarted(too_many))?;
        return Ok(Some(channel));
    }

    let mut plan = Plan::new(locked.command_flags.on_lost, start.grace, start.deadline.map(Moment::from_nanos))
        .ending_with_supervisor(start.ends_with_supervisor)
        .lingering_for(locked.awaited().is_none().then_some(start.grace));
    if is_interrupted {
        plan.interrupted(BootClock.now());
    }
    if lost || !plan.may_start(BootClock.now()) {
        not_started(locks, Report::TooLate)?;
        return Ok(Some(channel));
    }

    let command = match locks.iter_mut().try_for_each(make_inheritable).and_then(|()| spawn(locked, options, &start)) {
        Ok(command) => command,
        Err(error) => {
            not_started(locks, Report::NotStarted(error.raw_os_error().unwrap_or(0)))?;
            return Ok(Some(channel));
        }
    };

    if start.terminal
        && let Some(terminal) = Terminal::of_this_session()
    {
        terminal.lend(command);
        // The kernel may have stopped the command for using the terminal before it got the terminal.
        let _ = rustix::process::kill_process_group(command, Signal::CONT);
    }

    let timer = Timer::new()?;
    let channel = Some(channel);
    let group = start.job.and_then(Pid::from_raw);

    let mut guardian = Guardian {
        locked,
        channel,
        locks,
        command,
        job: group,
        end: None,
        plan,
        timer,
        owes_term: false,
        tree: locked.tree(Some(command)),
        children,
        tripwire: Tripwire::new(command, group),
        unkillable: None,
        left_behind: 0,
        killed: None,
        survivors: Vec::new(),
        background: locked.awaited().map(Background::new),
    };

    guardian.report(&Report::Started(command.as_raw_pid()));
    signals.into_iter().for_each(|signal| guardian.forward(signal));
    guardian.watch()?;
    guardian.finish(unreleased);
    Ok(guardian.channel)
}

/// The request to start, with all later requests. The supervisor may have renewed or lost the lease while the guardian
/// was paused.
struct Due {
    start: Start,
    locks: Vec<OwnedFd>,
    lost: bool,
    is_interrupted: bool,
    signals: Vec<i32>,
}

/// Returns `None` if the supervisor is gone. Then the guardian must not start the command.
fn wait_for_start(channel: &Channel, unreleased: &mut Unreleased) -> io::Result<Option<Due>> {
    let mut due: Option<Due> = None;
    loop {
        match (channel.receive::<Request>(), &mut due) {
            (Ok(Some((Request::Start(start), locks))), _) => {
                // Without a deadline, the kernel or the server frees the lock.
                *unreleased = start.deadline.map(|_| Unreleased::of(&start.grant)).unwrap_or_default();
                due = Some(Due { start, locks, lost: false, is_interrupted: false, signals: Vec::new() });
            }
            (Ok(Some((Request::Claiming { owner, locks }, _))), _) => unreleased.add(&owner, &locks),
            (Ok(Some((Request::NoRelease, _))), _) => unreleased.clear(),
            (Ok(Some((Request::Deadline(deadline), _))), Some(due)) => due.start.deadline = Some(deadline),
            (Ok(Some((Request::Lost, _))), Some(due)) => due.lost = true,
            (Ok(Some((Request::Signal(signal), _))), Some(due)) => due.signals.push(signal),
            (Ok(Some((Request::Interrupted, _))), Some(due)) => due.is_interrupted = true,
            (Ok(Some(_)), _) => {} // the request applies only to a command that is due or has run
            (Ok(None), _) => return Ok(None),
            (Err(error), None) if error.kind() == io::ErrorKind::WouldBlock => {
                woken(poll(&mut [PollFd::new(channel, PollFlags::IN)], None))?;
            }
            (Err(error), Some(_)) if error.kind() == io::ErrorKind::WouldBlock => return Ok(due),
            (Err(error), _) => return Err(error),
        }
    }
}

fn make_inheritable(lock: &mut OwnedFd) -> io::Result<()> {
    *lock = rustix::io::fcntl_dupfd_cloexec(&*lock, FIRST_INHERITED)?;
    Ok(rustix::io::fcntl_setfd(lock, rustix::io::FdFlags::empty())?)
}

struct Guardian<'a> {
    locked: &'a LockedCommand<'a>,
    /// `None` once the supervisor is gone.
    channel: Option<Channel>,
    locks: Vec<OwnedFd>,
    /// The command's pid, and the id of its process group unless it joined one.
    command: Pid,
    /// The process group that the command joined. The guardian must not signal the other processes in that group.
    job: Option<Pid>,
    /// How the command itself ended.
    end: Option<WaitStatus>,
    plan: Plan,
    timer: Timer,
    /// Whether only the main process has got the TERM of a stop. The others get theirs when it has ended.
    owes_term: bool,
    tree: Tree,
    children: &'a OwnedFd,
    tripwire: Tripwire,
    /// The processes that the guardian could not kill, once it has given up. The list lacks those that the system does
    /// not show.
    unkillable: Option<Vec<i32>>,
    left_behind: usize,
    killed: Option<Killed>,
    /// The processes that the guardian has let outlive the lock.
    survivors: Vec<Leftover>,
    /// `None` if no process may outlive the command for more than the grace time.
    background: Option<Background>,
}

impl Guardian<'_> {
    /// Runs until all processes of the command have ended, except those that may survive or cannot be killed.
    fn watch(&mut self) -> io::Result<()> {
        loop {
            self.tree.return_by(self.plan.kill_by());
            let none_left = self.reap();
            if none_left && self.end.is_some() {
                return Ok(());
            }
            if self.owes_term && self.end.is_some() {
                self.terminate();
            }

            self.handle_requests();
            let now = BootClock.now();
            self.tripwire.set_if_due(now);

            match self.plan.due(now) {
                Some(Step::GiveUp) => {
                    self.unkillable = Some(self.tree.alive());
                    return Ok(());
                }
                Some(step) => self.take(step),
                None if self.next_look().is_some_and(|at| at <= now) => {
                    if self.look_at_background(now) == Left::OnlySurvivors {
                        return Ok(());
                    }
                }
                None => self.sleep()?,
            }
        }
    }

    /// Handles the children that have ended or stopped. Returns whether no child is left.
    fn reap(&mut self) -> bool {
        while os::raw_signals::take(self.children.as_fd()).is_ok() {}
        loop {
            if self.end.is_some() && !(self.background.is_some() && self.tripwire.has_target()) {
                self.tripwire.remove();
            }
            let next = tree::next_to_reap(); // reaping erases a process's name
            match self.tree.next_change() {
                Change::NoneLeft => return true,
                Change::Nothing => {
                    if self.end.is_some() && self.plan.left_behind(BootClock.now()) {
                        self.begin_to_follow_background();
                        self.report(&Report::Lingering(self.exit_code()));
                    }
                    return false;
                }
                Change::Of(pid, status) if pid == self.command => match status.stopping_signal() {
                    Some(signal) => self.report(&Report::Stopped(signal)),
                    None => {
                        self.end = Some(status);
                        self.background.iter_mut().for_each(|work| work.note_end_of_command(BootClock.now()));
                        // A script that has failed may have skipped the step that ends its helpers.
                        if self.locked.role == Role::Command && self.exit_code() != 0 {
                            self.plan.limit_lingering(BootClock.now());
                        }
                    }
                },
                Change::Of(pid, status) if !status.stopped() => {
                    let program = next.filter(|(child, _)| *child == pid).map(|(_, program)| program);
                    self.note_end_of(pid, program, status, BootClock.now());
                }
                Change::Of(..) => {}
            }
        }
    }

    fn handle_requests(&mut self) {
        while let Some(channel) = &self.channel {
            let now = BootClock.now();
            match channel.receive::<Request>() {
                Ok(Some((Request::Deadline(deadline), _))) => self.plan.extend(Moment::from_nanos(deadline)),
                Ok(Some((Request::Signal(signal), _))) => self.forward(signal),
                Ok(Some((Request::Interrupted, _))) => self.plan.interrupted(now),
                Ok(Some((Request::EndLeftovers, _))) => self.end_leftovers(now),
                Ok(Some((Request::Lost, _))) => {
                    let step = self.plan.lost(now);
                    step.into_iter().for_each(|step| self.take(step));
                }
                Ok(Some((Request::Claiming { .. } | Request::Start(_) | Request::NoRelease, _))) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Ok(None) | Err(_) => {
                    self.channel = None;
                    let step = self.plan.orphaned(now);
                    step.into_iter().for_each(|step| self.take(step));
                }
            }
        }
    }

    fn sleep(&self) -> io::Result<()> {
        let mut watched = vec![PollFd::new(self.children, PollFlags::IN)];
        watched.extend(self.channel.as_ref().map(|channel| PollFd::new(channel, PollFlags::IN)));
        let wake_at = [self.plan.wake_at(), self.tripwire.due(), self.next_look()].into_iter().flatten().min();
        woken(self.timer.poll(watched, wake_at))
    }

    /// Closes the locks' descriptors and reports the end. In this order, the receiver of the report finds the lock
    /// free.
    fn finish(&mut self, unreleased: &mut Unreleased) {
        self.tripwire.remove(); // a part of a daemon can be in the command's group
        if self.unkillable.is_some() {
            unreleased.clear();
        } else if !self.tree.is_empty() {
            unreleased.share_with_survivors(std::mem::take(&mut self.locks));
        }
        self.locks.clear();
        let survivors = Programs::of(std::mem::take(&mut self.survivors));
        self.report(&Report::Ended(Ended {
            code: self.exit_code(),
            signal: self.end.and_then(WaitStatus::terminating_signal),
            for_the_lease: self.plan.is_for_the_lease(),
            in_time: self.plan.is_in_time(BootClock.now()),
            left_behind: self.left_behind,
            unkillable: self.unkillable.clone(),
            killed: self.killed.clone(),
            failed: self.background.as_ref().and_then(|background| background.failed.clone()),
            failed_early: self.background.as_ref().and_then(Background::failed_early),
            survivors,
        }));
    }

    fn exit_code(&self) -> u8 {
        self.end.map_or(u8::MAX, os::exit_code)
    }

    fn report(&self, report: &Report) {
        if let Some(channel) = &self.channel {
            // If the supervisor is gone, the next read finds the channel closed.
            let _ = channel.send(report, &[]);
        }
    }
}

/// Ignores EINTR, because a signal that ends a `poll` is no failure.
fn woken(polled: Result<usize, Errno>) -> io::Result<()> {
    match polled {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
