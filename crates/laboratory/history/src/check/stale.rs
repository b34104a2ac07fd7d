//! Finds operations at a resource by a client that no longer held the lock.

use std::collections::HashMap;

use super::{excluding::Foremost, pass::Pass};
use crate::{finding::Kind, history::Name, holds::Operation};

/// Compares the grant of each operation with two others that exclude it: the newest such grant of the lock, and the
/// newest such grant that has used the resource.
pub(super) fn operations(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    // For each lock, the number of its holds so far, and the newest of them. The operations come in the order of their
    // times.
    let mut granted: HashMap<Name, (usize, Foremost)> = HashMap::new();

    // For each resource and lock, the newest holds that have used the resource.
    let mut been: HashMap<(Name, Name), Foremost> = HashMap::new();

    // For each resource and lock, the highest fence that the resource has accepted.
    let mut accepted: HashMap<(Name, Name), Option<u64>> = HashMap::new();
    for operation in &timeline.operations {
        let Some(place) = timeline.hold_of(operation.grant).filter(|_| operation.requested) else {
            if operation.taken {
                never_granted(pass, operation);
            }
            continue;
        };

        let hold = &timeline.holds[place];
        let part = &pass.order[&hold.lock];
        let (count, newest) = granted.entry(hold.lock).or_default();
        while let Some(next) = part.get(*count).map(|next| *next as usize) {
            let one = &timeline.holds[next];
            if !one.is_granted_before(operation.at, operation.line) {
                break;
            }
            newest.add(next as u64, next, one.manner());
            *count += 1;
        }

        // An operation can have an earlier time than the answer that grants it. Its own hold then counts as the newest
        // one.
        let excluding = |foremost: &Foremost| {
            foremost.excluding(hold.manner_of(operation)).fold(place, |newest, (_, other)| newest.max(other))
        };
        let newest = excluding(newest);
        let at_resource = been.entry((operation.resource, hold.lock)).or_default();
        let there = excluding(at_resource);
        let highest = accepted.entry((operation.resource, hold.lock)).or_default();
        if operation.taken {
            at_resource.add(place as u64, place, hold.manner());
            *highest = operation.fence.max(*highest);
        }

        let (kind, other) = match operation.taken {
            true if there > place => (Kind::StaleAccepted, there),
            true if newest > place => (Kind::LateAccepted, newest),
            true => continue,
            false if newest > place => (Kind::StaleRefused, newest),
            false => {
                rightful_refused(pass, operation, place, *highest);
                continue;
            }
        };
        judged(pass, operation, kind, place, other);
    }
}

fn never_granted(pass: &mut Pass<'_>, operation: &Operation) {
    let message = format!(
        "{} accepted an operation under grant {}, which had not been granted",
        pass.text(operation.resource),
        pass.text(operation.grant),
    );
    pass.found(Kind::NeverGranted, operation.at, &[operation.line], message);
}

fn rightful_refused(pass: &mut Pass<'_>, operation: &Operation, place: usize, highest: Option<u64>) {
    let hold = &pass.timeline.holds[place];
    let higher = highest.filter(|highest| Some(*highest) > operation.fence);
    let cause = higher.map_or_else(String::new, |fence| format!(", after it had accepted fence {fence}"));
    let resource = pass.text(operation.resource);
    let message = format!("{resource} refused {}, who was the newest holder{cause}", pass.called(hold));
    pass.found(Kind::RightfulRefused, operation.at, &[hold.line, operation.line], message);
}

fn judged(pass: &mut Pass<'_>, operation: &Operation, kind: Kind, place: usize, newest: usize) {
    let hold = &pass.timeline.holds[place];
    let newer = &pass.timeline.holds[newest];
    let resource = pass.text(operation.resource);
    let who = pass.called(hold);
    let since = pass.called(newer);
    let message = match kind {
        Kind::StaleAccepted => {
            format!("{resource} accepted a late operation of {who} after one of the newer holder {since}")
        }
        Kind::LateAccepted => {
            format!("{resource} accepted a late operation of {who} before the newer holder {since} used it")
        }
        _ => format!("{resource} rejected a late operation of {who}; the newer holder was {since}"),
    };
    pass.found(kind, operation.at, &[newer.line, operation.line], message);
}
