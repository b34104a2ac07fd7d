//! Deleting the rows of unused names, and listing among many rows.

use std::time::Duration;

use fencepost_core::{listing::PageRequest, pruning::Pruning};
use fencepost_servers::PostgresServer;

use super::{SOON, TTL, claim, client, connected, eventually, granted, migrated, open};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn listing_and_pruning_go_past_many_dead_holders_and_a_locked_row() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    server.sql(
        "postgres",
        "INSERT INTO fencepost.locks (namespace, name, fence, owner, ttl, expires_at) \
         SELECT 'fencepost', n, n, repeat('o', 20)::bytea, 1, now() FROM generate_series(1, 1200) AS n; \
         INSERT INTO fencepost.cells SELECT namespace, name, '', 1, owner, now() FROM fencepost.locks",
    );
    granted(&store, &claim("held", TTL)).await;
    let first = store.list(&PageRequest::default()).await.unwrap();
    let second = store.list(&PageRequest::default().after(first.next)).await.unwrap();
    assert_eq!((first.locks.len(), second.locks.len(), second.next), (0, 1, None));

    let other = connected(&server.url("postgres")).await;
    other.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = '7' FOR UPDATE").await.unwrap();
    let pruning = Pruning::new(Duration::ZERO);
    store.prune(&pruning).await.unwrap();
    assert_eq!((pruning.progress().locks, pruning.progress().cells), (1199, 1200));
    assert_eq!(server.value("postgres", "SELECT string_agg(name, ' ' ORDER BY name) FROM fencepost.locks"), "7 held");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn pruning_accepts_the_functions_of_another_release() {
    let server = migrated(&[]).await;
    server.sql("postgres", "INSERT INTO fencepost.locks (namespace, name, fence) VALUES ('fencepost', 'a', 0)");
    server.sql("postgres", "UPDATE pg_proc SET prosrc = prosrc || ' ' WHERE proname = 'take_several'");
    let pruning = Pruning::new(Duration::ZERO);
    client(&server).await.prune(&pruning).await.unwrap();
    assert_eq!(pruning.progress().locks, 1);
}

/// The `migrate` of an earlier program commits after pruning has checked the functions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn pruning_stops_when_earlier_functions_come_back() {
    let server = migrated(&[]).await;
    server.sql("postgres", "INSERT INTO fencepost.locks (namespace, name, fence) VALUES ('fencepost', 'a', 0)");
    let store = open(&format!("{}?timeout=60s", server.url("postgres"))).await.unwrap();
    let migration = connected(&server.url("postgres")).await;
    let downgrade = "BEGIN; SELECT pg_advisory_xact_lock(1717923427); \
                     UPDATE pg_proc SET prosrc = 'BEGIN END' WHERE proname = 'take_several'";
    migration.batch_execute(downgrade).await.unwrap();
    let prune = async { store.prune(&Pruning::new(Duration::ZERO)).await.unwrap_err() };
    let commit = async {
        until_it_blocks_another(&server, &migration).await;
        migration.batch_execute("COMMIT").await.unwrap();
    };
    let (refused, ()) = tokio::join!(prune, commit);
    assert!(refused.to_string().contains("fencepost migrate"), "{refused}");
    assert_eq!(server.value("postgres", "SELECT name FROM fencepost.locks"), "a");
}

/// While a claim for `a` and `b` waits for the row of `a`, that of `b` is deleted, made again, and taken.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn o2_several_locks_never_overwrite_the_holder_of_a_row_that_was_pruned() {
    let server = migrated(&[]).await;
    let insert = "INSERT INTO fencepost.locks (namespace, name, fence) VALUES";
    server.sql("postgres", &format!("{insert} ('n', 'a', 0), ('n', 'b', 0)"));
    let url = server.url("postgres");
    let (slow, rival, several) = tokio::join!(connected(&url), connected(&url), connected(&url));
    slow.batch_execute("BEGIN; SELECT FROM fencepost.locks WHERE name = 'a' FOR UPDATE").await.unwrap();
    let take_both = "SELECT fencepost.take_several('n', '{a,b}', repeat('1', 20)::bytea, 60000, '{}', 1, false)";
    let answer = tokio::spawn(async move { several.query_one(take_both, &[]).await.unwrap().get::<_, String>(0) });
    until_it_blocks_another(&server, &slow).await;

    server.sql("postgres", &format!("SELECT fencepost.prune_locks('n', '', false, 0); {insert} ('n', 'b', 0)"));
    let take = "BEGIN; SELECT fencepost.take('n', 'b', repeat('2', 20)::bytea, 60000, '{}', 2, 'once', false, false)";
    rival.batch_execute(take).await.unwrap();
    slow.batch_execute("COMMIT").await.unwrap();
    until_it_blocks_another(&server, &rival).await;
    rival.batch_execute("COMMIT").await.unwrap();
    let answer = answer.await.unwrap();
    assert!(answer.contains("busy"), "{answer}");
}

async fn until_it_blocks_another(server: &PostgresServer, session: &tokio_postgres::Client) {
    let pid: i32 = session.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    let blocked = format!("SELECT count(*) FROM pg_stat_activity WHERE {pid} = ANY (pg_blocking_pids(pid))");
    eventually(SOON * 4, "another session waits", async || server.value("postgres", &blocked) == "1").await;
}
