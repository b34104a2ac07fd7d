//! The resource that a lock protects: a number with a version. It checks fences.

use fencepost_history::What;
use serde::{Deserialize, Serialize};

/// A request of a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The name of the client's grant in the history.
    pub grant: String,
    /// The fence of that grant.
    pub fence: Option<u64>,
    /// What the client wants.
    pub kind: RequestKind,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestKind {
    /// A read under a shared lock. The resource checks the fence, but does not advance its own (F3).
    Look,
    /// A read under an exclusive lock. The resource advances its fence first.
    Read,
    /// A write.
    Write {
        /// The version that the client has read.
        basis: u64,
    },
}

/// The answer of the resource.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// Whether it accepted the request. It rejects a fence that is older than one it has seen.
    pub taken: bool,
    /// The newest version.
    pub version: u64,
}

/// The version of the value, and the highest fence so far.
#[derive(Debug, Default)]
pub struct State {
    version: u64,
    fence: u64,
}

impl State {
    /// Checks the fence and changes the value in one step, as a conditional `UPDATE` does.
    pub fn apply(&mut self, Request { grant, fence, kind }: Request) -> (Answer, What) {
        let taken = fence.is_none_or(|fence| fence >= self.fence);
        if taken && !matches!(kind, RequestKind::Look) {
            self.fence = fence.unwrap_or(self.fence);
            self.version += u64::from(matches!(kind, RequestKind::Write { .. }));
        }
        let version = self.version;
        let what = match kind {
            RequestKind::Look | RequestKind::Read => What::Read { grant, fence, version, taken },
            RequestKind::Write { basis } => What::Write { grant, fence, basis, version, taken },
        };
        (Answer { taken, version }, what)
    }
}
