//! Fenced transactions: `fencepost::sqlx` on each database, and the manual's recipe for other drivers.

use std::{assert_matches, time::Duration};

use fencepost::{
    Locks,
    clock::ManualClock,
    sqlx::{Error, Row, fenced},
    stores::{mysql, postgres},
    url::StoreUrl,
};
use fencepost_servers::{ClientLog, MysqlServer, PostgresServer};
use sqlx::{Executor, PgPool, Pool, postgres::PgConnectOptions, query_scalar};

use super::{held, open, open_on};

include!("recipe.rs");

const TABLES: &str = "CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT); \
    INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100), (4, 100), (5, 100), (6, 100); \
    CREATE TABLE orders (id BIGINT PRIMARY KEY, total BIGINT); INSERT INTO orders VALUES (1, 100), (2, 100); \
    CREATE TABLE refunds (id BIGINT, total BIGINT); CREATE TABLE plain (id INT, fence BIGINT); INSERT INTO plain VALUES (1, 0)";
const REFUND: &str = "INSERT INTO refunds VALUES (1, 100)";

/// Makes a computed statement static, so that sqlx accepts it.
pub(crate) fn static_sql(statement: String) -> &'static str {
    statement.leak()
}

/// `accounts` is an older table until `upgrade` runs. Each of `aborts` rolls the transaction back.
macro_rules! keeps_all_promises {
    ($db:ty, $url:expr, $upgrade:expr, $aborts:expr) => {
        let pool = Pool::<$db>::connect(&$url).await.unwrap();
        let number = async |sql| query_scalar::<$db, i64>(sql).fetch_one(&pool).await.unwrap();
        let run = async |rows: &[Row<'_, $db>], sql| {
            fenced(&pool, rows, async |db| Ok::<_, Error>(db.execute(sql).await.map(drop)?)).await
        };
        let account = |lease, id: i32| Row::new(lease, "accounts").key("id", id);
        let locks = open(&$url.replace(|c: char| !c.is_ascii_digit(), "")).await;
        let transfer = "UPDATE accounts SET balance = balance + CASE id WHEN 1 THEN -5 ELSE 5 END WHERE id IN (1, 2)";

        // An older table takes one lease. For a transfer, the error names the upgrade.
        for _ in 0..3 {
            _ = take(&locks, "계좌/1").await.release().await.unwrap();
        }
        let mut leases = [take(&locks, "계좌/1").await, take(&locks, "계좌/2").await];
        {
            let both = [Row::new(&leases[0], "accounts").key("id", 1), Row::new(&leases[1], "accounts").key("id", 2)];
            run(&both[..1], "UPDATE accounts SET balance = 200 WHERE id = 1").await.unwrap();
            assert!(run(&both, transfer).await.unwrap_err().to_string().contains("upgrade"));
            $upgrade.await.unwrap();
            run(&both, transfer).await.unwrap();
            assert_matches!(run(&both[..1], transfer).await, Err(Error::WrongLock(_)));
        }
        for lease in &mut leases {
            _ = lease.release().await.unwrap();
        }

        // The same with `several`, in a task of its own, which needs the future to be `Send`.
        let several = locks.several(["계좌/1", "계좌/2"]).attempt().await.unwrap().acquired().unwrap();
        let own = pool.clone();
        let task = tokio::spawn(async move {
            let rows = [1, 2].map(|id| Row::among(&several, &format!("계좌/{id}"), "accounts").key("id", id));
            fenced(&own, &rows, async |db| Ok::<_, Error>(db.execute(transfer).await?.rows_affected())).await
        });
        assert_eq!(task.await.unwrap().unwrap(), 2);
        assert_eq!(number("SELECT balance FROM accounts WHERE id = 2").await, 110);

        // The one call takes the locks too, and is `Send` as well.
        let own = pool.clone();
        let client = locks.clone();
        let task = tokio::spawn(async move {
            let rows = [1, 2].map(|id| Row::under(&format!("계좌/{id}"), "accounts").key("id", id));
            let both = client.several(["계좌/1", "계좌/2"]);
            both.run_fenced(&own, rows, async |db| Ok::<_, Error>(db.execute(transfer).await?.rows_affected())).await
        });
        assert_eq!(task.await.unwrap().unwrap(), 2);

        // A newer holder comes between the read and the commit.
        for (id, newer, older) in [
            (3, "UPDATE accounts SET balance = 0 WHERE id = 3", REFUND),
            (3, "UPDATE accounts SET balance = 1 WHERE id = 3", "UPDATE accounts SET balance = 2 WHERE id = 3"),
            (4, "DELETE FROM accounts WHERE id = 4", REFUND),
        ] {
            let late = take(&locks, "late").await;
            let rows = [Row::new(&late, "accounts").key("id", id)];
            let outcome = fenced(&pool, &rows, async |db| {
                db.execute("SELECT * FROM accounts").await?;
                locks.store().force(late.name(), None).await?;
                let mut next = take(&locks, "late").await;
                run(&[Row::new(&next, "accounts").key("id", id)], newer).await.unwrap();
                _ = next.release().await?;
                Ok(db.execute(older).await?)
            });
            assert!(matches!(outcome.await, Err(Error::Stale(_))), "{newer}; {older}");
        }

        // The work catches the error that has ended its transaction.
        let lease = take(&locks, "own").await;
        let rows = [account(&lease, 5)];
        for abort in $aborts {
            let outcome = fenced(&pool, &rows, async |db| {
                db.execute(REFUND).await?;
                let _ = db.execute(abort).await;
                Ok(())
            });
            assert!(matches!(outcome.await, Err(Error::Aborted)), "{abort}");
        }

        // The lease ends, and no newer holder comes.
        let clock = ManualClock::new();
        let slow = open_on(&format!("slow{}", $url.replace(|c: char| !c.is_ascii_digit(), "")), &clock).await;
        let ending = held(slow.lock("ending").manual_renewal().attempt().await.unwrap());
        let rows = [account(&ending, 6)];
        let outcome = fenced(&pool, &rows, async |db| {
            clock.advance(Duration::from_secs(3600));
            Ok(db.execute(REFUND).await?)
        });
        assert_matches!(outcome.await, Err(Error::Lease(_)));

        // The one call drops work that hangs, once its lease has ended.
        let outcome = slow.lock("ending").run_fenced(&pool, [Row::of("accounts").key("id", 6)], async |db| {
            db.execute(REFUND).await?;
            clock.advance(Duration::from_secs(3600));
            std::future::pending::<Result<(), Error>>().await
        });
        assert_matches!(outcome.await, Err(Error::Lease(_)));

        for (rows, message) in [
            (vec![], "no row"),
            (vec![Row::new(&lease, "accounts")], "no key"),
            (vec![Row::of("accounts").key("id", 5)], "names no lock"),
            (vec![account(&lease, 7)], "does not exist"),
            (vec![Row::new(&lease, "plain").key("id", 1)], "late write"),
        ] {
            assert!(run(&rows, REFUND).await.unwrap_err().to_string().contains(message), "{message}");
        }
        assert_matches!(run(&[account(&lease, 5)], "SELECT nothing").await, Err(Error::Database(_)));
        assert_matches!(run(&[Row::new(&lease, "accounts").key("di", 5)], REFUND).await, Err(Error::Database(_)));

        // A table without a fence column keeps the database's error, and the log has the advice.
        let log = ClientLog::begin();
        assert_matches!(run(&[Row::new(&lease, "orders").key("id", 1)], REFUND).await, Err(Error::Database(_)));
        assert!(log.text().contains("fence-table --strict orders"));
        assert_eq!(number("SELECT COUNT(*) FROM refunds").await, 0);

        // The holder itself may create and delete its rows.
        run(&[account(&lease, 7).missing_ok()], "INSERT INTO accounts (id) VALUES (7)").await.unwrap();
        run(&[account(&lease, 5)], "DELETE FROM accounts WHERE id = 5").await.unwrap();
        assert_eq!(number("SELECT COUNT(*) FROM accounts WHERE id IN (5, 7) AND balance IS NULL").await, 1);
    };
}

