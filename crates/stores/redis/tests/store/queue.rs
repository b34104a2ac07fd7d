//! Waiting: the order, the hand-over, and waiters who are gone.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Claimed, Mode, Patience, Release, Renewal},
    clock::{BootClock, Clock, sleep},
};
use fencepost_servers::RedisServer;
use tokio::task::JoinHandle;

use super::{
    SOON, TTL, claim, claim_as, client, eventually, granted, ms, open, permissions::with_user, queue, queued, release,
    renewed, take, within,
};

async fn served<T>(waiter: JoinHandle<Result<T, fencepost_core::error::Error>>) -> T {
    within(SOON, "the waiter's turn", waiter).await.unwrap().unwrap()
}

/// The waiter does not know that the lease is shorter now, so the release is the first to find its end.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w3_the_late_release_of_a_reader_serves_the_queue() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let reader = claim_as("x", TTL, Mode::Shared);
    granted(&a, &reader).await;
    let waiter = claim("x", TTL);
    let turn = queue(&b, &waiter).await;
    let short = Claim { ttl: claim("x", ms(10)).ttl, ..(*reader).clone() };
    renewed(&a, &Arc::new(short)).await.unwrap();
    sleep(&BootClock, ms(30)).await;
    _ = release(&a, &reader).await;
    let holder = server.cli(&["GET", "fencepost:{x}"]);
    assert!(holder.contains(&waiter.owner().to_string()), "the release has served the waiter: {holder}");
    served(turn).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w3_a_newcomer_does_not_pass_the_queue_after_an_expiry() {
    let server = RedisServer::start();
    let dead = client(&server).await;
    let waiting = client(&server).await;
    let newcomer = client(&server).await;
    take(&dead, "x", ms(300)).await;
    let waiter = claim("x", TTL);
    let turn = queue(&waiting, &waiter).await;
    let until = BootClock.now().after(SOON);
    while !turn.is_finished() && BootClock.now() < until {
        let got = newcomer.claim(&claim("x", TTL), Patience::Once).await.unwrap();
        assert!(matches!(got, Claimed::Busy(_)), "{got:?}");
    }
    served(turn).await;
}

/// For each kind of holder that dies, and each way to wake waiters. A leader is an exclusive holder.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_what_a_dead_holder_had_passes_on_when_its_lease_ends() {
    let alone = Mode::Exclusive;
    let reads = Mode::Shared;
    let permit = Mode::Permits { count: 1, of: 1 };

    for messages in ["+publish", "-publish"] {
        let server = RedisServer::start();
        let url = with_user(&server, &format!("~* &* +@all {messages}"));
        let dead = open(&url).await.unwrap();
        let waiting = open(&url).await.unwrap();
        let mut turns = Vec::new();
        for (place, (held, wanted)) in
            [(alone, alone), (reads, alone), (alone, reads), (permit, permit)].iter().enumerate()
        {
            let lock = place.to_string();
            let claimed = dead.claim(&claim_as(&lock, ms(1500), *held), Patience::Once).await.unwrap();
            assert!(matches!(claimed, Claimed::Granted(_)), "{claimed:?}");
            turns.push(queue(&waiting, &claim_as(&lock, TTL, *wanted)).await);
        }

        dead.close().await;
        let all = async {
            for turn in turns {
                turn.await.unwrap().unwrap();
            }
        };
        // The polling interval is 200 ms; the rest is for a busy machine.
        within(ms(1500 + 200 + 800), "every turn after the end of the lease", all).await;
    }
}

