//! Runs the job once or twice, and describes the result.

use std::{ffi::OsString, fmt, io, os::unix::process::ExitStatusExt, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, test_kill_process_group};
use serde::Serialize;
use tokio::process::{Child, Command};

use crate::{
    fault::signal_group,
    time::{now, pause},
};

/// The job to test.
#[derive(Clone, Debug)]
pub struct Job {
    /// The command and its arguments.
    pub command: Vec<OsString>,
    /// How long after the first run the second run starts.
    pub apart: Duration,
}

/// The result of the comparison.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// How the single run ended.
    pub once: Ended,
    /// How the two concurrent runs ended.
    pub twice: [Ended; 2],
    /// The paths, tables or sequences that differ between the copy with one run and the copy with two runs.
    pub differences: Vec<Differs>,
    /// Links that lead out of the copies. A job that writes through such a link changes the real target.
    pub outside: Vec<String>,
}

/// How a command ended: by itself, or by a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Ended {
    /// Its exit code.
    pub code: Option<i32>,
    /// The signal's number.
    pub signal: Option<i32>,
    /// Whether it left processes running, which the laboratory killed.
    pub outlived: bool,
}

impl Ended {
    /// Whether it ended with exit code 0.
    pub fn well(self) -> bool {
        self.code == Some(0)
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exit code {code}"),
            (None, Some(signal)) => write!(f, "ended by signal {signal}"),
            (None, None) => f.write_str("ended"),
        }?;
        if self.outlived { f.write_str(", and what it left running was killed") } else { Ok(()) }
    }
}

/// A difference between the two copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Differs {
    /// A path, or the name of a table or sequence.
    pub what: String,
    /// The kind of the difference.
    pub how: Difference,
}

/// How something differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Difference {
    /// It exists only after the two concurrent runs.
    OnlyTwice,
    /// It exists only after the single run.
    OnlyOnce,
    /// Its content differs.
    Content,
    /// Its file type or its permissions differ.
    Kind,
    /// The number of rows in a table differs.
    Rows {
        /// After the single run.
        once: i64,
        /// After the two concurrent runs.
        twice: i64,
    },
}

/// Why nothing could be compared.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// There is no such command.
    #[error("the command {0} was not found")]
    NotFound(String),
    /// The command exists, but the system cannot start it.
    #[error("the command {0} cannot be executed: {1}")]
    NotExecutable(String, io::Error),
    /// Any other failure, with its message.
    #[error("{0}")]
    Failed(String),
}

/// How long the processes that a job leaves behind have to end by themselves.
const GRACE: Duration = Duration::from_secs(5);

/// How often the laboratory checks whether those processes have ended.
const LOOK_EVERY: Duration = Duration::from_millis(20);

impl Job {
    /// Runs the job alone. `onto` points the command at its copy.
    ///
    /// # Cancel safety
    /// Dropping the future kills the job's processes.
    pub(super) async fn once(&self, onto: impl Fn(&mut Command)) -> Result<Ended, Failure> {
        Ok(self.started("once", &onto)?.ended().await?)
    }

    /// Runs it twice at once.
    ///
    /// # Cancel safety
    /// As [`once`](Self::once).
    pub(super) async fn twice(&self, onto: impl Fn(&mut Command)) -> Result<[Ended; 2], Failure> {
        let first = self.started("first", &onto)?;
        pause(self.apart).await;
        let second = self.started("second", &onto)?;
        let (first, second) = tokio::join!(first.ended(), second.ended());
        Ok([first?, second?])
    }

    fn started(&self, which: &str, onto: impl Fn(&mut Command)) -> Result<Running, Failure> {
        let Some((program, arguments)) = self.command.split_first() else {
            return Err(Failure::Failed("there is no command".to_owned()));
        };
        let mut command = Command::new(program);
        // The job gets its own process group, so that one signal ends all its processes. It gets no stdin, since a
        // background process must not read the terminal. Its output goes to stderr, since stdout is for the result.
        command.args(arguments).env("FENCEPOST_TWICE", which).process_group(0);
        command.stdin(Stdio::null()).stdout(io::stderr());
        onto(&mut command);
        let child = command.spawn().map_err(|error| {
            let program = program.display().to_string();
            match error.kind() {
                io::ErrorKind::NotFound => Failure::NotFound(program),
                _ => Failure::NotExecutable(program, error),
            }
        })?;
        Ok(Running { group: child.id(), child })
    }
}

/// A running command. Dropping it before its end kills its whole process group.
struct Running {
    child: Child,
    /// The process group. `None` after all its processes have ended, since another process can then get the number.
    group: Option<u32>,
}

impl Running {
    /// Waits until the command and all processes in its group have ended. A process that still writes would spoil the
    /// comparison.
    async fn ended(mut self) -> io::Result<Ended> {
        let status = self.child.wait().await?;
        let by_itself = self.empty_within(GRACE).await;
        if !by_itself {
            // The call fails if the group has just ended.
            let _ = signal_group(self.group, Signal::KILL);
            self.empty_within(GRACE).await;
        }
        self.group = None;
        Ok(Ended { code: status.code(), signal: status.signal(), outlived: !by_itself })
    }

    async fn empty_within(&self, limit: Duration) -> bool {
        let Some(group) = self.group.and_then(|group| i32::try_from(group).ok()).and_then(Pid::from_raw) else {
            return true;
        };
        let begin = now();
        while test_kill_process_group(group).is_ok() {
            if u128::from(now() - begin) > limit.as_nanos() {
                return false;
            }
            pause(LOOK_EVERY).await;
        }
        true
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.group.is_some() {
            // The call fails if the group has already ended.
            let _ = signal_group(self.group, Signal::KILL);
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Failed(error.to_string())
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Failure::Failed(message)
    }
}
