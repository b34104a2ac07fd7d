use std::sync::Arc;

use crate::{claim::Holding, claim::Want, limits::Ttl};

use super::*;

const TTL: u64 = 10_000;

pub(crate) fn claim(mode: Mode) -> Claim {
    let want = Want { name: LockName::new("x").unwrap(), mode };
    let holding = Holding::one(want, Owner::random().unwrap());
    Claim { holding, ttl: Ttl::new(Duration::from_millis(TTL)).unwrap(), claimant: Arc::default() }
}

pub(super) fn at(ms: u64) -> Now {
    Now::exact((1_800_000_000_000 + ms) * 1000)
}

pub(super) fn granted(record: &mut Record, now: Now, claim: &Claim) -> Option<Fence> {
    match record.claim(now, claim, Patience::Queue).unwrap() {
        ClaimOutcome::Granted { fence, .. } => fence,
        other => panic!("{other:?}"),
    }
}

pub(super) fn queued(record: &mut Record, now: Now, claim: &Claim) {
    assert!(matches!(record.claim(now, claim, Patience::Queue).unwrap(), ClaimOutcome::Queued(_)));
}

#[test]
fn w1_an_offer_that_nobody_confirms_passes_to_the_next() {
    let mut record = Record::default();
    let holder = claim(Mode::Exclusive);
    let dead = claim(Mode::Exclusive);
    let live = claim(Mode::Exclusive);
    let first = granted(&mut record, at(0), &holder);
    queued(&mut record, at(0), &dead);
    queued(&mut record, at(0), &live);
    assert_eq!(record.release(at(100), holder.owner()).unwrap(), Release::Released);
    assert_eq!(record.waiters.iter().map(|waiter| &waiter.owner).collect::<Vec<_>>(), [live.owner()]);
    assert_eq!(record.ends_in(at(100)), CONFIRM_WITHIN);
    record.attend(at(1100), &[*live.owner()]).unwrap();
    assert!(granted(&mut record, at(1200), &live) > first);
    assert_eq!(record.ends_in(at(1200)), Duration::from_millis(TTL), "from the confirmation on");
}

#[test]
fn w3_a_crowd_of_readers_has_time_to_confirm() {
    let mut record = Record::default();
    let holder = claim(Mode::Exclusive);
    let readers = [(); 500].map(|()| claim(Mode::Shared));
    granted(&mut record, at(0), &holder);
    readers.iter().for_each(|reader| queued(&mut record, at(0), reader));
    queued(&mut record, at(0), &claim(Mode::Exclusive));
    _ = record.release(at(0), holder.owner()).unwrap();
    for (reader, commits) in readers.iter().zip(1..) {
        granted(&mut record, at(commits * 10), reader);
    }
}

#[test]
fn w1_the_places_of_a_client_that_is_gone_end() {
    let mut record = Record::default();
    let holder = claim(Mode::Exclusive);
    let gone = claim(Mode::Exclusive);
    granted(&mut record, at(0), &holder);
    queued(&mut record, at(0), &gone);
    for second in 1..=30 {
        record.renew(at(second * 1000), &holder).unwrap();
        record.attend(at(second * 1000), &[]).unwrap();
    }
    assert!(record.waiters.is_empty());
}

/// One client knows the time only to a second, and the other one exactly.
#[test]
fn t1_a_vague_clock_never_shortens_a_lease() {
    let holder = claim(Mode::Exclusive);
    let other = claim(Mode::Exclusive);
    let between = |ms: u64| Now::between(at(ms).earliest, at(ms + 1000).latest, 0);
    for (granted_at, looked_at) in [
        (between(0), at as fn(u64) -> Now),
        (at(1000), |ms| Now::between(at(ms - 1000).earliest, at(ms).latest, u64::MAX)),
    ] {
        let mut record = Record::default();
        granted(&mut record, granted_at, &holder);
        let tried = record.claim(looked_at(1000 + TTL - 1), &other, Patience::Once).unwrap();
        assert!(matches!(tried, ClaimOutcome::Busy(_)), "the grant was at 1000 at the latest");
        granted(&mut record, looked_at(2000 + TTL), &other);
    }
}

#[test]
fn t2_a_lease_that_lies_too_far_ahead_is_cut_to_its_ttl() {
    let mut record = Record::default();
    let holder = claim(Mode::Exclusive);
    granted(&mut record, at(3_600_000), &holder);
    queued(&mut record, at(0), &claim(Mode::Exclusive)); // the clock went back by an hour
    assert_eq!(record.holders[0].expires, at(TTL).ms());
}

/// A server tells the time at which it began a read, and the record as it was later.
#[test]
fn t1_a_slow_read_never_shortens_a_lease() {
    let mut record = Record::default();
    let holder = claim(Mode::Exclusive);
    granted(&mut record, at(2000), &holder);
    queued(&mut record, at(0).or_later_by(Duration::from_secs(2)), &claim(Mode::Exclusive));
    assert_eq!(record.holders[0].expires, at(2000 + TTL).ms());
}

