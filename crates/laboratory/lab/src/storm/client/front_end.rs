//! The front ends through which a [storm](crate::storm) uses Fencepost while it injects random faults.
//!
//! The storm starts a process for each client, passes it a [`Role`], and sends it [`Order`]s on stdin. In that process,
//! several tasks call [`Client::step`] in a loop until the storm orders them to settle.

use std::{
    io,
    path::{Path, PathBuf},
    process::Stdio,
};

use fencepost::Namespace;
use fencepost_workload::{Fact, LOCKS, Task, Wanted};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// How a client uses Fencepost.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FrontEnd {
    /// The Rust library.
    Library,
    /// `run` of this program.
    Command(PathBuf),
    /// Two instances of `serve` of this program.
    Service(PathBuf),
    /// The package `fencepost` in this Python interpreter.
    Python(PathBuf),
}

impl FrontEnd {
    pub(crate) fn prefix(&self) -> &'static str {
        match self {
            FrontEnd::Library => "lib",
            FrontEnd::Command(_) => "run",
            FrontEnd::Service(_) => "http",
            FrontEnd::Python(_) => "py",
        }
    }
}

/// The argument of a client process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) front_end: FrontEnd,
    pub(crate) url: String,
    pub(crate) seed: u64,
    /// A directory for sockets.
    pub(crate) directory: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Order {
    /// Send many requests at once.
    Burst,
    /// Finish all operations, take each lock once, and report [`Fact::Done`].
    Settle,
    /// Report [`Fact::Done`] when the store lists no holder and no waiter.
    Inspect,
}

/// What a storm can ask of a front end. Each must implement [`take`](Self::take). The last four methods do nothing by
/// default, because they need more of the library than the CLI and the service offer.
pub(super) trait Client {
    /// How many tasks work side by side.
    const TASKS: usize;
    /// The longest pause of a task between two operations, in steps of 100 ms.
    const REST: u32;

    /// Takes, holds and releases a lock. Returns whether it was granted.
    async fn take(&self, task: &mut Task, wanted: Wanted) -> io::Result<bool>;

    /// Does one random operation.
    async fn step(&self, task: &mut Task) {
        let wanted = task.draw_request();
        self.try_to_take(task, wanted).await;
    }

    /// Like `take`, but reports an error to the storm and returns `false` for it.
    async fn try_to_take(&self, task: &mut Task, wanted: Wanted) -> bool {
        let outcome = self.take(task, wanted).await;
        outcome.inspect_err(|error| task.report(Fact::Failed { why: error.to_string() })).unwrap_or(false)
    }

    /// The locks that it must get after the faults.
    fn locks(&self) -> Vec<&'static str> {
        LOCKS.to_vec()
    }

    /// Sends many requests at once, so that the store's client has to batch them.
    async fn burst(&self, _task: &mut Task) {}

    /// Takes and releases the lock `probe`. Nobody keeps that one, so a long gap between its grants shows a stall.
    async fn probe(&self, _task: &Task) {}

    /// Tries locks of its own after the faults. On the shared ones, the claims of others would hide a stall.
    async fn check_progress(&self, _task: &mut Task) {}

    /// Whether the store still lists a holder or a waiter after all clients have settled.
    async fn finds_leftovers(&self, _task: &mut Task) -> bool {
        false
    }
}

/// The command `fencepost` on the storm's store. It shares stderr, where the storm looks for panics.
pub(super) fn fencepost(program: &Path, url: &str) -> Command {
    let mut command = Command::new(program);
    command.env("FENCEPOST_STORE", url).env("FENCEPOST_NAMESPACE", Namespace::default().as_str());
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    command
}
