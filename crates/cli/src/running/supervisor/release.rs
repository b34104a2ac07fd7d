//! Reports what the release of the lock has found.
//!
//! # Design
//!
//! **A loss that only the release finds gives 76 like any other, but the result stays stored.** A command that ends
//! before the next renewal can have lost its lock to an eviction or a failover, and another client may have worked
//! beside it. The result of `once` and the success of a tick remain, so a caller that retries repeats nothing.

use fencepost::{
    Error,
    claim::Release,
    clock::{BootClock, Clock, Moment},
    jobs::{Outcome, RunNote},
};

use super::Supervisor;
use crate::{
    arguments::OnLost,
    output::exit::{self, Ending},
};

const TAKEN: &str = "the release found the lock with another client, so both may have worked at the same time";
const GONE: &str = "the release found that the lock was gone, so another client may have worked at the same time; \
    `fencepost doctor` checks whether the store can lose locks";
const OUTLASTED: &str = "the release found that the lock was gone, so another client may have worked at the same time";

impl Supervisor<'_> {
    /// Awaits the release. It adds the fences, the time since `began`, and any problem of the release to the ending. A
    /// loss also changes the run's record, through its `note`.
    pub(crate) async fn released(
        &self,
        release: impl Future<Output = Result<Release, Error>>,
        fences: Vec<u64>,
        began: Moment,
        ending: Ending,
        note: Option<RunNote>,
    ) -> Ending {
        let lasted = BootClock.now().since(began);
        let ending = match release.await {
            Ok(found) => self.with_late_loss(ending, found, note).await,
            Err(error) => ending.adding(error),
        };
        Ending { held_ms: Some(exit::millis(lasted)), ..ending.with_fences(&self.locked.names, &fences) }
    }

    /// Reports that the release has just `found` the lock lost, unless `ending` does so already. After an attempt with
    /// an unknown outcome, the library counts a missing record as released (O3).
    pub(crate) async fn with_late_loss(&self, ending: Ending, found: Release, note: Option<RunNote>) -> Ending {
        let is_ignored = self.locked.command_flags.on_lost == OnLost::Ignore;
        // Such a command may outlast its lock on purpose, and then the store is not to blame.
        let may_outlast = is_ignored && self.locked.lease_flags.max_hold.is_some();
        let loss = match found {
            Release::Released => return ending,
            Release::AlreadyExpired if may_outlast => OUTLASTED,
            Release::AlreadyExpired => GONE,
            Release::HeldByOther => TAKEN,
        };
        if BootClock.now() >= self.unexplained_until.get() {
            return ending;
        }
        self.with_loss_after_the_end(ending, loss, note).await
    }

    /// Reports a `loss` that this process has learned of after the command's end, unless `ending` has one already. The
    /// release then adds no second report.
    pub(crate) async fn with_loss_after_the_end(&self, ending: Ending, loss: &str, note: Option<RunNote>) -> Ending {
        // The exit code would not tell, since the command itself can return 76.
        if ending.outcome == "lost" {
            return ending;
        }
        if BootClock.now() >= self.unexplained_until.take() {
            return ending.adding(loss);
        }

        let is_ignored = self.locked.command_flags.on_lost == OnLost::Ignore;
        if let Some(note) = note {
            if is_ignored { note } else { note.failing(Outcome::LeaseLost, exit::LOST) }.add(loss).await;
        }
        if is_ignored {
            return ending.adding(loss);
        }
        let code = ending.exit_code;
        let ending = Ending { outcome: "lost".into(), exit_code: exit::LOST, ..ending }.adding(loss);
        ending.adding(format!("check the work of the command, which ended with exit code {code}"))
    }
}
