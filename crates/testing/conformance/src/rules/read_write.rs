//! Read-write locks: who may hold beside whom, and who gets in next.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use fencepost::{Attempt, Efficiency, ErrorKind, Locks};
use fencepost_core::claim::{Claim, Claimed, Forced, LossReason, Mode, Patience, Release, Renewal};
use tokio::task::JoinSet;

use crate::{
    site::{DoesNotApply, Site, Verdict},
    steps::{
        LONG, SHORT, SOON, acquired, claim, claim_as, granted, locks, ms, name, nothing_left, now, queued, release,
        renewed, store, while_it_moves, within,
    },
};

fn shares(site: &dyn Site) -> Verdict {
    site.capabilities().shared.then_some(()).ok_or(DoesNotApply("the store has no shared locks"))
}

fn reader() -> Arc<Claim> {
    claim_as("x", LONG, Mode::Shared)
}

pub async fn readers_hold_together_and_a_writer_alone(site: &dyn Site) -> Verdict {
    shares(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let one = reader();
    let two = reader();
    let writer = claim("x", LONG);
    granted(&a, &one).await;
    granted(&b, &two).await;
    assert_matches!(a.claim(&writer, Patience::Once).await, Ok(Claimed::Busy(_)));

    let shown = a.inspect(Some(&name("x"))).await.expect("the listing");
    assert_eq!(shown[0].holders.len(), 2, "{shown:?}");
    assert!(shown[0].holders.iter().all(|holder| holder.mode == Mode::Shared), "{shown:?}");
    for (store, reader) in [(&a, &one), (&b, &two)] {
        assert_eq!(store.release(&reader.holding).await.expect("a release"), Release::Released);
    }
    granted(&a, &writer).await;
    assert_matches!(b.claim(&reader(), Patience::Once).await, Ok(Claimed::Busy(_)));
    Ok(())
}

pub async fn w3_later_readers_do_not_pass_a_writer_that_waits(site: &dyn Site) -> Verdict {
    shares(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let first = reader();
    let writer = claim("x", LONG);
    let late = reader();
    granted(&a, &first).await;
    queued(&b, &writer).await;
    assert_matches!(a.claim(&reader(), Patience::Once).await, Ok(Claimed::Busy(_)), "the writer was there first");
    queued(&a, &late).await;
    _ = a.release(&first.holding).await.expect("a release");
    within(SOON, "the writer gets its turn", b.turn(&writer)).await.expect("a grant");
    _ = b.release(&writer.holding).await.expect("a release");
    within(SOON, "the reader gets its turn", a.turn(&late)).await.expect("a grant");
    Ok(())
}

pub async fn w2_all_readers_that_wait_next_come_in_together(site: &dyn Site) -> Verdict {
    shares(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let writer = claim("x", LONG);
    let readers = [reader(), reader(), reader()];
    let last = claim("x", LONG);
    granted(&a, &writer).await;
    for reader in &readers {
        queued(&b, reader).await;
    }

    queued(&a, &last).await;
    _ = a.release(&writer.holding).await.expect("a release");
    for reader in &readers {
        within(SOON, "a reader comes in beside the others", b.turn(reader)).await.expect("a grant");
    }

    for reader in &readers {
        _ = b.release(&reader.holding).await.expect("a release");
    }
    within(SOON, "then the writer", a.turn(&last)).await.expect("a grant");
    Ok(())
}

/// A reader that went on would meet the next writer.
pub async fn l1_a_forced_lock_is_lost_to_all_its_readers(site: &dyn Site) -> Verdict {
    shares(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let readers = [reader(), reader()];
    let writer = claim("x", LONG);
    for reader in &readers {
        granted(&a, reader).await;
    }

    queued(&b, &writer).await;
    let broken = b.force(&name("x"), None).await.expect("an administrator's answer");
    assert!(matches!(broken, Forced::Broken(Some(_))), "{broken:?}");
    within(SOON, "the writer gets in", b.turn(&writer)).await.expect("a grant");

    for reader in &readers {
        if site.capabilities().expires {
            assert_matches!(renewed(&a, reader).await, Ok(Renewal::Lost(_)));
        }
        assert_eq!(release(&a, reader).await, Release::HeldByOther);
    }
    Ok(())
}

pub async fn a_writer_becomes_a_reader_without_a_gap(site: &dyn Site) -> Verdict {
    shares(site)?;
    let a = store(site).await;
    let b = store(site).await;
    let writer = claim("x", LONG);
    let waiting = reader();
    let next = claim("x", LONG);
    let fence = granted(&a, &writer).await.fence;
    queued(&b, &waiting).await;
    queued(&b, &next).await;

    for _ in 0..2 {
        let answer = a.downgrade(&writer).await.expect("an answer"); // a repeat answers as the first
        assert!(matches!(answer, Renewal::Renewed { .. }), "{answer:?}");
    }

    let beside = within(SOON, "the reader comes in", b.turn(&waiting)).await.expect("a grant");
    assert_eq!(beside.fence, fence, "a reader carries the last writer's fence");
    if site.capabilities().expires {
        assert_matches!(renewed(&a, &writer).await, Ok(Renewal::Renewed { .. }), "it is still held");
    }
    assert_matches!(b.claim(&claim("x", LONG), Patience::Once).await, Ok(Claimed::Busy(_)));
    assert_eq!(a.release(&writer.holding).await.expect("a release"), Release::Released);

    _ = b.release(&waiting.holding).await.expect("a release");
    within(SOON, "then the next writer", b.turn(&next)).await.expect("a grant");
    assert_matches!(a.downgrade(&writer).await, Ok(Renewal::Lost(LossReason::TakenOver | LossReason::Deleted)));
    Ok(())
}

pub async fn a_downgraded_lease_is_renewed_and_given_back(site: &dyn Site) -> Verdict {
    shares(site)?;
    let locks = locks(site).await;
    let writer = acquired(locks.lock("x").ttl(SHORT).attempt().await);
    let mut reader = writer.downgrade().await.expect("a reader");
    tokio::time::sleep(SHORT * 2).await;
    reader.check().expect("it is renewed");
    assert_eq!(reader.release().await.expect("a release"), Release::Released);
    nothing_left(site, SOON).await;
    Ok(())
}

/// Two readers that both waited to become the writer would wait forever.
pub async fn an_owner_that_reads_is_refused_as_writer(site: &dyn Site) -> Verdict {
    shares(site)?;
    let locks = locks(site).await;
    let owner = locks.read_write("x");
    let other = locks.read_write("x");
    let mut reader = acquired(owner.read().ttl(LONG).attempt().await);
    let refused = owner.clone().write().attempt().await.expect_err("it would wait for itself");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{refused}");
    let busy = other.write().wait(Duration::ZERO).attempt().await.expect("an answer");
    assert_matches!(busy, Attempt::Busy(_), "another owner is only busy");
    _ = reader.release().await.expect("a release");
    let writer = acquired(owner.write().wait(SOON).attempt().await);
    let _reader = writer.downgrade().await.expect("a downgrade");
    let refused = owner.write().wait(SOON).attempt().await.expect_err("it reads again");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{refused}");
    Ok(())
}

/// 995 of 1,000 tries held both at once. Source: distributed-lock-rs.
pub async fn never_both_and_writers_get_their_turn(site: &dyn Site) -> Verdict {
    shares(site)?;
    let inside = Arc::new(AtomicI64::new(0)); // readers count up, a writer holds it at a large negative number
    let turns = Arc::new(AtomicU64::new(0));
    let mut crowd = JoinSet::new();
    // Each client writes in its first four turns. A slow store on a busy machine gets no further ones after this.
    let enough_at = now().after(LONG / 3);

    for task in 0..16 {
        let locks = locks(site).await;
        let inside = inside.clone();
        let turns = turns.clone();

        crowd.spawn(async move {
            for turn in (0..12).take_while(|turn| *turn < 4 || now() < enough_at) {
                if (task + turn) % 4 == 0 {
                    write(&locks, &inside).await;
                } else {
                    read(&locks, &inside).await;
                }
                turns.fetch_add(1, Ordering::SeqCst);
            }
        });
    }

    while_it_moves(LONG / 2, "everybody is served", || turns.load(Ordering::SeqCst), crowd.join_all()).await;
    Ok(())
}

const WRITING: i64 = -1_000_000;

async fn write(locks: &Locks<Efficiency>, inside: &AtomicI64) {
    let mut lease = acquired(locks.lock("x").ttl(LONG).attempt().await);
    assert_eq!(inside.swap(WRITING, Ordering::SeqCst), 0, "a writer beside another holder");
    tokio::time::sleep(ms(1)).await;
    assert_eq!(inside.swap(0, Ordering::SeqCst), WRITING, "somebody came in beside a writer");
    _ = lease.release().await.expect("a release");
}

async fn read(locks: &Locks<Efficiency>, inside: &AtomicI64) {
    let mut lease = acquired(locks.read_write("x").read().ttl(LONG).attempt().await);
    assert!(inside.fetch_add(1, Ordering::SeqCst) >= 0, "a reader beside a writer");
    tokio::time::sleep(ms(1)).await;
    inside.fetch_sub(1, Ordering::SeqCst);
    _ = lease.release().await.expect("a release");
}
