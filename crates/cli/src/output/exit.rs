//! How the command ends: the exit codes, the one line for people and the one line for programs.

use std::{collections::BTreeMap, io::Write, time::Duration};

use fencepost::{
    Error, ErrorKind, LockName,
    claim::{Contention, Mode},
};
use fencepost_core::secret::masked;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tracing::Level;

use crate::{
    os::Caught,
    output::{display, log_line, stderr::Stderr, store_used::StoreUsed},
};

/// The command line or a value in it is wrong (`EX_USAGE`).
pub(crate) const USAGE: u8 = 64;
/// `once`: the key stands for another command or payload, or its result could not be kept (`EX_DATAERR`).
pub(crate) const NOT_THE_SAME: u8 = 65;
/// The store could not be reached or did not answer (`EX_UNAVAILABLE`).
pub(crate) const UNAVAILABLE: u8 = 69;
/// Anything that should not happen: a corrupt record, a foreign value, a broken guardian (`EX_SOFTWARE`).
pub(crate) const INTERNAL: u8 = 70;
/// Another client holds the lock (`EX_TEMPFAIL`).
pub(crate) const BUSY: u8 = 75;
/// The lease was lost, so the command was stopped, or may not have been alone.
pub(crate) const LOST: u8 = 76;
/// The store refused for lack of permissions (`EX_NOPERM`).
pub(crate) const PERMISSION: u8 = 77;
/// The store, or its configuration, does not support the request (`EX_CONFIG`).
pub(crate) const UNSUPPORTED: u8 = 78;
/// `jobs --check` or `--max-age`: a job needs attention. `run --schedule`: a busy lock has cost the tick.
pub(crate) const OVERDUE: u8 = 79;
/// The command was found and could not be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// Every exit code and its meaning, for the help and for docs/reference/command.md.
pub(crate) const CODES: [(&str, &str); 14] = [
    ("0", "success; for run, once and elect: the command ended with 0, and had the lock throughout"),
    ("64", "the command line or a value in it is wrong"),
    ("65", "once: the key belongs to another command, or the command's output was too long to keep"),
    ("69", "the store cannot be reached, is full, or did not answer in time"),
    (
        "70",
        "internal error: corrupt or foreign data in the store, a killed guardian, unwritable output; \
         acquire: its process ended during the wait",
    ),
    (
        "75",
        "another client holds the lock, or --schedule or --once-per is not due; run, once and elect: see --busy-code; \
         rerun-job: no host has begun the run",
    ),
    ("76", "the lease is lost; run, once and elect have stopped the work, did not start it, or found out too late"),
    ("77", "the store denied permission"),
    ("78", "the configuration is wrong or names no store, or the store does not support the request"),
    (
        "79",
        "jobs: --check has found a problem, or no run has succeeded within --max-age; \
         run --schedule: the lock stayed busy, and no host has run the tick; rerun-job: the run has failed",
    ),
    ("126", "the command cannot be executed"),
    ("127", "the command was not found"),
    ("128+n", "signal n ended the command, or fencepost before it started the command"),
    ("other", "run, once and elect: the command's own exit code"),
];

/// The exit codes as the help shows them.
pub(crate) fn codes() -> String {
    // clap would wrap a long line without its indentation.
    let lines = CODES.map(|(code, meaning)| format!("  {code:<6} {}", meaning.replace("; ", ";\n         ")));
    format!("Exit codes:\n{}", lines.join("\n"))
}

/// How a subcommand ended. With `--json` it is the last line on stderr, unless the result is on stdout already.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// The result in one word.
    pub(crate) outcome: String,
    /// The exit code of `fencepost`.
    pub(crate) exit_code: u8,
    /// The fence of the lock, if the store issues fences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<u64>,
    /// For several locks: the fence of each, by the lock's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fences: Option<Box<Fences>>,
    /// How long `fencepost` waited for the lock, connecting included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waited_ms: Option<u64>,
    /// How long `fencepost` held the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) held_ms: Option<u64>,
    /// A human-readable message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// The store, and where its URL came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) store_used: Option<Box<StoreUsed>>,
    /// Whether this ending is normal on most hosts of a shared timer. Then the program omits the message, so that cron
    /// sends no mail.
    #[serde(skip)]
    pub(crate) usual: bool,
    /// Whether to print the message even with `--quiet`, because the user has to act on it.
    #[serde(skip)]
    pub(crate) despite_quiet: bool,
    /// Whether the whole result is on stdout, so that `--json` adds no line on stderr.
    #[serde(skip)]
    pub(crate) answered: bool,
    /// Whether the terminal's interrupt key ended the subcommand.
    #[serde(skip)]
    pub(crate) by_interrupt_key: bool,
}

