//! Reports what the release of the lock has found.
//!
//! # Design
//!
//! **A loss that only the release finds is a message, and changes no outcome.** A command that ends before the next
//! renewal can have lost its lock to an eviction or a restart of the store. Its work is done all the same, so the exit
//! code and the recorded success stay. Rejected: exit code 76, after which a caller would repeat finished work.

use fencepost::{
    Error,
    claim::Release,
    clock::{BootClock, Clock, Moment},
    jobs::RunNote,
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
    /// loss also goes into the `note` of the run's record.
    pub(crate) async fn released(
        &self,
        release: impl Future<Output = Result<Release, Error>>,
        fences: Vec<u64>,
        began: Moment,
        ending: Ending,
        note: Option<RunNote>,
    ) -> Ending {
        let lasted = BootClock.now().since(began);
        let ending = match release.await.map(|found| self.unreported_loss(found, &ending)) {
            Ok(None) => ending,
            Ok(Some(loss)) => {
                if let Some(note) = note {
                    note.add(loss).await;
                }
                ending.adding(loss)
            }
            Err(error) => ending.adding(error),
        };
        Ending { held_ms: Some(exit::millis(lasted)), ..ending.with_fences(&self.locked.names, &fences) }
    }

    /// The message for a release that has just `found` the lock lost, unless `ending` reports that loss already. After
    /// an attempt with an unknown outcome, the library counts a missing record as released (O3).
    pub(crate) fn unreported_loss(&self, found: Release, ending: &Ending) -> Option<&'static str> {
        // Such a command may outlast its lock on purpose, and then the store is not to blame.
        let may_outlast =
            self.locked.command_flags.on_lost == OnLost::Ignore && self.locked.lease_flags.max_hold.is_some();
        let loss = match found {
            Release::Released => return None,
            Release::AlreadyExpired if may_outlast => OUTLASTED,
            Release::AlreadyExpired => GONE,
            Release::HeldByOther => TAKEN,
        };
        // The exit code would not tell, since the command itself can return 76.
        (ending.outcome != "lost" && BootClock.now() < self.unexplained_until.get()).then_some(loss)
    }

    /// Keeps the release from reporting a loss that the caller has reported.
    pub(crate) fn mark_loss_as_reported(&self) {
        self.unexplained_until.set(Moment::default());
    }
}
