//! A client that holds, awaits and watches nothing. The tests move its clock.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use fencepost_core::{
    clock::ManualClock,
    store::{LossReporter, Store},
};
use fencepost_servers::{RedisServer, SentinelSet};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::sleep,
};

use super::{SOON, claim, eventually, eventually_async, is_renewed, ms, name, passed, release, renewed, take, within};

const HOUR: Duration = Duration::from_secs(3600);
const PING_EVERY: Duration = Duration::from_secs(5);

async fn open(url: &str, clock: &ManualClock) -> Arc<dyn Store> {
    let scheme = if url.starts_with("redlock:") { fencepost_redis::redlock::SCHEME } else { fencepost_redis::SCHEME };
    super::open_store(scheme, url, Arc::new(clock.clone())).await.unwrap()
}

fn is_listening(server: &RedisServer) -> bool {
    !server.cli(&["PUBSUB", "CHANNELS", "fencepost:*"]).is_empty()
}

async fn pass_intervals(clock: &ManualClock, count: u32) {
    for _ in 0..count {
        clock.advance(PING_EVERY);
        sleep(ms(20)).await;
    }
}

async fn until_idle(server: &RedisServer, clock: &ManualClock) {
    let has_ended = async || {
        pass_intervals(clock, 1).await;
        !is_listening(server)
    };
    eventually_async(4 * SOON, "the listener ends", has_ended).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn an_idle_client_sends_nothing_and_its_next_lease_learns_of_a_break() {
    let server = RedisServer::start();
    let clock = ManualClock::new();
    let store = open(&server.url(), &clock).await;
    let (reporter, mut losses) = LossReporter::channel();
    store.report_losses(reporter.clone());
    let holder = take(&store, "x", HOUR).await;
    eventually(SOON, "the holder listens", || is_listening(&server)).await;
    pass_intervals(&clock, 5).await;
    assert!(is_listening(&server), "a holder listens, however rarely it renews");

    _ = release(&store, &holder).await;
    reporter.set_has_leases(false);
    until_idle(&server, &clock).await;
    server.cli(&["CONFIG", "RESETSTAT"]);
    pass_intervals(&clock, 10).await;
    let commands = server.cli(&["INFO", "commandstats"]);
    assert_eq!(commands.matches("cmdstat_").count(), 1, "only the reset: {commands}");

    passed(&store, &claim("x", HOUR)).await;
    pass_intervals(&clock, 1).await;
    assert_eq!(server.calls("subscribe"), 0, "a short lock needs no second connection");

    let holder = take(&store, "x", HOUR).await;
    reporter.set_has_leases(true);
    pass_intervals(&clock, 2).await;
    within(SOON, "the doubt, since a break may have come first", reporter.doubted()).await;
    store.force(&name("x"), None).await.unwrap();
    assert_eq!(within(SOON, "the loss", losses.recv()).await.unwrap().0, *holder.owner());
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn an_idle_client_does_not_ping_the_sentinels() {
    let set = SentinelSet::start();
    let clock = ManualClock::new();
    let _store = open(&set.url(), &clock).await;
    let ours = || set.sentinels()[0].cli(&["CLIENT", "LIST", "TYPE", "pubsub"]);
    eventually(SOON, "the client subscribes", || ours().contains("sub=2")).await;
    clock.advance(HOUR);
    pass_intervals(&clock, 5).await;
    let listed = ours();
    assert!(listed.contains("cmd=subscribe"), "the last command: {listed}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn the_next_lock_works_after_a_proxy_has_silently_dropped_the_connections() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let forget = Arc::new(Notify::new());
    let mut hosts = Vec::new();
    for server in &servers {
        hosts.push(proxy(server.address(), forget.clone()).await.to_string());
    }
    let redlock = format!("redlock://{}?restart_guard=0&node_timeout=450ms", hosts.join(","));
    for url in [format!("redis://{}", hosts[0]), redlock] {
        let clock = ManualClock::new();
        let store = open(&url, &clock).await;
        forget.notify_waiters();
        clock.advance(Duration::from_secs(60));
        passed(&store, &claim("x", HOUR)).await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_holder_keeps_its_connection_to_a_slow_server_that_has_no_other() {
    let server = RedisServer::start();
    let clock = ManualClock::new();
    let store = open(&format!("{}?timeout=20s", server.url()), &clock).await;
    let holder = take(&store, "x", HOUR).await;
    eventually(SOON, "the holder listens", || is_listening(&server)).await;
    server.try_commands(&[&["CONFIG", "SET", "maxclients", "1"], &["CLIENT", "PAUSE", "1500"]]).unwrap();
    clock.advance(Duration::from_secs(60));
    assert!(is_renewed(&renewed(&store, &holder).await));
}

/// After `forget`, the connections that are open stay so, and pass nothing.
async fn proxy(server: SocketAddr, forget: Arc<Notify>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let forget = forget.clone();
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await.unwrap();
                tokio::select! {
                    biased;
                    () = forget.notified() => std::future::pending().await,
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                }
            });
        }
    });
    address
}
