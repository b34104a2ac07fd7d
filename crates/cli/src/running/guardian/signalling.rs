//! Decides which of the command's processes get a signal, and sends it.
//!
//! # Design
//!
//! **By default, a signal goes to the command's whole process group.** A shell script without `exec` would otherwise
//! die and leave its program running. A server that manages workers needs the opposite, so `--signal-main-only` gives
//! forwarded signals, and the TERM after a loss, to the main process alone, like systemd's `KillMode=mixed`.
//!
//! **KILL, TSTP and CONT are never limited to the main process.** KILL keeps the guarantee of the lease. The terminal
//! stops a whole group, so the whole group has to be continued.
//!
//! **A forwarded signal that kills a program of the command fails the run.** A shell that traps the signal outlives its
//! children, reaps them unseen, and can exit with 0. So the guardian looks beforehand for a program that has no handler.
//! Rejected: failing after every signal, since HUP and USR1 are ordinary requests to programs that handle them;
//! sparing TERM, since a loop that traps it to finish its item would lose that item, and still exit with 0.

use rustix::process::{Pid, Signal};

use super::{Guardian, plan::Step};
use crate::{
    os::{self, fork, signals, tree},
    running::{
        kinds::{Kind, Leftover},
        wire::Killed,
    },
};

impl Guardian<'_> {
    pub(super) fn forward(&mut self, signal: i32) {
        let Some(signal) = fork::signal_of(signal) else { return };
        if self.killed.is_none() {
            self.killed = self.work_killed_by(signal);
        }

        if self.signals_main_only() && ![Signal::TSTP, Signal::CONT].contains(&signal) {
            self.signal_main(signal);
        } else if let Some(group) = self.own_group() {
            self.tree.signal_group(group, signal);
        } else if self.end.is_none() {
            // A command such as `timeout` leaves the group that it has joined.
            let groups = [self.job, os::group_of(self.command)];
            self.signal_all(signal, |group| groups.contains(&group));
        } else {
            let reach = self.signal_all(signal, os::any_group);
            // The supervisor may have sent it before it learned of the command's end.
            if signal == Signal::TERM && self.background.is_some() && self.plan.is_lingering() {
                self.left_behind = reach;
            }
        }
    }

    /// A program other than the main process that will die when `signal` is forwarded.
    fn work_killed_by(&mut self, signal: Signal) -> Option<Killed> {
        if self.background.is_none() || self.signals_main_only() || !signals::is_fatal(signal.as_raw()) {
            return None;
        }
        let groups = [self.job, os::group_of(self.command)];
        self.tree.alive().into_iter().filter_map(Pid::from_raw).find_map(|pid| {
            let is_reached = self.end.is_some() || groups.contains(&os::group_of(pid));
            if !is_reached || pid == self.command || Some(pid) == self.tripwire.shell() {
                return None;
            }
            let Leftover { program, kind, .. } = Leftover::of(pid, tree::program_unprepared_for(pid, signal)?)?;
            let is_work = kind == Kind::Work && !only_waits(pid, &program);
            is_work.then_some(Killed { signal: signal.as_raw(), program })
        })
    }

    fn signals_main_only(&self) -> bool {
        self.locked.signals_main_only && self.end.is_none()
    }

    /// Call it only while the command runs, since an unrelated process can get its pid afterwards.
    fn signal_main(&self, signal: Signal) {
        let _ = rustix::process::kill_process(self.command, signal);
    }

    /// As [`Tree::signal_all`](tree::Tree::signal_all). With a foreign /proc, it signals the command directly if that
    /// has joined the job's group.
    fn signal_all(&mut self, signal: Signal, meant: impl Fn(Option<Pid>) -> bool) -> usize {
        if self.job.is_some() && self.end.is_none() && tree::is_out_of_sight() {
            self.signal_main(signal);
        }
        if self.end.is_some() && [Signal::TERM, Signal::KILL].contains(&signal) {
            self.tripwire.remove(); // or it would count as a process that the command has left behind
        }
        self.tree.signal_all(signal, meant)
    }

    /// The command's own process group, while the command runs. After its end, an unrelated process can get the same
    /// id. The guardian then finds the remaining processes by walking the tree.
    fn own_group(&self) -> Option<Pid> {
        (self.end.is_none() && self.job.is_none()).then_some(self.command)
    }

    pub(super) fn take(&mut self, step: Step) {
        self.spare_survivors();
        match step {
            Step::Term => self.terminate(),
            Step::Kill | Step::GiveUp => self.kill(),
        }
    }

    pub(super) fn terminate(&mut self) {
        self.owes_term = self.signals_main_only();
        if self.owes_term {
            self.signal_main(Signal::TERM);
        } else {
            self.terminate_all();
        }
        // Also send CONT: a stopped process would not see the TERM before the KILL.
        self.signal_all(Signal::CONT, os::any_group);
    }

    fn terminate_all(&mut self) {
        let own = self.own_group();
        if let Some(group) = own {
            self.tree.signal_group(group, Signal::TERM);
        }
        let reach = self.signal_all(Signal::TERM, |group| own.is_none() || group != own);
        if self.end.is_some() {
            self.left_behind = reach;
        }
    }

    fn kill(&mut self) {
        self.owes_term = false;
        if let Some(group) = self.own_group() {
            // Kill the whole group first, in one call, so that no process escapes the walk by forking.
            self.tree.signal_group(group, Signal::KILL);
        }
        let reach = self.signal_all(Signal::KILL, os::any_group);
        if self.end.is_some() && self.left_behind == 0 && !self.plan.is_for_the_lease() {
            self.left_behind = reach; // they got no TERM
        }
    }
}

/// Whether the process is one of those with which scripts wait for a signal, so that its death loses no work.
fn only_waits(process: Pid, program: &str) -> bool {
    let means_follow = |argument: &String| match argument.strip_prefix("--") {
        Some(name) => name.starts_with("follow"),
        None => argument.starts_with('-') && argument.contains(['f', 'F']),
    };
    program == "sleep" || program == "tail" && tree::arguments_of(process).iter().any(means_follow)
}
