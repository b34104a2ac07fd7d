//! `transaction_once` beside other transactions, and when it is dropped or cut off. The cases that all languages share are
//! in `once_cases.rs`.

use std::{assert_matches, time::Duration};

use fencepost::{
    Wait,
    patterns::requests::{Begun, Requests},
    sqlx::{Error, Refusal, TransactionOnce, create_once_table, transaction_once},
};
use fencepost_servers::PostgresServer;
use futures_util::{FutureExt, future::join_all};
use sqlx::{Executor, PgConnection, PgPool};

use crate::open;

async fn shop() -> (PostgresServer, PgPool) {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE orders (id serial)");
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    // As hosts do that start together.
    for created in join_all((0..8).map(|_| create_once_table(&pool))).await {
        created.unwrap();
    }
    (server, pool)
}

async fn insert(db: &mut PgConnection) -> Result<i32, Error> {
    Ok(sqlx::query_scalar("INSERT INTO orders DEFAULT VALUES RETURNING id").fetch_one(db).await?)
}

async fn order(pool: PgPool, once: TransactionOnce) -> Result<i32, Error> {
    let mut transaction = pool.begin().await?;
    let id = once.run(&mut transaction, async |db| insert(db).await).await?;
    transaction.commit().await?;
    Ok(id)
}

async fn until_somebody_waits(pool: &PgPool) {
    while pool.fetch_optional("SELECT FROM pg_locks WHERE NOT granted").await.unwrap().is_none() {}
}

