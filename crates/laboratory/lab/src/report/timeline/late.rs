//! The requests that came after another client had got the lock, and the names of the fences that tell them apart.

use std::collections::{HashMap, HashSet};

use fencepost_history::{History, Kind, Options, Recorded, Timeline, What, check};

/// A fence with more digits than this is shortened.
const MAX_DIGITS: usize = 6;

/// The late requests of a history.
pub(super) struct Late {
    /// The lines of the history at which they reached the resource.
    pub(super) lines: HashSet<u32>,
    /// By the lines of the grants.
    ages: HashMap<u32, Age>,
}

/// Tells the fence of a late client from that of its successor.
#[derive(Clone, Copy)]
pub(super) enum Age {
    Older,
    Newer,
}

impl Late {
    pub(super) fn of(history: &History, timeline: &Timeline) -> Self {
        let findings = check(history, &Options::default());
        let kinds = [Kind::StaleAccepted, Kind::LateAccepted, Kind::StaleRefused];
        // Such a finding has the line of the successor's grant, and then that of the request.
        let found = kinds.into_iter().flat_map(|kind| findings.of(kind));
        let successors: HashMap<_, _> =
            found.filter_map(|finding| Some((*finding.lines.last()?, *finding.lines.first()?))).collect();

        let by_grant: HashMap<_, _> = timeline.holds.iter().map(|hold| (hold.grant, hold)).collect();
        let by_line: HashMap<_, _> = timeline.holds.iter().map(|hold| (hold.line, hold)).collect();
        let mut late = Self { lines: successors.keys().copied().collect(), ages: HashMap::new() };
        for Recorded { event, line } in history.events() {
            // A store that has lost its data can give the successor a lower fence, which the resource takes for older.
            if let What::Read { grant, .. } | What::Write { grant, .. } = event.what
                && let Some(new) = successors.get(line).and_then(|line| by_line.get(line))
                && let Some(old) = by_grant.get(&grant)
                && old.fence.is_some_and(|fence| Some(fence) < new.fence)
            {
                late.ages.insert(old.line, Age::Older);
                late.ages.entry(new.line).or_insert(Age::Newer);
            }
        }
        late
    }

    /// Whether the fence of the grant in this line is the older or the newer one at a late request.
    pub(super) fn age_of(&self, grant_line: u32) -> Option<Age> {
        self.ages.get(&grant_line).copied()
    }
}

/// Writes `fence` with only the digits that show its place among `all`. Fences from a clock have up to 19 digits, of
/// which the first ones are the same and the last ones are noise.
pub(super) fn shortened_fence(fence: u64, all: impl Iterator<Item = u64>) -> String {
    let digits = fence.to_string();
    let others = Vec::from_iter(all.filter(|other| *other != fence).map(|other| other.to_string()));
    if digits.len() <= MAX_DIGITS || others.is_empty() || others.iter().any(|other| other.len() != digits.len()) {
        return digits;
    }

    let shared = |other: &String| digits.bytes().zip(other.bytes()).take_while(|(own, others)| own == others).count();
    let first_difference = others.iter().map(shared).min().unwrap_or(0);
    let last_difference = others.iter().map(shared).max().unwrap_or(0);
    let start = first_difference.saturating_sub(1);
    let end = (last_difference + 2).min(digits.len());
    let dots = |is_cut: bool| if is_cut { "…" } else { "" };
    format!("{}{}{}", dots(start > 0), &digits[start..end], dots(end < digits.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_fences_keep_only_the_digits_that_order_them() {
        let shown = |all: [u64; 2]| all.map(|fence| shortened_fence(fence, all.into_iter()));
        assert_eq!(shown([3_685_342_871_234_567_890, 3_685_342_876_012_345_678]), ["…712…", "…760…"]);
        assert_eq!(shown([1_800_000_000_041, 1_800_000_000_042]), ["…41", "…42"]);
        assert_eq!(shown([41, 42]), ["41", "42"]);
        assert_eq!(shown([99_999_999, 100_000_000]), ["99999999", "100000000"]);
    }
}
