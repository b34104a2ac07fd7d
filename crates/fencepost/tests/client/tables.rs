//! Fenced transactions: `fencepost::sqlx` on each database.

use std::{assert_matches, time::Duration};

use fencepost::{
    Correctness, Lease, Locks,
    clock::ManualClock,
    sqlx::{Error, Row, fenced, fenced_with},
    stores::{mysql, postgres},
    url::StoreUrl,
};
use fencepost_servers::{ClientLog, MysqlServer, PgBouncer, PostgresServer};
use sqlx::{Executor, PgPool, Pool, postgres::PgConnectOptions, query, query_scalar};
use tokio::{sync::Notify, time::timeout};

use super::{held, open, open_on, open_unaware, table_faults::PATIENCE};

const TABLES: &str = "CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT); \
    INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100), (4, 100), (5, 100), (6, 100); \
    CREATE TABLE orders (id BIGINT PRIMARY KEY, total BIGINT); INSERT INTO orders VALUES (1, 100), (2, 100); \
    CREATE TABLE refunds (id BIGINT, total BIGINT); CREATE TABLE plain (id INT, fence BIGINT); INSERT INTO plain VALUES (1, 0)";
const REFUND: &str = "INSERT INTO refunds VALUES (1, 100)";

/// Makes a computed statement static, so that sqlx accepts it.
pub(crate) fn static_sql(statement: String) -> &'static str {
    statement.leak()
}

