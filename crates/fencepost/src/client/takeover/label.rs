//! The label by which a claim tells other clients of its host when they may release it.
//!
//! It has the holder's [mark](descendants) in hex, or `-` if its descendants don't matter, and then the process. Older
//! records have only the process. Nothing shows whether their holder has left a child, so they last for their TTL. For
//! the same reason, a client that knows only those records finds no process of its host in this label.

use fencepost_core::{claim::Claimant, process::Process};

use crate::os::descendants;

const NO_MARK: &str = "-";

#[derive(Debug)]
pub(crate) struct EndsWith {
    pub(crate) process: Process,
    /// `None` if the claim ends with the process alone, whatever that has started.
    pub(crate) mark: Option<u64>,
}

impl EndsWith {
    pub(crate) fn of(claimant: &Claimant) -> Option<Self> {
        let label = claimant.process()?;
        let (mark, process) = label.as_str().split_once(' ')?;
        let mark = if mark == NO_MARK { None } else { Some(u64::from_str_radix(mark, 16).ok()?) };
        Some(Self { process: process.into(), mark })
    }

    pub(crate) fn add_to(&self, claimant: Claimant) -> Claimant {
        let mark = self.mark.map_or(NO_MARK.to_owned(), |mark| format!("{mark:x}"));
        claimant.ending_with(&format!("{mark} {}", self.process.as_str()).as_str().into())
    }

    /// For a process that has ended: whether a process that it started may still work under its locks.
    pub(crate) fn may_have_left_work(&self) -> bool {
        self.mark.is_some_and(|mark| !descendants::have_ended(&self.process, mark))
    }
}
