//! How a command under a lease has ended.

use rustix::process::Signal;

use crate::{os::Caught, output::exit::Ending};

/// How the command ended, and the ending that this process reports.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) ending: Ending,
    pub(crate) end: End,
    /// Whether a signal to this process asked for the end.
    pub(crate) by_our_signal: bool,
    /// Whether that signal came before the command itself had ended, so that its work may be unfinished.
    pub(crate) cut_short: bool,
    /// Whether work that the command had left in the background was stopped. The exit code is then never 0.
    pub(crate) has_unfinished_work: bool,
    /// The message about background work that has failed after the command's success. `ending` then has the work's
    /// exit code, but `end` keeps the command's 0, so that nothing repeats the command.
    pub(crate) failed_work: Option<String>,
    /// Whether the command has left processes that cannot be ended.
    pub(crate) runs_on: bool,
    /// Why the guardian stopped the command.
    pub(crate) stopped_because: Option<String>,
    /// The message about processes that have outlived the command, if the guardian has ended any.
    pub(crate) left_behind: Option<String>,
}

/// How the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The command ended by itself, with this code.
    Code(u8),
    /// The guardian stopped it because the lease was lost or about to end.
    Stopped,
    /// The command was not started, because the lease had ended before.
    TooLate,
    /// The command could not be started.
    NotStarted,
    /// The guardian died, so the command's end is unknown.
    Broken,
}

impl Outcome {
    /// The outcome of a command that [`stop_command`](super::Supervisor::stop_command) has ended.
    pub(crate) fn interrupted(self) -> Self {
        let ending = Ending::interrupted(Caught { number: Signal::TERM.as_raw(), by_key: false });
        let end = End::Code(ending.exit_code);
        Self {
            ending: ending.saying("fencepost stopped the command, because it is shutting down"),
            end,
            cut_short: true,
            ..self
        }
    }

    /// For the record of the run: why the command did not end by itself, or what else the guardian has ended.
    pub(crate) fn reason(&self) -> Option<&str> {
        match self.end {
            End::Code(_) if self.cut_short => Some("a signal to fencepost interrupted the command"),
            End::Code(_) => self.failed_work.as_deref().or(self.left_behind.as_deref()),
            End::Stopped => self.stopped_because.as_deref(),
            End::TooLate => Some("the lease ended before the command could start"),
            End::NotStarted => Some("the command could not be started"),
            End::Broken => Some("somebody killed the guardian process"),
        }
    }
}

impl End {
    pub(crate) fn with(self, ending: Ending) -> Outcome {
        // The interrupt key asks this process to end too, even where it reached only the command's process group.
        Outcome {
            by_our_signal: ending.by_interrupt_key,
            cut_short: false,
            has_unfinished_work: false,
            failed_work: None,
            ending,
            end: self,
            runs_on: false,
            stopped_because: None,
            left_behind: None,
        }
    }
}
