//! Finds answers that cannot be true.

use std::collections::HashMap;

use super::{
    intervals::Intervals,
    pass::{Pass, span},
    successors::{Successor, Successors},
};
use crate::{
    event::{Answer, Verb},
    finding::Kind,
    history::Name,
    holds::{Asked, Hold, Outcome},
};

/// Finds grants that had ended on arrival, checks that returned "held" after the deadline, and positive answers about a
/// lock that another client held.
pub(super) fn answers(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    for hold in timeline.holds.iter().filter(|hold| hold.granted > hold.promised_until) {
        let message = format!("{} took a grant that was over when it arrived", pass.called(hold));
        pass.found(Kind::DishonestAnswer, hold.granted, &[hold.line], message);
    }

    let mut questions: Vec<&Asked> = timeline.asked.iter().collect();
    questions.sort_unstable_by_key(|asked| (asked.asked, asked.asked_line));
    let mut holds = timeline.holds.iter().enumerate().peekable();
    let mut granted: HashMap<Name, Successors> = HashMap::new();
    for asked in questions {
        while let Some((place, hold)) = holds.next_if(|(_, hold)| hold.is_granted_before(asked.asked, asked.asked_line))
        {
            for (manner, until) in hold.stretches(hold.sure_within(pass.options.tolerance)) {
                granted.entry(hold.lock).or_default().add(manner, Successor { place, granted: hold.granted, until });
            }
        }
        let Some(hold) = timeline.hold_of(asked.grant).map(|place| &timeline.holds[place]) else { continue };
        let successor = granted.get(&hold.lock).and_then(|all| all.longest(hold.granted, hold.manner_at(asked.asked)));
        let other = successor.filter(|other| other.until > asked.answered).map(|other| &timeline.holds[other.place]);
        answer(pass, asked, hold, other);
    }
}

/// `other` is a later grant that excludes `hold`, and that the store surely held from the question to the answer.
fn answer(pass: &mut Pass<'_>, asked: &Asked, hold: &Hold, other: Option<&Hold>) {
    let answer = match (asked.verb, asked.answer) {
        (Verb::Check, Answer::Held) if asked.asked > hold.promised_until => {
            let late = span(asked.asked - hold.promised_until);
            let message = format!("{} was told that it holds, {late} after the end of its lease", pass.called(hold));
            return pass.found(Kind::DishonestAnswer, asked.answered, &[hold.line, asked.line], message);
        }
        // While the client believes that it holds the lock, the check of overlapping beliefs reports this case.
        (Verb::Check, Answer::Held) if hold.believed_until <= asked.asked => "held",
        (Verb::Release, Answer::Released) => "released",
        (Verb::Renew | Verb::Downgrade, Answer::Renewed) => "renewed",
        _ => return,
    };

    if let Some(other) = other {
        let message = format!(
            "{} was told {answer:?} while the store held {} for {}",
            pass.called(hold),
            pass.text(hold.lock),
            pass.called(other),
        );
        pass.found(Kind::DishonestAnswer, asked.answered, &[other.line, asked.line], message);
    }
}

/// Finds the answer "busy" for a lock that no other client can have held or waited for.
pub(super) fn busy(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    let refused = timeline.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Busy);
    let mut possible: HashMap<Name, Vec<(u64, u64, u32)>> = refused.map(|attempt| (attempt.lock, Vec::new())).collect();
    for (id, attempt) in (0..).zip(&timeline.attempts) {
        let Some(possible) = possible.get_mut(&attempt.lock) else { continue };
        let until = match attempt.outcome {
            Outcome::Granted(place) => timeline.holds[place].possible_until,
            Outcome::Busy | Outcome::Failed => attempt.ended,
            // The store may have granted this request, for an unknown TTL.
            Outcome::Unknown => u64::MAX,
        };
        possible.push((attempt.asked, until, id));
    }

    let possible: HashMap<Name, Intervals> =
        possible.into_iter().map(|(lock, all)| (lock, Intervals::of(all))).collect();
    let tolerance = pass.options.tolerance;

    for (id, attempt) in (0..).zip(&timeline.attempts).filter(|(_, attempt)| attempt.outcome == Outcome::Busy) {
        let others = &possible[&attempt.lock]; // made above for each lock that was busy
        let begin = attempt.asked.saturating_sub(tolerance);
        if others.covering(attempt.ended, begin, Some(id)).is_none() {
            let message = format!(
                "{} was told that {} is busy, and nobody can have held it",
                pass.text(attempt.by),
                pass.text(attempt.lock)
            );
            pass.found(Kind::DishonestAnswer, attempt.ended, &[attempt.line], message);
        }
    }
}
