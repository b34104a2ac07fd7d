//! `fencepost::sqlx::fenced` with the user's own triggers, views, column grants and commits.

use std::assert_matches;

use fencepost::{
    sqlx::{Error, Row, fenced},
    stores::{mysql, postgres},
    url::StoreUrl,
};
use fencepost_servers::{MysqlServer, PostgresServer};
use sqlx::{Executor, Pool, query_scalar};

use crate::{
    open,
    tables::{static_sql, take},
};

const TABLES: &str = "CREATE TABLE invoices (id INT PRIMARY KEY, paid INT, secret INT); CREATE TABLE updates (id INT); \
    CREATE TABLE bookings (id INT); \
    INSERT INTO invoices VALUES (1, 0, 0), (2, 0, 0), (3, 0, 0), (4, 0, 0), (5, 0, 0), (6, 0, 0), (7, 0, 0), (8, 0, 0), (9, 0, 0)";
const VIEW: &str = "CREATE VIEW shown AS SELECT id, paid, fence FROM invoices";
const GRANTS: &str =
    "GRANT SELECT (id, paid, fence), UPDATE (paid, fence) ON invoices TO clerk; GRANT INSERT ON bookings TO clerk";

/// A trigger of `invoices` forbids changes to paid rows, and counts the updates. `$clerk` has only [`GRANTS`].
macro_rules! serves_all_kinds {
    ($db:ty, $url:expr, $clerk:expr, $end:expr) => {
        let owner = Pool::<$db>::connect(&$url).await.unwrap();
        let clerk = Pool::<$db>::connect(&$clerk).await.unwrap();
        let locks = crate::open_unaware();
        let count = async |rows: String| {
            let count = static_sql(format!("SELECT COUNT(*) FROM {rows}"));
            query_scalar::<$db, i64>(count).fetch_one(&owner).await.unwrap()
        };
        let pay = async |pool: &Pool<$db>, table: &str, lock: &str, id: i32| {
            let mut lease = take(&locks, lock).await;
            let pay = static_sql(format!("UPDATE {table} SET paid = 1 WHERE id = {id}"));
            let rows = [Row::new(&lease, table).key("id", id)];
            fenced(pool, &rows, async |db| Ok::<_, Error>(db.execute(pay).await?)).await.unwrap();
            drop(rows);
            _ = lease.release().await.unwrap();
        };

        for (id, pool, table) in [(1, &owner, "invoices"), (2, &owner, "shown"), (3, &clerk, "invoices")] {
            pay(pool, table, &format!("invoices/{id}"), id).await;
            assert_eq!(count(format!("invoices WHERE id = {id} AND paid = 1")).await, 1);
            assert_eq!(count(format!("updates WHERE id = {id}")).await, 2, "the advance and the work");

            // A newer holder pays between the read and the commit.
            let id = id + 3;
            let late = take(&locks, &format!("invoices/{id}")).await;
            let rows = [Row::new(&late, table).key("id", id)];
            let outcome = fenced(pool, &rows, async |db| {
                locks.store().force(late.name(), None).await?;
                pay(pool, table, late.name().as_str(), id).await;
                Ok(db.execute("INSERT INTO bookings VALUES (0)").await?)
            });
            let outcome = outcome.await;
            assert!(matches!(outcome, Err(Error::Stale(_))), "{id}: {outcome:?}");
        }

        // Another lock writes the row, with a fence of the same number.
        let lease = take(&locks, "right").await;
        let elsewhere = open(&format!("other{}", $url.replace(|c: char| !c.is_ascii_digit(), ""))).await;
        let mut wrong = take(&elsewhere, "wrong").await;
        while wrong.fence() < lease.fence() {
            _ = wrong.release().await.unwrap();
            wrong = take(&elsewhere, "wrong").await;
        }
        assert_eq!(wrong.fence(), lease.fence());
        let rows = [Row::new(&lease, "invoices").key("id", 7)];
        let outcome = fenced(&owner, &rows, async |db| {
            fenced(&owner, &[Row::new(&wrong, "invoices").key("id", 7)], async |_| Ok::<_, Error>(())).await?;
            Ok(db.execute("INSERT INTO bookings VALUES (0)").await?)
        });
        assert_matches!(outcome.await, Err(Error::WrongLock(_)));
        assert_eq!(count("bookings".to_owned()).await, 0);

        // The work commits by itself, and a newer holder comes afterwards. Then the work returns, or fails.
        for (id, last) in [(8, "SELECT 1"), (9, "SELECT nothing")] {
            let late = take(&locks, &format!("invoices/{id}")).await;
            let rows = [Row::new(&late, "invoices").key("id", id)];
            let outcome = fenced(&owner, &rows, async |db| {
                db.execute($end).await?;
                locks.store().force(late.name(), None).await?;
                pay(&owner, "invoices", late.name().as_str(), id).await;
                Ok::<_, Error>(db.execute(last).await?)
            });
            let error = outcome.await.unwrap_err();
            assert!(matches!(error, Error::Aborted | Error::Database(_)), "{error}");
            assert_eq!(count("bookings".to_owned()).await, i64::from(id) - 7, "it is committed");
        }
    };
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn sqlx_serves_frozen_rows_views_and_column_grants_on_postgres() {
    let server = PostgresServer::start();
    let url = server.url("postgres");
    server.sql("postgres", TABLES);
    let table = postgres::fenced::FencedTable::new("invoices").unwrap().strict();
    table.install(StoreUrl::parse(&url).unwrap()).await.unwrap();
    let trigger = "CREATE FUNCTION keep_paid() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN \
        IF OLD.paid = 1 THEN RAISE 'it is paid'; END IF; INSERT INTO updates VALUES (OLD.id); RETURN NEW; END $$; \
        CREATE TRIGGER a_first BEFORE UPDATE ON invoices FOR EACH ROW EXECUTE FUNCTION keep_paid()";
    server.sql("postgres", &format!("{VIEW}; {trigger}; CREATE ROLE clerk LOGIN; {GRANTS}"));
    let clerk = format!("postgres://clerk@{}/postgres", server.address());
    serves_all_kinds!(sqlx::Postgres, url, clerk, "ROLLBACK; INSERT INTO bookings VALUES (1)");

    // A write that bypasses the triggers does not make the row the late holder's own.
    server.sql("postgres", "BEGIN; SELECT fencepost_bypass_fence(); INSERT INTO invoices VALUES (10, 0, 0); COMMIT");
    let pool = Pool::<sqlx::Postgres>::connect(&url).await.unwrap();
    let late = take(&open("kinds-bypass").await, "late").await;
    let newer = static_sql(format!(
        "SELECT fencepost_advance('late', {}); UPDATE invoices SET secret = 1 WHERE id = 10",
        late.fence().get() + 1
    ));
    let rows = [Row::new(&late, "invoices").key("id", 10)];
    let outcome = fenced(&pool, &rows, async |db| {
        pool.execute(newer).await?;
        Ok(db.execute("SELECT fencepost_bypass_fence(); UPDATE invoices SET secret = 2 WHERE id = 10").await?)
    });
    assert_matches!(outcome.await, Err(Error::Stale(_)));
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn sqlx_serves_frozen_rows_views_and_column_grants_on_mariadb() {
    let server = MysqlServer::start();
    let url = server.url();
    server.sql(TABLES);
    let table = mysql::fenced::FencedTable::new("invoices").unwrap().strict();
    table.install(StoreUrl::parse(&format!("{url}?timeout=1m")).unwrap()).await.unwrap();
    let trigger = "DELIMITER //\nCREATE TRIGGER a_first BEFORE UPDATE ON invoices FOR EACH ROW BEGIN \
        IF OLD.paid = 1 THEN SIGNAL SQLSTATE '45000'; END IF; INSERT INTO updates VALUES (OLD.id); END //";
    server.sql(&format!("{VIEW}; CREATE USER clerk; {GRANTS}; GRANT EXECUTE ON test.* TO clerk;\n{trigger}"));
    serves_all_kinds!(sqlx::MySql, url, url.replace("root@", "clerk@"), "INSERT INTO bookings VALUES (1); COMMIT");

    // The victim of a deadlock has committed nothing, so it learns that it is late.
    let pool = Pool::<sqlx::MySql>::connect(&url).await.unwrap();
    let locks = crate::open_unaware();
    let late = take(&locks, "victim").await;
    let rows = [Row::new(&late, "invoices").key("id", 10).missing_ok()];
    let outcome = fenced(&pool, &rows, async |db| {
        locks.store().force(late.name(), None).await?;
        Ok(db.execute("ROLLBACK; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213").await?)
    });
    assert_matches!(outcome.await, Err(Error::Stale(_)));
}

/// With this setting, a plain read by `fenced` would make the work fail with error 1020.
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn sqlx_writes_a_busy_row_under_the_snapshot_isolation_of_mariadb() {
    let server = MysqlServer::start_with(&["innodb_snapshot_isolation=ON"]);
    server.sql(&format!("{TABLES}; INSERT INTO updates VALUES (0)"));
    let table = mysql::fenced::FencedTable::new("invoices").unwrap().strict();
    table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();

    let pool = Pool::<sqlx::MySql>::connect(&server.url()).await.unwrap();
    let locks = open("kinds-snapshot").await;
    let lease = take(&locks, "invoices/1").await;
    let rows = [Row::new(&lease, "invoices").key("id", 1)];
    let work = fenced(&pool, &rows, async |db| {
        db.execute("UPDATE invoices SET paid = 1 WHERE id = 1").await?;
        server.sql("UPDATE updates SET id = id + 1");
        Ok::<_, Error>(db.execute("UPDATE updates SET id = id + 1").await?)
    });
    work.await.unwrap();
    assert_eq!(server.sql("SELECT id FROM updates"), ["2"]);
}
