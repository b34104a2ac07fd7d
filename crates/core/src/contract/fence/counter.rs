//! Fences from a counter.
//!
//! # Design
//!
//! **From 2^53 on, a counter rises by 2048.** JavaScript and `jq` read numbers as doubles, which lie up to 1024 apart
//! there. A resource cannot reject a late holder whose fence was rounded to that of the next one. Counters get so high
//! after a move from a store with fences from a clock. Rejected: that step for all fences, since people read small
//! ones.

use std::sync::Once;

use super::Fence;

/// A double holds every whole number up to this one.
const EXACT_AS_DOUBLE: u64 = 1 << f64::MANTISSA_DIGITS;

/// How far the next fence lies above `last`. PostgreSQL has the same rule in its function `next_fence`.
pub fn step(last: u64) -> u64 {
    if last < EXACT_AS_DOUBLE { 1 } else { 2048 }
}

/// The number that follows `last`. It is also higher if both are rounded to doubles.
pub fn next(last: u64) -> u64 {
    last.saturating_add(step(last))
}

/// Like [`Fence::new`], for a server's revision, whose step nobody can choose. Warns once if revisions have been raised
/// so far that doubles cannot tell them apart.
pub fn from_revision(revision: u64) -> Option<Fence> {
    static WARNING: Once = Once::new();
    let fence = Fence::new(revision)?;
    if revision > EXACT_AS_DOUBLE {
        WARNING.call_once(|| {
            tracing::warn!(
                target: "fencepost",
                "the store's fences are above 2^53 and rise by 1, so JavaScript and jq can read two of them as one \
                 number; use `fence_str` in JSON, and compare fences as 64-bit integers"
            );
        });
    }
    Some(fence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f1_the_next_number_is_also_higher_as_a_double() {
        assert_eq!([0, 41, EXACT_AS_DOUBLE - 1].map(next), [1, 42, EXACT_AS_DOUBLE]);
        assert_eq!(next(1 << 40), (1 << 40) + 1);
        for last in [EXACT_AS_DOUBLE, Fence::MAX / 2 + 513, Fence::MAX - 2048] {
            assert!(next(last) as f64 > last as f64, "{last}");
        }
    }

    #[test]
    fn f1_a_revision_is_its_own_fence() {
        assert_eq!([0, 7, Fence::MAX + 1].map(from_revision), [None, Fence::new(7), None]);
    }
}
