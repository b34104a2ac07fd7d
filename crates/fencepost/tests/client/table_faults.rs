//! `fencepost::sqlx::fenced` with a frozen holder, callers that give up, and a server that ends the session.

use std::{
    assert_matches,
    future::{pending, poll_fn},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use fencepost::{
    clock::{BootClock, Clock},
    sqlx::{Error, Row, fenced},
    stores::{mysql, postgres},
    url::StoreUrl,
};
use fencepost_servers::{ClientLog, Condition, MysqlServer, Network, PostgresServer};
use sqlx::{Connection, Executor, MySql, PgPool, Pool, Postgres, pool::PoolOptions, query_scalar};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    open,
    tables::{static_sql, take},
};

pub(crate) const TABLES: &str = "CREATE TABLE items (id INT PRIMARY KEY, sold BIGINT); INSERT INTO items VALUES (1, 0), (2, 0); \
    CREATE TABLE sales (item INT, FOREIGN KEY (item) REFERENCES items (id))";
/// Only catches a hang. It is shorter than MySQL's own wait for a row.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// A server with the strict table `items`.
pub(crate) async fn shop() -> PostgresServer {
    let server = PostgresServer::start();
    server.sql("postgres", TABLES);
    let table = postgres::fenced::FencedTable::new("items").unwrap().strict();
    table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url("postgres"))).unwrap()).await.unwrap();
    server
}

pub(crate) async fn one_connection<DB: sqlx::Database>(url: &str) -> Pool<DB> {
    PoolOptions::new().max_connections(1).connect(url).await.unwrap()
}