/// Reports: <https://github.com/redisson/redisson/issues/1104>, <https://github.com/redisson/redisson/issues/3004>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_whose_client_is_gone_is_passed_over_at_once() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let gone = client(&server).await;
    let b = client(&server).await;
    let first = take(&a, "x", TTL).await;
    let lost = queue(&gone, &claim("x", TTL)).await;
    let next = queue(&b, &claim("x", TTL)).await;
    // What a killed process leaves: a place in the queue and no connection.
    lost.abort();
    gone.close().await;
    eventually(SOON, "the connection ends", || server.cli(&["PUBSUB", "CHANNELS"]).lines().count() == 2).await;
    assert_eq!(release(&a, &first).await, Release::Released);
    within(ms(1000), "the next live waiter's turn", next).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_a_waiter_that_gives_up_leaves_no_place_behind() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let first = take(&a, "x", TTL).await;
    let waiter = claim("x", TTL);
    queue(&b, &waiter).await.abort();
    assert_eq!(release(&b, &waiter).await, Release::Released);
    assert_eq!(release(&b, &waiter).await, Release::HeldByOther);
    assert_eq!(server.cli(&["KEYS", "*"]), "fencepost:{x}");
    // With nobody waiting, the key ends with the lease again.
    assert!(server.cli(&["PTTL", "fencepost:{x}"]).parse::<u64>().unwrap() <= 30_000);
    assert_eq!(release(&a, &first).await, Release::Released);
    assert_eq!(server.cli(&["KEYS", "*"]), "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_many_waiters_cost_as_few_commands_as_one() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let first = take(&a, "x", TTL).await;
    let mut turns = Vec::new();
    for _ in 0..200 {
        turns.push(queue(&b, &claim("x", TTL)).await);
    }
    server.cli(&["CONFIG", "RESETSTAT"]);
    assert_eq!(release(&a, &first).await, Release::Released);
    eventually(SOON, "one waiter's turn", || turns.iter().any(JoinHandle::is_finished)).await;
    sleep(&BootClock, ms(300)).await;
    assert_eq!(turns.iter().filter(|turn| turn.is_finished()).count(), 1);
    // The release, the confirmation, a heartbeat or two.
    let scripts = server.calls("evalsha");
    assert!((1..=6).contains(&scripts), "{scripts} scripts");
    turns.iter().for_each(JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c1_nothing_stays_when_holder_and_waiters_die() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    take(&a, "x", ms(500)).await;
    queue(&b, &claim("x", ms(500))).await.abort();
    take(&a, "y", ms(500)).await;
    for store in [a, b] {
        store.close().await;
        drop::<Arc<_>>(store);
    }
    eventually(Duration::from_secs(14), "every key expires", || server.cli(&["KEYS", "*"]).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_manually_deleted_lock_goes_to_its_waiter() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let first = take(&a, "x", TTL).await;
    let turn = queue(&b, &claim("x", TTL)).await;
    server.cli(&["DEL", "fencepost:{x}"]);
    served(turn).await;
    let renewed = a.renew(&[first]).await.pop().unwrap().unwrap();
    assert!(matches!(renewed, Renewal::Lost(_)), "{renewed:?}");
}

/// The first waiter does not confirm, so the next heartbeat finds one waiter fewer than the client has.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_a_waiter_without_a_place_does_not_make_the_others_claim_again() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let held = take(&store, "x", TTL).await;
    queue(&store, &claim("x", TTL)).await.abort();
    let second = queue(&store, &claim("x", TTL)).await;
    for _ in 0..50 {
        queue(&store, &claim("x", TTL)).await;
    }
    server.cli(&["CONFIG", "RESETSTAT"]);
    _ = release(&store, &held).await;
    served(second).await;
    sleep(&BootClock, ms(300)).await;
    assert!(server.calls("evalsha") < 25, "{} scripts", server.calls("evalsha"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w2_readers_of_a_dead_client_are_passed_over_once_for_all_behind_them() {
    let server = RedisServer::start();
    let alive = client(&server).await;
    let dead = client(&server).await;
    let holder = take(&alive, "x", TTL).await;
    let readers = || (0..100).map(|_| claim_as("x", TTL, Mode::Shared));
    for reader in readers() {
        queued(&dead, &reader).await;
    }
    for reader in readers() {
        queued(&alive, &reader).await;
    }
    dead.close().await;
    eventually(SOON, "one client listens", || server.cli(&["PUBSUB", "CHANNELS"]).lines().count() == 1).await;
    server.cli(&["CONFIG", "RESETSTAT"]);
    _ = release(&alive, &holder).await;
    assert!((200..2000).contains(&server.calls("hget")), "{}", server.calls("hget"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_client_that_waits_already_does_not_try_whether_the_lock_is_free() {
    let server = RedisServer::start();
    let store = open(&server.url()).await.unwrap();
    take(&store, "x", TTL).await;
    queued(&store, &claim("x", TTL)).await;
    let before = server.calls("set");
    queued(&store, &claim("x", TTL)).await;
    assert_eq!(server.calls("set") - before, 0, "it only joins the queue");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_lock_that_only_the_heartbeat_finds_free_is_counted() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let missed = super::MissedWakeUps::default();
    missed.watch(&store);
    take(&store, "x", TTL).await;
    let turn = queue(&store, &claim("x", TTL)).await;
    server.cli(&["FLUSHALL"]);
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    assert_eq!(missed.count().await, 1);
}
