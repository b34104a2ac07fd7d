//! What the errors of `fencepost::sqlx` tell a web service, and the first guesses at its calls.

use std::{assert_matches, error::Error as _, time::Duration};

use fencepost::{
    ErrorKind,
    error::{Applied, Retry},
    sqlx::{Error, Refusal, create_once_table, transaction_lock, transaction_once},
};
use fencepost_servers::PostgresServer;
use sqlx::{Executor, PgPool};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_error_has_its_kind_and_status_even_inside_an_error_of_sqlx() {
    let server = PostgresServer::start();
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    let call = async |key: &str, payload: &str, statement: &'static str| -> sqlx::Result<()> {
        let mut transaction = pool.begin().await?;
        let once = transaction_once(key).fingerprint(payload);
        once.run(&mut transaction, async |db| db.execute(statement).await.map(drop)).await?;
        transaction.commit().await
    };
    let verdict = |outcome: sqlx::Result<()>| {
        let error = Error::from(outcome.unwrap_err());
        (error.status(), error.kind(), error.applied())
    };

    assert_eq!(verdict(call("a", "", "").await), (500, ErrorKind::Misconfigured, Applied::No));
    create_once_table(&pool).await.unwrap();
    call("a", "", "").await.unwrap();
    assert_eq!(verdict(call("a", "other", "").await), (422, ErrorKind::Mismatch, Applied::No));
    assert_eq!(verdict(call(&"x".repeat(600), "", "").await), (400, ErrorKind::InvalidInput, Applied::No));
    assert_eq!(verdict(call("b", "", "SELECT 1 / 0").await), (500, ErrorKind::Transaction, Applied::No));
    let conflict = "DO $$ BEGIN RAISE serialization_failure; END $$";
    assert_eq!(verdict(call("b", "", conflict).await), (503, ErrorKind::Transaction, Applied::No));
    let cut = "SELECT pg_terminate_backend(pg_backend_pid())";
    assert_eq!(verdict(call("b", "", cut).await), (500, ErrorKind::Unavailable, Applied::Unknown));

    let (mut holder, mut rival) = (pool.begin().await.unwrap(), pool.begin().await.unwrap());
    transaction_lock(&mut holder, "orders/1", Duration::ZERO).await.unwrap();
    let busy = transaction_lock(&mut rival, format!("orders/{}", 1), Duration::ZERO).await.unwrap_err();
    assert_eq!((busy.status(), busy.kind(), busy.retry()), (503, ErrorKind::Busy, Retry::Later));
}

#[test]
fn a_retry_loop_finds_the_error_of_sqlx_among_the_sources() {
    let error = Error::from(sqlx::Error::PoolTimedOut);
    assert_matches!(error.source().unwrap().downcast_ref(), Some(sqlx::Error::PoolTimedOut));
    assert_eq!(error.status(), 503);
    assert_eq!(Error::Refused(Refusal::InProgress).status(), 409);
}
