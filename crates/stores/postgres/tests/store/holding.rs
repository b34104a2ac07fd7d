//! The parts of readers and permits that are specific to PostgreSQL. The conformance suite tests who may hold a lock
//! together.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimed, LossReason, Mode, Patience, Renewal},
    error::ErrorKind,
    limits::Ttl,
};

use super::{
    SOON, TTL, claim, claim_as, client, granted, losses, migrated, ms, queue, queued, release, renewed, take,
    until_waiters_listen, within,
};

fn reader(ttl: Duration) -> Arc<Claim> {
    claim_as("x", ttl, Mode::Shared)
}

/// If an administrator deletes a lock's row, all readers lose the lock. A reader that continued would overlap with the
/// next writer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn l1_a_deleted_row_is_a_loss_to_all_readers() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let mut reports = losses(&a);
    let readers = [reader(TTL), reader(TTL)];
    for reader in &readers {
        granted(&a, reader).await;
    }

    granted(&b, &claim("y", TTL)).await;
    queued(&a, &claim("y", TTL)).await; // makes the client listen
    until_waiters_listen(&server);
    server.sql("postgres", "DELETE FROM fencepost.locks");
    let mut lost = Vec::new();
    for _ in &readers {
        lost.push(within(SOON, "every reader is notified", reports.recv()).await.unwrap());
    }

    for reader in &readers {
        assert!(lost.contains(&(*reader.owner(), LossReason::Deleted)), "{lost:?}");
        assert_eq!(renewed(&a, reader).await.unwrap(), Renewal::Lost(LossReason::Deleted));
    }
    granted(&b, &claim("x", TTL)).await;
}

/// Somebody has removed the expiry, or the clock went back. The lease lasts one TTL from the next check of it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn t2_a_readers_lease_without_an_end_ends_after_one_ttl() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    granted(&a, &reader(ms(700))).await;
    server.sql("postgres", "UPDATE fencepost.claims SET expires_at = 'infinity'");
    let writer = claim("x", TTL);
    queued(&b, &writer).await;
    within(SOON, "a dead reader's lock passes on", b.turn(&writer)).await.unwrap();
}

/// The server does not check shared holders at each step, but does so as soon as the first lease has ended.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_the_first_reader_that_dies_goes_beside_one_that_lasts() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let permit = |ttl| claim_as("s", ttl, Mode::Permits { count: 1, of: 2 });
    let lasting = permit(TTL);
    let dying = permit(ms(500));
    let waiter = permit(TTL);
    granted(&store, &lasting).await;
    granted(&store, &dying).await;
    queued(&store, &waiter).await;
    let grant = within(SOON, "the dead holder's permit", store.turn(&waiter)).await.unwrap();
    assert_eq!(*grant.slots, [1]);
    let readers = "SELECT readers FROM fencepost.locks WHERE name = 's'";
    assert_eq!(server.value("postgres", readers), "2");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_semaphore_of_many_permits_costs_no_more_than_one_of_few() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let permit = |of| claim_as("s", TTL, Mode::Permits { count: 1, of });
    let largest = i32::MAX as u32;
    let first = permit(largest);
    let grant = granted(&store, &first).await;
    assert_eq!((&*grant.slots, grant.fence.unwrap().get()), (&[0][..], 1));
    let more = granted(&store, &permit(largest)).await;
    assert_eq!((&*more.slots, more.fence.unwrap().get()), (&[1][..], 2));
    _ = store.release(&first.holding).await.unwrap();
    assert_eq!(*granted(&store, &permit(largest)).await.slots, [0], "the lowest that is free");
    let too_many = store.claim(&permit(largest + 1), Patience::Once).await.unwrap_err();
    assert_eq!(too_many.kind(), ErrorKind::InvalidInput, "{too_many}");
    // Once the name is free, the next claim decides whether it is a lock or a semaphore.
    server.sql("postgres", "DELETE FROM fencepost.claims; UPDATE fencepost.locks SET readers = 0");
    assert_matches!(store.claim(&claim("s", TTL), Patience::Once).await, Ok(Claimed::Granted(_)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_the_waiters_at_a_deleted_row_claim_again() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    server.sql("postgres", "DELETE FROM fencepost.locks");
    within(SOON, "the waiter has the lock", turn).await.unwrap().unwrap();
    queued(&store, &claim("x", TTL)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_readers_lease_that_was_shortened_ends_early() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let reader = claim_as("x", TTL, Mode::Shared);
    granted(&store, &reader).await;
    let brief =
        Claim { ttl: Ttl::new(ms(100)).unwrap(), holding: reader.holding.clone(), claimant: reader.claimant.clone() };
    renewed(&store, &Arc::new(brief)).await.unwrap();
    tokio::time::sleep(ms(150)).await;
    take(&store, "x", TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_dead_waiter_does_not_keep_a_name_a_semaphore() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let holder = claim_as("x", TTL, Mode::Permits { count: 1, of: 1 });
    granted(&store, &holder).await;
    _ = release(&store, &holder).await;
    server.sql(
        "postgres",
        "UPDATE fencepost.locks SET waiters = 1; \
         INSERT INTO fencepost.claims (namespace, name, ticket, owner, permits, ttl, since, seen_until, claimant) \
         SELECT namespace, name, tickets, decode(repeat('07', 20), 'hex'), 1, 1000, long_ago, long_ago, '{}' \
         FROM fencepost.locks, LATERAL (SELECT now() - interval '1 minute' AS long_ago) AS times",
    );
    take(&store, "x", TTL).await;
}

/// The client of a waiter that has missed its turn asks when the lease ends.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_lease_that_has_ended_is_no_reason_to_ask_again() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    take(&store, "alone", ms(500)).await;
    granted(&store, &reader(ms(500))).await;
    granted(&store, &reader(TTL)).await;
    for name in ["alone", "x"] {
        server.wait_for(&format!("SELECT fencepost.settle('fencepost', '{name}') IS NULL"));
    }
}
