//! How a client chooses between the general path of a claim and the fast one.
//!
//! The general path serves every claim on a lock in any state. The fast path serves the usual claims with less work,
//! and leaves the others to the general one. A store has at most one fast path. On either path, a busy client may send
//! its request in a batch, or leave out a read whose answer it knows.
//!
//! # Design
//!
//! **A test forces the path for the clients that its thread opens.** Some fast paths need many tasks or a long queue,
//! so the rules of the suite would never reach them. Rejected: an option in the URL, which users would come to rely on.

use std::cell::Cell;

thread_local! {
    static FORCED: Cell<Option<ClaimPath>> = const { Cell::new(None) };
}

/// The two paths of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimPath {
    /// Serves every claim.
    General,
    /// Serves the usual claims with less work.
    Fast,
}

impl ClaimPath {
    /// For tests: the clients that this thread opens from now on take this path wherever they can, and act as
    /// busy clients do.
    pub fn force(self) {
        FORCED.set(Some(self));
    }
}

/// One client's choice between the paths.
#[derive(Clone, Copy, Debug)]
pub struct PathChoice {
    forced: Option<ClaimPath>,
}

impl PathChoice {
    /// The choice of a client that this thread opens.
    pub fn of_new_client() -> Self {
        Self { forced: FORCED.get() }
    }

    /// The path of a claim that both paths can serve.
    pub fn fast_if(self, is_faster: bool) -> ClaimPath {
        self.forced.unwrap_or(if is_faster { ClaimPath::Fast } else { ClaimPath::General })
    }

    /// Whether the client acts as a busy one. With a forced path, it always does.
    pub fn acts_busy(self, is_busy: bool) -> bool {
        is_busy || self.forced.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{ClaimPath::*, *};

    #[test]
    fn a_forced_path_holds_only_for_later_clients() {
        let paths = |choice: PathChoice| [true, false].map(|is_faster| choice.fast_if(is_faster));
        let earlier = PathChoice::of_new_client();
        for path in [Fast, General] {
            path.force();
            assert_eq!(paths(PathChoice::of_new_client()), [path; 2]);
            assert!(PathChoice::of_new_client().acts_busy(false));
        }
        assert_eq!(paths(earlier), [Fast, General]);
        assert_eq!([true, false].map(|is_busy| earlier.acts_busy(is_busy)), [true, false]);
    }
}
