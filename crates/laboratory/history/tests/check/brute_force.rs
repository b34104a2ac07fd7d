//! Compares the checker's fast algorithms with the definitions, which are written as loops over all pairs.

use std::collections::BTreeSet;

use fencepost_history::{Holding, Kind, Options, check};
use proptest::prelude::*;

use crate::model::{End, LIMIT, Life, Operation, history, lives, operations, place};

const EXACT: Options = Options { tolerance: 0, most_bypassed: None, slowest_recovery: None };

/// The findings that the definitions give, with their times. Events with equal times are in the order of their lives.
fn by_definition(lives: &[Life], operations: &[Operation]) -> BTreeSet<(Kind, u64)> {
    let mut found = BTreeSet::new();
    let end = lives
        .iter()
        .flat_map(|life| [life.granted, last(life)])
        .chain(operations.iter().map(|operation| operation.at))
        .max();
    let end = end.unwrap_or(0);

    for (i, later) in lives.iter().enumerate() {
        for (j, earlier) in lives.iter().enumerate().filter(|(_, earlier)| earlier.lock == later.lock) {
            if i == j {
                continue;
            }

            if (earlier.granted, j) < (later.granted, i) {
                if earlier.keeps_out_until(later, earlier.sure_until()) > later.granted {
                    found.insert((Kind::DoubleGrant, later.granted));
                }
                if earlier.keeps_out_until(later, earlier.believed_until()) > later.granted {
                    found.insert((Kind::BeliefOverlap, later.granted));
                }
                let own = later.holding != Holding::Shared && earlier.holding != Holding::Shared;
                if own && later.shares_fences_with(earlier) && later.fence.is_some() && earlier.fence == later.fence {
                    found.insert((Kind::FenceTwice, later.granted));
                }
            }

            let readers = later.holding == Holding::Shared && earlier.holding == Holding::Shared;
            let one_sequence = later.shares_fences_with(earlier) && !readers;
            let too_high =
                earlier.fence > later.fence || (earlier.holding == Holding::Shared && earlier.fence == later.fence);
            let began = if later.sure_until() > later.granted { later.granted } else { later.asked };
            if one_sequence && (earlier.granted, j) < (began, i) && later.fence.is_some() && too_high {
                found.insert((Kind::FenceBackwards, later.granted));
            }
        }

        for (kind, end) in
            [(Kind::DoubleGrant, Life::sure_until as fn(&Life) -> u64), (Kind::BeliefOverlap, Life::believed_until)]
        {
            if later.permits().is_some() && permits_with(lives, i, end) > LIMIT {
                found.insert((kind, later.granted));
            }
        }

        if later.believed_until().min(end) > later.promised_until() {
            found.insert((Kind::BeliefBeyondLease, later.promised_until()));
        }
        if later.granted > later.promised_until() {
            found.insert((Kind::DishonestAnswer, later.granted));
        }
    }

    let too_late = (0..lives.len()).filter_map(|i| downgraded_under_another(lives, i));
    found.extend(too_late.map(|at| (Kind::DishonestAnswer, at)));
    for (n, operation) in operations.iter().enumerate() {
        judge(lives, operations, n, operation, &mut found);
    }
    found
}

/// The time at which a downgrade succeeds after this life has ended, although a later grant is surely held by a
/// non-reader.
fn downgraded_under_another(lives: &[Life], i: usize) -> Option<u64> {
    let life = &lives[i];
    let (End::Released(ended) | End::Lost(ended) | End::Died(ended)) = life.end else { return None };
    let at = life.reader_since.filter(|at| ended < *at)?;
    let mut granted =
        lives.iter().enumerate().filter(|(j, other)| other.lock == life.lock && (other.granted, *j) < (at, i));
    let excludes = |other: &Life| other.holding != Holding::Shared && other.reader_since.is_none_or(|since| since > at);
    granted.any(|(_, other)| other.granted > life.granted && excludes(other) && other.sure_until() > at).then_some(at)
}

