//! What the engine does for servers with few features. The conformance suite has the rules of all stores.
#![allow(clippy::unwrap_used)] // a panic is how a test fails, in its helpers too
#![allow(clippy::disallowed_methods)] // Tokio's paused clock is the time here

mod overload;
mod restores;
mod server;
mod starvation;
#[path = "../../../testing/conformance/src/steps/bare.rs"]
mod steps;

use std::time::Duration;

use fencepost_core::{
    cells::{Cells, Change, Changed, Expected, MAX_CELL_BYTES},
    claim::{Forced, Mode, Patience, Release},
    error::{Applied, ErrorKind},
    listing::PageRequest,
    pruning::Pruning,
    store::Store,
};
use server::{Link, Server};
use steps::*;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);
const NEAR: Link = Link { delay: Duration::from_millis(1), occupies: None, repeats_after: None };
const REPEATING: Link = Link { repeats_after: Some(Duration::from_millis(100)), ..NEAR };

#[tokio::test(start_paused = true)]
async fn w1_a_waiter_behind_two_dead_clients_is_served_soon() {
    let server = Server::new(|limits| limits.notifies = true);
    let [holder, waiter] = [NEAR; 2].map(|link| server.client(link));
    let held = take(&holder, "x", TTL).await;
    for _ in 0..2 {
        queued(&server.client(NEAR), &claim("x", TTL)).await;
    }
    let turn = queue(&waiter, &claim("x", TTL)).await;
    sleep(ms(100)).await;
    _ = release(&holder, &held).await;
    within(4 * SECOND, "the turn comes", turn).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn of_two_racing_breaks_only_one_succeeds() {
    for link in [NEAR, REPEATING] {
        let store = Server::new(|limits| limits.repeats_writes = link.repeats_after.is_some()).client(link);
        let held = take(&store, "x", TTL).await;
        let both = tokio::try_join!(store.force(held.name(), None), store.force(held.name(), None)).unwrap();
        assert!(
            matches!(both, (Forced::Broken(_), Forced::NotHeld) | (Forced::NotHeld, Forced::Broken(_))),
            "{both:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn w1_a_crowd_behind_a_dead_holder_is_served() {
    let store = Server::new(|_| {}).client(NEAR);
    take(&store, "x", TTL).await;
    sleep(TTL / 2).await;
    let mut turns = Vec::new();
    for _ in 0..20 {
        turns.push(queue(&store, &claim_as("x", TTL, Mode::Shared)).await);
    }
    for turn in turns {
        within(TTL, "the turn comes", turn).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn w3_an_offer_lasts_until_the_next_poll() {
    let server = Server::new(|limits| limits.poll_interval = 4 * SECOND);
    let [holder, waiter] = [NEAR; 2].map(|link| server.client(link));
    let held = take(&holder, "x", TTL).await;
    let turn = queue(&waiter, &claim("x", TTL)).await;
    sleep(4 * SECOND).await;
    _ = release(&holder, &held).await;
    sleep(2 * SECOND).await;
    queued(&holder, &claim("x", TTL)).await;
    within(2 * SECOND, "the turn comes", turn).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn o2_a_write_that_arrives_twice_counts_once() {
    let server = Server::new(|_| {});
    let [store, other] = [REPEATING, NEAR].map(|link| server.client(link));
    // The client does not find exactly the record that it wrote.
    let disturb = async |lock, mode| {
        sleep(ms(10)).await;
        other.claim(&claim_as(lock, TTL, mode), Patience::Queue).await.unwrap()
    };
    take(&store, "x", TTL).await;
    let second = claim("x", TTL);
    queued(&store, &second).await;
    tokio::join!(store.force(second.name(), None), disturb("x", Mode::Exclusive)).0.unwrap();
    assert_eq!(tokio::join!(release(&store, &second), disturb("x", Mode::Exclusive)).0, Release::Released);

    let permit = claim_as("y", TTL, Mode::Permits { count: 1, of: 2 });
    granted(&store, &permit).await;
    let (resized, _) = tokio::join!(store.resize(permit.name(), 5), disturb("y", Mode::Permits { count: 1, of: 5 }));
    assert_eq!(resized.unwrap(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_cell_that_was_applied_is_no_conflict() {
    for (overwrites, expected) in [(0, Ok(true)), (3, Ok(true)), (40, Err(Applied::Unknown))] {
        let server = Server::new(|_| {});
        let [store, other] = [REPEATING, NEAR].map(|link| server.client(link));
        let write = |expected| Change::write(name("x"), expected, *b"same").unwrap();
        let overwrite = async {
            sleep(ms(10)).await;
            for _ in 0..overwrites {
                let found = other.read(&name("x")).await.unwrap();
                other.change(&write(Expected::as_read(found.as_ref()))).await.unwrap();
            }
        };
        let change = write(Expected::Absent);
        let (changed, ()) = tokio::join!(store.change(&change), overwrite);
        let is_done = changed.map(|changed| matches!(changed, Changed::Done(_)));
        assert_eq!(is_done.map_err(|error| error.applied()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_change_learns_its_outcome_after_many_others_if_the_server_has_room() {
    let late = Link { delay: 10 * SECOND, ..NEAR };
    let repeated = Link { repeats_after: Some(10 * SECOND), ..NEAR };
    for (max_value, link, overwrites, expected) in [
        (2 << 20, late, 200, Ok(false)),
        (2 << 20, repeated, 200, Ok(true)),
        (2 << 20, repeated, 300, Err(Applied::Unknown)),
        (MAX_CELL_BYTES + 1024, late, 200, Err(Applied::Unknown)),
    ] {
        let server = Server::new(|limits| limits.max_value = max_value);
        let [slow, other] = [link, NEAR].map(|link| server.client(link));
        let write = |expected| Change::write(name("x"), expected, *b"same").unwrap();
        let present = async || Expected::as_read(other.read(&name("x")).await.unwrap().as_ref());
        other.change(&write(Expected::Absent)).await.unwrap();
        let overwrite = async {
            sleep(ms(10)).await;
            for _ in 0..overwrites {
                other.change(&write(present().await)).await.unwrap();
            }
        };
        let change = write(present().await);
        let (changed, ()) = tokio::join!(slow.change(&change), overwrite);
        let is_done = changed.map(|changed| matches!(changed, Changed::Done(_)));
        assert_eq!(is_done.map_err(|error| error.applied()), expected, "{link:?}, {overwrites} overwrites");

        let longest = Change::write(name("x"), present().await, vec![0; MAX_CELL_BYTES]).unwrap();
        other.change(&longest).await.expect("the history leaves room for the content");
    }
}

#[tokio::test(start_paused = true)]
async fn f4_a_claim_from_before_a_pruned_grant_is_refused() {
    let server = Server::new(|limits| limits.deletes = true);
    let [slow, near] = [Link { delay: 100 * SECOND, ..NEAR }, NEAR].map(|link| server.client(link));
    let late = tokio::spawn(async move { slow.claim(&claim("x", 100 * TTL), Patience::Once).await });
    sleep(SECOND).await;
    passed(&near, &claim("x", TTL)).await;
    sleep(70 * SECOND).await;
    near.prune(&Pruning::new(Duration::ZERO)).await.unwrap();
    assert!(late.await.unwrap().unwrap_err().owner_is_spent());
}

#[tokio::test(start_paused = true)]
async fn f3_a_reader_of_a_pruned_lock_stands_between_the_writers() {
    let store = Server::new(|limits| limits.deletes = true).client(NEAR);
    let before = passed(&store, &claim("x", TTL)).await;
    for (pause, older_than, removed) in [(59, Duration::ZERO, 0), (2, Duration::MAX, 0), (0, Duration::ZERO, 1)] {
        sleep(pause * SECOND).await;
        let pruning = Pruning::new(older_than);
        store.prune(&pruning).await.unwrap();
        assert_eq!(pruning.progress().locks, removed);
    }
    let reader = passed(&store, &claim_as("x", TTL, Mode::Shared)).await;
    assert!(before <= reader && reader < passed(&store, &claim("x", TTL)).await);
}

#[tokio::test(start_paused = true)]
async fn pages_are_in_order_although_the_servers_list_is_not() {
    let store = Server::new(|_| {}).client(NEAR);
    for lock in ["a", "b/1", "b/2", "b/4", "b/5", "c"] {
        take(&store, lock, TTL).await;
    }
    passed(&store, &claim("b/3", TTL)).await;
    let page = store.list(&PageRequest::new(2).prefix("b/").after(name("b/1"))).await.unwrap();
    assert_eq!(Vec::from_iter(page.locks.iter().map(|lock| lock.name.as_str())), ["b/2", "b/4"]);
    assert_eq!(page.next, Some(name("b/4")));
}

#[tokio::test(start_paused = true)]
async fn what_the_server_cannot_do_is_refused() {
    let store = Server::new(|limits| limits.max_value = 2048).client(NEAR);
    let long = Change::write(name("x"), Expected::Absent, [0; 2048]).unwrap();
    assert_eq!(store.change(&long).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(store.prune(&Pruning::new(TTL)).await.unwrap_err().kind(), ErrorKind::Unsupported);
}
