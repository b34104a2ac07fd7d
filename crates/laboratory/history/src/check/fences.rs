//! Fences rise with the grants and never repeat (F1). A reader's fence is at least that of the writer before it, and is
//! below that of every later writer. Permits have a fence for each slot (F3).

use std::collections::BTreeMap;

use super::pass::Pass;
use crate::{event::Holding, finding::Kind, holds::Hold};

/// Checks that a later grant has a higher fence. A reader may have the same one, and two readers have no order.
///
/// A grant is later than those that were answered before its request. If it is surely held when its answer comes, it is
/// also later than those that were answered while it waited.
pub(super) fn order(pass: &mut Pass<'_>) {
    let holds = &pass.timeline.holds;
    let later_than = |hold: &Hold| match hold.sure_within(pass.options.tolerance) > hold.granted {
        true => (hold.granted, hold.line),
        false => (hold.asked, hold.asked_line),
    };

    let mut pairs = Vec::new();
    for line in lines(pass) {
        let mut in_order: Vec<u32> = line.clone();
        in_order.sort_by_key(|place| later_than(&holds[*place as usize]));
        let mut granted = line.iter().map(|place| *place as usize).peekable();
        let (mut of_writers, mut of_readers): (Option<usize>, Option<usize>) = (None, None);

        for place in in_order.into_iter().map(|place| place as usize) {
            let (at, line) = later_than(&holds[place]);
            while let Some(before) = granted.next_if(|before| holds[*before].is_granted_before(at, line)) {
                let highest = if reads(&holds[before]) { &mut of_readers } else { &mut of_writers };
                if holds[before].fence > highest.and_then(|highest| holds[highest].fence) {
                    *highest = Some(before);
                }
            }
            let Some(fence) = holds[place].fence else { continue };
            let writer = of_writers.filter(|before| holds[*before].fence > Some(fence));
            let reader = of_readers.filter(|before| !reads(&holds[place]) && holds[*before].fence >= Some(fence));
            pairs.extend(writer.into_iter().chain(reader).map(|before| (before, place)));
        }
    }

    for (earlier, later) in once_each(pairs) {
        let one = &holds[earlier];
        let two = &holds[later];
        let message = format!(
            "the fence went back: {} was granted {} after {}",
            pass.called(two),
            pass.text(two.lock),
            pass.called(one)
        );
        pass.found(Kind::FenceBackwards, two.granted, &[one.line, two.line], message);
    }
}

/// Checks that no two grants of a lock, or of a slot, have the same fence.
pub(super) fn uniqueness(pass: &mut Pass<'_>) {
    let holds = &pass.timeline.holds;
    let mut pairs = Vec::new();
    for line in lines(pass) {
        let own = line.iter().filter(|place| !reads(&holds[**place as usize]));
        let mut by_fence: Vec<(u64, u32)> =
            own.filter_map(|place| holds[*place as usize].fence.map(|fence| (fence, *place))).collect();
        by_fence.sort_unstable();
        let twice = by_fence.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        pairs.extend(twice.map(|pair| (pair[0].1 as usize, pair[1].1 as usize)));
    }
    for (earlier, later) in once_each(pairs) {
        let one = &holds[earlier];
        let two = &holds[later];
        let message =
            format!("{} and {} have the same fence for {}", pass.called(one), pass.called(two), pass.text(two.lock));
        pass.found(Kind::FenceTwice, two.granted, &[one.line, two.line], message);
    }
}

/// Groups the holds that share a sequence of fences: by lock, and for permits by slot.
fn lines(pass: &Pass<'_>) -> Vec<Vec<u32>> {
    let mut lines = Vec::new();
    for part in pass.order.values() {
        let mut slots: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        let mut whole = Vec::with_capacity(part.len());
        for place in part {
            let Hold { holding, slots: own, .. } = &pass.timeline.holds[*place as usize];
            match holding {
                Holding::Permits { .. } => {
                    own.iter().flatten().for_each(|slot| slots.entry(*slot).or_default().push(*place))
                }
                Holding::Alone | Holding::Shared => whole.push(*place),
            }
        }
        lines.push(whole);
        lines.extend(slots.into_values());
    }
    lines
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
