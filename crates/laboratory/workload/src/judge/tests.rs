use fencepost_history::Holding;

use super::*;
use crate::TickFact;

type Step = (u64, &'static str, Fact);

/// A request at time 1 that is granted and proven at `at`.
fn holds(by: &'static str, at: u64, until: u64, fence: u64) -> Vec<Step> {
    let granted =
        Fact::Granted { lock: "x".into(), holding: Holding::Alone, asked: 1, fence: Some(fence), slots: Vec::new() };
    vec![(at, by, granted), (at, by, Fact::Held { lock: "x".into(), until: Some(until) })]
}

fn loses(by: &'static str, at: u64) -> Vec<Step> {
    vec![(at, by, Fact::Lost { lock: "x".into(), why: String::new() })]
}

fn broken_despite(exemptions: &Exemptions, steps: &[Vec<Step>]) -> Vec<Broken> {
    let mut all: Vec<_> =
        steps.concat().into_iter().map(|(at, by, fact)| Observation { at, by: by.into(), fact }).collect();
    all.sort_by_key(|observation| observation.at);
    judge(&all, exemptions).violations.iter().map(|violation| violation.broken).collect()
}

fn broken(steps: &[Vec<Step>]) -> Vec<Broken> {
    broken_despite(&Exemptions::default(), steps)
}

fn revoked(client: &str, from: u64, until: u64) -> Exemptions {
    Exemptions { revocations: vec![Revocation { client: Some(client.into()), from, until }], ..Exemptions::default() }
}

#[test]
fn a_paused_holder_keeps_others_out_until_its_deadline_and_no_longer() {
    let next_at = |at| broken(&[holds("a", 10, 100, 1), holds("b", at, 300, 2), loses("a", 200)]);
    assert_eq!(next_at(99), [Broken::Exclusion]);
    assert_eq!(next_at(101), []);
}

#[test]
fn a_grant_that_ended_before_its_slow_client_saw_it_is_no_violation() {
    let mut late = holds("a", 150, 100, 1);
    late.pop();
    assert_eq!(broken(&[holds("b", 110, 300, 2), late, loses("a", 151)]), []);
}

#[test]
fn a_revocation_excuses_only_its_client_and_its_time() {
    let steps = [holds("a.1", 10, 100, 1), holds("b.1", 50, 300, 2), loses("a.1", 60)];
    assert_eq!(broken_despite(&revoked("a", 40, 45), &steps), []);
    assert_eq!(broken_despite(&revoked("a", 55, 58), &steps), [Broken::Exclusion]);
    assert_eq!(broken_despite(&revoked("c", 40, 45), &steps), [Broken::Exclusion, Broken::Lease]);
}

#[test]
fn a_grant_can_be_revoked_before_its_client_sees_it() {
    assert_eq!(broken_despite(&revoked("a", 5, 6), &[holds("b", 10, 300, 2), holds("a", 20, 100, 1)]), []);
}

#[test]
fn a_downgrade_does_not_undo_a_revocation() {
    let reader = Fact::Held { lock: "x".into(), until: Some(100) };
    let downgrades = vec![(20, "a", Fact::Downgrading { lock: "x".into() }), (21, "a", reader)];
    let steps = [holds("a", 10, 100, 1), downgrades, holds("b", 50, 300, 2)];
    assert_eq!(broken(&steps), [Broken::Exclusion]);
    assert_eq!(broken_despite(&revoked("a", 15, 30), &steps), []);
}

#[test]
fn a_fence_must_rise() {
    assert_eq!(broken(&[holds("a", 10, 20, 2), holds("b", 30, 40, 1)]), [Broken::Fences]);
}

#[test]
fn a_repeated_fence_costs_the_ledger_an_update_also_on_an_unreliable_store() {
    let exemptions = Exemptions { unreliable_since: Some(0), ..Exemptions::default() };
    let ends = vec![(30, "b", Fact::Releasing { lock: "x".into() }), (40, "a", Fact::Releasing { lock: "x".into() })];
    let with = |fence| broken_despite(&exemptions, &[holds("a", 10, 99, 1), holds("b", 20, 99, fence), ends.clone()]);
    assert_eq!(with(1), [Broken::Fences, Broken::Fences]);
    assert_eq!(with(2), []);
}

#[test]
fn a_session_counts_if_its_release_found_it() {
    let sessions = Exemptions { sessions: true, ..Exemptions::default() };
    let released = |by| vec![(60, by, Fact::Released { lock: "x".into() })];
    let with = |end| broken_despite(&sessions, &[holds("a", 10, 99, 1), holds("b", 50, 99, 2), released("b"), end]);
    assert_eq!(with(released("a")), [Broken::Exclusion]);
    assert_eq!(with(loses("a", 60)), []);
}

#[test]
fn clients_must_agree() {
    let decided = |value: &str| vec![(1, "a", Fact::Decided { key: "k".into(), value: value.into() })];
    assert_eq!(broken(&[decided("1"), decided("1")]), []);
    assert_eq!(broken(&[decided("1"), decided("2")]), [Broken::Agreement]);
    let arrives = |at| vec![(at, "a", Fact::Arriving { key: "k".into() })];
    let passes = |at| vec![(at, "a", Fact::Passed { key: "k".into(), parties: 2 })];
    assert_eq!(broken(&[arrives(1), arrives(2), passes(3)]), []);
    assert_eq!(broken(&[arrives(1), passes(2), arrives(3)]), [Broken::Agreement]);
}

#[test]
fn a_call_may_leave_a_tick_only_for_a_reason_that_others_confirm() {
    let job = || "job".to_owned();
    let after = |before: &[TickFact], skip: TickFact| {
        let steps = before.iter().cloned().chain([skip]).zip(1..).map(|(fact, at)| (at, "a", Fact::Tick(fact)));
        broken(&[steps.collect()])
    };
    let claim = |tick| TickFact::Claiming { job: job(), tick };
    let done = || TickFact::SkippedAsDone { job: job(), tick: 1 };
    assert_eq!(after(&[claim(1)], done()), [Broken::Agreement]);
    assert_eq!(after(&[claim(1), TickFact::Succeeding { job: job(), tick: 1 }], done()), []);
    let spent = || TickFact::SkippedAsSpent { job: job(), tick: 1, attempts: 2 };
    assert_eq!(after(&[claim(1), claim(1), TickFact::Declined { job: job(), tick: 1 }], spent()), [Broken::Agreement]);
    assert_eq!(after(&[claim(1), claim(1)], spent()), []);
    let old = || TickFact::SkippedAsOld { job: job(), tick: 1 };
    assert_eq!(after(&[claim(1)], old()), [Broken::Agreement]);
    assert_eq!(after(&[claim(2)], old()), []);
}