pub(crate) async fn take(locks: &Locks<Correctness>, name: &str) -> Lease<Correctness> {
    held(locks.lock(name).ttl(Duration::from_secs(3600)).attempt().await.unwrap())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn sqlx_commits_nothing_stale_on_postgres() {
    for level in ["read committed", "repeatable read", "serializable"] {
        let server = PostgresServer::start();
        let old = include_str!("../../../stores/postgres/tests/store/strict_0_1_2.sql");
        server.sql(
            "postgres",
            &format!("{TABLES}; {old} ALTER DATABASE postgres SET default_transaction_isolation = '{level}'"),
        );
        let url = server.url("postgres");
        let table = postgres::fenced::FencedTable::new("accounts").unwrap().strict();
        keeps_all_promises!(
            sqlx::Postgres,
            url,
            table.install(StoreUrl::parse(&url).unwrap()),
            ["SELECT 1 / 0", "COMMIT"]
        );
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn sqlx_commits_nothing_stale_on_mysql_and_mariadb() {
    for server in [MysqlServer::start(), MysqlServer::start_oracle(&["performance_schema=ON"])] {
        server.sql(&format!("{TABLES};\n{}", include_str!("../../../stores/mysql/tests/store/strict_0_1_2.sql")));
        let url = server.url();
        let table = mysql::fenced::FencedTable::new("accounts").unwrap().strict();
        let patient = StoreUrl::parse(&format!("{url}?timeout=1m")).unwrap();
        // The server does the same to the victim of a deadlock.
        keeps_all_promises!(sqlx::MySql, url, table.install(patient), ["ROLLBACK"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_advice_for_a_row_that_a_policy_hides_makes_it_visible() {
    let server = crate::table_faults::shop().await;
    server.sql(
        "postgres",
        "CREATE ROLE app LOGIN; GRANT ALL ON items TO app; ALTER TABLE items ENABLE ROW LEVEL SECURITY; \
         CREATE POLICY tenants ON items USING (current_setting('app.tenant', true) = 'acme')",
    );
    let options: PgConnectOptions = format!("postgres://app@{}/postgres", server.address()).parse().unwrap();
    let lease = take(&open("policies").await, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];
    let sell = async |options| {
        let sale = "SET LOCAL app.tenant = 'acme'; UPDATE items SET sold = 1 WHERE id = 1";
        let pool = PgPool::connect_with(options).await.unwrap();
        fenced(&pool, &rows, async |db| Ok::<_, Error>(db.execute(sale).await?.rows_affected())).await
    };

    assert_matches!(sell(options.clone()).await, Err(Error::Invalid(advice)) if advice.contains("row-level security"));
    assert_eq!(sell(options.options([("app.tenant", "acme")])).await.unwrap(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_recipe_commits_no_refund_that_rests_on_a_stale_read() {
    assert!(include_str!("../../../../docs/guides/fence-a-resource.md").contains(include_str!("recipe.rs")));
    let server = PostgresServer::start();
    server.sql("postgres", TABLES);
    let url = server.url("postgres");
    postgres::fenced::FencedTable::new("orders")
        .unwrap()
        .strict()
        .lock("orders")
        .unwrap()
        .install(StoreUrl::parse(&url).unwrap())
        .await
        .unwrap();
    let connect = async || {
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    };
    let mut db = connect().await;
    let newer = connect().await;
    let lease = take(&open("recipe").await, "orders").await;
    for _request in 0..2 {
        refund(&mut db, &lease, 1).await.unwrap();
    }

    // The holder waits between its read and its insert.
    newer.batch_execute("BEGIN; LOCK refunds").await.unwrap();
    let overtake = async {
        while newer.query("SELECT FROM pg_locks WHERE NOT granted", &[]).await.unwrap().is_empty() {}
        let fence = lease.fence().get() + 1;
        let change = format!("SELECT fencepost_advance('orders', {fence}); UPDATE orders SET total = 0; COMMIT");
        newer.batch_execute(&change).await.unwrap();
    };
    let raced =
        tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(refund(&mut db, &lease, 2), overtake) });
    assert_matches!(raced.await.unwrap().0, Err(RefundError::Stale));
    assert_matches!(refund(&mut db, &lease, 2).await, Err(RefundError::Stale), "the table rejects its advance");
    assert_matches!(refund(&mut db, &lease, 7).await, Err(RefundError::Other(Refused::Failed(_))));
    assert_eq!(server.value("postgres", "SELECT array_agg(id) FROM refunds"), "{1}");
}
