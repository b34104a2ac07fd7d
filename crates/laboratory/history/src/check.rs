//! The checks. Each looks for one kind of fault, in O(n log n).

mod effects;
mod excluding;
mod fairness;
mod fences;
mod honesty;
mod intervals;
mod overlaps;
mod pass;
mod stale;
mod successors;

use std::collections::BTreeMap;

pub use self::pass::Options;
use self::pass::Pass;
use crate::{
    finding::{Findings, Measures},
    history::{History, Name},
    timeline::Timeline,
};

/// Checks a history.
pub fn check(history: &History, options: &Options) -> Findings {
    let timeline = Timeline::of(history);
    let mut pass = Pass {
        history,
        timeline: &timeline,
        options,
        holds_by_lock: holds_by_lock(&timeline),
        findings: Vec::new(),
        measures: Measures {
            grants: timeline.holds.len() as u64,
            operations: timeline.operations.len() as u64,
            unknown: timeline.unknown,
            orphans: timeline.orphans,
            ..Measures::default()
        },
    };

    overlaps::double_grants(&mut pass);
    overlaps::beliefs(&mut pass);
    overlaps::too_many_permits(&mut pass);
    overlaps::beyond_lease(&mut pass);
    overlaps::against_sightings(&mut pass);
    fences::order(&mut pass);
    fences::uniqueness(&mut pass);
    effects::at_resources(&mut pass);
    stale::operations(&mut pass);
    honesty::answers(&mut pass);
    honesty::busy(&mut pass);
    fairness::bypass(&mut pass);
    fairness::idle(&mut pass);
    fairness::recovery(&mut pass);

    let Pass { findings: mut list, measures, .. } = pass;
    list.sort_by(|a, b| (a.at, a.kind, &a.lines).cmp(&(b.at, b.kind, &b.lines)));
    Findings { list, measures }
}

fn holds_by_lock(timeline: &Timeline) -> BTreeMap<Name, Vec<usize>> {
    let mut by_lock: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, hold) in timeline.holds.iter().enumerate() {
        by_lock.entry(hold.lock).or_default().push(index);
    }
    by_lock
}
