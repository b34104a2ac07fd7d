//! Turns the guardian's last report into the outcome of the command, with its exit code and its message.

use std::{ffi::OsString, io};

use fencepost::{LockName, any::AnyWatcher, claim::LossReason};
use rustix::process::{Pid, Signal};

use super::{
    End, Outcome, Supervisor,
    job_control::RunsIn,
    orphans::{self, running_on},
};
use crate::{
    arguments::OnLost,
    os::{self, tree::Tree},
    output::exit::{self, Ending},
    running::{guardian::Role, start_failure, wire::Ended},
};

/// The lock that was lost, and why.
type Loss = (LockName, LossReason);

impl Supervisor<'_> {
    pub(super) fn not_started(&self, error: i32) -> Outcome {
        let program = self.locked.command_flags.command.first().map(OsString::as_os_str).unwrap_or_default();
        let error = io::Error::from_raw_os_error(error);
        let (outcome, code, missing) = match error.kind() {
            io::ErrorKind::NotFound => ("not_found", exit::NOT_FOUND, start_failure::missing_part(program)),
            _ => ("not_executable", exit::NOT_EXECUTABLE, None),
        };
        let why = missing.unwrap_or_else(|| format!("{error}{}", start_failure::shell_hint(program)));
        End::NotStarted.with(Ending::coded(outcome, code).saying(format!("{}: {why}", program.display())))
    }

    pub(super) fn too_late(&self) -> Outcome {
        let why = "the lease ended before fencepost could start the command; run it again";
        End::TooLate.with(Ending::coded("lost", exit::LOST).saying(format!("{}: {why}", self.named(None))))
    }

    /// The lock that a message is about.
    pub(super) fn named(&self, loss: Option<&Loss>) -> String {
        match (loss, &self.locked.names[..]) {
            (Some((name, _)), _) | (None, [name]) => format!("lock {name:?}"),
            (None, names) => format!("locks {}", exit::listed(names)),
        }
    }

    /// Builds the outcome from the guardian's report. `why` is the reason to give if the command was stopped.
    pub(super) fn ended(
        &self,
        held: &AnyWatcher,
        term: Option<u64>,
        ended: &Ended,
        by_interrupt_key: bool,
        why: &str,
        lost: Option<Loss>,
    ) -> Outcome {
        let mut message = Vec::new();
        // After a pause, this process can learn of the lease's end before it learns that the command had ended earlier.
        let is_by_time = |(_, reason): &Loss| matches!(reason, LossReason::Expired | LossReason::HeldTooLong);
        let ended_first = ended.in_time && !ended.for_the_lease;
        let lost = if ended_first { lost.filter(|loss| !is_by_time(loss)) } else { lost };
        if let Some(deadline) = held.deadline().filter(|_| ended_first && lost.is_none()) {
            self.unexplained_until.set(deadline);
        }

        let stopped = ended.for_the_lease || lost.is_some() && self.locked.command_flags.on_lost != OnLost::Ignore;
        let (end, ending) = if stopped {
            // In an election, the next leader runs the command again, and a copy started by hand would run beside it.
            let advice = if term.is_some() { "" } else { "; check its work, and run it again if needed" };
            message.push(format!("{}: {why}, so fencepost stopped the command{advice}", self.named(lost.as_ref())));
            (End::Stopped, Ending::coded("lost", exit::LOST))
        } else {
            (End::Code(ended.code), Ending { by_interrupt_key, ..Ending::coded("ended", ended.code) })
        };

        let left_behind = match ended.left_behind {
            0 => None,
            1 => Some("ended 1 process that the command left behind".into()),
            many => Some(format!("ended {many} processes that the command left behind")),
        };
        // A detached process may have been work after all, so even `--quiet` does not hide its end.
        let despite_quiet = self.locked.role == Role::Command && left_behind.is_some();
        let programs = self.background.borrow().as_ref().filter(|_| despite_quiet).map(|names| format!(": {names}"));
        message.extend(left_behind.clone().map(|ended| ended + &programs.unwrap_or_default()));
        let ending = Ending { despite_quiet, ..ending };
        message.extend(ended.unkillable.as_deref().map(running_on));
        let outcome = end.with(if message.is_empty() { ending } else { ending.saying(message.join("; ")) });
        let stopped_because = stopped.then(|| why.to_owned());
        Outcome { runs_on: ended.unkillable.is_some(), stopped_because, left_behind, ..outcome }
    }

    /// This process has inherited the command from the dead guardian. It must kill the command before it releases the
    /// lock.
    pub(super) async fn guardian_died(&self, place: RunsIn, command: Option<Pid>) -> Outcome {
        let mut left = None;
        if self.guardian.is_some() {
            left = orphans::kill(Tree::of(command)).await;
        } else if let Some(group) = command.filter(|_| !os::HAS_PARENT_DEATH_SIGNAL) {
            // Only on Linux has the keeper inherited the command.
            let _ = rustix::process::kill_process_group(group, Signal::KILL);
        }
        self.take_terminal_back(place);
        let command = left.as_deref().map(running_on);
        let command = command.unwrap_or_else(|| "fencepost killed the command before it released the lock".into());
        End::Broken.with(Ending::internal(format!("somebody killed the guardian process; {command}")))
    }
}
