//! Waiters that the server wakes, and waiters that it cannot wake.

use std::{assert_matches, cell::Cell, collections::HashSet};

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Mode, Patience},
    clock::ManualClock,
    store::Store,
};
use futures_util::future::join_all;
use mysql_async::prelude::Queryable;

use super::*;

on_both_servers!(w1_waiters_are_woken);

async fn w1_waiters_are_woken(start: Start) {
    let server = start(&[]);
    the_lock_passes_on_without_a_poll(&server).await;
    a_waiter_follows_the_claim_before_one_that_has_left(&server).await;
    no_signal_lock_outlasts_its_claim(&server).await;
}

/// So often that the clients prepare their statements.
async fn the_lock_passes_on_without_a_poll(server: &MysqlServer) {
    let stores = [without_timers(server).await, without_timers(server).await];
    let labels = vec![("note".to_owned(), "\"이름\" \\ ' ? :ttl 🔒".repeat(20))];
    let claimant = Arc::new(Claimant { labels, ..Claimant::here() });
    let mut holder = (&stores[0], take(&stores[0], "x", TTL).await);
    for store in [1, 1, 0, 0].repeat(6).into_iter().map(|number| &stores[number]) {
        let waiter = Arc::new(Claim { claimant: claimant.clone(), ..(*claim("x", TTL)).clone() });
        let turn = queue(store, &waiter).await;
        _ = release(holder.0, &holder.1).await;
        let grant = within(SOON, "the waiter is woken", turn).await.unwrap().unwrap();
        let shown = store.inspect(Some(waiter.name())).await.unwrap().remove(0).holders.remove(0);
        assert_eq!((shown.fence, &shown.claimant), (grant.fence, &*claimant));
        holder = (store, waiter);
    }
}

async fn a_waiter_follows_the_claim_before_one_that_has_left(server: &MysqlServer) {
    let [first, second] = [without_timers(server).await, without_timers(server).await];
    let holder = take(&first, "y", TTL).await;
    let leaving = claim("y", TTL);
    queued(&first, &leaving).await;
    let turn = queue(&second, &claim_as("y", TTL, Mode::Shared)).await;
    for ahead in [leaving, holder] {
        blocked_behind(server, &ahead).await;
        _ = release(&first, &ahead).await;
    }
    within(SOON, "the reader is woken", turn).await.unwrap().unwrap();
}

