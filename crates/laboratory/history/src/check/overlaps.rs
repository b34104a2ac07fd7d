//! Finds two holders at once, in the store or in the clients' beliefs, and beliefs that outlast the store's promise.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
};

use super::{
    excluding::Foremost,
    intervals::{Interval, Intervals},
    pass::{Pass, ms, span},
};
use crate::{
    event::Holding,
    finding::Kind,
    history::Name,
    holds::{Hold, Lapse, NEVER},
    timeline::Timeline,
};

/// Finds grants of a lock that the store surely held for another client.
pub(super) fn double_grants(pass: &mut Pass<'_>) {
    let tolerance = pass.options.tolerance;
    for pair in two_at_once(pass, |hold| hold.sure_within(tolerance)) {
        let (earlier, later) = pair.of(pass.timeline);
        // The second grant was removed while its reply was on the way, so the store may have made it before the first
        // one.
        if later.sure_until < later.granted.min(later.promised_until) {
            continue;
        }
        let rest = span(pair.until.min(pass.timeline.end.max(later.granted)) - later.granted);
        let message = format!(
            "the store granted {} to {} while it had promised it to {} for at least {rest} more",
            pass.text(later.lock),
            pass.describe(later),
            pass.describe(earlier),
        );
        pass.found(Kind::DoubleGrant, later.granted, &[earlier.line, later.line], message);
    }
}

/// Finds two clients that believed at the same time that they held the lock.
pub(super) fn beliefs(pass: &mut Pass<'_>) {
    for pair in two_at_once(pass, |hold| hold.believed_until) {
        let (earlier, later) = pair.of(pass.timeline);
        let until = if pair.until == NEVER {
            "to the end".to_owned()
        } else {
            format!("until {}", ms(pass.history, pair.until))
        };
        let message = format!(
            "{} was granted {} at {} while {} still believed that it held it, {until}",
            pass.describe(later),
            pass.text(later.lock),
            ms(pass.history, later.granted),
            pass.describe(earlier),
        );
        pass.found(Kind::BeliefOverlap, later.granted, &[earlier.line, later.line], message);
    }
}

/// A hold that was granted before an earlier one, which excludes it, had ended.
struct Pair {
    earlier: usize,
    later: usize,
    /// The time until which the earlier hold excludes the later one.
    until: u64,
}

impl Pair {
    fn of<'a>(&self, timeline: &'a Timeline) -> (&'a Hold, &'a Hold) {
        (&timeline.holds[self.earlier], &timeline.holds[self.later])
    }
}

/// Pairs each hold that began too early with the earlier hold that excludes it longest.
fn two_at_once(pass: &Pass<'_>, end: impl Fn(&Hold) -> u64) -> Vec<Pair> {
    let holds = &pass.timeline.holds;
    let mut pairs = Vec::new();
    for indices in pass.holds_by_lock.values() {
        let mut longest = Foremost::default();
        for &later in indices {
            let hold = &holds[later];
            let excluding = longest.excluding(hold.manner()).filter(|(until, _)| *until > hold.granted);
            pairs.extend(excluding.max().map(|(until, earlier)| Pair { earlier, later, until }));
            for (manner, until) in hold.stretches(end(hold)) {
                longest.add(until, later, manner);
            }
        }
    }
    pairs
}

/// Finds times at which more permits were held than the limit allows, in the store or in the clients' beliefs.
pub(super) fn too_many_permits(pass: &mut Pass<'_>) {
    let tolerance = pass.options.tolerance;
    for (kind, held, excesses) in [
        (Kind::DoubleGrant, "granted", permits_beyond(pass, |hold| hold.sure_within(tolerance))),
        (Kind::BeliefOverlap, "believed in", permits_beyond(pass, |hold| hold.believed_until)),
    ] {
        for (index, count) in excesses {
            let hold = &pass.timeline.holds[index];
            let Holding::Permits { limit, .. } = hold.holding else { continue };
            let message = format!(
                "{count} permits of {} are {held} at once with those of {}, and there are {limit}",
                pass.text(hold.lock),
                pass.describe(hold),
            );
            pass.found(kind, hold.granted, &[hold.line], message);
        }
    }
}