/// `$waiters` returns a row while a client waits in the server. The warning must name `$advice`.
/// `$timeouts` are statements that set a timeout, each with a part of its error.
macro_rules! blocks_only_its_own_rows {
    ($db:ty, $url:expr, $waiters:expr, $advice:expr, $timeouts:expr) => {
        let locks = open(&format!("frozen{}", $url.replace(|c: char| !c.is_ascii_digit(), ""))).await;
        let sell = async |pool: &Pool<$db>, id: i32| {
            let lease = locks.lock(format!("items/{id}")).await?;
            let sale = static_sql(format!("UPDATE items SET sold = sold + 1 WHERE id = {id}"));
            let rows = [Row::new(&lease, "items").key("id", id)];
            fenced(pool, &rows, async |db| Ok::<_, Error>(db.execute(sale).await?)).await
        };

        // A holder stops between its write and its commit, and loses its lease.
        let elsewhere = one_connection::<$db>(&$url).await;
        let lease = take(&locks, "items/1").await;
        let rows = [Row::new(&lease, "items").key("id", 1)];
        let has_written = Notify::new();
        let mut frozen = Box::pin(fenced(&elsewhere, &rows, async |db| {
            db.execute("UPDATE items SET sold = 100 WHERE id = 1").await?;
            has_written.notify_one();
            pending::<Result<(), Error>>().await
        }));
        tokio::select! {
            outcome = &mut frozen => panic!("{outcome:?}"),
            () = has_written.notified() => locks.store().force(lease.name(), None).await.unwrap(),
        };

        // Its successor gives up while it waits in the server, and another item still sells.
        let pool = one_connection::<$db>(&$url).await;
        let observer = one_connection::<$db>(&$url).await;
        let give_up = async {
            let mut sale = Box::pin(sell(&pool, 1));
            while observer.fetch_all($waiters).await.unwrap().is_empty() {
                timeout(Duration::from_millis(10), &mut sale).await.unwrap_err();
            }
        };
        timeout(PATIENCE, give_up).await.unwrap();
        timeout(PATIENCE, sell(&pool, 2)).await.expect("the connection is free").unwrap();

        for (setting, message) in $timeouts {
            let limited = one_connection::<$db>(&$url).await;
            limited.execute(setting).await.unwrap();
            let outcome = timeout(PATIENCE, sell(&limited, 1)).await.expect(setting);
            assert_matches!(outcome, Err(Error::Database(error)) if error.to_string().contains(message));
        }

        let began = BootClock.now();
        let impatient = locks.lock("items/1").wait(Duration::from_millis(500));
        let impatient = impatient.run_fenced(&pool, [Row::of("items").key("id", 1)], async |_| Ok::<_, Error>(()));
        let outcome = timeout(PATIENCE, impatient).await.expect("the wait timeout ends the wait");
        assert_matches!(outcome, Err(Error::Busy(busy)) if busy.lock().unwrap().as_str() == "items/1");
        assert!(BootClock.now().since(began) >= Duration::from_secs(1));

        // A patient successor warns, shares its connection, and sells when the frozen transaction has ended.
        let log = ClientLog::begin();
        let warnings = || log.text().lines().filter(|line| line.contains($advice) && line.contains("items/1")).count();
        let meanwhile = async {
            while warnings() == 0 {
                sleep(Duration::from_millis(20)).await;
            }
            sell(&pool, 2).await.unwrap();
            sleep(Duration::from_secs(1)).await; // for a further try, which must not warn again
            drop(frozen);
        };
        timeout(PATIENCE, async { tokio::join!(sell(&pool, 1), meanwhile) }).await.unwrap().0.unwrap();
        assert_eq!(warnings(), 1);
        let sold = query_scalar::<$db, i64>("SELECT sold FROM items ORDER BY id").fetch_all(&pool).await;
        assert_eq!(sold.unwrap(), [1, 2]);
    };
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_frozen_holder_blocks_only_its_own_rows_on_postgres() {
    let server = shop().await;
    let timeouts = [("SET lock_timeout = 200", "lock timeout"), ("SET statement_timeout = 1000", "statement timeout")];
    let waiters = "SELECT FROM pg_locks WHERE NOT granted";
    let url = server.url("postgres");
    blocks_only_its_own_rows!(Postgres, url, waiters, "idle_in_transaction_session_timeout", timeouts);
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_frozen_holder_blocks_only_its_own_rows_on_mysql_and_mariadb() {
    let timeouts = [("SET innodb_lock_wait_timeout = 1", "1205"), ("SET max_statement_time = 1", "1969")];
    let waiters = "SHOW STATUS WHERE Variable_name = 'Innodb_row_lock_current_waits' AND Value > 0";
    let oracle = MysqlServer::start_oracle(&["performance_schema=ON"]);
    for (server, timeouts) in [(MysqlServer::start(), &timeouts[..]), (oracle, &timeouts[..1])] {
        server.sql(TABLES);
        let table = mysql::fenced::FencedTable::new("items").unwrap().strict();
        table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();
        let url = server.url();
        blocks_only_its_own_rows!(sqlx::MySql, url, waiters, "idle_transaction_timeout", timeouts.iter().copied());
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_work_keeps_the_sessions_settings_and_waits_for_no_foreign_key() {
    let server = shop().await;
    let mut frozen = PgPool::connect(&server.url("postgres")).await.unwrap().begin().await.unwrap();
    frozen.execute("INSERT INTO sales VALUES (1)").await.unwrap();

    let pool = one_connection::<Postgres>(&server.url("postgres")).await;
    pool.execute("SET lock_timeout = '17s'; SET default_transaction_isolation = serializable").await.unwrap();
    let lease = take(&open("work-settings").await, "items/1").await;
    let read =
        query_scalar("SELECT current_setting('lock_timeout') || ' ' || current_setting('transaction_isolation')");
    let rows = [Row::new(&lease, "items").key("id", 1)];
    let settings = fenced(&pool, &rows, async |db| Ok::<String, Error>(read.fetch_one(db).await?)).await;
    assert_eq!(settings.unwrap(), "17s serializable");

    let unfenced = pool.execute("UPDATE items SET sold = 1 WHERE id = 1").await;
    assert!(unfenced.unwrap_err().to_string().contains("no fence is set"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_session_that_the_server_ends_is_not_blamed_on_the_work() {
    let server = shop().await;
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    let locks = open("ended-sessions").await;
    let lease = take(&locks, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];

    // A restart sends the same signal as `pg_terminate_backend`.
    for idle_timeout in [None, Some("SET idle_in_transaction_session_timeout = 1")] {
        let outcome = fenced(&pool, &rows, async |db| {
            let pid: i32 = query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *db).await?;
            match idle_timeout {
                Some(setting) => db.execute(setting).await?,
                None => pool.execute(static_sql(format!("SELECT pg_terminate_backend({pid})"))).await?,
            };
            server.wait_for(&format!("SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid})"));
            Ok(())
        });
        assert_matches!(outcome.await, Err(Error::Database(_)));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_dropped_fenced_call_leaves_no_transaction_open() {
    let server = shop().await;
    let pool = one_connection::<Postgres>(&server.url("postgres")).await;
    let lease = take(&open("dropped-calls").await, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];
    let call = || fenced(&pool, &rows, async |_| Ok::<_, Error>(()));
    call().await.unwrap();

    for polls in 1..16 {
        drop_after(polls, call()).await;
        assert!(pool.execute("SAVEPOINT only_in_a_transaction").await.is_err(), "after {polls} polls");
    }
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn a_dropped_fenced_call_leaves_a_mysql_pool_usable() {
    let server = MysqlServer::start();
    server.sql(TABLES);
    let table = mysql::fenced::FencedTable::new("items").unwrap().strict();
    table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();
    // With slow replies, each of them takes a poll of its own.
    let network = Network::before(server.address()).await.unwrap();
    network.set(Condition::SlowReplies(Duration::from_millis(1)));
    let url = format!("mysql://root@{}/test", network.address);
    let pool = one_connection::<MySql>(&url).await;
    let number = async |sql| query_scalar::<MySql, i64>(sql).fetch_one(&pool).await;
    let lease = take(&open("dropped-mysql-calls").await, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];

    // The work never ends, so each call is dropped before its commit.
    let has_worked = AtomicBool::new(false);
    for polls in 1.. {
        // `sqlx` loses track of the connection while it prepares a statement.
        pool.acquire().await.unwrap().clear_cached_statements().await.unwrap();
        let call = fenced(&pool, &rows, async |db| {
            sqlx::query("UPDATE items SET sold = 1 WHERE id = ?").bind(1).execute(db).await?;
            has_worked.store(true, Relaxed);
            poll_fn(|context| {
                context.waker().wake_by_ref();
                Poll::<Result<(), Error>>::Pending
            })
            .await
        });
        drop_after(polls, call).await;

        assert_matches!(number("SELECT CAST(@@in_transaction AS SIGNED)").await, Ok(0), "after {polls} polls");
        assert_matches!(number("SELECT sold FROM items WHERE id = 1 FOR UPDATE").await, Ok(0), "after {polls} polls");
        if has_worked.load(Relaxed) {
            break;
        }
    }

    // A call that runs to its end keeps its connection, whether it succeeds or fails.
    let connection = "SELECT CAST(CONNECTION_ID() AS SIGNED)";
    let before = number(connection).await.unwrap();
    fenced(&pool, &rows, async |_| Ok::<_, Error>(())).await.unwrap();
    fenced(&pool, &rows, async |db| Ok::<_, Error>(db.execute("SELECT nothing").await?)).await.unwrap_err();
    fenced(&pool, &[Row::new(&lease, "items").key("id", 7)], async |_| Ok::<_, Error>(())).await.unwrap_err();
    assert_eq!(number(connection).await.unwrap(), before);
}

/// Drops `call` once it has been polled so often, as a server does when its client hangs up.
async fn drop_after(polls: u32, call: impl Future) {
    let mut call = Box::pin(call);
    let mut left = polls;
    let polling = poll_fn(move |context| {
        left -= 1;
        if call.as_mut().poll(context).is_ready() || left == 0 { Poll::Ready(()) } else { Poll::Pending }
    });
    polling.await;
}
