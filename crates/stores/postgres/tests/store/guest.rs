//! What a client takes from a server that it shares: its connections, and its statements while it is idle.

use std::process::Command;

use fencepost_core::{
    cells::{Change, Expected},
    claim::Patience,
    clock::{Clock, ManualClock},
    diagnosis::Severity,
    scheme::Opening,
    store::Store,
};
use fencepost_servers::{Network, PgBouncer};
use futures_util::future::join_all;

use super::*;

const OURS: &str = "FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";
/// Longer than the client needs to stop its listener, on a loaded machine.
const SETTLES: Duration = Duration::from_secs(30);

async fn open_on(url: &str, clock: Arc<dyn Clock>) -> Arc<dyn Store> {
    let opening = Opening { url: StoreUrl::parse(url).unwrap(), namespace: Namespace::default(), clock };
    (fencepost_postgres::SCHEME.open)(opening).await.unwrap()
}

fn connections(server: &PostgresServer) -> usize {
    server.value("postgres", &format!("SELECT count(*) {OURS}")).parse().unwrap()
}

/// Adds the role `app`, which limits on connections apply to, and returns its URL.
fn add_app(server: &PostgresServer) -> String {
    server.sql("postgres", "CREATE ROLE app LOGIN IN ROLE postgres");
    format!("postgres://app@{}/postgres", server.address())
}