#[test]
fn f1_no_fence_follows_one_that_is_out_of_range() {
    for fence in [Fence::MAX, Fence::MAX + 1] {
        let reply = Record { fence, ..Record::default() }.claim(at(0), &claim(Mode::Exclusive), Patience::Once);
        assert_eq!(reply.unwrap_err(), Full::Fences);
    }
}

#[test]
fn w1_a_downgrade_lets_the_readers_behind_a_dead_waiter_in() {
    let mut record = Record::default();
    let writer = claim(Mode::Exclusive);
    let dead = claim(Mode::Exclusive);
    let reader = claim(Mode::Shared);
    granted(&mut record, at(0), &writer);
    queued(&mut record, at(0), &dead);
    queued(&mut record, at(0), &reader);
    record.waiters[0].lasts = 0; // as when its session has ended
    record.downgrade(at(100), &writer).unwrap().unwrap();
    assert_eq!((record.holders.len(), record.waiters.len()), (2, 0));
}

fn permits(count: u32, of: u32) -> Claim {
    claim(Mode::Permits { count, of })
}

/// A record that `holder` has taken at 0, and for which `waiters` have queued then.
pub(super) fn held(holder: &Claim, waiters: &[&Claim]) -> Record {
    let mut record = Record::default();
    granted(&mut record, at(0), holder);
    waiters.iter().for_each(|waiter| queued(&mut record, at(0), waiter));
    record
}

#[test]
fn t1_a_vague_time_ends_spans_late_and_keeps_its_guess_in_bounds() {
    let now = Now::between(1_500, 7_500, 3_000);
    assert_eq!((now.ms(), now.likely_ms(), now.after(Duration::from_millis(10))), (1, 3, 18));
    assert_eq!(Now::between(1_500, 7_500, u64::MAX).likely_ms(), 7);
}

#[test]
fn o2_a_renewal_extends_only_a_live_grant_and_says_why_not() {
    let [writer, other] = [(); 2].map(|()| claim(Mode::Exclusive));
    let [reader, other_reader] = [(); 2].map(|()| claim(Mode::Shared));
    let renewal = |holder, ms, by| held(holder, &[]).renew(at(ms), by);
    assert_eq!(renewal(&writer, TTL - 1, &writer), Ok(()));
    assert_eq!(renewal(&writer, TTL, &writer), Err(LossReason::Expired));
    assert_eq!(renewal(&writer, TTL - 1, &other), Err(LossReason::TakenOver));
    assert_eq!(renewal(&writer, TTL, &other), Err(LossReason::Deleted));
    assert_eq!(renewal(&writer, 0, &reader), Err(LossReason::TakenOver));
    assert_eq!(renewal(&reader, 0, &writer), Err(LossReason::TakenOver));
    assert_eq!(renewal(&reader, 0, &other_reader), Err(LossReason::Deleted));
}

#[test]
fn o3_a_release_says_what_it_found() {
    let [holder, waiter, stranger] = [(); 3].map(|()| claim(Mode::Exclusive));
    let release = |ms, by: &Claim| held(&holder, &[&waiter]).release(at(ms), by.owner()).unwrap();
    assert_eq!(release(TTL - 1, &holder), Release::Released);
    assert_eq!(release(TTL, &holder), Release::AlreadyExpired);
    assert_eq!(release(0, &waiter), Release::Released);
    assert_eq!(release(TTL - 1, &stranger), Release::HeldByOther);
    assert_eq!(release(TTL, &stranger), Release::AlreadyExpired);
}

#[test]
fn c1_a_waiter_that_tries_once_more_learns_its_place_and_leaves() {
    let [holder, first, second] = [(); 3].map(|()| claim(Mode::Exclusive));
    let mut record = held(&holder, &[&first, &second]);
    let outcome = record.claim(at(1), &second, Patience::Once).unwrap();
    assert!(matches!(outcome, ClaimOutcome::Busy(Contention { ahead: Some(1), .. })), "{outcome:?}");
    assert!(record.holds(holder.owner()) && !record.holds(first.owner()));
    assert!(record.queues(first.owner()) && !record.queues(second.owner()));
}

#[test]
fn w3_a_reader_does_not_pass_a_waiting_writer() {
    let mut record = held(&claim(Mode::Shared), &[&claim(Mode::Exclusive)]);
    queued(&mut record, at(0), &claim(Mode::Shared));
}