/// Fences by the names of their locks. `Ending` boxes them to stay small, since it is the error type of most functions
/// here.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fences(BTreeMap<String, u64>);

/// An ending as `--json` prints it.
#[derive(Serialize)]
struct LastLine {
    #[serde(flatten)]
    ending: Ending,
    /// `fence` as a string, for programs that round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence_str: Option<String>,
    /// `fences` with strings as values.
    #[serde(skip_serializing_if = "Option::is_none")]
    fences_str: Option<BTreeMap<String, String>>,
}

impl From<Ending> for LastLine {
    fn from(ending: Ending) -> Self {
        let as_strings =
            |fences: &Fences| fences.0.iter().map(|(name, fence)| (name.clone(), fence.to_string())).collect();
        Self {
            fence_str: ending.fence.map(|fence| fence.to_string()),
            fences_str: ending.fences.as_deref().map(as_strings),
            ending,
        }
    }
}

impl Ending {
    /// The subcommand succeeded.
    pub(crate) fn done() -> Self {
        Self::coded("done", 0)
    }

    /// The subcommand succeeded, and its result is on stdout.
    pub(crate) fn answered() -> Self {
        Self { answered: true, ..Self::done() }
    }

    /// Returns this ending as an error, unless its exit code is 0.
    #[cfg(has_lab)]
    pub(crate) fn or_fail(self) -> Result<(), Self> {
        if self.exit_code == 0 { Ok(()) } else { Err(self) }
    }

    /// An outcome and an exit code, without a message.
    pub(crate) fn coded(outcome: &str, exit_code: u8) -> Self {
        Self { outcome: outcome.into(), exit_code, ..Self::default() }
    }

    /// Sets the message for people, without the passwords of any URLs that it quotes.
    pub(crate) fn saying(mut self, message: impl Into<String>) -> Self {
        self.message = Some(masked(&message.into()).into_owned());
        self
    }

    /// Prints the message even with `--quiet`.
    pub(crate) fn despite_quiet(self) -> Self {
        Self { despite_quiet: true, ..self }
    }

    /// Appends to the message.
    pub(crate) fn adding(self, message: impl std::fmt::Display) -> Self {
        let before = self.message.as_ref().map_or_else(String::new, |before| format!("{before}; "));
        self.saying(format!("{before}{message}"))
    }

    /// Appends `more` to the message, if it is `Some`.
    pub(crate) fn adding_any(self, more: Option<String>) -> Self {
        match more {
            Some(more) => self.adding(more),
            None => self,
        }
    }

    /// Adds the fences of the locks. `fences` has one for each name, or is empty.
    pub(crate) fn with_fences(mut self, names: &[LockName], fences: &[u64]) -> Self {
        match (names, fences) {
            (_, []) => {}
            ([_], [fence]) => self.fence = Some(*fence),
            _ => {
                let named = names.iter().map(LockName::to_string).zip(fences.iter().copied());
                self.fences = Some(Box::new(Fences(named.collect())));
            }
        }
        self
    }

