//! Shares the terminal with the command, and stops and continues together with it.

use rustix::process::{Pid, Signal};

use super::Supervisor;
use crate::{
    os::{Caught, signals, terminal},
    running::wire::Request,
};

/// Where the command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunsIn {
    /// In a process group of its own, known once it runs.
    Own(Option<Pid>),
    /// In the process group of this job. The terminal sends its signals to both this process and the command.
    InThisJob,
}

impl Supervisor<'_> {
    /// Stops this process too, if the stop key or a use of the terminal has stopped the command. So the shell notices
    /// the stop. The guardian still ends the command before the deadline.
    pub(super) fn stop_as_well(&self, signal: i32, place: RunsIn, came: &mut Vec<Caught>) {
        let by_terminal = [Signal::TSTP, Signal::TTIN, Signal::TTOU].map(Signal::as_raw);
        if !by_terminal.contains(&signal) {
            return; // somebody stopped the command alone; the lease is renewed meanwhile
        }
        if undo_stop_key(signal, place) {
            return;
        }

        let wants_terminal = signal != Signal::TSTP.as_raw();
        // After `fg` of a job that runs, the shell sends no signal. So the command has not got the terminal yet.
        if wants_terminal && self.lend_terminal(place) {
            return self.send(&Request::Signal(Signal::CONT.as_raw()));
        }
        self.take_terminal_back(place);
        if signals::stop_this_process() {
            return; // the command gets the CONT like any other signal, and so after a TERM that came with it
        }

        self.lend_terminal(place);
        if wants_terminal {
            // The shell is gone, so the command will never get the terminal. It would stop again and again, and keep
            // the lock.
            let is_new = |signal: &Signal| came.iter().all(|caught| caught.number != signal.as_raw());
            let number = [Signal::HUP, Signal::TERM].into_iter().find(is_new).unwrap_or(Signal::KILL).as_raw();
            came.push(Caught { number, by_key: false });
            self.send(&Request::Signal(number));
        }
        self.send(&Request::Signal(Signal::CONT.as_raw()));
    }

    /// Lends the terminal to the command's own group. Returns `false` if the command has no such group, or this job
    /// lacks the terminal.
    pub(super) fn lend_terminal(&self, place: RunsIn) -> bool {
        let (Some(terminal), RunsIn::Own(Some(group))) = (&self.terminal, place) else { return false };
        let is_ours = terminal.is_ours();
        if is_ours {
            terminal.lend(group);
        }
        is_ours
    }

    /// Takes the terminal back. Returns whether the command's own group had the terminal.
    pub(super) fn take_terminal_back(&self, place: RunsIn) -> bool {
        matches!((&self.terminal, place), (Some(terminal), RunsIn::Own(Some(group))) if terminal.take_back(group))
    }
}

/// Continues this job after the stop key if no shell could continue it, and returns whether it did.
/// The kernel normally ignores the stop key for such a job, but it takes the guardian for a shell.
///
/// If the command ends between the key and this call, the kernel sends HUP to the stopped job, and its script ends.
/// A guardian in the job's own group would prevent that. But a STOP to the group would then stop the guardian too.
pub(super) fn undo_stop_key(signal: i32, place: RunsIn) -> bool {
    place == RunsIn::InThisJob
        && signal == Signal::TSTP.as_raw()
        && terminal::has_no_shell_above()
        && rustix::process::kill_current_process_group(Signal::CONT).is_ok()
}