/// Holds a lock, waits for it and for a cell, and ends with nothing.
async fn work(store: &Arc<dyn Store>, lock: &str) {
    let holder = take(store, lock, TTL).await;
    let waiter = claim(lock, TTL);
    let turn = queue(store, &waiter).await;
    let key = name(lock);
    let _ = tokio::time::timeout(ms(500), store.cells().unwrap().changed(&key, None)).await;
    _ = release(store, &holder).await;
    within(SOON, "the turn", turn).await.unwrap().unwrap();
    _ = release(store, &waiter).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w2_one_connection_is_enough_for_messages_in_both_modes() {
    let server = migrated(&[]).await;
    let url = add_app(&server);
    server.sql("postgres", "ALTER ROLE app CONNECTION LIMIT 1");
    for mode in ["lease", "session"] {
        let store = open(&format!("{url}?mode={mode}")).await.unwrap();
        let mut lost = losses(&store);
        let holder = take(&store, mode, TTL).await;
        let turn = queue(&store, &claim(mode, TTL)).await;
        until_waiters_listen(&server);
        server.sql("postgres", &format!("SELECT fencepost.force('fencepost', '{mode}', NULL)"));
        assert_eq!(within(SOON, "the message", lost.recv()).await.unwrap().0, *holder.owner());
        within(SOON, "the turn", turn).await.unwrap().unwrap();
        drop(store);
        server.wait_for(&format!("SELECT count(*) = 0 {OURS}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn an_idle_client_sends_nothing_and_listens_again_for_its_next_wait() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let clients = [("lease", server.address()), ("session", server.address()), ("lease", pooler.address())];
    join_all(clients.map(async |(mode, address)| {
        let network = Network::before(address).await.unwrap();
        let store = open_on(&format!("postgres://postgres@{}/postgres?mode={mode}", network.address), clock()).await;
        let lock = network.address.to_string();
        work(&store, &lock).await;
        eventually(SETTLES, "a client is silent for longer than any of its timers", async || {
            let before = network.arrived();
            tokio::time::sleep(ms(3500)).await;
            network.arrived() == before
        })
        .await;
        work(&store, &lock).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn an_idle_client_closes_its_connection_and_a_holder_does_not() {
    let server = migrated(&[]).await;
    let url = |mode| format!("{}?mode={mode}&idle_timeout=200ms", server.url("postgres"));
    let holding = open_on(&url("session"), clock()).await;
    let held = take(&holding, "kept", TTL).await;
    let stores = [open_on(&url("lease"), clock()).await, open_on(&url("session"), clock()).await];
    tokio::join!(work(&stores[0], "a"), work(&stores[1], "b"));
    eventually(SETTLES, "only the holder has a connection", async || connections(&server) == 1).await;
    assert!(is_renewed(&renewed(&holding, &held).await));
    tokio::join!(work(&stores[0], "a"), work(&stores[1], "b"));
}

/// To the client, a stopped server process looks like a connection that a proxy has dropped without notice.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_first_lock_after_a_pause_works_although_the_connection_is_dead() {
    let server = migrated(&[]).await;
    for mode in ["lease", "session"] {
        let clock = ManualClock::new();
        let url = format!("{}?mode={mode}&idle_timeout=0", server.url("postgres"));
        let store = open_on(&url, Arc::new(clock.clone())).await;
        let stops_listening = format!("SELECT count(*) {OURS} AND state = 'idle' AND query LIKE 'UNLISTEN%'");
        eventually(SETTLES, "the client is idle", async || {
            clock.advance(ms(1000));
            mode == "lease" || server.value("postgres", &stops_listening) == "1"
        })
        .await;

        for is_cell in [false, true].into_iter().filter(|is_cell| mode == "lease" || !is_cell) {
            let pid = server.value("postgres", &format!("SELECT pid {OURS} ORDER BY backend_start DESC"));
            let signal = |name: &str| assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
            signal("-STOP");
            clock.advance(TTL);
            if is_cell {
                let change = Change::write(name("cell"), Expected::Absent, *b"1").unwrap();
                store.cells().unwrap().change(&change).await.unwrap();
            } else {
                passed(&store, &claim("x", TTL)).await;
            }
            signal("-CONT");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn r1_holders_and_their_application_fit_into_a_server_after_its_restart() {
    survives_restart(7, 2, "max_connections=13").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; load"]
async fn r1_seventy_holders_and_their_application_fit_into_a_default_server() {
    survives_restart(70, 20, "max_connections=100").await;
}

async fn survives_restart(holders: usize, logins: usize, limit: &str) {
    let server = migrated(&[limit]).await;
    let url = add_app(&server);
    let mut fleet = Vec::new();
    for number in 0..holders {
        let store = open(&url).await.unwrap();
        let held = take(&store, &number.to_string(), TTL * 10).await;
        fleet.push((store, held));
    }

    for restarts in [false, true] {
        if restarts {
            server.kill();
            server.launch();
        }
        server.wait_for(&format!("SELECT count(*) = {holders} FROM pg_locks WHERE locktype = 'advisory'"));
        let _application = join_all((0..logins).map(|_| connected(&url))).await;
        join_all(fleet.iter().map(|(store, held)| renewed_again(store, held, SETTLES))).await;
        assert_eq!(connections(&server), holders);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn r1_renewals_have_a_second_connection_only_beside_a_locked_row_and_with_room() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let limited = add_app(&server);
    server.sql("postgres", "ALTER ROLE app CONNECTION LIMIT 2");
    passed(&client(&server).await, &claim("locked", TTL)).await;
    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks FOR UPDATE").await.unwrap();

    for (url, address, most) in [
        (server.url("postgres"), server.address(), 2),
        (pooler.url("postgres"), pooler.address(), 2),
        (limited, server.address(), 1),
    ] {
        let network = Network::before(address).await.unwrap();
        let url = url.replace(&address.to_string(), &network.address.to_string());
        let clock = ManualClock::new();
        let store = open_on(&format!("{url}?timeout=1500ms"), Arc::new(clock.clone())).await;
        let has = async |count| eventually(SOON, &url, async || established(&network) == count).await;
        let held = take(&store, &url, TTL).await;
        renewed_again(&store, &held, SOON).await;
        assert_eq!(established(&network), 1, "{url}");

        let try_it = async || store.claim(&claim("locked", TTL), Patience::Once).await.unwrap_err().to_string();
        eventually(SETTLES, "the client meets the row", async || try_it().await.contains("another transaction")).await;
        renewed_again(&store, &held, SOON).await;
        has(most).await;
        clock.advance(ms(15_000));
        renewed_again(&store, &held, SOON).await;
        has(1).await;
    }
}

/// The connections of clients to a relay, by the kernel's account.
fn established(network: &Network) -> usize {
    let to = format!(":{:04X} 01 ", network.address.port());
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().filter(|line| line.contains(&to)).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn doctor_shows_the_closest_limit_on_connections() {
    let server = migrated(&["max_connections=50"]).await;
    let url = add_app(&server);
    let _application = connected(&url).await;
    let store = open(&url).await.unwrap();
    says(&store.diagnose().await.unwrap(), "connections", Severity::Ok, "of 47 in use (`max_connections`)");
    server.sql("postgres", "ALTER ROLE app CONNECTION LIMIT 2");
    says(
        &store.diagnose().await.unwrap(),
        "connections",
        Severity::Risk,
        "2 of 2 in use (the limit of the role), 1 by",
    );
}
