//! Finds the violations in the observations of clients. It reads no clock and does no I/O.

mod holds;
mod promises;
#[cfg(test)]
mod tests;
mod ticks;

use std::collections::{BTreeMap, HashMap};

use fencepost_history::{Event, History, Kind, Options, What};

pub use self::promises::{Broken, Exemptions, Revocation, Violation};
use self::{holds::Hold, ticks::Ticks};
use crate::{Fact, Observation, resource};

/// What the judge has found.
#[derive(Debug)]
pub struct Judgement {
    /// The most important first.
    pub violations: Vec<Violation>,
    /// The proven holds and the ledger as a history, by lock.
    pub histories: BTreeMap<String, Vec<Event>>,
    /// How many grants the clients have proven.
    pub grants: usize,
    /// How many of the grants the store was allowed to end early.
    pub exempt: usize,
}

/// Judges observations that are sorted by time.
pub fn judge(observations: &[Observation], exemptions: &Exemptions) -> Judgement {
    let holds = holds::proven(observations, exemptions);
    let mut violations = wrong_answers(observations, exemptions);
    violations.extend(holds.iter().filter_map(Hold::early_loss));
    let mut histories: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, hold) in holds.iter().enumerate() {
        histories.entry(hold.lock.to_owned()).or_default().extend(hold.events(&number.to_string()));
    }
    for (lock, events) in &mut histories {
        events.sort_by_key(|event| event.at);
        keep_ledger(events);
        violations.extend(check(lock, events));
    }
    violations.sort_by_key(|violation| (violation.broken, violation.at));
    let exempt = holds.iter().filter(|hold| hold.revoked.is_some()).count();
    Judgement { violations, histories, grants: holds.len(), exempt }
}

/// Fills in the answers of a resource that checks fences to the reads and writes of one lock's holders.
fn keep_ledger(events: &mut [Event]) {
    let mut ledger = resource::State::default();
    let mut read = HashMap::new();
    for event in events {
        let (grant, fence, kind) = match event.what.clone() {
            What::Read { grant, fence, .. } => (grant, fence, resource::RequestKind::Read),
            What::Write { grant, fence, .. } => {
                let basis = read.remove(&grant).unwrap_or_default();
                (grant, fence, resource::RequestKind::Write { basis })
            }
            _ => continue,
        };
        let (answer, what) = ledger.apply(resource::Request { grant: grant.clone(), fence, kind });
        read.insert(grant, answer.version);
        event.what = what;
    }
}

/// The checker's other findings depend on how fast clients report, or are the expected effects of a revocation.
fn check(lock: &str, events: &[Event]) -> impl Iterator<Item = Violation> {
    let findings = fencepost_history::check(&History::of(events.iter().cloned()), &Options::default());
    findings.list.into_iter().filter_map(|finding| {
        let broken = match finding.kind {
            Kind::DoubleGrant => Broken::Exclusion,
            Kind::FenceBackwards | Kind::FenceTwice | Kind::LostUpdate => Broken::Fences,
            _ => return None,
        };
        Some(Violation { broken, at: finding.at, lock: Some(lock.to_owned()), message: finding.said })
    })
}

fn wrong_answers(observations: &[Observation], exemptions: &Exemptions) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut decided = HashMap::new();
    let mut arrivals = HashMap::new();
    let mut ticks = Ticks::default();

    for Observation { at, by, fact } in observations {
        let mut found = |broken, message| violations.push(Violation::new(broken, *at, message));
        match fact {
            Fact::Malfunction { why } => found(Broken::Health, format!("{by}: {why}")),
            _ if exemptions.unreliable_since.is_some_and(|since| since <= *at) => {}
            Fact::Decided { key, value } => {
                if let Some(other) = decided.insert(key, value).filter(|other| *other != value) {
                    found(Broken::Agreement, format!("{key} was decided twice: by {other}, and by {value}"));
                }
            }
            Fact::Arriving { key } => *arrivals.entry(key).or_insert(0) += 1,
            Fact::Tick(fact) => {
                if let Some(loss) = ticks.note(fact.clone()) {
                    found(Broken::Agreement, format!("{by} {loss}"));
                }
            }
            Fact::Passed { key, parties } if arrivals.get(key) < Some(parties) => {
                found(Broken::Agreement, format!("{by} passed {key} before {parties} parties had arrived"));
            }
            _ => {}
        }
    }

    violations
}
