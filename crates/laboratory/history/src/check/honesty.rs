//! Finds answers that cannot be true.

use std::collections::HashMap;

use super::{
    intervals::{Interval, Intervals},
    pass::{Pass, span},
    successors::{Successor, Successors},
};
use crate::{
    event::{Answer, Verb},
    finding::Kind,
    history::Name,
    holds::{FollowUp, Hold, Outcome},
};

/// Finds grants that had ended on arrival, checks that returned "held" after the deadline, and positive answers about a
/// lock that another client held.
pub(super) fn answers(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    for hold in timeline.holds.iter().filter(|hold| hold.granted > hold.promised_until) {
        let message = format!("{} took a grant that was over when it arrived", pass.describe(hold));
        pass.found(Kind::DishonestAnswer, hold.granted, &[hold.line], message);
    }

    // Goes through the requests in order, and before each one adds the holds that had been granted by then.
    let mut requests: Vec<&FollowUp> = timeline.follow_ups.iter().collect();
    requests.sort_unstable_by_key(|request| (request.asked, request.asked_line));
    let mut holds = timeline.holds.iter().enumerate().peekable();
    let mut granted: HashMap<Name, Successors> = HashMap::new();
    for request in requests {
        while let Some((index, hold)) =
            holds.next_if(|(_, hold)| hold.is_granted_before(request.asked, request.asked_line))
        {
            for (manner, until) in hold.stretches(hold.sure_within(pass.options.tolerance)) {
                granted.entry(hold.lock).or_default().add(manner, Successor { index, granted: hold.granted, until });
            }
        }
        let Some(hold) = timeline.hold_of(request.grant).map(|index| &timeline.holds[index]) else { continue };
        let successor =
            granted.get(&hold.lock).and_then(|all| all.longest(hold.granted, hold.manner_at(request.asked)));
        let other = successor.filter(|other| other.until > request.answered).map(|other| &timeline.holds[other.index]);
        judge_answer(pass, request, hold, other);
    }
}

/// `other` is a later grant that excludes `hold`, and that the store surely held from the request to the answer.
fn judge_answer(pass: &mut Pass<'_>, request: &FollowUp, hold: &Hold, other: Option<&Hold>) {
    let answer = match (request.verb, request.answer) {
        (Verb::Check, Answer::Held) if request.asked > hold.promised_until => {
            let late = span(request.asked - hold.promised_until);
            let message = format!("{} was told that it holds, {late} after the end of its lease", pass.describe(hold));
            return pass.found(Kind::DishonestAnswer, request.answered, &[hold.line, request.line], message);
        }
        // While the client believes that it holds the lock, the check of overlapping beliefs reports this case.
        (Verb::Check, Answer::Held) if hold.believed_until <= request.asked => "held",
        (Verb::Release, Answer::Released) => "released",
        (Verb::Renew | Verb::Downgrade, Answer::Renewed) => "renewed",
        _ => return,
    };

    if let Some(other) = other {
        let message = format!(
            "{} was told {answer:?} while the store held {} for {}",
            pass.describe(hold),
            pass.text(hold.lock),
            pass.describe(other),
        );
        pass.found(Kind::DishonestAnswer, request.answered, &[other.line, request.line], message);
    }
}

/// Finds the answer "busy" for a lock that no other client can have held or waited for.
pub(super) fn busy(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    let refused = timeline.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Busy);
    // For each lock that was busy, the times in which each attempt may have waited for it or held it.
    let mut possible: HashMap<Name, Vec<Interval>> = refused.map(|attempt| (attempt.lock, Vec::new())).collect();
    for (id, attempt) in (0..).zip(&timeline.attempts) {
        let Some(possible) = possible.get_mut(&attempt.lock) else { continue };
        let end = match attempt.outcome {
            Outcome::Granted(index) => timeline.holds[index].possible_until,
            Outcome::Busy | Outcome::Failed => attempt.ended,
            // The store may have granted this request, for an unknown TTL.
            Outcome::Unknown => u64::MAX,
        };
        possible.push(Interval { begin: attempt.asked, end, id });
    }

    let possible: HashMap<Name, Intervals> =
        possible.into_iter().map(|(lock, all)| (lock, Intervals::of(all))).collect();
    let tolerance = pass.options.tolerance;

    for (id, attempt) in (0..).zip(&timeline.attempts).filter(|(_, attempt)| attempt.outcome == Outcome::Busy) {
        let others = &possible[&attempt.lock]; // made above for each lock that was busy
        let begin = attempt.asked.saturating_sub(tolerance);
        if !others.any_overlaps(begin, attempt.ended, Some(id)) {
            let message = format!(
                "{} was told that {} is busy, and nobody can have held it",
                pass.text(attempt.by),
                pass.text(attempt.lock)
            );
            pass.found(Kind::DishonestAnswer, attempt.ended, &[attempt.line], message);
        }
    }
}
