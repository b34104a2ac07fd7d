//! Finds, for any instant, the interval that ends last among those that have begun. It needs only one sort.

/// A set of intervals, each with a unique id.
pub(super) struct Intervals {
    /// The start times, in ascending order.
    begins: Vec<u64>,
    /// For each position, the two intervals up to it that end last.
    longest: Vec<[Option<(u64, u32)>; 2]>,
}

impl Intervals {
    /// Builds the set from tuples `(begin, end, id)`.
    pub(super) fn of(mut all: Vec<(u64, u64, u32)>) -> Self {
        all.sort_unstable();
        let mut best: [Option<(u64, u32)>; 2] = [None, None];
        let mut longest = Vec::with_capacity(all.len());
        for (_, end, id) in &all {
            let new = (*end, *id);
            match best {
                [None, _] => best[0] = Some(new),
                [Some(first), _] if new.0 > first.0 => best = [Some(new), Some(first)],
                [Some(_), second] => best[1] = Some(second.map_or(new, |second| second.max(new))),
            }
            longest.push(best);
        }
        Self { begins: all.into_iter().map(|one| one.0).collect(), longest }
    }

    /// Finds an interval, other than `not`, that covers the time from `begin` to `end`.
    pub(super) fn covering(&self, begin: u64, end: u64, not: Option<u32>) -> Option<u32> {
        let last = self.begins.partition_point(|one| *one <= begin).checked_sub(1)?;
        let candidates = self.longest[last].iter().flatten();
        candidates.filter(|(until, id)| *until >= end && Some(*id) != not).map(|(_, id)| *id).next()
    }
}