    /// The command line is wrong.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::coded("usage", USAGE).saying(message)
    }

    /// Something that should not happen.
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::coded("failed", INTERNAL).saying(message)
    }

    /// A signal to this process ended the subcommand.
    pub(crate) fn interrupted(by: Caught) -> Self {
        let code = 128u8.saturating_add(u8::try_from(by.number).unwrap_or(127));
        let by_interrupt_key = by.by_key && by.number == Signal::INT.as_raw();
        Self { by_interrupt_key, ..Self::coded("interrupted", code) }
    }

    /// Another client holds the lock. The message names the holder and the times of its lease.
    pub(crate) fn busy(names: &[LockName], mode: Mode, busy: &Contention, code: u8) -> Self {
        let lock = match (names, &busy.lock) {
            ([name], _) => name.to_string(),
            (_, Some(lock)) => format!("{lock}, one of {},", listed(names)),
            (_, None) => format!("one of {}", listed(names)),
        };
        let mut message = match (mode, busy.holder.as_ref().map(display::holder)) {
            (Mode::Permits { of, .. }, holder) => {
                let holder = holder.map(|holder| format!("; one holder is {holder}")).unwrap_or_default();
                format!("busy: too few of the {of} permits of {lock} are free{holder}")
            }
            (_, Some(holder)) => format!("busy: {lock} is held by {holder}"),
            (_, None) => format!("busy: {lock} is held by another client, or kept for a waiter"),
        };
        if let Some(ahead) = busy.ahead.filter(|ahead| *ahead > 0) {
            message.push_str(&format!("; {ahead} ahead in the queue"));
        }
        Self::coded("busy", code).saying(message)
    }

    /// Prints the message and the JSON line to stderr, as the flags ask, and returns the exit code.
    pub(crate) fn report(&self, json: bool, quiet: bool) -> u8 {
        if let Some(message) = self.message.as_ref().filter(|_| !quiet || self.despite_quiet || self.exit_code == USAGE)
        {
            let level = if self.exit_code == 0 { Level::INFO } else { Level::ERROR };
            write_line(Stderr::AtTheEnd, &log_line::format(level, None, message));
        }
        if json && !self.answered {
            let line = serde_json::to_string(&LastLine::from(self.clone())).unwrap_or_default();
            write_line(Stderr::AtTheEnd, &line);
        }
        self.exit_code
    }
}

impl From<Error> for Ending {
    fn from(error: Error) -> Self {
        let (outcome, code) = match error.kind() {
            ErrorKind::InvalidInput => ("usage", USAGE),
            ErrorKind::Unavailable | ErrorKind::LateGrant => ("unavailable", UNAVAILABLE),
            ErrorKind::PermissionDenied => ("permission_denied", PERMISSION),
            ErrorKind::Unsupported | ErrorKind::Misconfigured | ErrorKind::Mismatch => ("unsupported", UNSUPPORTED),
            ErrorKind::Lost(_) => ("lost", LOST),
            _ => ("failed", INTERNAL),
        };
        Self::coded(outcome, code).saying(error.to_string())
    }
}

/// The first of these names, and how many more there are.
pub(crate) fn listed(names: &[LockName]) -> String {
    const SHOWN: usize = 5;
    let shown = names.iter().take(SHOWN).map(LockName::to_string).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// A span in milliseconds, for the JSON output.
pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Prints one line on stderr. In a JSON log, it is a warning.
pub(crate) fn say(message: &str) {
    log(Level::WARN, None, message);
}

/// Like [`say`], with a level, and the job that the line is about.
pub(crate) fn log(level: Level, job: Option<&str>, message: &str) {
    write_line(Stderr::WhileWorking, &log_line::format(level, job, message));
}

fn write_line(mut stderr: Stderr, line: &str) {
    // One write, so that lines of several processes do not mix. A closed stderr is not an error.
    let _ = stderr.write_all(format!("{line}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use fencepost::error::Operation;

    use super::*;

    #[test]
    fn c2_unavailable_and_busy_have_codes_that_cannot_be_confused() {
        for (kind, code) in [
            (ErrorKind::InvalidInput, 64),
            (ErrorKind::Unavailable, 69),
            (ErrorKind::Corrupt, 70),
            (ErrorKind::PermissionDenied, 77),
            (ErrorKind::Unsupported, 78),
        ] {
            assert_eq!(Ending::from(Error::new(kind, Operation::Claim, "x")).exit_code, code, "{kind:?}");
        }
        let names = [LockName::new("a").unwrap()];
        assert_eq!(Ending::busy(&names, Mode::Exclusive, &Contention::default(), BUSY).exit_code, 75);
    }
}
