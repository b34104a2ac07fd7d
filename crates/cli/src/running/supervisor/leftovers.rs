//! Follows the processes that outlive the command, and fails the run if their work has failed or was cut off.

use rustix::process::Signal;
use tracing::Level;

use super::{End, Outcome, Supervisor, job_control::RunsIn};
use crate::{
    os::{Caught, signals},
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        background::{Failed, Programs},
        guardian::Role,
        kinds::Kind,
        wire::{Ended, Killed},
    },
};

/// A plain `|| true` would be skipped by the `exit` of a keep-alive loop, and would turn off the `set -e` that ends another.
const EXCUSE_A_HELPER: &str = r#"write it as `( trap "exit 0" EXIT; HELPER )`, or `wait` for it after you kill it"#;

/// What the supervisor knows of the processes that a command has left behind.
pub(super) struct Leftovers {
    /// The command's exit code.
    code: u8,
    /// How many signals had come when the command ended.
    pub(super) earlier_signals: usize,
    /// Whether they count as work. They do until a listing shows only daemons.
    are_working: bool,
    are_announced: bool,
}

impl Leftovers {
    pub(super) fn new(role: Role, code: u8, earlier_signals: usize) -> Self {
        Self { code, earlier_signals, are_working: role != Role::Leader, are_announced: false }
    }
}

impl Supervisor<'_> {
    /// Takes in a listing. The first one with work is announced even with `--quiet`, since the wait can be long.
    pub(super) fn follow(&self, leftovers: &mut Leftovers, programs: Programs, place: &mut RunsIn) {
        leftovers.are_working = programs.have_work();
        if self.locked.role == Role::Command && leftovers.are_working && !leftovers.are_announced {
            leftovers.are_announced = true;
            // A shell's background processes ignore the interrupt key, so that key has to reach this process.
            if leftovers.code == 0 && matches!(place, RunsIn::Own(_)) {
                self.take_terminal_back(*place);
                *place = RunsIn::Own(None);
            }
            let work = programs.with_pids(Kind::Work);
            exit::say(&format!("the command has ended; keeping the lock until its background work finishes: {work}"));
        }
        self.background.send_replace(Some(programs));
    }

    /// Tells the user what the exit code does not. Shared daemons go unnamed, since they do none of the command's work.
    pub(super) fn mention(&self, failed_early: Option<Failed>, survivors: &Programs) {
        if let Some(failed) = failed_early {
            let job = self.locked.names.first().filter(|_| self.locked.role == Role::CronJob);
            let warning = format!(
                "warning: background work failed before fencepost waited for it: {failed}; the run still counts as a \
                 success, so check that work; if it is only a helper, {EXCUSE_A_HELPER}"
            );
            exit::log(Level::WARN, job.map(|name| name.as_str()), &warning);
        }
        if survivors.have_daemon() && !self.locked.global.quiet {
            let daemons = survivors.with_pids(Kind::Daemon);
            exit::say(&format!(
                "these programs have detached, and live on without the lock: {daemons}; if they need it, run them in \
                 the foreground"
            ));
        }
    }

    /// Turns a success into a failure if background work was stopped: by one of the signals that `came`, or else by the
    /// guardian, for the reason `why`.
    pub(super) fn judge(
        &self,
        leftovers: &Leftovers,
        ended: &Ended,
        came: &[Caught],
        why: &str,
        outcome: Outcome,
    ) -> Outcome {
        let (earlier, later) = came.split_at(leftovers.earlier_signals);
        let late_signal = later.iter().find(|caught| signals::is_fatal(caught.number));
        if !leftovers.are_working || ended.left_behind == 0 && ended.unkillable.is_none() && late_signal.is_none() {
            return outcome;
        }
        let outcome = Outcome { has_unfinished_work: true, ..outcome };
        if outcome.end != End::Code(0) {
            return outcome;
        }

        let stopped = "so the command's background work may not have finished";
        let (outcome, ending) = match late_signal.or(earlier.iter().find(|caught| asks_to_end(caught.number))) {
            Some(signal) => {
                let ending = Ending::interrupted(*signal).saying(format!("fencepost got a signal, {stopped}"));
                (Outcome { end: End::Code(ending.exit_code), by_our_signal: true, cut_short: true, ..outcome }, ending)
            }
            None => {
                let ending =
                    Ending::coded("lost", exit::LOST).saying(format!("{}: {why}, {stopped}", self.named(None)));
                (Outcome { end: End::Stopped, stopped_because: Some(why.to_owned()), ..outcome }, ending)
            }
        };
        outcome.failing_with(ending)
    }
}

impl Outcome {
    /// Turns a success into a failure if a forwarded signal has `killed` a part of the work.
    pub(super) fn unless_killed(self, killed: Option<Killed>) -> Self {
        let Some(Killed { signal, program }) = killed else { return self };
        let outcome = Self { has_unfinished_work: true, ..self };
        if outcome.end != End::Code(0) {
            return outcome;
        }

        let ending = Ending::interrupted(Caught { number: signal, by_key: false }).saying(format!(
            "the command exited with 0, but a signal that fencepost forwarded had killed its program {}; check its \
             work, and run it again if needed",
            display::harmless(&program)
        ));
        Self { end: End::Code(ending.exit_code), cut_short: true, ..outcome }.failing_with(ending)
    }

    /// Gives a success the exit code of background work that has `failed`. The command's own `end` stays.
    pub(super) fn unless_failed(self, failed: Option<Failed>) -> Self {
        let Some(failed) = failed else { return self };
        let failure = format!("the command's background work failed: {failed}");
        if self.end != End::Code(0) {
            return Self { ending: self.ending.adding(failure), ..self };
        }

        let message =
            format!("{failure}; the command itself succeeded; if that work is only a helper, {EXCUSE_A_HELPER}");
        let ending =
            Ending::coded("ended", failed.code).saying(message).adding_any(self.ending.message).despite_quiet();
        Self { ending, failed_work: Some(failure), ..self }
    }

    /// Replaces the ending, but keeps its message.
    fn failing_with(self, ending: Ending) -> Self {
        let Ending { message, despite_quiet, .. } = self.ending;
        Self { ending: Ending { despite_quiet, ..ending }.adding_any(message), ..self }
    }
}

/// Whether the signal asks this process to end, whatever the command does with it.
pub(super) fn asks_to_end(signal: i32) -> bool {
    [Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw).contains(&signal)
}
