//! Finds an interval that covers or overlaps a span of time, without scanning all intervals.
//!
//! The intervals are sorted by their beginnings, so a binary search finds those that begin early enough. Of these, only
//! the one that ends last matters, or the runner-up if the caller excludes that one.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interval {
    pub(super) begin: u64,
    pub(super) end: u64,
    pub(super) id: u32,
}

/// A set of intervals, each with a unique id.
pub(super) struct Intervals {
    /// The start times, in ascending order.
    begins: Vec<u64>,
    /// For each position, the end and the id of the two intervals up to it that end last.
    longest: Vec<[Option<(u64, u32)>; 2]>,
}

impl Intervals {
    pub(super) fn of(mut all: Vec<Interval>) -> Self {
        all.sort_unstable();
        let mut best: [Option<(u64, u32)>; 2] = [None, None];
        let mut longest = Vec::with_capacity(all.len());
        for interval in &all {
            let new = (interval.end, interval.id);
            match best {
                [None, _] => best[0] = Some(new),
                [Some(first), _] if new.0 > first.0 => best = [Some(new), Some(first)],
                [Some(_), second] => best[1] = Some(second.map_or(new, |second| second.max(new))),
            }
            longest.push(best);
        }
        Self { begins: all.into_iter().map(|interval| interval.begin).collect(), longest }
    }

    /// Finds an interval, other than `not`, that covers the time from `begin` to `end`.
    pub(super) fn covering(&self, begin: u64, end: u64, not: Option<u32>) -> Option<u32> {
        let last = self.begins.partition_point(|one| *one <= begin).checked_sub(1)?;
        let candidates = self.longest[last].iter().flatten();
        candidates.filter(|(until, id)| *until >= end && Some(*id) != not).map(|(_, id)| *id).next()
    }

    /// Whether an interval, other than `not`, begins no later than `end` and ends no earlier than `begin`.
    pub(super) fn any_overlaps(&self, begin: u64, end: u64, not: Option<u32>) -> bool {
        self.covering(end, begin, not).is_some()
    }
}
