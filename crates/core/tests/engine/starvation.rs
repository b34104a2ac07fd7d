//! The rule against starvation: which writes pause for an overdue holder, and for how long.

use fencepost_core::{engine::Key, limits::Ttl};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::*;

#[tokio::test(start_paused = true)]
async fn r1_waiters_cannot_starve_a_renewal() {
    for write_interval in [Duration::ZERO, SECOND] {
        fastrand::seed(1);
        let server = Server::new(|limits| limits.write_interval = write_interval);
        let far = server.client(Link { delay: ms(700), ..NEAR });
        let held = take(&far, "x", TTL).await;
        sleep(TTL / 3).await;

        let come_and_go = async || {
            let near = server.client(NEAR);
            loop {
                let waiter = claim("x", TTL);
                let _ = near.claim(&waiter, Patience::Queue).await;
                while near.release(&waiter.holding).await.is_err() {
                    sleep(ms(100)).await;
                }
                sleep(ms(500)).await;
            }
        };

        // The watchdog has time for two such calls.
        let renew = async { is_renewed(&renewed(&far, &held).await) || is_renewed(&renewed(&far, &held).await) };
        tokio::select! {
            biased;
            is_renewed = renew => assert!(is_renewed, "{write_interval:?}"),
            never = come_and_go() => never,
            never = come_and_go() => never,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn r1_readers_and_permit_holders_cannot_starve_a_renewal() {
    for mode in [Mode::Shared, Mode::Permits { count: 1, of: 5 }] {
        fastrand::seed(1);
        let server = Server::new(|_| {});
        let [far, near] = [Link { delay: ms(700), ..NEAR }, NEAR].map(|link| server.client(link));
        let held = claim_as("x", TTL, mode);
        granted(&far, &held).await;
        sleep(TTL / 3).await;

        let come_and_go = async {
            loop {
                passed(&near, &claim_as("x", TTL, mode)).await;
                sleep(ms(100)).await;
            }
        };

        tokio::select! {
            biased;
            renewal = renewed(&far, &held) => assert!(is_renewed(&renewal), "{mode:?}: {renewal:?}"),
            never = come_and_go => never,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_reader_delays_no_other_reader() {
    let store = Server::new(|_| {}).client(NEAR);
    granted(&store, &claim_as("x", TTL, Mode::Shared)).await;
    sleep(TTL / 2).await;
    for _ in 0..20 {
        within(ms(10), "a reader passes", passed(&store, &claim_as("x", TTL, Mode::Shared))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn w3_others_cannot_use_up_the_writes_that_a_confirmation_needs() {
    fastrand::seed(1);
    let server = Server::new(|limits| limits.write_interval = SECOND);
    let [far, near] = [Link { delay: ms(700), ..NEAR }, NEAR].map(|link| server.client(link));
    let held = take(&near, "x", TTL).await;
    let waiter = claim_as("x", TTL, Mode::Shared);
    queued(&far, &waiter).await;
    _ = release(&near, &held).await;

    let mut readers = 0;
    let crowd = async {
        loop {
            sleep(SECOND).await;
            granted(&near, &claim_as("x", TTL, Mode::Shared)).await;
            readers += 1;
        }
    };

    tokio::select! {
        biased;
        grant = far.turn(&waiter) => drop(grant.unwrap()),
        never = crowd => never,
    }
    assert_eq!(readers, 0);
}

#[tokio::test(start_paused = true)]
async fn w1_a_release_waits_only_one_pause_for_the_offer_of_a_dead_waiter() {
    fastrand::seed(1);
    // With such slow polls, an offer lasts for 12 seconds.
    let server = Server::new(|limits| (limits.write_interval, limits.poll_interval) = (SECOND, 5 * SECOND));
    let store = server.client(NEAR);
    let [first, second, dead] = [(); 3].map(|()| claim_as("x", TTL, Mode::Permits { count: 1, of: 2 }));
    granted(&store, &first).await;
    granted(&store, &second).await;
    queued(&server.client(NEAR), &dead).await;
    _ = release(&store, &first).await;

    let began = Instant::now();
    assert_eq!(release(&store, &second).await, Release::Released);
    assert_eq!(began.elapsed(), 2 * SECOND + NEAR.delay, "the release takes one pause and one write");
}

fn stored(server: &Server) -> Value {
    serde_json::from_slice(&server.copy(&Key::lock(&name("x"))).unwrap()).unwrap()
}

/// During a rollout, older clients decide by the field `churn`, so its name and meaning must stay.
#[tokio::test(start_paused = true)]
async fn the_queue_pauses_for_two_seconds_after_sixteen_writes() {
    let server = Server::new(|_| {});
    let store = server.client(NEAR);
    take(&store, "x", TTL).await;
    sleep(TTL / 2).await;
    for _ in 0..16 {
        queued(&store, &claim("x", TTL)).await;
    }
    let value = stored(&server);
    let at = value["churn"]["at"].as_u64().unwrap();
    assert_eq!(value["churn"], json!({ "writes": 16, "at": at, "slack": 0 }));

    let newcomer = claim("x", TTL);
    for (pause, waiters) in [(ms(1900), 16), (ms(100), 17)] {
        sleep(pause).await;
        queued(&store, &newcomer).await;
        assert_eq!(stored(&server)["waiters"].as_array().unwrap().len(), waiters);
    }
}

/// During a rollout, older clients decide by the field `overtakes` and the cell `priority`, so their names and meanings must stay.
#[tokio::test(start_paused = true)]
async fn a_request_of_a_dead_reader_pauses_the_sixteenth_write_for_two_seconds() {
    let server = Server::new(|_| {});
    let store = server.client(NEAR);
    let dead = claim_as("x", TTL, Mode::Shared);
    granted(&store, &dead).await;
    sleep(TTL / 2).await;
    let request = Change::write(name("x").of_kind("priority"), Expected::Absent, *dead.owner().as_bytes()).unwrap();
    store.change(&request.expiring(Ttl::new(5 * SECOND).unwrap())).await.unwrap();
    for write in 1..=17 {
        let began = Instant::now();
        granted(&store, &claim_as("x", TTL, Mode::Shared)).await;
        assert_eq!(began.elapsed(), if write == 16 { 2 * SECOND + NEAR.delay } else { NEAR.delay }, "write {write}");
        assert_eq!(stored(&server)["overtakes"], write % 16);
    }
}

#[tokio::test(start_paused = true)]
async fn w3_the_hand_overs_of_a_semaphore_do_not_close_its_queue_behind_a_dead_holder() {
    let server = Server::new(|_| {});
    let store = server.client(NEAR);
    let permit = || claim_as("x", TTL, Mode::Permits { count: 1, of: 2 });
    granted(&store, &permit()).await;
    sleep(TTL / 2).await;
    let mut held = permit();
    granted(&store, &held).await;
    for _ in 0..40 {
        let next = permit();
        queued(&store, &next).await;
        assert_eq!(stored(&server)["waiters"][0]["owner"], next.owner().to_string());
        _ = release(&store, &held).await;
        granted(&store, &next).await;
        held = next;
    }
}
