//! How many connections a client keeps, and what it sends while it has nothing to do.

use fencepost_core::url::StoreUrl;
use fencepost_core::{clock::ManualClock, listing::PageRequest, scheme::Opening, store::Store};
use futures_util::future::join_all;

use super::{relay::Relay, *};

const MINUTE: Duration = Duration::from_secs(60);

async fn on_manual_clock(relay: &Relay, options: &str) -> (Arc<dyn Store>, ManualClock) {
    let clock = ManualClock::new();
    let url = StoreUrl::parse(&format!("{}&{options}", relay.url)).unwrap();
    let opening = Opening { url, namespace: Namespace::default(), clock: Arc::new(clock.clone()) };
    ((fencepost_mysql::SCHEME.open)(opening).await.unwrap(), clock)
}

/// Lets time pass in steps, until the relay has so many connections.
async fn pass_until(relay: &Relay, clock: &ManualClock, step: Duration, open: u64) {
    eventually(SOON * 6, &format!("{open} connections are open"), async || {
        clock.advance(step);
        relay.traffic().open == open
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn an_idle_client_sends_nothing_and_gives_up_its_connections() {
    let server = MysqlServer::start();
    let other = client(&server).await;
    for (mode, options, idle_timeout) in [("lease", "", 5 * MINUTE), ("session", "&idle_timeout=1m", MINUTE)] {
        let relay = Relay::before(&server).await;
        let (store, clock) = on_manual_clock(&relay, &format!("mode={mode}{options}")).await;
        let holder = take(&other, mode, TTL).await;
        let waiter = claim(mode, 60 * MINUTE);
        let turn = queue(&store, &waiter).await;
        pass_until(&relay, &clock, Duration::ZERO, 2).await;
        _ = release(&other, &holder).await;
        within(SOON * 6, "the turn comes", turn).await.unwrap().unwrap();
        clock.advance(Duration::from_secs(15));
        pass_until(&relay, &clock, Duration::ZERO, 1).await;

        clock.advance(2 * idle_timeout);
        tokio::time::sleep(ms(200)).await;
        assert!(is_renewed(&renewed(&store, &waiter).await));
        assert_eq!(relay.traffic().opened, 2, "a holder keeps its connection");
        _ = release(&store, &waiter).await;

        let sent = || relay.traffic().other_bytes + relay.traffic().poll_bytes;
        let before = sent();
        clock.advance(idle_timeout - ms(1));
        tokio::time::sleep(ms(300)).await;
        // In `mode=session`, a last check of the session can follow the release.
        assert!(relay.traffic().open == 1 && sent() <= before + if mode == "lease" { 0 } else { 1000 });
        pass_until(&relay, &clock, idle_timeout, 0).await;
        passed(&store, &claim(mode, TTL)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_next_lock_does_not_wait_for_a_connection_that_a_proxy_has_forgotten() {
    let server = MysqlServer::start();
    for mode in ["lease", "session"] {
        let relay = Relay::before(&server).await;
        let (store, clock) = on_manual_clock(&relay, &format!("mode={mode}&timeout=10m")).await;
        passed(&store, &claim("x", TTL)).await;
        tokio::time::sleep(ms(200)).await; // for a last check of the session
        relay.forget_connections();
        clock.advance(MINUTE);
        let claims = [claim("x", TTL), claim_as("y", TTL, fencepost_core::claim::Mode::Shared)];
        within(SOON * 6, "both are granted", join_all(claims.iter().map(|claim| passed(&store, claim)))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_a_holder_does_not_risk_its_connection_on_a_ping() {
    let server = MysqlServer::start();
    let (store, clock) = on_manual_clock(&Relay::before(&server).await, "cleanup=no").await;
    take(&store, "held", TTL).await;
    let pings = status(&server, "Com_admin_commands");
    clock.advance(TTL / 3);
    take(&store, "next", TTL).await;
    assert_eq!(status(&server, "Com_admin_commands"), pings);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_only_waiters_near_the_front_open_a_second_connection() {
    const CLIENTS: u64 = 24;
    let server = MysqlServer::start();
    let holding = client(&server).await;
    take(&holding, "x", TTL).await;
    let relay = Relay::before(&server).await;
    let mut stores = Vec::new();
    for _ in 0..CLIENTS {
        let (store, _) = on_manual_clock(&relay, "mode=lease").await;
        queued(&store, &claim("x", TTL)).await;
        stores.push(store);
    }
    eventually(SOON * 6, "the first ones connect", async || relay.traffic().opened >= CLIENTS + 16).await;
    tokio::time::sleep(ms(300)).await;
    assert_eq!(relay.traffic().opened, CLIENTS + 16);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_after_a_restart_waiters_leave_the_connections_to_holders() {
    let server = MysqlServer::start();
    let holding = client(&server).await;
    let relay = Relay::before(&server).await;
    let (store, clock) = on_manual_clock(&relay, "mode=lease").await;
    take(&holding, "x", 10 * TTL).await;
    server.kill();
    server.launch();
    queued(&store, &claim("x", TTL)).await;
    tokio::time::sleep(ms(500)).await;
    assert_eq!(relay.traffic().open, 1);
    clock.advance(Duration::from_secs(10));
    pass_until(&relay, &clock, Duration::ZERO, 2).await;
}

on_both_servers!(a_listing_examines_few_rows_in_each_step);

async fn a_listing_examines_few_rows_in_each_step(start: Start) {
    let server = start(&["long_query_time=0", "log_output=TABLE"]);
    let store = client(&server).await;
    let held = ["a", "old/10999", "old/11000", "old/21000", "z"];
    take(&store, held[0], TTL).await;

    let digits = "(SELECT 0 AS d UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 \
        UNION SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)";
    server.sql(&format!(
        "INSERT INTO fencepost_locks (namespace, name, version, served, fence) \
         SELECT 'fencepost', CONCAT('old/', a.d, b.d, c.d, d.d, e.d), 1, 1, 1 \
         FROM {digits} a, {digits} b, {digits} c, {digits} d, {digits} e WHERE a.d IN (1, 2)"
    ));
    for lock in &held[1..] {
        take(&store, lock, TTL).await;
    }

    server.sql("SET GLOBAL slow_query_log = ON");
    let store = client(&server).await;
    let listed = store.inspect(None).await.unwrap();
    assert_eq!(listed.iter().map(|lock| lock.name.as_str()).collect::<Vec<_>>(), held);

    let page = store.list(&PageRequest::new(100)).await.unwrap();
    assert_eq!((page.locks.len(), page.next), (3, Some(name("old/19998"))));
    let most = server.sql("SELECT MAX(rows_examined) FROM mysql.slow_log WHERE sql_text LIKE '%fencepost_locks%'");
    assert!((900..=1001).contains(&most[0].parse::<u32>().unwrap()), "{most:?}");
}
