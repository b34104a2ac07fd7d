//! `fencepost::sqlx::transaction_lock`.

use std::{assert_matches, time::Duration};

use fencepost::{
    LockName, Namespace, Wait,
    patterns::choosing::TREE,
    sqlx::{Error, transaction_lock, transaction_lock_in},
    stores::postgres::transaction::advisory_key,
};
use fencepost_servers::{PgBouncer, PostgresServer};
use sqlx::{Connection, Executor, PgConnection, Row, postgres::PgConnectOptions};

use crate::tables::static_sql;

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(600);
const HELD: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted";
/// Those of PL/pgSQL appear when a session first uses it.
const SETTINGS: &str = "SELECT string_agg(name || setting, ',' ORDER BY name) FROM pg_settings WHERE name !~ 'plpgsql'";

/// PgBouncer refuses the start-up parameter that `sqlx` sends by default.
async fn connect(url: &str) -> PgConnection {
    PgConnection::connect_with(&url.parse::<PgConnectOptions>().unwrap().extra_float_digits(None)).await.unwrap()
}

async fn text(db: &mut PgConnection, sql: &'static str) -> String {
    db.fetch_one(sql).await.unwrap().get(0)
}

async fn until_waiting(observer: &mut PgConnection, waiters: usize) {
    let waiting =
        async { while observer.fetch_all("SELECT FROM pg_locks WHERE NOT granted").await.unwrap().len() < waiters {} };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the client waits in the server");
}

