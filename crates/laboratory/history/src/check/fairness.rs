//! Measures how often later clients overtook a waiter, and how long a wanted lock had no holder.

use std::collections::HashMap;

use super::{
    intervals::{Interval, Intervals},
    pass::{Pass, ms, span},
};
use crate::{
    event::Holding,
    finding::Kind,
    history::Name,
    holds::{Attempt, Outcome},
    timeline::Timeline,
};

/// Counts, for each attempt, the later clients that got the lock before the attempt ended. Readers do not delay a
/// reader, so they do not count for a reader that is granted.
pub(super) fn bypass(pass: &mut Pass<'_>) {
    let mut by_lock: HashMap<Name, Vec<&Attempt>> = HashMap::new();
    for attempt in &pass.timeline.attempts {
        let has_waited = match attempt.outcome {
            Outcome::Granted(_) | Outcome::Busy => true,
            Outcome::Unknown => attempt.ended == pass.timeline.end, // it still waits
            Outcome::Failed => false,
        };
        if has_waited {
            by_lock.entry(attempt.lock).or_default().push(attempt);
        }
    }

    for attempts in by_lock.values() {
        let mut times: Vec<u64> = attempts.iter().map(|attempt| attempt.asked).collect();
        times.sort_unstable();
        let mut served = Counts::new(times.len());
        let mut writers = Counts::new(times.len());

        // Attempts are in the order in which they ended, and each grant is marked at the rank of its request. So the
        // marks above an attempt's own rank are the clients that asked later and were served earlier.
        for attempt in attempts {
            let rank = times.partition_point(|asked| *asked <= attempt.asked);
            let holding = match attempt.outcome {
                Outcome::Granted(index) => Some(pass.timeline.holds[index].holding),
                _ => None,
            };
            let rivals = if holding == Some(Holding::Shared) { &writers } else { &served };
            let passed = rivals.total - rivals.up_to(rank);
            if let Some(holding) = holding {
                served.add(rank.saturating_sub(1));
                if holding != Holding::Shared {
                    writers.add(rank.saturating_sub(1));
                }
            }

            pass.measures.most_bypassed = pass.measures.most_bypassed.max(passed);
            if pass.options.most_bypassed.is_some_and(|most| passed > most) {
                let message = format!(
                    "{} waited for {} from {} on, and {passed} who came later were served first",
                    pass.text(attempt.by),
                    pass.text(attempt.lock),
                    ms(pass.history, attempt.asked),
                );
                pass.found(Kind::Bypassed, attempt.ended, &[attempt.line], message);
            }
        }
    }
}

/// A Fenwick tree, which counts the marked positions among the first n.
struct Counts {
    tree: Vec<u32>,
    total: u64,
}

impl Counts {
    fn new(len: usize) -> Self {
        Self { tree: vec![0; len + 1], total: 0 }
    }

    fn add(&mut self, position: usize) {
        self.total += 1;
        let mut index = position + 1;
        while let Some(count) = self.tree.get_mut(index) {
            *count += 1;
            index += 1 << index.trailing_zeros();
        }
    }

    fn up_to(&self, n: usize) -> u64 {
        let mut index = n;
        let mut sum = 0;
        while index > 0 {
            sum += u64::from(self.tree[index]);
            index &= index - 1;
        }
        sum
    }
}

/// The longest time in which a lock was wanted and no client believed that it held it.
pub(super) fn idle(pass: &mut Pass<'_>) {
    let Timeline { attempts, holds, .. } = pass.timeline;
    let mut changes = Vec::with_capacity(2 * (attempts.len() + holds.len()));
    for Attempt { lock, asked, ended, .. } in attempts {
        changes.extend([(*lock, *asked, Change::Wants), (*lock, *ended, Change::WantsNoMore)]);
    }

    for hold in holds.iter().filter(|hold| hold.believed_until > hold.granted) {
        changes.push((hold.lock, hold.granted, Change::Believes));
        changes.push((hold.lock, hold.believed_until, Change::BelievesNoMore));
    }

    changes.sort_unstable();
    for of_one_lock in changes.chunk_by(|one, next| one.0 == next.0) {
        let mut wanting = 0;
        let mut believing = 0;
        let mut since = None;
        for &(_, at, change) in of_one_lock {
            if let Some(since) = since {
                pass.measures.longest_idle = pass.measures.longest_idle.max(at - since);
            }
            match change {
                Change::Believes => believing += 1,
                Change::Wants => wanting += 1,
                Change::BelievesNoMore => believing -= 1,
                Change::WantsNoMore => wanting -= 1,
            }
            let idle = wanting > 0 && believing == 0;
            since = if idle { since.or(Some(at)) } else { None };
        }
    }
}

/// At equal times, arrivals count before departures.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Believes,
    Wants,
    BelievesNoMore,
    WantsNoMore,
}

/// Measures the time from each holder's death to the next grant of its lock, or to the end of the last attempt if no
/// grant follows.
pub(super) fn recovery(pass: &mut Pass<'_>) {
    let timeline = pass.timeline;
    let mut last_attempts = HashMap::new();
    for attempt in &timeline.attempts {
        let last = last_attempts.entry(attempt.lock).or_default();
        *last = (attempt.ended, attempt.line).max(*last);
    }

    let limit = pass.options.slowest_recovery;
    let all_attempts = intervals(timeline, |_| limit.is_some());
    let failed_or_slow = intervals(timeline, |attempt| {
        limit
            .is_some_and(|most| !matches!(attempt.outcome, Outcome::Granted(_)) || attempt.ended - attempt.asked > most)
    });

    for (index, died) in &timeline.deaths {
        let hold = &timeline.holds[*index];
        let of_lock = &pass.holds_by_lock[&hold.lock];
        let granted_before = of_lock.partition_point(|other| timeline.holds[*other].granted <= *died);
        let next = of_lock.get(granted_before).map(|next| &timeline.holds[*next]);
        let (at, line) = next.map_or(last_attempts[&hold.lock], |next| (next.granted, next.line));
        let took = at.saturating_sub(*died);
        pass.measures.slowest_recovery = pass.measures.slowest_recovery.max(next.map(|_| took));

        let Some(most) = limit.filter(|most| took > *most) else { continue };
        // The lock may only have been unwanted, so a finding needs a client that missed it after it was due.
        let due = died + most;
        let any_after_due = |attempts: &HashMap<Name, Intervals>, asked_by| {
            attempts.get(&hold.lock).is_some_and(|attempts| attempts.any_overlaps(due + 1, asked_by, None))
        };
        let waited_when_due = any_after_due(&all_attempts, due);
        let asked_in_vain = any_after_due(&failed_or_slow, next.map_or(at, |next| next.asked));
        if waited_when_due || asked_in_vain {
            let how = if next.is_some() { "granted again" } else { "still not granted" };
            let message =
                format!("{} was {how} {} after {} had died", pass.text(hold.lock), span(took), pass.describe(hold));
            pass.found(Kind::SlowRecovery, at, &[hold.line, line], message);
        }
    }
}

/// The time intervals of the attempts that `counts` accepts, by lock.
fn intervals(timeline: &Timeline, counts: impl Fn(&Attempt) -> bool) -> HashMap<Name, Intervals> {
    let mut by_lock: HashMap<Name, Vec<_>> = HashMap::new();
    for (id, attempt) in (0..).zip(&timeline.attempts).filter(|(_, attempt)| counts(attempt)) {
        by_lock.entry(attempt.lock).or_default().push(Interval { begin: attempt.asked, end: attempt.ended, id });
    }
    by_lock.into_iter().map(|(lock, times)| (lock, Intervals::of(times))).collect()
}
