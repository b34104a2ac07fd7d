//! The table of keys: who may read it, how long its rows stay, and how they are removed.

use std::time::Duration;

use fencepost::{
    patterns::{rate::postgres::Rates, request_sql::CLEAN, requests::Requests},
    sqlx::{Error, create_once_table, create_once_table_named, transaction_once},
    stores::postgres::fenced::FencedTable,
};
use fencepost_servers::{ClientLog, PostgresServer, manual};
use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool};

use super::{count, insert, order, shop};

/// One call in 32 removes old keys, so the chance that none of these does is 5 in a billion.
const ENOUGH_CALLS: u32 = 600;

pub(super) fn add_expired(server: &PostgresServer, key: &str) {
    server
        .sql("postgres", &format!("INSERT INTO fencepost_requests SELECT {key}, NULL, '1', now() - interval '1 day'"));
}

/// Returns once the keys are committed.
async fn add_keys(pool: &PgPool, prefix: &str) {
    let mut transaction = pool.begin().await.unwrap();
    for key in 0..ENOUGH_CALLS {
        let once = transaction_once(&format!("{prefix}{key}"));
        once.run(&mut transaction, async |_| Ok::<_, Error>(())).await.unwrap();
    }
    transaction.commit().await.unwrap();
}

pub(super) async fn clean(db: &mut PgConnection) {
    db.execute(AssertSqlSafe(CLEAN.text().replace("{table}", "fencepost_requests"))).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn old_keys_go_away_by_themselves_and_a_role_needs_no_permission_for_that() {
    let (server, pool) = shop().await;
    add_expired(&server, "generate_series(1, 100)");
    server.sql("postgres", "CREATE ROLE shop LOGIN; GRANT SELECT, INSERT, UPDATE ON fencepost_requests TO shop");

    let limited = PgPool::connect(&server.url("postgres").replace("//postgres", "//shop")).await.unwrap();
    create_once_table(&limited).await.unwrap();
    add_keys(&limited, "a").await;
    assert_eq!(count(&server, "fencepost_requests"), 100 + ENOUGH_CALLS);
    add_keys(&pool, "b").await;
    assert_eq!(count(&server, "fencepost_requests"), 2 * ENOUGH_CALLS);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_error_while_removing_old_keys_fails_no_call() {
    let (server, pool) = shop().await;
    add_expired(&server, "'old'");
    server.sql("postgres", "CREATE SEQUENCE attempts");
    for (round, condition) in ["raise_exception", "query_canceled", "deadlock_detected"].into_iter().enumerate() {
        let trigger = format!(
            "CREATE OR REPLACE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql
                 AS 'BEGIN PERFORM setval(''attempts'', {round} + 10); RAISE {condition}; END';
             CREATE OR REPLACE TRIGGER fail BEFORE DELETE ON fencepost_requests EXECUTE FUNCTION fail()"
        );
        server.sql("postgres", &trigger);
        add_keys(&pool, condition).await;
        assert_eq!(server.value("postgres", "SELECT last_value - 10 FROM attempts"), round.to_string());
    }

    // This error comes before the statement's own handler is in place, as a timeout can.
    let role =
        "CREATE ROLE shop LOGIN; GRANT ALL ON fencepost_requests TO shop; REVOKE ALL ON LANGUAGE plpgsql FROM PUBLIC";
    server.sql("postgres", role);
    add_keys(&PgPool::connect(&server.url("postgres").replace("//postgres", "//shop")).await.unwrap(), "shop").await;
    assert_eq!(count(&server, "fencepost_requests"), 1 + 4 * ENOUGH_CALLS);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn batches_that_reuse_expired_keys_do_not_deadlock() {
    let (server, pool) = shop().await;
    let (mut first, mut second) = (pool.begin().await.unwrap(), pool.begin().await.unwrap());
    add_expired(&server, "'of the second'");
    clean(&mut first).await;
    add_expired(&server, "'of the first'");
    clean(&mut second).await;

    let finish = async |mut batch: sqlx::PgTransaction<'_>, key| {
        transaction_once(key).run(&mut batch, async |db| insert(db).await).await.unwrap();
        batch.commit().await.unwrap();
    };
    tokio::join!(finish(first, "of the first"), finish(second, "of the second"));
    assert_eq!(count(&server, "orders"), 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_transaction_that_has_found_no_old_keys_keeps_nobody_from_removing_them() {
    let (server, pool) = shop().await;
    let mut idle = pool.begin().await.unwrap();
    clean(&mut idle).await;
    add_expired(&server, "'old'");
    clean(&mut pool.acquire().await.unwrap()).await;
    assert_eq!(count(&server, "fencepost_requests"), 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_stays_for_a_day_or_for_good() {
    let (server, pool) = shop().await;
    order(pool.clone(), transaction_once("usual")).await.unwrap();
    let id = order(pool.clone(), transaction_once("event").keep_for(Duration::MAX)).await.unwrap();
    clean(&mut pool.acquire().await.unwrap()).await;

    assert_eq!(order(pool, transaction_once("event")).await.unwrap(), id);
    assert_eq!(count(&server, "fencepost_requests WHERE key = 'event' AND kept_until = 'infinity'"), 1);
    assert_eq!(count(&server, "fencepost_requests WHERE kept_until BETWEEN now() + '23:50' AND now() + '24:00'"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_missing_index_is_reported_with_the_statement_that_builds_it() {
    let (server, pool) = shop().await;
    let log = ClientLog::begin();
    create_once_table(&pool).await.unwrap();
    assert_eq!(log.warnings("CREATE INDEX"), 0);

    server.sql("postgres", "DROP INDEX fencepost_requests_kept_until_idx");
    create_once_table(&pool).await.unwrap();
    let warning = log.text();
    server.sql("postgres", &warning[warning.find("CREATE INDEX CONCURRENTLY").unwrap()..]);
    create_once_table(&pool).await.unwrap();
    assert_eq!(log.warnings("CREATE INDEX"), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn our_new_tables_grant_anon_nothing_and_existing_grants_stay() {
    let (server, pool) = shop().await;
    let supabase = "CREATE ROLE anon; CREATE ROLE authenticated; CREATE TABLE items (id int PRIMARY KEY);
        ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO anon, authenticated";
    server.sql("postgres", supabase);
    let create_all = async || {
        create_once_table_named(&pool, "keys").await.unwrap();
        server.sql("postgres", &(Requests::of("odd $$ it's").script() + &Rates::of("rates").script()));
        server.sql("postgres", &FencedTable::new("items").unwrap().strict().install_statements().join(";"));
    };
    let tables_of = |role| {
        count(
            &server,
            &format!(
                "(SELECT DISTINCT table_name FROM information_schema.table_privileges WHERE grantee = '{role}') AS t"
            ),
        )
    };

    create_all().await;
    assert_eq!((tables_of("anon"), tables_of("authenticated")), (0, 5));
    server.sql("postgres", "GRANT SELECT ON ALL TABLES IN SCHEMA public TO anon");
    create_all().await;
    assert_eq!(tables_of("anon"), 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_manuals_sql_keeps_the_keys_of_an_existing_table() {
    let (server, pool) = shop().await;
    let run = |page, part| server.sql("postgres", &manual::example(page, part));
    let reference = "reference/transaction-once.md";
    let id = order(pool.clone(), transaction_once("k")).await.unwrap();
    let supabase =
        "CREATE ROLE anon; CREATE ROLE authenticated; GRANT ALL ON fencepost_requests TO anon, authenticated";
    server.sql("postgres", &format!("{supabase}; DROP INDEX fencepost_requests_kept_until_idx"));

    run("operations/upgrade.md", "CREATE INDEX CONCURRENTLY");
    run(reference, "CREATE TABLE");
    assert_eq!(count(&server, "pg_indexes WHERE tablename = 'fencepost_requests'"), 2);

    run(reference, "SET SCHEMA");
    let mut transaction = pool.begin_with("BEGIN; SET LOCAL ROLE authenticated").await.unwrap();
    let retry = transaction_once("k").table("private.fencepost_requests");
    assert_eq!(retry.run(&mut transaction, async |db| insert(db).await).await.unwrap(), id);
    transaction.commit().await.unwrap();

    server.sql("postgres", "ALTER TABLE private.fencepost_requests SET SCHEMA public");
    run(reference, "FROM anon, authenticated");
    assert_eq!(count(&server, "information_schema.table_privileges WHERE grantee IN ('anon', 'authenticated')"), 0);
}
