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
    let mut users: HashMap<(Name, Name), Foremost> = HashMap::new();

    // For each resource and lock, the highest fence that the resource has accepted.
    let mut accepted: HashMap<(Name, Name), Option<u64>> = HashMap::new();
    for operation in &timeline.operations {
        let Some(index) = timeline.hold_of(operation.grant).filter(|_| operation.requested) else {
            if operation.taken {
                never_granted(pass, operation);
            }
            continue;
        };

        let hold = &timeline.holds[index];
        let of_lock = &pass.holds_by_lock[&hold.lock];
        let (count, grants) = granted.entry(hold.lock).or_default();
        while let Some(&next) = of_lock.get(*count) {
            let next_hold = &timeline.holds[next];
            if !next_hold.is_granted_before(operation.at, operation.line) {
                break;
            }
            grants.add(next as u64, next, next_hold.manner());
            *count += 1;
        }

        // The search starts at the operation's own hold, which `grants` lacks if the operation came before its answer.
        // A higher index in the result therefore means that the operation is late.
        let newest_in = |foremost: &Foremost| {
            foremost.excluding(hold.manner_of(operation)).fold(index, |newest, (_, other)| newest.max(other))
        };
        let newest_granted = newest_in(grants);
        let at_resource = users.entry((operation.resource, hold.lock)).or_default();
        let newest_user = newest_in(at_resource);
        let highest = accepted.entry((operation.resource, hold.lock)).or_default();
        if operation.taken {
            at_resource.add(index as u64, index, hold.manner());
            *highest = operation.fence.max(*highest);
        }

        let (kind, other) = match operation.taken {
            true if newest_user > index => (Kind::StaleAccepted, newest_user),
            true if newest_granted > index => (Kind::LateAccepted, newest_granted),
            true => continue,
            false if newest_granted > index => (Kind::StaleRefused, newest_granted),
            false => {
                rightful_refused(pass, operation, index, *highest);
                continue;
            }
        };
        report_late(pass, operation, kind, index, other);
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

fn rightful_refused(pass: &mut Pass<'_>, operation: &Operation, index: usize, highest: Option<u64>) {
    let hold = &pass.timeline.holds[index];
    let higher = highest.filter(|highest| Some(*highest) > operation.fence);
    let cause = higher.map_or_else(String::new, |fence| format!(", after it had accepted fence {fence}"));
    let resource = pass.text(operation.resource);
    let message = format!("{resource} refused {}, who was the newest holder{cause}", pass.describe(hold));
    pass.found(Kind::RightfulRefused, operation.at, &[hold.line, operation.line], message);
}

fn report_late(pass: &mut Pass<'_>, operation: &Operation, kind: Kind, index: usize, newest: usize) {
    let hold = &pass.timeline.holds[index];
    let newer = &pass.timeline.holds[newest];
    let resource = pass.text(operation.resource);
    let who = pass.describe(hold);
    let successor = pass.describe(newer);
    let message = match kind {
        Kind::StaleAccepted => {
            format!("{resource} accepted a late operation of {who} after one of the newer holder {successor}")
        }
        Kind::LateAccepted => {
            format!("{resource} accepted a late operation of {who} before the newer holder {successor} used it")
        }
        _ => format!("{resource} rejected a late operation of {who}; the newer holder was {successor}"),
    };
    pass.found(kind, operation.at, &[newer.line, operation.line], message);
}