fn count(server: &PostgresServer, table: &str) -> u32 {
    server.value("postgres", &format!("SELECT count(*) FROM {table}")).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_crowd_places_each_order_once_and_all_get_its_id() {
    let (server, pool) = shop().await;
    for key in 0..20 {
        let call = |_| tokio::spawn(order(pool.clone(), transaction_once(&key.to_string()).wait(Wait::Forever)));
        for id in join_all((0..8).map(call)).await {
            assert_eq!(id.unwrap().unwrap(), key + 1);
        }
    }
    assert_eq!(count(&server, "orders"), 20);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_waiter_does_the_work_if_the_first_caller_dies() {
    let (server, pool) = shop().await;
    let mut first = pool.begin().await.unwrap();
    transaction_once("k").run(&mut first, async |db| insert(db).await).await.unwrap();

    let kill = async {
        until_somebody_waits(&pool).await;
        first.execute("SELECT pg_terminate_backend(pg_backend_pid())").await.unwrap_err();
    };
    let (id, ()) = tokio::join!(order(pool.clone(), transaction_once("k").wait(Wait::Forever)), kill);
    assert_eq!((id.unwrap(), count(&server, "orders")), (2, 1));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_result_that_commits_between_the_lookup_and_the_lock_is_found() {
    let (server, pool) = shop().await;
    let gate = "CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
                    AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
                CREATE TRIGGER gate BEFORE INSERT ON fencepost_requests EXECUTE FUNCTION gate()";
    server.sql("postgres", gate);
    let mut first = pool.begin().await.unwrap();
    transaction_once("k").run(&mut first, async |db| insert(db).await).await.unwrap();

    let commit = async {
        until_somebody_waits(&pool).await;
        first.commit().await.unwrap();
    };
    let (id, ()) = tokio::join!(order(pool.clone(), transaction_once("k").wait(Wait::Forever)), commit);
    assert_eq!((id.unwrap(), count(&server, "orders")), (1, 1));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_snapshot_from_before_the_result_fails_rather_than_repeat_the_work() {
    let (server, pool) = shop().await;
    let mut old = pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    order(pool.clone(), transaction_once("k")).await.unwrap();
    let Err(Error::Database(error)) = transaction_once("k").run(&mut old, async |db| insert(db).await).await else {
        panic!("the work has run twice")
    };
    assert_eq!(error.as_database_error().unwrap().code().unwrap(), "40001");
    old.commit().await.unwrap();
    assert_eq!(count(&server, "orders"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_dropped_call_leaves_the_key_with_its_work_and_never_loses_the_callers_writes_silently() {
    let (server, pool) = shop().await;
    server.sql("postgres", "CREATE TABLE notes ()");
    let mut committed = 0;
    for polls in 1.. {
        let mut transaction = pool.begin().await.unwrap();
        transaction.execute("INSERT INTO notes DEFAULT VALUES").await.unwrap();
        let once = transaction_once(&polls.to_string());
        let mut call = Box::pin(once.run(&mut transaction, async |db| insert(db).await));
        let mut has_returned = false;
        for _ in 0..polls {
            has_returned = has_returned || call.as_mut().now_or_never().is_some();
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        drop(call);

        committed += u32::from(transaction.commit().await.is_ok());
        assert_eq!(count(&server, "notes"), committed, "after {polls} polls");
        assert_eq!(count(&server, "orders"), count(&server, "fencepost_requests"), "after {polls} polls");
        if has_returned {
            break;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn work_that_commits_by_itself_is_not_repeated() {
    let (server, pool) = shop().await;
    let mut transaction = pool.begin().await.unwrap();
    let committing = transaction_once("k").run(&mut transaction, async |db| {
        let id = insert(db).await?;
        db.execute("COMMIT").await?;
        Ok(id)
    });
    assert_matches!(committing.await, Err(Error::Invalid(message)) if message.contains("ended the transaction"));
    assert_matches!(order(pool.clone(), transaction_once("k")).await, Err(Error::Refused(Refusal::ResultNotKept)));
    assert_eq!(count(&server, "orders"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn old_keys_go_away_by_themselves_and_a_role_needs_no_permission_for_that() {
    let (server, pool) = shop().await;
    let old = "INSERT INTO fencepost_requests SELECT 'old' || n, NULL, '1', now() FROM generate_series(1, 100) AS n";
    let role = "CREATE ROLE shop LOGIN; GRANT SELECT, INSERT, UPDATE ON fencepost_requests TO shop";
    server.sql("postgres", &format!("{old}; {role}"));
    let make_keys = async |pool: &PgPool, prefix: &str| {
        let mut transaction = pool.begin().await.unwrap();
        for key in 0..200 {
            let once = transaction_once(&format!("{prefix}{key}"));
            once.run(&mut transaction, async |_| Ok::<_, Error>(())).await.unwrap();
        }
        transaction.commit().await.unwrap();
    };

    let limited = PgPool::connect(&server.url("postgres").replace("//postgres", "//shop")).await.unwrap();
    create_once_table(&limited).await.unwrap();
    make_keys(&limited, "a").await;
    assert_eq!(count(&server, "fencepost_requests"), 300);
    make_keys(&pool, "b").await;
    assert_eq!(count(&server, "fencepost_requests"), 400);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn it_shares_its_keys_with_requests_and_with_the_statements_of_0_2_0() {
    let (server, pool) = shop().await;
    let (mut client, connection) =
        tokio_postgres::connect(&server.url("postgres"), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let requests = Requests::of("fencepost_requests");
    let id = order(pool.clone(), transaction_once("new").fingerprint("x")).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    let repeated = requests.begin(&transaction, "new", Some(b"x")).await.unwrap();
    assert_matches!(repeated, Begun::Repeated(result) if result == id.to_string().as_bytes());

    let lock = "SELECT pg_try_advisory_xact_lock(hashtextextended('old', 'fencepost_requests'::regclass::oid::bigint))";
    transaction.batch_execute(lock).await.unwrap();
    let once = transaction_once("old").fingerprint("x");
    assert_matches!(order(pool.clone(), once.clone()).await, Err(Error::Refused(Refusal::InProgress)));
    let keep = "INSERT INTO fencepost_requests VALUES ('old', sha256('x'), '7', now() + '1 hour')";
    transaction.batch_execute(keep).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(order(pool.clone(), once).await.unwrap(), 7);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn once_runs_inside_if_it_is_allowed_or_spawned() {
    let (_server, pool) = shop().await;
    let locks = open("once-inside").await;
    let mut transaction = pool.begin().await.unwrap();
    let both = transaction_once("k").run(&mut transaction, async |_| {
        let allowed = locks.once("a").in_transaction().run(async { Ok::<_, Error>(1) }).await?.into_result()?;
        let spawned = locks.once("b").spawn(async { Ok::<_, Error>(2) }).await?.into_result()?;
        Ok::<_, Error>((allowed, spawned))
    });
    assert_eq!(both.await.unwrap(), (1, 2));
}