async fn no_signal_lock_outlasts_its_claim(server: &MysqlServer) {
    let store = client(server).await;
    let mut claims = Vec::new();
    for number in 0..100 {
        let lock = number.to_string();
        let [holder, refused] = [claim(&lock, TTL), claim(&lock, TTL)];
        granted(&store, &holder).await;
        granted(&store, &holder).await;
        assert_matches!(store.claim(&refused, Patience::Once).await.unwrap(), Claimed::Busy(_));
        claims.extend([holder, refused]);
    }

    let used: Vec<_> = claims.iter().map(|claim| format!("1 - IS_FREE_LOCK('{}')", signal_lock(claim))).collect();
    let count = || server.sql(&format!("SELECT {}", used.join(" + ")));
    assert_eq!(count(), ["64"], "the limit for one connection");
    store.detach(&claims[0]).await.unwrap();
    store.downgrade(&claims[2]).await.unwrap();
    store.force(claims[4].name(), None).await.unwrap();
    for holder in claims[4..].iter().step_by(2) {
        _ = release(&store, holder).await;
    }
    eventually(SOON, "all are free", async || count() == ["0"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w1_a_blocked_waiter_checks_rarely_and_survives_a_lost_wake_up() {
    let server = MysqlServer::start();
    for fault in ["break", "detach", "cut"] {
        let [holding, waiting] = [client(&server).await, client(&server).await];
        let holder = take(&holding, fault, TTL).await;
        let turn = queue(&waiting, &claim(fault, TTL)).await;
        let connection = blocked_behind(&server, &holder).await;

        if fault == "break" {
            let began = now();
            let before = status(&server, "Com_select");
            tokio::time::sleep(ms(1500)).await;
            let queries = status(&server, "Com_select") - before;
            assert!(u128::from(queries) <= 5 + now().since(began).as_millis() / 250, "{queries} queries");
        } else if fault == "detach" {
            holding.detach(&holder).await.unwrap();
        } else {
            server.sql(&format!("KILL {connection}"));
        }
        holding.force(holder.name(), None).await.unwrap();
        within(SOON, fault, turn).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_waiters_give_up_their_second_connection_on_a_crowded_server() {
    let server = MysqlServer::start_with(&["max_connections=20"]);
    let [holding, waiting] = [client(&server).await, client(&server).await];
    let holder = take(&holding, "x", TTL).await;
    let turn = queue(&waiting, &claim("x", TTL)).await;
    let connection = blocked_behind(&server, &holder).await;
    let _crowd = join_all((0..10).map(|_| mysql_async::Conn::from_url(server.url()))).await;
    let find = format!("SELECT id FROM information_schema.processlist WHERE id = {connection}");
    eventually(SOON * 3, "it is closed", async || server.sql(&find).is_empty()).await;
    _ = release(&holding, &holder).await;
    within(SOON, "the waiter polls", turn).await.unwrap().unwrap();
}

/// Runs on one thread, so that every caller in the crowd has arrived before any of them gets a reply.
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn w3_a_waiter_joins_by_one_write_and_only_once() {
    let server = MysqlServer::start();
    let store = without_timers(&server).await;
    take(&store, "x", TTL).await;
    let waiters: Vec<_> = (0..20).map(|_| claim("x", TTL)).collect();
    let (single, crowd) = waiters.split_at(4);
    join_all(single.iter().map(|waiter| queued(&store, waiter))).await;
    assert_eq!(status(&server, "Com_update"), 4);
    // The first four of a crowd still go alone, and the others share one write.
    join_all(crowd.iter().map(|waiter| queued(&store, waiter))).await;
    assert_eq!(status(&server, "Com_update"), 4 + 4 + 1);
    for waiter in &waiters {
        queued(&store, waiter).await;
    }
    assert_eq!(store.inspect(None).await.unwrap()[0].waiters.len(), 20);
}

on_both_servers!(c1_a_waiter_leaves_by_one_write);

/// If waiters left more slowly than they joined, the queue would fill with claims that nobody awaits.
async fn c1_a_waiter_leaves_by_one_write(start: Start) {
    let server = start(&[]);
    let store = without_timers(&server).await;
    take(&store, "x", TTL).await;
    let waiters: Vec<_> =
        (0..20).map(|number| claim_as("x", TTL, [Mode::Exclusive, Mode::Shared][number % 2])).collect();
    for waiter in &waiters {
        queued(&store, waiter).await;
    }
    let before = status(&server, "Com_update");
    for waiter in waiters[7..].iter().chain(&waiters[..7]) {
        _ = release(&store, waiter).await;
    }
    assert_eq!(status(&server, "Com_update") - before, 20);
    assert_eq!(server.sql("SELECT owner IS NOT NULL AND others IS NULL FROM fencepost_locks"), ["1"]);
}

/// Clients break a lock in this way. Beside other tests, the rival's two
/// statements can take longer than the pause.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB; alone"]
async fn w3_a_hot_lock_lets_a_compare_and_set_through() {
    let server = MysqlServer::start();
    let stores = join_all((0..8).map(|_| client(&server))).await;
    let turns = Cell::new(0);
    let take_turns = async |store: &Arc<dyn Store>| loop {
        let next = claim("x", TTL);
        if let Claimed::Queued(_) = store.claim(&next, Patience::Queue).await.unwrap() {
            store.turn(&next).await.unwrap();
        }
        _ = release(store, &next).await;
        turns.set(turns.get() + 1);
    };

    let replace_slowly = async {
        eventually(TTL, "the lock is hot", async || turns.get() > 50).await;
        let mut rival = mysql_async::Conn::from_url(server.url()).await.unwrap();
        let mut turns_with_a_change = HashSet::new();
        while turns_with_a_change.len() < 4 {
            rival.query_drop("SELECT version INTO @seen FROM fencepost_locks").await.unwrap();
            tokio::time::sleep(ms(25)).await;
            rival.query_drop("UPDATE fencepost_locks SET version = version + 1 WHERE version = @seen").await.unwrap();
            turns_with_a_change.extend((rival.affected_rows() == 1).then(|| turns.get()));
        }
    };

    tokio::select! {
        _ = join_all(stores.iter().map(take_turns)) => {}
        () = within(TTL / 2, "the changes get through", replace_slowly) => {}
    }
}

/// Its clock stands still, so it never polls.
async fn without_timers(server: &MysqlServer) -> Arc<dyn Store> {
    let clock = Arc::new(ManualClock::new());
    crate::open_on(&server.url(), clock).await.unwrap()
}

/// Clients of all versions must agree on this name.
fn signal_lock(claim: &Claim) -> String {
    let name = crc32fast::hash(claim.name().as_str().as_bytes());
    format!("fencepost signal {name:08x}{:08x}", crc32fast::hash(claim.owner().as_bytes()))
}

/// Waits until a connection blocks on the claim's signal lock, and returns its id.
async fn blocked_behind(server: &MysqlServer, claim: &Claim) -> String {
    let lock = signal_lock(claim);
    let query =
        format!("SELECT id FROM information_schema.processlist WHERE state = 'User lock' AND info LIKE '%{lock}%'");
    let mut found = Vec::new();
    eventually(SOON, "a waiter blocks", async || {
        found = server.sql(&query);
        !found.is_empty()
    })
    .await;
    found.remove(0)
}
