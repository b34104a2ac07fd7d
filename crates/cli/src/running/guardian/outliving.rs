//! Decides what becomes of the processes that outlive the command: the guardian waits for them, ends them, or lets
//! them survive the lock.
//!
//! | the run | work | a daemon | an agent | a shared daemon |
//! |---|---|---|---|---|
//! | `run` or `once` has succeeded | awaited | survives | ended | survives |
//! | `run` or `once` has failed | ended | ended | ended | survives |
//! | a crontab's line has ended | awaited | awaited | ended | survives |
//! | any run is stopped, or `elect` | ended | ended | ended | ended |
//!
//! Only the command's own exit code chooses the row, also if its work fails later.
//!
//! The one exception is in [`LockedCommand::tree`](super::LockedCommand::tree): a line that is stopped spares GnuPG.
//!
//! # Design
//!
//! **After a success, a daemon survives, as under `flock -o`.** A deployment starts its service that way. The price is
//! that `setsid work &` can overlap with the next holder, so the run names it. Rejected: waiting, since a service never
//! ends; ending it, after which the deployment exits with 0 and has no service.

use std::time::Duration;

use fencepost::clock::{BootClock, Clock, Moment};
use rustix::process::{Pid, Signal, WaitStatus};

use super::{Guardian, Role};
use crate::{
    os,
    running::{
        background::Programs,
        kinds::{self, Kind, Leftover},
        wire::{Channel, Report},
    },
};

/// The result of a look at the processes.
#[derive(PartialEq, Eq)]
pub(super) enum Left {
    /// The run is over.
    OnlySurvivors,
    Others,
}

impl Guardian<'_> {
    pub(super) fn next_look(&self) -> Option<Moment> {
        self.background.as_ref().filter(|_| self.plan.is_lingering()).map(|background| background.look_at)
    }

    /// Call it as soon as the command has ended, since the signal of its `trap` shows only until a helper handles it.
    pub(super) fn begin_to_follow_background(&mut self) {
        let Some(background) = &mut self.background else { return };
        background.note_dismissed(self.tree.alive().into_iter().filter_map(Pid::from_raw));
        background.look_soon(BootClock.now());
    }

    /// Reports the processes that must end before the lock does, and starts to end them if none of them is awaited.
    pub(super) fn look_at_background(&mut self, now: Moment) -> Left {
        let surviving = self.surviving_kinds();
        let all = self.leftovers();
        let Some(background) = &mut self.background else { return Left::Others };
        background.remember(&all);

        let (survivors, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|left| surviving.contains(&left.kind));
        if others.is_empty() && !survivors.is_empty() {
            background.look_soon(now);
            let known = Vec::from_iter(survivors.iter().map(|survivor| survivor.pid).chain(self.tripwire.shell()));
            if !self.tree.has_only(&known) {
                return Left::Others;
            }
            self.survivors.extend(survivors);
            return Left::OnlySurvivors;
        }

        let programs = Programs::of(others);
        let idle_for = background.observe(&programs, now);
        // While the supervisor is stopped, these reports must leave room for the last one.
        if self.channel.as_ref().is_some_and(Channel::has_room) {
            self.report(&Report::Background(programs));
        }
        // If daemons survive, only agents can be idle, and those have nothing to finish.
        let grace = if surviving.contains(&Kind::Daemon) { Duration::ZERO } else { self.plan.grace() };
        if idle_for.is_some_and(|idle_for| idle_for >= grace) {
            self.end_leftovers(now);
        }
        Left::Others
    }

    pub(super) fn end_leftovers(&mut self, now: Moment) {
        if let Some(step) = self.plan.end_leftovers(now) {
            self.take(step);
        }
    }

    /// Takes the survivors out of the tree, so that the signals that end the other processes miss them.
    pub(super) fn spare_survivors(&mut self) {
        let surviving = self.surviving_kinds();
        if !surviving.is_empty() {
            let mut survivors = self.leftovers();
            survivors.retain(|left| surviving.contains(&left.kind));
            self.tree.spare(survivors.iter().map(|survivor| survivor.pid));
            self.survivors.extend(survivors);
        }
    }

    /// Handles the end of a child other than the command.
    pub(super) fn note_end_of(&mut self, child: Pid, program: Option<String>, status: WaitStatus, now: Moment) {
        self.tripwire.forget(child);
        let Some(background) = &mut self.background else { return };
        if !self.plan.is_stopped() && !self.plan.is_ending() {
            background.note_end(child, program, os::exit_code(status), now);
        }
        if self.plan.is_lingering() {
            background.look_soon(now);
        }
    }

    fn surviving_kinds(&self) -> &'static [Kind] {
        let Some(end) = self.end else { return &[] };
        // The terminal's signals reach the command without passing through the guardian.
        let stop_signals = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw);
        let died_of_a_stop = end.terminating_signal().is_some_and(|signal| stop_signals.contains(&signal));
        if self.plan.is_stopped() || self.killed.is_some() || died_of_a_stop {
            return &[];
        }

        match self.locked.role {
            Role::Command if self.exit_code() == 0 => &[Kind::Daemon, Kind::Shared],
            Role::Command | Role::CronJob => &[Kind::Shared],
            Role::HealthCheck | Role::Leader => &[],
        }
    }

    fn leftovers(&mut self) -> Vec<Leftover> {
        let mut processes = self.tree.programs();
        processes.retain(|(pid, _)| Some(*pid) != self.tripwire.shell());
        kinds::classify(processes)
    }
}
