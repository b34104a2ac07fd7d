//! The parts of cells that are specific to PostgreSQL.

use std::sync::Arc;

use fencepost_core::{
    cells::{Cells, Change, Changed, Expected, Version},
    error::ErrorKind,
    limits::Ttl,
    store::Store,
};
use fencepost_servers::{PgBouncer, PostgresServer};

use super::{
    SOON, TTL, claim, client, eventually, granted, migrated, ms, name, now, open, queued, role_that_cannot_listen,
    within,
};

fn cells(store: &Arc<dyn Store>) -> &dyn Cells {
    store.cells().unwrap()
}

async fn written(store: &Arc<dyn Store>, change: Change) -> Version {
    match cells(store).change(&change).await.unwrap() {
        Changed::Done(version) => version,
        other => panic!("{other:?}"),
    }
}

fn write(expected: Expected, value: &'static [u8]) -> Change {
    Change::write(name("cell"), expected, value).unwrap()
}

/// Starts to wait for a change, and returns once the client has subscribed.
async fn waiting(
    server: &PostgresServer,
    store: &Arc<dyn Store>,
    seen: Version,
) -> tokio::task::JoinHandle<Result<(), fencepost_core::error::Error>> {
    let task = tokio::spawn({
        let store = store.clone();
        async move { cells(&store).changed(&name("cell"), Some(seen)).await }
    });
    let listens = "SELECT count(*) FROM pg_locks WHERE classid = 'fencepost.locks'::regclass AND objid = 0 AND mode = 'ShareLock'";
    eventually(SOON, "it listens", async || server.value("postgres", listens) == "1").await;
    task
}

/// Many tasks wait for one cell on one connection. A message notifies them of its change, before any poll would.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w2_a_change_wakes_all_waiters_on_one_connection() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let mut seen = written(&a, write(Expected::Absent, b"0")).await;
    let mut quick = 0;

    for _ in 0..5 {
        let first = waiting(&server, &b, seen).await;
        let others: Vec<_> = (0..20)
            .map(|_| {
                let b = b.clone();
                tokio::spawn(async move { cells(&b).changed(&name("cell"), Some(seen)).await })
            })
            .collect();
        tokio::time::sleep(ms(20)).await;

        let sent = now();
        seen = written(&a, write(Expected::Version(seen), b"1")).await;
        for task in others.into_iter().chain([first]) {
            within(SOON, "all are notified", task).await.unwrap().unwrap();
        }
        quick += u32::from(now().since(sent) < ms(1000)); // half of the polling interval
    }
    assert!(quick > 2, "{quick} of 5 changes came by message");

    let connections = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";
    assert_eq!(server.value("postgres", connections), "2", "one for each client");
}

/// A wait for a cell continues after its connection has ended.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_wait_for_a_cell_outlives_its_connection() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let seen = written(&a, write(Expected::Absent, b"1")).await;

    let task = tokio::spawn({
        let b = b.clone();
        async move {
            while cells(&b).read(&name("cell")).await?.is_some_and(|cell| cell.version == seen) {
                cells(&b).changed(&name("cell"), Some(seen)).await?; // the cell may have changed
            }
            Ok::<(), fencepost_core::error::Error>(())
        }
    });

    let listener =
        "SELECT coalesce(max(pid), 0) FROM pg_locks WHERE classid = 'fencepost.locks'::regclass AND objid = 0";
    let mut first = "0".to_owned();
    eventually(SOON, "it listens", async || {
        first = server.value("postgres", listener);
        first != "0"
    })
    .await;
    server.sql("postgres", &format!("SELECT pg_terminate_backend({first})"));
    eventually(SOON, "the next connection listens too", async || {
        let next = server.value("postgres", listener);
        next != "0" && next != first
    })
    .await;
    written(&a, write(Expected::Version(seen), b"2")).await;
    within(SOON, "the wait ends", task).await.unwrap().unwrap();
}

/// Waiters for locks and for cells share one connection. Behind a pooler, a waiter for a cell polls.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn cells_and_locks_share_one_connection_for_messages_and_poll_behind_a_pooler() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    granted(&a, &claim("x", TTL)).await;
    queued(&a, &claim("x", TTL)).await;
    let seen = written(&a, write(Expected::Absent, b"1")).await;
    let task = waiting(&server, &a, seen).await;
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'fencepost %'";
    assert_eq!(server.value("postgres", connections), "1");

    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let pooled = open(&pooler.url("postgres")).await.unwrap();
    let asking = tokio::spawn({
        let pooled = pooled.clone();
        async move { cells(&pooled).changed(&name("cell"), Some(seen)).await }
    });
    tokio::time::sleep(ms(50)).await;
    written(&pooled, write(Expected::Version(seen), b"2")).await;
    within(SOON, "the client that listens", task).await.unwrap().unwrap();
    within(SOON, "the client that polls", asking).await.unwrap().unwrap();
}

/// Pruning deletes the rows of ended cells, and their versions still rise.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn no_version_comes_twice_although_a_cell_was_forgotten() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let mut last = Version(0);

    for round in 0..4 {
        let change = write(Expected::Absent, b"x");
        let version = if round % 2 == 0 {
            let version = written(&store, change).await;
            written(&store, Change::remove(name("cell"), version).unwrap()).await;
            version
        } else {
            written(&store, change.expiring(Ttl::new(ms(10)).unwrap())).await
        };
        assert!(version > last, "{version} after {last}");

        last = version;
        eventually(SOON, "it is absent", async || cells(&store).read(&name("cell")).await.unwrap().is_none()).await;
        assert_eq!(super::pruned(&store, ms(0)).await, 1);
    }

    let refused = server.try_sql("postgres", "TRUNCATE fencepost.cells").unwrap_err();
    assert!(refused.contains("versions"), "{refused}");
}

/// The caller waits for a subscription, which the server refuses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn closing_ends_a_wait_for_a_change_while_messages_cannot_come() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?connect_timeout=60s", role_that_cannot_listen(&server))).await.unwrap();
    let waiting = tokio::spawn({
        let store = store.clone();
        async move { store.cells().unwrap().changed(&name("cell"), None).await }
    });
    tokio::time::sleep(ms(200)).await; // nothing shows that it waits; earlier, its first statement would fail
    assert!(!waiting.is_finished());
    store.close().await;
    let changed = within(SOON, "the wait ends", waiting).await.unwrap();
    assert_eq!(changed.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w1_a_client_that_cannot_listen_polls_a_cell() {
    let server = migrated(&[]).await;
    let store = open(&format!("{}?connect_timeout=2s", role_that_cannot_listen(&server))).await.unwrap();
    let cells = store.cells().unwrap();
    let key = name("cell");
    let change = Change::write(key.clone(), Expected::Absent, &b"new"[..]).unwrap();
    cells.change(&change).await.unwrap();
    cells.changed(&key, None).await.unwrap(); // the client learns that it gets no messages
    within(ms(1500), "it polls at once", cells.changed(&key, None)).await.unwrap();
}