/// Two names, in the order of their keys.
fn ordered() -> [&'static str; 2] {
    let mut names = ["accounts/7", "계좌/9'; --"];
    names.sort_by_key(|name| advisory_key(&Namespace::default(), &LockName::new(name).unwrap()));
    names
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_busy_transaction_lock_leaves_the_transaction_as_it_was() {
    let server = PostgresServer::start();
    let url = server.url("postgres");
    let [first, second] = ordered();
    let mut holder = connect(&url).await;
    let key = advisory_key(&Namespace::default(), &LockName::new(second).unwrap());
    holder.execute(static_sql(format!("BEGIN; SELECT pg_advisory_xact_lock({key})"))).await.unwrap();
    // The SQL of `advise` takes the same lock, so the holder still has only one.
    let advice = TREE.answers().into_iter().find(|answer| answer.word == "transaction-lock").unwrap();
    sqlx::query(advice.by_hand[0].text).bind(second).execute(&mut holder).await.unwrap();

    let mut db = connect(&url).await;
    let mut work = db.begin().await.unwrap();
    work.execute("CREATE TABLE kept (); SET LOCAL lock_timeout = '7s'").await.unwrap();
    let settings = text(&mut work, SETTINGS).await;
    for names in [&[second][..], &[second, first]] {
        for wait in [Duration::ZERO, SHORT] {
            let Err(Error::Busy(busy)) = transaction_lock(&mut work, names, wait).await else { panic!("it is held") };
            assert_eq!(busy.lock().unwrap().as_str(), second);
            assert_eq!(server.value("postgres", HELD), "1", "the waiter has kept none of its locks");
            assert_eq!(text(&mut work, SETTINGS).await, settings);
        }
    }
    transaction_lock_in(&mut work, &Namespace::new("other").unwrap(), [second], Wait::Once).await.unwrap();

    // It gets both after a wait in the server, and can take one of them again.
    let mut observer = connect(&url).await;
    let release = async {
        until_waiting(&mut observer, 1).await;
        holder.execute("COMMIT").await.unwrap();
    };
    tokio::join!(transaction_lock(&mut work, [second, first, second], LONG), release).0.unwrap();
    transaction_lock(&mut work, [first], Wait::Once).await.unwrap();
    assert_eq!(text(&mut work, SETTINGS).await, settings);
    assert_eq!(server.value("postgres", HELD), "3");
    work.commit().await.unwrap();
    assert_eq!(server.value("postgres", HELD), "0");
    assert_eq!(server.value("postgres", "SELECT count(*) FROM kept"), "0");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_call_takes_all_transaction_locks_or_none_whichever_is_busy() {
    let server = PostgresServer::start();
    let url = server.url("postgres");
    let mut holder = connect(&url).await;

    for count in [2, 5] {
        let names = &["a", "b", "c", "d", "e"][..count];
        let mut db = connect(&url).await;
        for held in names {
            let [mut other, mut work] = [holder.begin().await.unwrap(), db.begin().await.unwrap()];
            transaction_lock(&mut other, [held], Wait::Once).await.unwrap();
            let outcome = transaction_lock(&mut work, names, Wait::Once).await;
            assert_matches!(outcome, Err(Error::Busy(busy)) if busy.lock().unwrap().as_str() == *held);
            other.commit().await.unwrap();
            assert_eq!(server.value("postgres", HELD), "0");
            transaction_lock(&mut work, names, LONG).await.unwrap();
            assert_eq!(server.value("postgres", HELD), count.to_string());
            work.commit().await.unwrap();
            assert_eq!(server.value("postgres", HELD), "0");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_transaction_lock_is_refused_where_it_would_protect_nothing() {
    let server = PostgresServer::start();
    let standby = server.standby("reader");
    for (url, begin, reason) in [
        (server.url("postgres"), "SELECT", "no transaction"),
        (server.url("postgres"), "BEGIN ISOLATION LEVEL REPEATABLE READ", "snapshot"),
        (server.url("postgres"), "BEGIN ISOLATION LEVEL SERIALIZABLE", "snapshot"),
        (standby.url("postgres"), "BEGIN", "standby"),
    ] {
        let mut db = connect(&url).await;
        db.execute(begin).await.unwrap();
        for names in [&["a"][..], &["a", "b"]] {
            let outcome = transaction_lock(&mut db, names, SHORT).await;
            assert!(matches!(&outcome, Err(Error::Invalid(message)) if message.contains(reason)), "{outcome:?}");
            assert_eq!(db.fetch_one(HELD).await.unwrap().get::<i64, _>(0), 0);
        }
    }

    let mut db = connect(&server.url("postgres")).await;
    db.execute("BEGIN").await.unwrap();
    let many: Vec<_> = (0..=1000).map(|number| number.to_string()).collect();
    for names in [&[][..], &[String::new()], &many] {
        assert_matches!(transaction_lock(&mut db, names, SHORT).await, Err(Error::Invalid(_)));
    }
    transaction_lock(&mut db, &many[1..], Wait::Forever).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_wait_for_a_transaction_lock_hangs_or_breaks_its_connection() {
    let server = PostgresServer::start_with(&["deadlock_timeout=200ms"]);
    let url = server.url("postgres");
    let mut observer = connect(&url).await;
    let [mut one, mut two] = [connect(&url).await, connect(&url).await];
    for (db, name) in [(&mut one, "a"), (&mut two, "b")] {
        db.execute("BEGIN").await.unwrap();
        transaction_lock(db, [name], Wait::Once).await.unwrap();
    }

    // The caller drops a wait without a limit.
    tokio::select! {
        outcome = transaction_lock(&mut two, ["a"], Wait::Forever) => panic!("{outcome:?}"),
        () = until_waiting(&mut observer, 1) => {}
    }
    assert_eq!(text(&mut two, "SHOW lock_timeout").await, "0");

    // The wait is longer than a statement may take, and the server's own turns would be too.
    two.execute("SET LOCAL deadlock_timeout = '1min'; SET LOCAL statement_timeout = '3s'").await.unwrap();
    let outcome = transaction_lock(&mut two, ["a"], Duration::from_millis(3200)).await;
    assert!(matches!(outcome, Err(Error::Busy(_))), "{outcome:?}");

    // Each waits for the lock of the other.
    let (first, second) = tokio::join!(
        transaction_lock(&mut one, ["b"], Wait::Forever),
        transaction_lock(&mut two, ["a"], Wait::Forever)
    );
    second.unwrap();
    assert!(first.unwrap_err().to_string().contains("deadlock"));
}

/// Each request joins the server's queue at its end, behind the waiters of other languages.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn w3_a_short_wait_keeps_its_place_and_a_long_one_stays_longer_each_time() {
    let server = PostgresServer::start_with(&["shared_preload_libraries=pg_stat_statements", "deadlock_timeout=1ms"]);
    let url = server.url("postgres");
    let [mut holder, mut db] = [connect(&url).await, connect(&url).await];
    let requests = "SELECT coalesce(sum(calls), 0)::text FROM pg_stat_statements WHERE query LIKE 'DO %'";
    holder.execute("CREATE EXTENSION pg_stat_statements").await.unwrap();
    holder.execute("BEGIN").await.unwrap();
    transaction_lock(&mut holder, ["a"], Wait::Once).await.unwrap();

    db.execute("BEGIN").await.unwrap();
    assert_matches!(transaction_lock(&mut db, ["a", "b"], Duration::from_millis(1500)).await, Err(Error::Busy(_)));
    assert_eq!(text(&mut holder, requests).await, "1");

    let release = async {
        while text(&mut holder, requests).await.parse::<u32>().unwrap() < 3 {
            tokio::time::sleep(SHORT).await;
        }
        holder.execute("COMMIT").await.unwrap();
    };
    tokio::join!(transaction_lock(&mut db, ["a"], Wait::Forever), release).0.unwrap();
    assert_eq!(text(&mut db, "SELECT (current_setting('fencepost.wait')::interval >= '2 s')::text").await, "true");
}

#[tokio::test]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn transaction_locks_lose_no_update_behind_pgbouncer() {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE TABLE counter AS SELECT 0 AS value");

    let pooler = PgBouncer::before(server.address(), 3, &[]);
    let clients =
        [(&["a"][..], Wait::Forever), (&["a", "b"], Wait::Forever), (&["b", "a"], LONG.into()), (&["a"], LONG.into())];
    let tasks = clients.map(|(names, wait)| {
        let url = pooler.url("postgres");
        tokio::spawn(async move {
            let mut db = connect(&url).await;
            for _ in 0..25 {
                let mut work = db.begin().await.unwrap();
                transaction_lock(&mut work, names, wait).await.unwrap();
                let value: i32 = work.fetch_one("SELECT value FROM counter").await.unwrap().get(0);
                work.execute(static_sql(format!("UPDATE counter SET value = {value} + 1"))).await.unwrap();
                work.commit().await.unwrap();
            }
        })
    });

    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(server.value("postgres", "SELECT value FROM counter"), "100");
    assert_eq!(server.value("postgres", HELD), "0");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn other_names_and_waits_add_no_entry_to_pg_stat_statements() {
    let server = PostgresServer::start_with(&["shared_preload_libraries=pg_stat_statements"]);
    let url = server.url("postgres");
    let [mut holder, mut db] = [connect(&url).await, connect(&url).await];
    db.execute("CREATE EXTENSION pg_stat_statements").await.unwrap();
    holder.execute("BEGIN").await.unwrap();
    transaction_lock(&mut holder, ["held"], Wait::Once).await.unwrap();

    let mut entries = Vec::new();
    for count in 9..=16 {
        let names = || (0..count).map(|number| format!("{count}/{number}"));
        let wait = Duration::from_millis(count);
        let mut work = db.begin().await.unwrap();
        transaction_lock(&mut work, names(), wait).await.unwrap();
        transaction_lock(&mut work, names(), Wait::Forever).await.unwrap();
        let outcome = transaction_lock(&mut work, ["held", "free"], wait).await;
        assert!(matches!(outcome, Err(Error::Busy(_))), "{outcome:?}");
        work.commit().await.unwrap();
        entries.push(text(&mut db, "SELECT count(*)::text FROM pg_stat_statements WHERE query !~ 'pg_stat_'").await);
    }
    assert_eq!(entries.first(), entries.last(), "{entries:?}");
}
