//! Claims of several tasks in one transaction. The tests have one thread, so all claims but the first one meet in a
//! batch.

use fencepost_core::{claim::Patience, fence::Fence, store::Store};
use fencepost_servers::PgBouncer;
use futures_util::future::join_all;

use super::*;

const TAKE_X: &str =
    "SELECT count(*) FROM fencepost.batch('n', '{x}', ARRAY[repeat('o', 20)::bytea], '{9000}', '{c}', '{1}')";

/// Takes eight locks at once, and releases them. Returns their fences, and how many transactions granted them.
async fn take_eight(server: &PostgresServer, store: &Arc<dyn Store>) -> (Vec<Option<Fence>>, String) {
    let claims: Vec<_> = (0..8).map(|number| claim(&format!("x{number}"), TTL)).collect();
    let fences = join_all(claims.iter().map(async |claim| granted(store, claim).await.fence)).await;
    let transactions = server.value("postgres", "SELECT count(DISTINCT xmin::text) FROM fencepost.locks");
    join_all(claims.iter().map(|claim| release(store, claim))).await;
    (fences, transactions)
}

#[tokio::test]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn claims_at_the_same_moment_share_a_commit_also_behind_a_pooler() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 3, &[]);
    for url in [server.url("postgres"), pooler.url("postgres")] {
        assert_eq!(take_eight(&server, &open(&url).await.unwrap()).await.1, "2");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn f4_the_fences_of_a_batch_rise_over_deleted_rows() {
    let server = migrated(&[]).await;
    let store = client(&server).await;
    let (before, _) = take_eight(&server, &store).await;
    server.sql("postgres", "DELETE FROM fencepost.locks");
    let (after, _) = take_eight(&server, &store).await;
    assert!(after.iter().min() > before.iter().max(), "{after:?} after {before:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn f1_a_batch_grants_nothing_before_the_epoch_of_a_new_server_is_known() {
    let server = migrated(&[]).await;
    for (started, grants) in [("'epoch'", "0"), ("pg_postmaster_start_time()", "1")] {
        server.sql("postgres", &format!("UPDATE fencepost.state SET started = {started}"));
        assert_eq!(server.value("postgres", TAKE_X), grants);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn c2_a_claim_that_the_server_refuses_fails_alone() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE DATABASE latin ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0");
    crate::migrate(&server.url("latin")).await.unwrap();
    let store = open(&server.url("latin")).await.unwrap();
    let claims = ["a", "b", "자물쇠", "c"].map(|lock| claim(lock, TTL));
    let answered = join_all(claims.iter().map(async |claim| store.claim(claim, Patience::Once).await.is_ok())).await;
    assert_eq!(answered, [true, true, false, true]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_batch_does_not_wait_long_for_an_uncommitted_row() {
    let server = migrated(&["max_prepared_transactions=1"]).await;
    let insert = "INSERT INTO fencepost.locks (namespace, name, fence) VALUES ('n', 'x', 0)";
    server.sql("postgres", &format!("BEGIN; {insert}; PREPARE TRANSACTION 'open'"));
    let error = server.try_sql("postgres", &format!("SET statement_timeout = '5s'; {TAKE_X}")).unwrap_err();
    assert!(format!("{error:?}").contains("lock timeout"), "{error:?}");
}