/// The number of permits that are held when this life is granted, including its own.
fn permits_with(lives: &[Life], i: usize, end: impl Fn(&Life) -> u64) -> u32 {
    let granted = lives[i].granted;
    let lock = lives[i].lock;
    let there = lives
        .iter()
        .enumerate()
        .filter(|(j, life)| life.lock == lock && (life.granted, *j) <= (granted, i) && end(life) > granted);
    there.filter_map(|(_, life)| life.permits()).sum()
}

fn judge(lives: &[Life], operations: &[Operation], n: usize, operation: &Operation, found: &mut BTreeSet<(Kind, u64)>) {
    let rank = |life: usize| (lives[life].granted, life);
    let newer = |life: usize| {
        let one = &lives[life];
        let own = &lives[operation.life];
        let beside = operation.of_reader(own) && one.holding == Holding::Shared;
        one.lock == own.lock && one.excludes(own) && !beside && rank(life) > rank(operation.life)
    };

    let granted_since = (0..lives.len()).any(|life| newer(life) && lives[life].granted <= operation.at);
    let been_since = operations[..n].iter().any(|before| before.taken && newer(before.life));
    match (operation.taken, been_since, granted_since) {
        (true, true, _) => found.insert((Kind::StaleAccepted, operation.at)),
        (true, false, true) => found.insert((Kind::LateAccepted, operation.at)),
        (false, _, true) => found.insert((Kind::StaleRefused, operation.at)),
        (false, _, false) => found.insert((Kind::RightfulRefused, operation.at)),
        (true, false, false) => false,
    };
    let advances = |before: &Operation| {
        !before.of_reader(&lives[before.life]) && lives[before.life].shares_fences_with(&lives[operation.life])
    };
    let accepted = || operations[..n].iter().filter(|before| before.taken);

    if operation.taken {
        if operation.fence.is_some() && accepted().any(|before| advances(before) && before.fence > operation.fence) {
            found.insert((Kind::EffectBackwards, operation.at));
        }
        let newest = accepted().filter_map(|before| before.change).next_back();
        if let (Some((_, newest)), Some((basis, _))) = (newest, operation.change)
            && newest != basis
        {
            found.insert((Kind::LostUpdate, operation.at));
        }
    }
}

fn last(life: &Life) -> u64 {
    let ended = match life.end {
        End::Never => life.granted,
        End::Released(at) | End::Lost(at) | End::Died(at) => at,
    };
    ended.max(life.reader_since.unwrap_or_default())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn the_sweeps_find_what_the_definitions_say(lives in lives(), raw in operations()) {
        let operations = place(&lives, &raw);
        let findings = check(&history(&lives, &operations), &EXACT);
        let found: BTreeSet<_> = findings.list.iter().map(|finding| (finding.kind, finding.at)).collect();
        prop_assert_eq!(found, by_definition(&lives, &operations));
    }

    #[test]
    fn the_bypass_count_is_what_the_definition_says(lives in lives()) {
        let findings = check(&history(&lives, &[]), &EXACT);
        let passed = |one: &Life, rank: usize| {
            lives.iter().enumerate().filter(|(other_rank, other)| {
                let readers = one.holding == Holding::Shared && other.holding == Holding::Shared;
                let is_rival = other.lock == one.lock && !readers;
                is_rival && other.asked > one.asked && (other.granted, *other_rank) < (one.granted, rank)
            }).count() as u64
        };
        let most = lives.iter().enumerate().map(|(rank, one)| passed(one, rank)).max().unwrap_or(0);
        prop_assert_eq!(findings.measures.most_bypassed, most);
    }

    #[test]
    fn the_idle_time_is_what_the_definition_says(lives in lives()) {
        let findings = check(&history(&lives, &[]), &EXACT);
        // Times are whole numbers here, so this checks the middle of each step.
        let mut longest = 0;
        for lock in 0..2 {
            let mut run = 0;
            for at in 0..200u64 {
                let mut of_lock = lives.iter().filter(|life| life.lock == lock);
                let wanted = of_lock.clone().any(|life| life.asked <= at && at < life.granted);
                let held = of_lock.any(|life| life.granted <= at && at < life.believed_until());
                run = if wanted && !held { run + 1 } else { 0 };
                longest = longest.max(run);
            }
        }
        prop_assert_eq!(findings.measures.longest_idle, longest);
    }
}
