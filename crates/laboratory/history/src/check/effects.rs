//! Checks the effects at the resource, independently of the locks.

use std::collections::HashMap;

use super::pass::Pass;
use crate::{finding::Kind, holds::Manner};

/// Checks that the accepted fences never fall, and that each write builds on the newest version.
/// A reader's fence is checked but advances nothing, and each slot of a semaphore has its own fence (F3).
pub(super) fn at_resources(pass: &mut Pass<'_>) {
    // The highest fences and the newest versions so far, each with the line that set it.
    let mut fences = HashMap::new();
    let mut versions = HashMap::new();
    let timeline = pass.timeline;
    for operation in timeline.operations.iter().filter(|one| one.taken) {
        let resource = pass.text(operation.resource);
        let who = pass.text(operation.grant);

        if let Some(fence) = operation.fence {
            let hold = timeline.hold_of(operation.grant).map(|index| &timeline.holds[index]);
            let manner = hold.map_or(Manner::Alone, |hold| hold.manner_of(operation));
            let slots: Vec<_> = match manner {
                Manner::Permits(slots) => slots.iter().map(Some).collect(),
                Manner::Alone | Manner::Shared => vec![None],
            };

            let mut higher = None;
            for slot in slots {
                match fences.get(&(operation.resource, slot)) {
                    Some(&(highest, line)) if fence < highest => higher = Some((highest, line)),
                    _ if manner == Manner::Shared => {}
                    _ => drop(fences.insert((operation.resource, slot), (fence, operation.line))),
                }
            }

            if let Some((highest, line)) = higher {
                let message = format!("{resource} accepted fence {fence} of grant {who} after fence {highest}");
                pass.found(Kind::EffectBackwards, operation.at, &[line, operation.line], message);
            }
        }

        if let Some((basis, version)) = operation.change {
            let before = versions.insert(operation.resource, (version, operation.line));
            if let Some((newest, line)) = before.filter(|(newest, _)| *newest != basis) {
                let message = format!(
                    "an update of {resource} is lost: grant {who} wrote version {version} on the basis of version {basis}, \
                     and the newest was {newest}"
                );
                pass.found(Kind::LostUpdate, operation.at, &[line, operation.line], message);
            }
        }
    }
}