#[test]
fn w3_an_offer_is_longer_for_each_further_reader() {
    let writer = claim(Mode::Exclusive);
    let mut record = held(&writer, &[(); 3].map(|()| claim(Mode::Shared)).each_ref());
    assert!(!record.holders[0].is_offer());
    assert_eq!(record.held_alone_by(), Some(*writer.owner()));
    _ = record.release(at(0), writer.owner()).unwrap();
    assert_eq!(record.ends_in(at(0)), CONFIRM_WITHIN + LONGER_FOR_EACH * 2);
    assert!(record.holders.iter().all(StoredHolder::is_offer));
    assert_eq!(record.held_alone_by(), None);
}

#[test]
fn a_full_queue_refuses_only_newcomers() {
    let waiter = claim(Mode::Exclusive);
    let mut record = held(&claim(Mode::Exclusive), &[&waiter]);
    record.waiters.resize(MAX_CLAIMS - 2, record.waiters[0].clone());
    queued(&mut record, at(0), &claim(Mode::Exclusive));
    assert_eq!(record.claim(at(0), &claim(Mode::Exclusive), Patience::Queue).unwrap_err(), Full::Claims);
    queued(&mut record, at(0), &waiter);
}

#[test]
fn l1_a_break_needs_the_fence_that_it_names_and_serves_the_queue() {
    let [holder, waiter] = [(); 2].map(|()| claim(Mode::Exclusive));
    let mut record = held(&holder, &[&waiter]);
    let fence = record.holders[0].fence;
    assert!(matches!(record.force(at(0), Fence::new(1)), Ok(Forced::OtherFence(found)) if found == fence));
    let Ok(Forced::Broken(Some(broken))) = record.force(at(1), fence) else { panic!("it is broken") };
    assert_eq!((broken.owner, broken.expires_in), (Some(*holder.owner()), Some(Duration::from_millis(TTL - 1))));
    assert!(record.holds(waiter.owner()));
    assert!(matches!(record.force(at(0), None), Ok(Forced::Broken(_))));
    assert!(matches!(record.force(at(0), None), Ok(Forced::NotHeld)));
}

#[test]
fn a_semaphore_keeps_its_limit_while_it_is_in_use() {
    let [first, second, third] = [permits(2, 3), permits(1, 3), permits(1, 3)];
    let mut record = held(&first, &[]);
    granted(&mut record, at(0), &second);
    queued(&mut record, at(0), &third);
    for other in [permits(1, 4), claim(Mode::Exclusive)] {
        let outcome = record.claim(at(0), &other, Patience::Queue).unwrap();
        assert!(matches!(outcome, ClaimOutcome::Refused(Refusal::SemaphoreInUse { of: 3 })), "{outcome:?}");
    }
    for claim in [first, second, third] {
        _ = record.release(at(0), claim.owner()).unwrap();
    }
    assert_eq!(record.limit, None);
}

#[test]
fn a_new_limit_serves_waiters_and_removes_those_that_want_more() {
    let [large, small] = [permits(3, 3), permits(2, 3)];
    let mut record = held(&permits(2, 3), &[&large, &small]);
    assert_eq!(record.resize(at(0), 2), Ok(Ok(Some(3))));
    assert!(!record.queues(large.owner()));
    queued(&mut record, at(0), &small);
    assert_eq!(record.resize(at(0), 4), Ok(Ok(Some(2))));
    assert!(record.holds(small.owner()));
    assert_eq!(Record::default().resize(at(0), 2), Ok(Ok(None)));
    assert_eq!(held(&claim(Mode::Exclusive), &[]).resize(at(0), 2), Ok(Err(Refusal::LockInUse)));
}

#[test]
fn f3_a_reader_of_a_new_record_has_a_fence_between_those_of_the_writers() {
    let fence_at = |ms, mode| granted(&mut Record::default(), at(ms), &claim(mode)).unwrap();
    let pruned_at = KEPT_FOR.as_millis() as u64;
    let read = fence_at(pruned_at, Mode::Shared);
    assert!(fence_at(0, Mode::Exclusive) < read && read < fence_at(pruned_at / 2 + 1, Mode::Exclusive));
}

#[test]
fn t2_a_listing_leaves_out_what_has_ended() {
    let holder = claim(Mode::Exclusive);
    let record = held(&holder, &[&claim(Mode::Exclusive)]);
    let counts = |ms| {
        let shown = record.shown(at(ms), holder.name().clone());
        (shown.holders.len(), shown.waiters.len())
    };
    let lasts = PLACE_LASTS.as_millis() as u64;
    assert_eq!([TTL - 1, TTL, lasts - 1, lasts].map(counts), [(1, 1), (0, 1), (0, 1), (0, 0)]);
}

#[test]
fn a_record_is_read_as_it_was_written() {
    let record = held(&permits(1, 1), &[&permits(1, 1)]);
    assert_eq!(serde_json::from_str::<Record>(&serde_json::to_string(&record).unwrap()).unwrap(), record);
}
