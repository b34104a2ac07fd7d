//! `transaction_once` beside other transactions. The cases that all languages share are in `once_cases.rs`.

mod connections;
mod sequences;
mod table;

use std::{assert_matches, time::Duration};

use fencepost::{
    Wait,
    patterns::requests::{Begun, Requests},
    sqlx::{Error, Refusal, TransactionOnce, create_once_table, transaction_once},
};
use fencepost_servers::PostgresServer;
use futures_util::future::join_all;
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
    // The first caller passes this gate, and the second stops there before its second insert, which follows its look-up.
    let gate = "CREATE SEQUENCE inserts; CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
                    AS 'BEGIN IF nextval(''inserts'') <> 3 THEN PERFORM pg_advisory_xact_lock(1); END IF; RETURN NULL; END';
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
async fn work_that_rolls_back_by_itself_leaves_the_key_free() {
    let (server, pool) = shop().await;
    let mut transaction = pool.begin().await.unwrap();
    let rolling_back = transaction_once("k").run(&mut transaction, async |db| {
        let id = insert(db).await?;
        db.execute("ROLLBACK").await?;
        Ok(id)
    });
    assert_matches!(rolling_back.await, Err(Error::Invalid(message)) if message.contains("ended the transaction"));
    order(pool.clone(), transaction_once("k")).await.unwrap();
    assert_eq!(count(&server, "orders"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn unrelated_keys_do_not_fail_each_other_at_serializable() {
    let (server, pool) = shop().await;
    let mut open = Vec::new();
    for _ in 0..8 {
        open.push(pool.begin_with("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1").await.unwrap());
    }
    // The removal of old keys reads the table, so one transaction takes its lock and keeps the others from it.
    table::add_expired(&server, "'old'");
    let mut pruner = pool.begin().await.unwrap();
    table::clean(&mut pruner).await;
    for (key, transaction) in open.iter_mut().enumerate() {
        transaction_once(&key.to_string()).run(transaction, async |db| insert(db).await).await.unwrap();
    }
    for transaction in open {
        transaction.commit().await.unwrap();
    }
    assert_eq!(count(&server, "orders"), 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn it_shares_its_keys_with_hosts_of_0_3_0() {
    let (_server, pool) = shop().await;
    let old_host = async |db: &mut PgConnection, key: &str| -> String {
        let begin = sqlx::query_scalar(include_str!("transaction_once/begin_0_3_0.sql"));
        begin.bind(key).bind(None::<Vec<u8>>).bind(60.0).fetch_one(db).await.unwrap()
    };
    let (mut old, mut new) = (pool.begin().await.unwrap(), pool.begin().await.unwrap());
    new.execute("SET LOCAL lock_timeout = '10 s'").await.unwrap(); // so that a wait for the row fails rather than hangs
    assert_eq!(old_host(&mut old, "old").await, "ours");
    assert_matches!(
        transaction_once("old").run(&mut new, async |db| insert(db).await).await,
        Err(Error::Refused(Refusal::InProgress))
    );

    transaction_once("new").keep_for(Duration::MAX).run(&mut new, async |db| insert(db).await).await.unwrap();
    assert_eq!(old_host(&mut old, "new").await, "busy");
    new.commit().await.unwrap();
    assert_eq!(old_host(&mut old, "new").await, "repeated");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_batch_of_repeats_does_not_fill_the_lock_table() {
    let (server, _) = shop().await;
    server.sql("postgres", "INSERT INTO fencepost_requests SELECT generate_series(1, 20), NULL, '1', 'infinity'");
    let (mut client, connection) =
        tokio_postgres::connect(&server.url("postgres"), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let (requests, batch) = (Requests::of("fencepost_requests"), client.transaction().await.unwrap());
    for key in 1..=20 {
        assert_matches!(requests.begin(&batch, &key.to_string(), None).await.unwrap(), Begun::Repeated(_));
    }
    assert_eq!(count(&server, "pg_locks WHERE locktype = 'advisory'"), 1);
    assert_matches!(requests.begin(&batch, "new", None).await.unwrap(), Begun::Ours(_));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn it_shares_its_keys_with_requests_and_with_plain_sql() {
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