/// Returns each hold whose grant exceeded the limit, with the number of permits that were held then.
fn permits_beyond(pass: &Pass<'_>, end: impl Fn(&Hold) -> u64) -> Vec<(usize, u64)> {
    let holds = &pass.timeline.holds;
    let mut beyond = Vec::new();
    for indices in pass.holds_by_lock.values() {
        // The end and the number of permits of each current hold, with the earliest end on top.
        let mut ends: BinaryHeap<Reverse<(u64, u32)>> = BinaryHeap::new();
        let mut held = 0u64;
        for &index in indices {
            let hold = &holds[index];
            let Holding::Permits { count, limit } = hold.holding else { continue };
            while let Some(Reverse((_, freed))) = ends.peek().copied().filter(|Reverse((end, _))| *end <= hold.granted)
            {
                ends.pop();
                held -= u64::from(freed);
            }

            if end(hold) > hold.granted {
                held += u64::from(count);
                ends.push(Reverse((end(hold), count)));
            }
            if held > u64::from(limit) {
                beyond.push((index, held));
            }
        }
    }

    beyond
}

/// Finds clients that believed in their lease for longer than the store had promised (T1).
pub(super) fn beyond_lease(pass: &mut Pass<'_>) {
    let Timeline { holds, lapses, end, .. } = pass.timeline;
    let at_the_end = holds.iter().enumerate().map(|(index, hold)| Lapse {
        hold: index,
        from: hold.promised_until,
        until: hold.believed_until.min(*end),
    });
    for Lapse { hold, from, until } in lapses.iter().copied().chain(at_the_end.filter(|lapse| lapse.until > lapse.from))
    {
        let hold = &holds[hold];
        let message = format!(
            "{} believed that it held {} for {} longer than the store had promised",
            pass.describe(hold),
            pass.text(hold.lock),
            span(until - from),
        );
        pass.found(Kind::BeliefBeyondLease, from, &[hold.line], message);
    }
}

/// An observer saw another holder, or none, while a client believed that it held the lock. Each grant gives at most one
/// finding.
pub(super) fn against_sightings(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    if timeline.sightings.is_empty() {
        return;
    }

    // An observer sees only one holder. That does not contradict other readers or permit holders.
    let mut believed: HashMap<Name, Intervals> = HashMap::new();
    for (lock, indices) in &pass.holds_by_lock {
        let exclusive_belief = |&index: &usize| {
            let hold = &timeline.holds[index];
            let end = hold.reader_since.map_or(hold.believed_until, |since| since.min(hold.believed_until));
            hold.holding.is_alone().then_some(Interval { begin: hold.granted, end, id: index as u32 })
        };
        believed.insert(*lock, Intervals::of(indices.iter().filter_map(exclusive_belief).collect()));
    }

    let mut reported = vec![false; timeline.holds.len()];
    for sighting in &timeline.sightings {
        let shown = sighting.grant.and_then(|grant| timeline.hold_of(grant));
        let shown = shown.and_then(|index| u32::try_from(index).ok());
        let Some(believed) = believed.get(&sighting.lock) else { continue };
        let Some(index) = believed.covering(sighting.asked, sighting.at, shown) else { continue };
        if std::mem::replace(&mut reported[index as usize], true) {
            continue;
        }

        let hold = &timeline.holds[index as usize];
        let holder = sighting.grant.map_or("nobody", |grant| pass.text(grant));
        let message = format!(
            "the store showed {holder} as the holder of {} while {} believed that it held it",
            pass.text(sighting.lock),
            pass.describe(hold),
        );
        pass.found(Kind::BeliefBeyondLease, sighting.at, &[hold.line, sighting.line], message);
    }
}
