//! Fences rise with the grants and never repeat (F1). A reader's fence is at least that of the writer before it, and is
//! below that of every later writer. Permits have a fence for each slot (F3).

use std::collections::BTreeMap;

use super::pass::Pass;
use crate::{event::Holding, finding::Kind, holds::Hold};

/// Checks that a later grant has a higher fence. A reader may have the same one, and two readers have no order.
///
/// It visits the holds in the order of their [`Cutoff`]s, and compares each with the writer and the reader that have
/// the highest fence among the grants before that cutoff.
pub(super) fn order(pass: &mut Pass<'_>) {
    let holds = &pass.timeline.holds;
    let cutoff_of = |index: usize| Cutoff::of(&holds[index], pass.options.tolerance);

    let mut pairs = Vec::new();
    for sequence in sequences(pass) {
        let mut by_cutoff = sequence.clone();
        by_cutoff.sort_by_key(|index| cutoff_of(*index));
        let mut by_grant = sequence.into_iter().peekable();
        let mut highest_writer: Option<usize> = None;
        let mut highest_reader: Option<usize> = None;

        for later in by_cutoff {
            let Cutoff { at, line } = cutoff_of(later);
            while let Some(before) = by_grant.next_if(|before| holds[*before].is_granted_before(at, line)) {
                let highest = if reads(&holds[before]) { &mut highest_reader } else { &mut highest_writer };
                if holds[before].fence > highest.and_then(|highest| holds[highest].fence) {
                    *highest = Some(before);
                }
            }
            let Some(fence) = holds[later].fence else { continue };
            let writer = highest_writer.filter(|before| holds[*before].fence > Some(fence));
            let reader = highest_reader.filter(|before| !reads(&holds[later]) && holds[*before].fence >= Some(fence));
            pairs.extend(writer.into_iter().chain(reader).map(|before| (before, later)));
        }
    }

    for (earlier, later) in once_each(pairs) {
        let earlier = &holds[earlier];
        let later = &holds[later];
        let message = format!(
            "the fence went back: {} was granted {} after {}",
            pass.describe(later),
            pass.text(later.lock),
            pass.describe(earlier)
        );
        pass.found(Kind::FenceBackwards, later.granted, &[earlier.line, later.line], message);
    }
}

/// An event that bounds when the store made a grant: all grants that were answered before it are certainly earlier.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cutoff {
    at: u64,
    /// The event's line in the history, which orders events with equal times.
    line: u32,
}

impl Cutoff {
    /// The cutoff is the answer if the store still surely held the lock then, since it cannot have passed it on yet.
    /// Otherwise the answer may have been delayed past later grants, so only the request counts.
    fn of(hold: &Hold, tolerance: u64) -> Self {
        if hold.sure_within(tolerance) > hold.granted {
            Self { at: hold.granted, line: hold.line }
        } else {
            Self { at: hold.asked, line: hold.asked_line }
        }
    }
}

/// Checks that no two grants of a lock, or of a slot, have the same fence.
pub(super) fn uniqueness(pass: &mut Pass<'_>) {
    let holds = &pass.timeline.holds;
    let mut pairs = Vec::new();
    for sequence in sequences(pass) {
        let writers = sequence.into_iter().filter(|index| !reads(&holds[*index]));
        let mut by_fence: Vec<_> = writers.filter_map(|index| holds[index].fence.map(|fence| (fence, index))).collect();
        by_fence.sort_unstable();
        let twice = by_fence.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        pairs.extend(twice.map(|pair| (pair[0].1, pair[1].1)));
    }
    for (earlier, later) in once_each(pairs) {
        let earlier = &holds[earlier];
        let later = &holds[later];
        let message = format!(
            "{} and {} have the same fence for {}",
            pass.describe(earlier),
            pass.describe(later),
            pass.text(later.lock)
        );
        pass.found(Kind::FenceTwice, later.granted, &[earlier.line, later.line], message);
    }
}

/// Groups the indices of the holds that share a sequence of fences: by lock, and for permits by slot.
fn sequences(pass: &Pass<'_>) -> Vec<Vec<usize>> {
    let mut sequences = Vec::new();
    for indices in pass.holds_by_lock.values() {
        let mut by_slot: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        let mut of_lock = Vec::with_capacity(indices.len());
        for &index in indices {
            let Hold { holding, slots, .. } = &pass.timeline.holds[index];
            match holding {
                Holding::Permits { .. } => {
                    slots.iter().flatten().for_each(|slot| by_slot.entry(*slot).or_default().push(index))
                }
                Holding::Alone | Holding::Shared => of_lock.push(index),
            }
        }
        sequences.push(of_lock);
        sequences.extend(by_slot.into_values());
    }
    sequences
}

fn reads(hold: &Hold) -> bool {
    hold.holding == Holding::Shared
}

/// Keeps one pair for each later grant, so that a grant of several slots gives only one finding.
fn once_each(mut pairs: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    pairs.sort_unstable_by_key(|(earlier, later)| (*later, *earlier));
    pairs.dedup_by_key(|(_, later)| *later);
    pairs
}