/// `accounts` is an older table until `upgrade` runs. Each of `aborts` rolls the transaction back. PostgreSQL's
/// functions refuse such a table and a wrong name, whereas MySQL serves the one, and has its own error for the other.
macro_rules! keeps_all_promises {
    ($db:ty, $url:expr, $upgrade:expr, $aborts:expr) => {
        let pool = Pool::<$db>::connect(&$url).await.unwrap();
        let number = async |sql| query_scalar::<$db, i64>(sql).fetch_one(&pool).await.unwrap();
        let run = async |rows: &[Row<'_, $db>], sql| {
            fenced(&pool, rows, async |db| Ok::<_, Error>(db.execute(sql).await.map(drop)?)).await
        };
        let account = |lease, id: i32| Row::new(lease, "accounts").key("id", id);
        let locks = open_unaware();
        let has_functions = <$db as sqlx::Database>::NAME == "PostgreSQL";
        let transfer = "UPDATE accounts SET balance = balance + CASE id WHEN 1 THEN -5 ELSE 5 END WHERE id IN (1, 2)";

        // An older table takes at most one lease, and the error names the upgrade.
        for _ in 0..3 {
            _ = take(&locks, "계좌/1").await.release().await.unwrap();
        }
        let mut leases = [take(&locks, "계좌/1").await, take(&locks, "계좌/2").await];
        {
            let both = [Row::new(&leases[0], "accounts").key("id", 1), Row::new(&leases[1], "accounts").key("id", 2)];
            let alone = run(&both[..1], "UPDATE accounts SET balance = 200 WHERE id = 1").await;
            assert_eq!(alone.is_err(), has_functions, "{alone:?}");
            assert_matches!(run(&both, transfer).await, Err(Error::Invalid(advice)) if advice.contains("fence-table --strict"));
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

        // A lock counts although no row names it.
        let rows = [Row::under("계좌/2", "accounts").key("id", 2)];
        let unnamed = locks.several(["계좌/1", "계좌/2"]).run_fenced(&pool, rows, async |db| db.execute(transfer).await);
        assert_eq!(unnamed.await.unwrap().rows_affected(), 2);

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

        // So does `fenced`, and the next holder gets the row although a statement of the work is still running.
        let hanging = take(&slow, "ending").await;
        let rows = [account(&hanging, 6)];
        let has_written = Notify::new();
        let call = fenced(&pool, &rows, async |db| {
            db.execute("UPDATE accounts SET balance = 0 WHERE id = 6").await?;
            has_written.notify_one();
            Ok(db.execute(if has_functions { "SELECT pg_sleep(600)" } else { "SELECT SLEEP(600)" }).await?)
        });
        let lose = async {
            has_written.notified().await;
            clock.advance(Duration::from_secs(7200));
        };
        let outcome = timeout(PATIENCE, async { tokio::join!(call, lose).0 }).await.expect("the call has ended");
        assert_matches!(outcome, Err(error @ Error::Lease(_)) if error.status() == 503);
        let next = slow.lock("ending").wait(PATIENCE).run_fenced(&pool, [Row::of("accounts").key("id", 6)], async |_| Ok(()));
        assert_matches!(next.await, Ok::<_, Error>(()));
        assert_eq!(number("SELECT balance FROM accounts WHERE id = 6").await, 100);

        // A row has the fence of another store, so a retry would not help.
        let foreign = take(&open_unaware(), "ending").await;
        assert_matches!(run(&[account(&foreign, 6)], REFUND).await, Err(Error::Invalid(advice)) if advice.contains("another store"));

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
        let log = ClientLog::begin();
        let misspelt = run(&[Row::new(&lease, "accounts").key("di", 5)], REFUND).await;
        let without_column = run(&[Row::new(&lease, "orders").key("id", 1)], REFUND).await;
        if has_functions {
            assert_matches!(misspelt, Err(Error::Invalid(advice)) if advice.contains("\"di\" does not exist"));
            assert_matches!(without_column, Err(Error::Invalid(advice)) if advice.contains("fence-table --strict orders"));
        } else {
            assert_matches!((misspelt, without_column), (Err(Error::Database(_)), Err(Error::Database(_))));
            assert!(log.text().contains("fence-table --strict orders"));
        }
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
    let pool = PgPool::connect_with(options.clone()).await.unwrap();
    let locks = open("policies").await;
    let lease = take(&locks, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];
    let sell = async |db: &mut sqlx::PgConnection| {
        Ok::<_, Error>(db.execute("UPDATE items SET sold = 1 WHERE id = 1").await?.rows_affected())
    };
    let tenant = || query("SELECT set_config('app.tenant', $1, true)").bind("acme");

    assert_matches!(fenced(&pool, &rows, sell).await, Err(Error::Invalid(advice)) if advice.contains("fenced_with"));
    assert_eq!(fenced_with(&pool, &rows, tenant, sell).await.unwrap(), 1);
    let pool_of_tenant = PgPool::connect_with(options.options([("app.tenant", "acme")])).await.unwrap();
    assert_eq!(fenced(&pool_of_tenant, &rows, sell).await.unwrap(), 1);

    // The search for the cause of a failure must see the row too.
    let late = fenced_with(&pool, &rows, tenant, async |db| {
        server.sql("postgres", "SELECT fencepost_advance('items/1', 1000000); UPDATE items SET sold = 7 WHERE id = 1");
        Ok::<_, Error>(db.execute("SELECT 1 / 0").await?)
    });
    assert_matches!(late.await, Err(Error::Stale(_)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn each_tenant_writes_to_its_own_schema_behind_a_pooler() {
    let server = PostgresServer::start();
    for tenant in ["acme", "zeta"] {
        let table = format!("CREATE TABLE {tenant}.orders (id int PRIMARY KEY, total bigint)");
        let strict = postgres::fenced::FencedTable::new(&format!("{tenant}.orders")).unwrap().strict();
        let install = strict.install_statements().join(";");
        server.sql(
            "postgres",
            &format!("CREATE SCHEMA {tenant}; {table}; INSERT INTO {tenant}.orders VALUES (1, 0); {install}"),
        );
    }
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let options: PgConnectOptions = pooler.url("postgres").parse().unwrap();
    let pool = PgPool::connect_with(options.extra_float_digits(None)).await.unwrap();
    let locks = open("tenants").await;

    let calls = [("acme", 1), ("zeta", 100)].repeat(20).into_iter().map(|(tenant, amount)| {
        let (pool, locks) = (pool.clone(), locks.clone());
        tokio::spawn(async move {
            let setup = || query("SELECT set_config('search_path', $1, true)").bind(tenant).persistent(false);
            let add = static_sql(format!("UPDATE orders SET total = total + {amount}"));
            let rows = [Row::of("orders").key("id", 1)];
            locks
                .lock(tenant)
                .run_fenced_with(&pool, rows, setup, async |db| Ok::<_, Error>(db.execute(add).await?))
                .await
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap().unwrap();
    }
    assert_eq!(
        server.value("postgres", "SELECT a.total || ' ' || z.total FROM acme.orders a, zeta.orders z"),
        "20 2000"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_of_any_type_finds_its_row() {
    /// Stands in for the crate `uuid`, which the tests don't build.
    #[derive(Clone)]
    struct Uuid([u8; 16]);
    impl sqlx::Type<sqlx::Postgres> for Uuid {
        fn type_info() -> sqlx::postgres::PgTypeInfo {
            sqlx::postgres::PgTypeInfo::with_name("UUID")
        }
    }
    impl sqlx::Encode<'_, sqlx::Postgres> for Uuid {
        fn encode_by_ref(
            &self,
            buffer: &mut sqlx::postgres::PgArgumentBuffer,
        ) -> Result<sqlx::encode::IsNull, sqlx::error::BoxDynError> {
            buffer.extend(self.0);
            Ok(sqlx::encode::IsNull::No)
        }
    }

    let server = PostgresServer::start();
    let install = postgres::fenced::FencedTable::new("things").unwrap().strict().install_statements().join(";");
    server.sql(
        "postgres",
        &format!(
            "CREATE TABLE things AS SELECT -2::smallint AS a, '\\x00ff'::bytea AS b, 9007199254740993 AS c, true AS d, \
             E'it''s \\\\ 계좌 $1' AS e, 'abababab-abab-abab-abab-abababababab'::uuid AS f, 0.1::float AS g; \
             ALTER TABLE things ADD PRIMARY KEY (a); {install}; \
             ALTER DATABASE postgres SET standard_conforming_strings = off"
        ),
    );
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    let lease = take(&open("key-types").await, "things").await;
    let row = Row::new(&lease, "things").key("a", -2_i16).key("b", vec![0_u8, 255]).key("c", 9_007_199_254_740_993_i64);
    let row = row.key("d", true).key("e", r"it's \ 계좌 $1").key("f", Uuid([0xab; 16])).key("g", 0.1);
    fenced(&pool, &[row], async |_| Ok::<_, Error>(())).await.unwrap();
    assert_eq!(server.value("postgres", "SELECT fence FROM things"), lease.fence().to_string());
}
